"""An avahi-daemon on a test LAN host. It has a private D-Bus, so the machine's own services are untouched."""

import re
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from support.lan import Lan

READY_S = 20.0

BUS = """<!DOCTYPE busconfig PUBLIC "-//freedesktop//DTD D-Bus Bus Configuration 1.0//EN"
 "http://www.freedesktop.org/standards/dbus/1.0/busconfig.dtd">
<busconfig>
  <type>system</type>
  <listen>unix:path={folder}/bus</listen>
  <policy context="default">
    <allow user="*"/>
    <allow own="*"/>
    <allow send_destination="*"/>
    <allow receive_sender="*"/>
  </policy>
</busconfig>
"""
DAEMON = """[server]
host-name={name}
enable-dbus=yes
[publish]
publish-workstation=yes
publish-hinfo=yes
"""


@dataclass(frozen=True, slots=True)
class Entry:
    """One line of `avahi-browse --resolve --parsable`."""

    interface: str
    protocol: str
    name: str
    host: str
    address: str
    port: int
    text: str

    @property
    def properties(self) -> dict[bytes, bytes | None]:
        """The TXT record, with avahi's escaping removed."""
        strings = [_unescaped(found) for found in re.findall(r'"((?:[^"\\]|\\.)*)"', self.text)]
        return {name: value for name, _, value in (string.partition(b"=") for string in strings)}


def _unescaped(text: str) -> bytes:
    """Decode avahi's escapes: a backslash followed by three decimal digits or by a special character."""
    plain = re.sub(r"\\(\d{3}|.)", lambda found: chr(int(found[1])) if len(found[1]) == 3 else found[1], text)
    return plain.encode("latin-1")


class Avahi:
    """A daemon that runs from `start` until the LAN is closed."""

    def __init__(self, lan: Lan, host: int, folder: Path) -> None:
        self._lan, self._host = lan, host
        self._folder = folder
        folder.mkdir()
        # A private /run: the daemon's pid file and socket have fixed names there.
        self._private = ["sh", "-c", 'mount -t tmpfs none /run && exec "$@"', "sh"]
        self._env = {"DBUS_SYSTEM_BUS_ADDRESS": f"unix:path={folder}/bus"}

    def start(self) -> None:
        """Start the daemon and wait until it responds."""
        (self._folder / "bus.conf").write_text(BUS.format(folder=self._folder))
        (self._folder / "avahi.conf").write_text(DAEMON.format(name=f"host{self._host}"))
        self._run("dbus-daemon", f"--config-file={self._folder}/bus.conf", "--nofork", "--nopidfile")
        self._until(lambda: (self._folder / "bus").exists())
        daemon = ["avahi-daemon", "--no-drop-root", "--no-chroot", "--no-rlimits", "-f", f"{self._folder}/avahi.conf"]
        self._run(*self._private, *daemon)
        self._until(lambda: self._ask("avahi-browse", "-at").returncode == 0)

    def publish(self, name: str, kind: str, port: int, *texts: str) -> None:
        """Announce a service for the lifetime of the LAN, and wait until its name is established."""
        self._run("avahi-publish", "-s", name, kind, str(port), *texts)
        self._until(lambda: f"Established under name '{name}'" in (self._folder / "log").read_text())

    def browse(self, kind: str) -> list[Entry]:
        """Return the resolved services of one type, including the daemon's own."""
        entries = []
        for line in self._ask("avahi-browse", "--resolve", "--parsable", "--terminate", kind).stdout.splitlines():
            fields = line.split(";", 9)
            if fields[0] == "=":
                _, interface, protocol, name, _, _, host, address, port, text = fields
                entries.append(Entry(interface, protocol, name, host, address, int(port), text))
        return entries

    def resolve(self, host: str, family: int) -> str:
        """Resolve a host name to an address of the given family."""
        return self._ask("avahi-resolve", f"-{family}", "-n", host).stdout.split()[-1]

    def _run(self, *command: str) -> None:
        with (self._folder / "log").open("ab") as log:
            self._lan.popen(self._host, command, env=self._env, stdout=log, stderr=log)

    def _ask(self, *command: str) -> subprocess.CompletedProcess[str]:
        return self._lan.run(self._host, ["env", *(f"{name}={value}" for name, value in self._env.items()), *command])

    def _until(self, holds: Callable[[], bool]) -> None:
        deadline = time.monotonic() + READY_S
        while not holds():
            assert time.monotonic() < deadline, (self._folder / "log").read_text()
            time.sleep(0.02)
