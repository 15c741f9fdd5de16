"""Pair a Windows node with a Linux node and sync them, before and after the Windows node is killed.

`.ci/windows` runs this inside its namespaces: windows_sync.py SCRATCH WINDOWS_PYTHON_COMMAND...
"""

import json
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

TIMEOUT_S = 180  # only turns a hang into a failure
PIPE = subprocess.PIPE


class Device:
    """Runs meshnode commands in one home."""

    def __init__(self, python: Sequence[str], home: str) -> None:
        self._command = [*python, "-m", "meshnode", "--home", home]

    def run(self, *arguments: str, stdin: str = "") -> Any:
        """Run a command and return its JSON output."""
        command = [*self._command, *arguments, "--output", "json"]
        done = subprocess.run(command, input=stdin.encode(), capture_output=True, timeout=TIMEOUT_S)  # noqa: S603
        if done.returncode:
            sys.exit(f"`meshnode {arguments[0]}` failed: {(done.stdout + done.stderr).decode(errors='replace')}")
        return json.loads(done.stdout)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the node during the block, and then kill it."""
        with subprocess.Popen([*self._command, "up"], stdin=PIPE, stdout=PIPE, stderr=subprocess.STDOUT) as node:  # noqa: S603
            watchdog = threading.Timer(TIMEOUT_S, node.kill)
            watchdog.start()
            log = b""
            while b"is up on UDP port" not in log and (line := node.stdout.readline()):
                log += line
            watchdog.cancel()
            try:
                if b"is up on UDP port" not in log:
                    sys.exit(f"the node did not start: {log.decode(errors='replace')}")
                yield
            except BaseException:
                node.kill()
                print(node.stdout.read1().decode(errors="replace"))
                raise
            node.kill()

    def expect(self, titles: dict[str, str]) -> None:
        """Wait until the table holds exactly these rows."""
        deadline = time.monotonic() + TIMEOUT_S
        while (found := {row["id"]: row["title"] for row in self.run("rows", "notes")}) != titles:
            if time.monotonic() > deadline:
                sys.exit(f"expected {titles}, found {found}")
            time.sleep(0.2)


def linux_host() -> list[str]:
    """Move eth1 into a second network namespace, and return the command prefix that enters it."""
    holder = subprocess.Popen([shutil.which("unshare"), "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=PIPE)  # noqa: S603
    holder.stdout.readline()
    enter = ["nsenter", "--net", "--target", str(holder.pid)]
    for command in (
        ["ip", "link", "set", "eth1", "netns", str(holder.pid)],
        [*enter, "ip", "address", "add", "10.47.0.2/24", "dev", "eth1"],
        [*enter, "ip", "link", "set", "eth1", "up"],
        [*enter, "ip", "link", "set", "lo", "up"],
    ):
        subprocess.run(command, check=True)  # noqa: S603
    return enter


def main(scratch: Path, windows_python: Sequence[str]) -> None:
    linux = Device([*linux_host(), sys.executable], str(scratch / "linux"))
    windows = Device(windows_python, r"C:\Users\Zoë\mesh node")
    titles: dict[str, str] = {}

    def put(device: Device, key: str, title: str) -> None:
        device.run("put", "notes", f"id={key}", f"title={title}")
        titles[key] = title

    linux.run("init", "--name", "linux")
    linux.run("table", "add", "notes", "--key", "id:TEXT", "--column", "title:TEXT")
    put(linux, "first", "Grüße\r\nfrom Linux")
    with linux.running():
        windows.run("join", "-", "--yes", "--name", "windows", stdin=linux.run("invite")["invite"])
        with windows.running():
            linux.run("wait", "--timeout", str(TIMEOUT_S - 10))
            windows.expect(titles)
            put(windows, "second", "日本語 from Windows")
            linux.expect(titles)
        print("paired, and synced in both directions")

        put(linux, "second", "changed while Windows was down")
        put(windows, "third", "written offline")
        with windows.running():
            linux.expect(titles)
            windows.expect(titles)
            if linux.run("digest") != windows.run("digest"):
                sys.exit("the digests differ")
        print("caught up after the Windows node was killed")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
