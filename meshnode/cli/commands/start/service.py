"""Run this node as a service that starts at login and restarts on failure.

`install` writes a systemd user unit, a launchd agent or a Windows scheduled task, enables it and starts it. Run it
again to change options, after an upgrade, or after moving the virtual environment. `remove` stops the service and
deletes its file, but keeps the node's home. `status` shows whether it is installed, enabled, running and up to date.

Each home can have its own service. A service cannot prompt for a passphrase: store it in the system keyring (`meshnode
identity protect --keyring`) or use `--passphrase-file`.

Tested on systemd only. The launchd and Windows files follow their documentation but are untested on those systems.
"""

from __future__ import annotations

import argparse
import os
import sys
from dataclasses import asdict, replace
from pathlib import Path

from meshnode.cli import connect
from meshnode.cli.logs import LEVELS
from meshnode.cli.output import print_one, print_result, printable
from meshnode.cli.service.installer import Done, ServiceStatus, inspect, install, remove
from meshnode.cli.service.manager import Manager, Service, ToolRunner, inherited_environment, program_command, run_tool
from meshnode.errors import BusyError, MeshError, NotFoundError, UsageError
from meshnode.home.app_home import platform_home
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.home.key_file import is_protected, keyring_entry_name
from meshnode.home.lock import busy_text, try_lock
from meshnode.util.private_files import read_private

MANAGERS = ("systemd", "launchd", "windows")
RUNS, NOT_RUNNING, NOT_INSTALLED = 0, 3, 4  # LSB init script exit codes
_PASSPHRASE_BYTES = 4096


def configure(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", metavar="install|remove|status", required=True)
    adding = actions.add_parser(
        "install",
        description="Install or update the service, enable it at login, and start it.",
    )
    adding.add_argument("--no-start", action="store_true", help="do not start the service until the next login")
    adding.add_argument("--print", action="store_true", help="print the service file without installing it")
    adding.add_argument("--log-level", choices=LEVELS, help="minimum log level of the service (default: info)")
    adding.add_argument(
        "--passphrase-file",
        metavar="FILE",
        help="read the passphrase of the keys from this file at each start (mode 0600; not on Windows)",
    )
    removing = actions.add_parser(
        "remove",
        description="Stop and remove the service, if installed. The node's home is kept.",
    )
    showing = actions.add_parser(
        "status",
        description="Show whether the service is installed, enabled and running. Also show its home and program, and "
        "whether its file is up to date.",
    )
    for each in (adding, removing, showing):
        each.add_argument(
            "--manager", choices=MANAGERS, default=_default_manager(), help="service manager (default: this system's)"
        )


def run(options: argparse.Namespace) -> int:
    return act(options, manager_of(options.manager), run_tool)


def act(options: argparse.Namespace, manager: Manager, tool: ToolRunner) -> int:
    """Run the subcommand with the given manager and tool runner, and return the exit code."""
    service = _service(options, manager)
    if options.action == "status":
        status = _status(service, manager, tool)
        _print_status(status, options.output)
        return RUNS if status.running else NOT_RUNNING if status.installed else NOT_INSTALLED
    if options.action == "remove":
        _print_done(remove(service, manager, tool), options.output)
        return 0
    if options.print:
        sys.stdout.write(manager.text(service).decode("utf-16" if manager.name == "windows" else "utf-8"))
        _note(service, manager)
        return 0
    home = Home(service.home)
    warning = _check_startable(home, service)
    # A node that was started outside the service holds the lock, so the service could not start.
    if not options.no_start and _is_locked(home) and not _status(service, manager, tool).running:
        raise BusyError(f"{busy_text(home.lock_path)}, or install with --no-start")
    done = install(service, manager, tool, now=not options.no_start)
    if warning:
        done = replace(done, notes=(*done.notes, warning))
    _print_done(done, options.output)
    return 0


def manager_of(name: str) -> Manager:
    user_home = Path.home()
    if name == "launchd":
        from meshnode.cli.service.launchd import Launchd

        # Windows has no user ids, but can still print the file.
        return Launchd(user_home, os.getuid() if hasattr(os, "getuid") else 0)
    if name == "windows":
        from meshnode.cli.service.windows import Windows

        return Windows(os.environ)
    from meshnode.cli.service.systemd import Systemd

    return Systemd(os.environ, user_home)


def _default_manager() -> str:
    return {"darwin": "launchd", "win32": "windows"}.get(sys.platform, "systemd")


def _service(options: argparse.Namespace, manager: Manager) -> Service:
    """Describe the service for the selected home. Only `install` has the passphrase and log level options."""
    home = connect.home_path(options).expanduser().absolute()
    file = getattr(options, "passphrase_file", None)
    return Service(
        program=program_command(sys.executable, manager.module),
        home=str(home),
        usual=home == platform_home(),
        log_level=getattr(options, "log_level", None),
        passphrase_file=None if file is None else str(Path(file).expanduser().absolute()),
        environment=inherited_environment(os.environ),
    )


def _status(service: Service, manager: Manager, tool: ToolRunner) -> ServiceStatus:
    """Inspect the service. If the manager's answer is missing or localized, a locked home counts as running."""
    status = inspect(service, manager, tool)
    if status.installed and status.running is None:
        return replace(status, running=_is_locked(Home(service.home, Config())))
    return status


def _is_locked(home: Home) -> bool:
    """Return whether a process holds the home's lock, by briefly taking it. False if the home has no node yet."""
    lock = try_lock(home.lock_path, "service") if home.founded else None
    if lock is not None:
        lock.release()
    return home.founded and lock is None


def _check_startable(home: Home, service: Service) -> str:
    """Raise if the service could not start. Otherwise return a warning, which may be empty."""
    home.refuse_joining()  # raises if a join was interrupted, as `up` would
    if not home.founded:
        raise NotFoundError(
            f"no node in {home.path}; run `meshnode init` or `meshnode join INVITE` before installing a service"
        )
    if service.passphrase_file is not None:
        if not read_private(Path(service.passphrase_file), _PASSPHRASE_BYTES).strip():
            raise UsageError(f"{service.passphrase_file} is empty: its first line must be the passphrase")
        return ""
    if not is_protected(home.site_key_path):
        return ""
    if keyring_entry_name(home.site_key_path) is None:
        raise UsageError(
            f"{home.site_key_path} needs a passphrase and a service cannot prompt for it: run `meshnode identity "
            "protect --keyring`, or pass --passphrase-file with a file of mode 0600"
        )
    return "The passphrase is in the keyring, which must be unlocked when the service starts (as it is at login)."


def _note(service: Service, manager: Manager) -> None:
    """Print warnings about a printed service file. They are not errors, since it may be meant for another machine."""
    if manager.untested:
        print(f"Note: {manager.untested}.", file=sys.stderr)
    try:
        warning = _check_startable(Home(service.home), service)
    except MeshError as error:
        warning = f"This service would not start on this machine, so `install` would refuse it: {error}"
    if warning:
        print(f"Note: {printable(warning)}", file=sys.stderr)


def _print_done(done: Done, output: str | None) -> None:
    print_result(asdict(done), output, "\n".join(map(printable, (*done.did, *done.notes))))


def _print_status(found: ServiceStatus, output: str | None) -> None:
    fields = asdict(found)
    if output not in ("json", "jsonl"):
        fields = {name: value for name, value in fields.items() if value not in (None, "")}
    print_one(fields, output)
