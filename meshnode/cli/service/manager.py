"""A platform-independent service description, the interface of a service manager, and the runner for its tool."""

import hashlib
import subprocess
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from meshnode.errors import UsageError
from meshnode.util.child_processes import NO_WINDOW

_NAME_DIGITS = 8  # digits of the home path's digest; enough to tell one user's homes apart
_CARRIED = ("PYTHONPATH",)  # the service may need it to find this package
_LEVEL, _DESCRIPTOR = "--log-level", "--passphrase-fd"
TIMEOUT_S = 90.0  # `systemctl start` waits for the node, which a large database can delay
_MISSING, _SLOW = 127, 124  # conventional shell exit codes


@dataclass(frozen=True, slots=True)
class Service:
    """A service. `usual` marks the default home; services of other homes have a digest in their name."""

    program: tuple[str, ...]
    home: str
    usual: bool
    log_level: str | None = None
    passphrase_file: str | None = None
    environment: tuple[tuple[str, str], ...] = ()

    @property
    def instance(self) -> str:
        """The suffix that identifies this home's service; empty for the default home."""
        return "" if self.usual else hashlib.sha256(self.home.encode()).hexdigest()[:_NAME_DIGITS]

    @property
    def command(self) -> tuple[str, ...]:
        """The command line of the node. The passphrase file, if any, is its standard input."""
        level = () if self.log_level is None else (_LEVEL, self.log_level)
        descriptor = () if self.passphrase_file is None else (_DESCRIPTOR, "0")
        return (*self.program, "--home", self.home, "up", *level, *descriptor)

    def check_serializable(self) -> None:
        """Raise UsageError for a value that could corrupt a service file or inject lines into it."""
        words = [*self.command, self.passphrase_file or "", *(text for pair in self.environment for text in pair)]
        for word in words:
            if any(ord(character) < 0x20 or 0x7F <= ord(character) < 0xA0 for character in word):
                raise UsageError(f"a service file cannot contain {word!r}: it has a line break or control character")
            try:
                word.encode()
            except UnicodeEncodeError:
                raise UsageError(f"a service file cannot contain {word!r}: it is not UTF-8") from None


def program_command(executable: str, module: str = "meshnode") -> tuple[str, ...]:
    """Return the command that runs `module`. `-P` keeps the working directory off the import path.

    Symlinks are not resolved, because Python finds a virtual environment through its link to the interpreter.
    """
    if not executable:
        raise UsageError("cannot find the Python interpreter's path: install meshnode in a virtual environment")
    return (executable, "-P", "-m", module)


def inherited_environment(environment: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the environment variables that the service must inherit."""
    return tuple((name, environment[name]) for name in _CARRIED if environment.get(name))


def parse_service(
    command: Sequence[str], *, usual: bool, passphrase_file: str | None, environment: Sequence[tuple[str, str]]
) -> Service | None:
    """Rebuild a Service from its command line, or return None if meshnode did not generate it.

    `usual` marks the default home. Rendering the result again checks that the command has no other arguments.
    """
    if "--home" not in command:
        return None
    at = command.index("--home")
    rest = list(command[at + 3 :])  # the form is PROGRAM… --home HOME up OPTION…
    level = rest[rest.index(_LEVEL) + 1] if _LEVEL in rest[:-1] else None
    program, home = tuple(command[:at]), "".join(command[at + 1 : at + 2])
    service = Service(program, home, usual, level, passphrase_file, tuple(environment))
    return service if service.command == tuple(command) else None


@dataclass(frozen=True, slots=True)
class ToolResult:
    code: int
    out: str = ""
    message: str = ""


ToolRunner = Callable[[Sequence[str]], ToolResult]
"""Runs a system tool to completion."""


@dataclass(frozen=True, slots=True)
class ServiceCommand:
    """A command that changes the service. Failure of an `optional` step is ignored."""

    command: tuple[str, ...]
    optional: bool = False
    busy_codes: tuple[int, ...] = ()  # exit codes after which the command is tried again


@dataclass(frozen=True, slots=True)
class ServiceState:
    """A service's state according to its manager. None means unknown."""

    enabled: bool | None
    running: bool | None
    message: str = ""


class Manager(Protocol):
    """The service file and commands of one platform."""

    name: str
    untested: str = ""  # a caveat, if meshnode has not been tested on it
    module: str = "meshnode"  # the Python module that the service runs

    def label(self, service: Service) -> str:
        """Return the service's name in the manager."""

    def path(self, service: Service) -> Path:
        """Return the path of the service file."""

    def text(self, service: Service) -> bytes:
        """Render the service file. Raises UsageError if the platform cannot express the service."""

    def read(self, text: bytes, *, usual: bool) -> Service | None:
        """Parse a service file, or return None if meshnode did not write it. `usual` marks the default home."""

    def start(self, service: Service, *, now: bool) -> Sequence[ServiceCommand]:
        """Return the steps to run after writing the file. With `now`, they also start the service."""

    def start_command(self, service: Service) -> tuple[str, ...]:
        """Return the command that starts the installed service, and leaves a running one alone."""

    def stop(self, service: Service) -> Sequence[ServiceCommand]:
        """Return the steps to run before deleting the file."""

    def files(self, service: Service) -> Sequence[Path]:
        """Return the files to delete."""
        return [self.path(service)]

    def cleanup(self, service: Service) -> Sequence[ServiceCommand]:
        """Return the steps to run after deleting the files."""
        return []

    def state(self, service: Service, run: ToolRunner) -> ServiceState:
        """Query the service's state."""

    def advice(self, service: Service) -> str:
        """Return a note to show after installation."""


def run_tool(command: Sequence[str]) -> ToolResult:
    try:
        done = subprocess.run(  # noqa: S603 - our own arguments, no shell
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
            creationflags=NO_WINDOW,
        )
    except FileNotFoundError:
        return ToolResult(_MISSING, message=f"`{command[0]}` not found")
    except subprocess.TimeoutExpired:
        return ToolResult(_SLOW, message=f"timed out after {TIMEOUT_S:.0f} s")
    except OSError as error:
        return ToolResult(_MISSING, message=str(error))
    return ToolResult(
        done.returncode, *(stream.decode(errors="replace").strip() for stream in (done.stdout, done.stderr))
    )
