"""The interface of a service manager, and the runner for its command-line tool."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from meshnode.cli.service.description import Service
from meshnode.util.child_processes import NO_WINDOW

TIMEOUT_S = 90.0  # `systemctl start` waits for the node, which a large database can delay
_MISSING, _SLOW = 127, 124  # conventional shell exit codes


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
    untested: str
    module: str  # the Python module that the service runs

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

    def stop(self, service: Service) -> Sequence[ServiceCommand]:
        """Return the steps to run before deleting the file."""

    def files(self, service: Service) -> Sequence[Path]:
        """Return the files to delete."""

    def cleanup(self, service: Service) -> Sequence[ServiceCommand]:
        """Return the steps to run after deleting the files."""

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
