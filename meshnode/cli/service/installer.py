"""Installs, removes and inspects a service, using the files and commands that a Manager specifies."""

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from meshnode.cli.output import print_note
from meshnode.cli.service.manager import Manager, Service, ServiceCommand, ToolResult, ToolRunner
from meshnode.cli.service.menu import menu_files
from meshnode.errors import ConfigError, MeshError, UsageError, reason_of
from meshnode.util.private_files import open_file, write_private

_FILE_BYTES = 1024 * 1024  # read limit, in case another file has replaced ours
_RETRY_S = 1.0
_RETRIES = 45  # outlasts the 30 s that a stopping node is given


@dataclass(frozen=True, slots=True)
class Done:
    """The actions taken, as lines for the user."""

    manager: str
    service: str
    file: str
    did: tuple[str, ...]
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ServiceStatus:
    """The status of a service. None means that the manager did not report the value."""

    manager: str
    service: str
    file: str
    installed: bool = False
    enabled: bool | None = False
    running: bool | None = False
    says: str = ""
    home: str = ""
    program: str | None = None
    as_this_version: bool | None = None
    todo: str = ""


def install(service: Service, manager: Manager, run: ToolRunner, menu: Path, *, now: bool) -> Done:
    """Write the service and its `menu` entry, enable it, and start it if `now`.

    A manager's failure raises MeshError with the steps left. The entry works even then.
    """
    path, text, entry = manager.path(service), manager.text(service), menu_files(service, menu)
    did = [f"{'Wrote' if _write(path, text) else 'Nothing to change in'} {path}.", f"Added the menu entry {menu}."]
    for file, content in entry.items():
        _write(file, content)
        file.chmod(0o700)  # macOS runs its script, and some Linux desktops trust only an executable entry
    did += _run_steps(manager.start(service, now=now), run, f"wrote {path}, but the service did not start")
    starts = "The node is running and will start at each login." if now else "The node will start at the next login."
    starts += " To open its dashboard, choose meshnode in the application menu."
    notes = (starts, manager.advice(service), *((f"Note: {manager.untested}.",) if manager.untested else ()))
    return Done(manager.name, manager.label(service), str(path), tuple(did), notes)


def remove(service: Service, manager: Manager, run: ToolRunner, menu: Path) -> Done:
    """Stop the service, and delete its file and its `menu` entry. Do nothing if they are not installed."""
    path = manager.path(service)
    done = Done(manager.name, manager.label(service), str(path), ())
    did, refused = [], None
    if os.path.lexists(menu):
        _delete(menu)
        did.append(f"Removed the menu entry {menu}.")
    if _read(path) is None and not path.is_symlink():  # a dangling symlink must be removed too
        return replace(done, did=(*did, f"No service is installed for {service.home}."))
    try:
        did += _run_steps(manager.stop(service), run, f"removed {path}, but the service may still be running")
    except MeshError as error:
        refused = error  # still remove the files, so that it does not start again
    for file in manager.files(service):
        _delete(file)
    did += [f"Removed {path}.", *_run_steps(manager.cleanup(service), run, f"removed {path}")]
    if refused is not None:
        raise refused
    return replace(done, did=tuple(did))


def inspect(service: Service, manager: Manager, run: ToolRunner) -> ServiceStatus:
    """Query the manager and compare the installed file, without changing anything."""
    path = manager.path(service)
    status = partial(ServiceStatus, manager.name, manager.label(service), str(path))
    text = _read(path)
    if text is None:
        return status(says="no service file", home=service.home, todo="`meshnode service install`")
    stored = manager.read(text, usual=service.usual)  # None if meshnode did not write the file
    state = manager.state(service, run)
    is_current = stored is not None and _renewed(stored, service, manager) == text
    return status(
        installed=True,
        enabled=state.enabled,
        running=state.running,
        says=state.message,
        home=service.home if stored is None else stored.home,
        program=None if stored is None else shlex.join(stored.program),
        as_this_version=is_current,
        todo="" if is_current else _reinstall_advice(stored),
    )


def _renewed(stored: Service, service: Service, manager: Manager) -> bytes | None:
    """Render the installed service as this version would, or return None if an edit made it invalid."""
    try:
        return manager.text(replace(stored, program=service.program, environment=service.environment))
    except UsageError:
        return None


def _reinstall_advice(stored: Service | None) -> str:
    """Say why the service must be reinstalled. `stored` is parsed from its file, and is None if that failed."""
    if stored is None:
        return "the file was not written by meshnode: run `meshnode service install` to replace it"
    if stored.program and not os.access(stored.program[0], os.X_OK):
        return f"the program {stored.program[0]} is missing: run `meshnode service install` to use the current one"
    return "the file is out of date: run `meshnode service install` to update it"


def _read(path: Path) -> bytes | None:
    try:
        with open_file(path) as file:
            return file.read(_FILE_BYTES)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {reason_of(error)}") from error


def _write(path: Path, text: bytes) -> bool:
    """Write a file unless it has that content already. Return whether it was written."""
    if _read(path) == text:
        return False
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(f"cannot create folder {path.parent}: {reason_of(error)}") from error
    write_private(path, text)
    return True


def _delete(path: Path) -> None:
    try:
        if path.suffix == ".app" and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
    except OSError as error:
        raise ConfigError(f"cannot remove {path}: {reason_of(error)}") from error


def _run_steps(steps: Sequence[ServiceCommand], run: ToolRunner, so_far: str) -> list[str]:
    """Run the steps in order, and return a line for each that succeeded.

    If a required step fails, raise an error that says what was done (`so_far`) and lists the remaining commands.
    """
    did = []
    for at, step in enumerate(steps):
        ran = _run_step(step, run)
        if not ran.code:
            did.append(f"Ran `{_line(step)}`.")
        elif not step.optional:
            raise _step_error(ran, steps[at:], so_far)
    return did


def _run_step(step: ServiceCommand, run: ToolRunner) -> ToolResult:
    """Run one step, retrying for a limited time while the manager is busy."""
    for attempt in range(_RETRIES):
        ran = run(step.command)
        if ran.code not in step.busy_codes:
            return ran
        if attempt == 0:
            print_note("Waiting for the previous service to stop.")
        time.sleep(_RETRY_S)
    return run(step.command)


def _step_error(ran: ToolResult, left: Sequence[ServiceCommand], so_far: str) -> MeshError:
    """Build the error for a failed step, the first of `left`. `so_far` says what was done before it."""
    reason = " ".join((ran.message or ran.out or f"exit code {ran.code}").split())
    calls = " && ".join(_line(step) for step in left if not step.optional)
    return MeshError(f"{so_far}: `{_line(left[0])}` failed: {reason}. To finish in a login session, run `{calls}`")


def _line(step: ServiceCommand) -> str:
    line = subprocess.list2cmdline if os.name == "nt" else shlex.join
    return line(step.command)
