"""The systemd user unit."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from meshnode.cli.service.manager import Manager, Service, ServiceCommand, ServiceState, ToolRunner, parse_service
from meshnode.errors import UsageError

_USER = ("systemctl", "--user")
# Restarts stop after ten in ten minutes, or immediately on exit code 2 (invalid command line or settings). Sandbox
# options that need unprivileged user namespaces are omitted: many systems forbid those, and the unit would not start.
# Netlink is needed for network changes, and Unix sockets for the control API.
_UNIT = """\
[Unit]
Description=meshnode (node in {about})
StartLimitIntervalSec=600
StartLimitBurst=10

[Service]
Type=notify
NotifyAccess=main
ExecStart={command}
{extra}Restart=on-failure
RestartSec=10
RestartPreventExitStatus=2
TimeoutStartSec=900
TimeoutStopSec=30
UMask=0077
NoNewPrivileges=yes
LockPersonality=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native

[Install]
WantedBy=default.target
"""
_QUOTED = re.compile(r'"((?:[^"\\]|\\.)*)"')
_REFUSED = re.compile(r"[\"'\\]")  # systemd rejects these in a program path, even when escaped
_INPUT = "StandardInput=file:"


class Systemd(Manager):
    name = "systemd"

    def __init__(self, environment: Mapping[str, str], user_home: Path) -> None:
        xdg = environment.get("XDG_CONFIG_HOME", "")
        # The XDG specification requires a relative path to be ignored.
        configuration = Path(xdg) if xdg.startswith("/") else user_home / ".config"
        self._folder = configuration / "systemd" / "user"

    def label(self, service: Service) -> str:
        return f"meshnode@{service.instance}.service" if service.instance else "meshnode.service"

    def path(self, service: Service) -> Path:
        return self._folder / self.label(service)

    def text(self, service: Service) -> bytes:
        """Render the unit. The colon before the program turns off variable expansion."""
        service.check_serializable()
        if service.passphrase_file is not None and service.passphrase_file[-1:] in (" ", "\\"):
            raise UsageError(
                f"systemd cannot use {service.passphrase_file!r}, which ends in a space or backslash: rename it"
            )
        first, *rest = service.command
        if _REFUSED.search(first):
            raise UsageError(f"systemd cannot run a program with quotes or backslashes in its path: {first!r}")
        extra = [f"Environment={_quoted(f'{name}={value}')}" for name, value in service.environment]
        if service.passphrase_file is not None:
            extra.append(_INPUT + _escape_specifiers(service.passphrase_file))
        command = " ".join(_quoted(word) for word in (f":{first}", *rest))
        lines = "".join(f"{line}\n" for line in extra)
        return _UNIT.format(about=_escape_specifiers(service.home), command=command, extra=lines).encode()

    def read(self, text: bytes, *, usual: bool) -> Service | None:
        command: list[str] = []
        environment: list[tuple[str, str]] = []
        passphrase_file = None
        for line in text.decode(errors="replace").splitlines():
            if line.startswith("ExecStart="):
                command = _words(line)
            elif line.startswith("Environment="):
                environment += [(name, value) for name, _, value in (word.partition("=") for word in _words(line))]
            elif line.startswith(_INPUT):
                passphrase_file = line[len(_INPUT) :].replace("%%", "%")
        # Our units start the command with ":", which turns off systemd's variable expansion.
        if not command or not command[0].startswith(":"):
            return None
        words = [command[0][1:], *command[1:]]
        return parse_service(words, usual=usual, passphrase_file=passphrase_file, environment=environment)

    def start(self, service: Service, *, now: bool) -> Sequence[ServiceCommand]:
        """Enable the unit. `restart` starts a stopped service and applies the new file to a running one."""
        unit = self.label(service)
        steps = [ServiceCommand((*_USER, "daemon-reload")), ServiceCommand((*_USER, "enable", unit))]
        return [*steps, ServiceCommand((*_USER, "restart", unit))] if now else steps

    def start_command(self, service: Service) -> tuple[str, ...]:
        return (*_USER, "start", self.label(service))

    def stop(self, service: Service) -> Sequence[ServiceCommand]:
        """Stop and disable the unit. Disabling may fail, since `files` includes the link anyway."""
        unit = self.label(service)
        return [ServiceCommand((*_USER, "stop", unit)), ServiceCommand((*_USER, "disable", unit), optional=True)]

    def files(self, service: Service) -> Sequence[Path]:
        """Return the unit and the link that enables it."""
        return [self.path(service), self._folder / "default.target.wants" / self.label(service)]

    def cleanup(self, service: Service) -> Sequence[ServiceCommand]:
        """Make systemd forget the unit and any failed state."""
        return [
            ServiceCommand((*_USER, "daemon-reload"), optional=True),
            ServiceCommand((*_USER, "reset-failed", self.label(service)), optional=True),
        ]

    def state(self, service: Service, run: ToolRunner) -> ServiceState:
        ran = run((*_USER, "show", "--property=UnitFileState,ActiveState,Result", self.label(service)))
        if ran.code:
            return ServiceState(None, None, ran.message)
        properties = dict(line.partition("=")[::2] for line in ran.out.splitlines())
        active, result = properties.get("ActiveState", ""), properties.get("Result", "")
        why = f" ({result})" if result not in ("", "success") else ""
        return ServiceState(properties.get("UnitFileState", "").startswith("enabled"), active == "active", active + why)

    def advice(self, service: Service) -> str:
        return (
            "It runs while you are logged in; use `loginctl enable-linger` to start it at boot. "
            f"Logs: `journalctl --user --unit {self.label(service)}`."
        )


def _escape_specifiers(text: str) -> str:
    return text.replace("%", "%%")


def _quoted(word: str) -> str:
    """Quote a word for `ExecStart` or `Environment`, escaping specifiers (systemd.syntax(7))."""
    return '"' + _escape_specifiers(word.replace("\\", "\\\\").replace('"', '\\"')) + '"'


def _words(line: str) -> list[str]:
    """Return the quoted words of a unit file's line, with their backslash and percent escapes undone."""
    return [re.sub(r"\\(.)", r"\1", word).replace("%%", "%") for word in _QUOTED.findall(line)]
