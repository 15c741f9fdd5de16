"""A platform-independent service description, which each manager renders to a file and parses back."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from meshnode.errors import UsageError

_NAME_DIGITS = 8  # digits of the home path's digest; enough to tell one user's homes apart
_CARRIED = ("PYTHONPATH",)  # the service may need it to find this package
_LEVEL, _DESCRIPTOR = "--log-level", "--passphrase-fd"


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


def check_serializable(service: Service) -> None:
    """Raise UsageError for a value that could corrupt a service file or inject lines into it."""
    words = [*service.command, service.passphrase_file or "", *(text for pair in service.environment for text in pair)]
    for word in words:
        if any(ord(character) < 0x20 or 0x7F <= ord(character) < 0xA0 for character in word):
            raise UsageError(f"a service file cannot contain {word!r}: it has a line break or control character")
        try:
            word.encode()
        except UnicodeEncodeError:
            raise UsageError(f"a service file cannot contain {word!r}: it is not UTF-8") from None
