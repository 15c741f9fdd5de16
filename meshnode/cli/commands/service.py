"""Running the node as a service."""

import argparse
import os
import sys
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path

from meshnode.cli import connect
from meshnode.cli.arguments import argument, flag, has_subcommands, subcommand
from meshnode.cli.logs import LEVELS
from meshnode.cli.output import print_note, print_one, print_result, printable
from meshnode.cli.service.installer import Done, ServiceStatus, inspect, install, remove
from meshnode.cli.service.manager import Manager, Service, inherited_environment, program_command, run_tool
from meshnode.cli.service.menu import menu_path
from meshnode.errors import BusyError, MeshError, UsageError
from meshnode.home.app_home import platform_home
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.home.key_file import is_protected, keyring_entry_name
from meshnode.home.lock import busy_text, try_lock
from meshnode.model.transports import TRANSPORT_HYPERSWARM
from meshnode.net.hyperswarm.installation import service_environment
from meshnode.util.private_files import read_private

RUNS, NOT_RUNNING, NOT_INSTALLED = 0, 3, 4  # LSB init script exit codes
_PASSPHRASE_BYTES = 4096
SYSTEM_MANAGER = {"darwin": "launchd", "win32": "windows"}.get(sys.platform, "systemd")
_MANAGER = argument(
    "--manager",
    choices=("systemd", "launchd", "windows"),
    default=SYSTEM_MANAGER,
    help="service manager (default: this system's)",
)


@has_subcommands()
def run_service(options: argparse.Namespace) -> None:
    """Run this node as a service that starts at login and restarts on failure.

    `install` writes a systemd user unit, a launchd agent or a Windows scheduled task, enables it and starts it. It also
    adds an entry to the desktop's menu, which opens the dashboard and starts the node if needed. Run it again to change
    options, after an upgrade, or after moving the virtual environment. `remove` stops the service and deletes its file
    and the entry, but keeps the node's home. `status` shows whether it is installed, enabled, running and up to date.

    Each home can have its own service. A service cannot prompt for a passphrase: store it in the system keyring
    (`meshnode identity protect --keyring`) or use `--passphrase-file`.

    Tested on systemd only. The macOS and Windows files follow their documentation but are untested on those systems.
    """


@subcommand(run_service, "install")
@flag("--no-start", "do not start the service until the next login")
@flag("--print", "print the service file without installing it")
@argument("--log-level", choices=LEVELS, help="minimum log level of the service (default: info)")
@argument(
    "--passphrase-file",
    metavar="FILE",
    help="read the passphrase of the keys from this file at each start (mode 0600; not on Windows)",
)
@_MANAGER
def _install(options: argparse.Namespace) -> None:
    """Install or update the service and its menu entry, enable it at login, and start it."""
    manager = manager_of(options.manager)
    file = None if options.passphrase_file is None else str(Path(options.passphrase_file).expanduser().absolute())
    service = replace(_service(options, manager), log_level=options.log_level, passphrase_file=file)
    if options.print:
        sys.stdout.write(manager.text(service).decode("utf-16" if manager.name == "windows" else "utf-8"))
        _note(service, manager)
        return
    home = Home(service.home)
    warning = _check_startable(home, service)
    # A node that was started outside the service holds the lock, so the service could not start.
    if not options.no_start and _is_locked(home) and not _status(service, manager).running:
        raise BusyError(f"{busy_text(home.lock_path)}, or install with --no-start")
    home.prepare()
    done = install(service, manager, run_tool, _menu(service, manager), now=not options.no_start)
    _print_done(replace(done, notes=(*done.notes, warning)) if warning else done, options.output)


@subcommand(run_service, "remove")
@_MANAGER
def _remove(options: argparse.Namespace) -> None:
    """Stop and remove the service and its menu entry, if installed. The node's home is kept."""
    manager = manager_of(options.manager)
    service = _service(options, manager)
    _print_done(remove(service, manager, run_tool, _menu(service, manager)), options.output)


@subcommand(run_service, "status")
@_MANAGER
def _show(options: argparse.Namespace) -> int:
    """Show whether the service is installed, enabled and running. Also show its home and program, and whether its file
    is up to date.
    """
    manager = manager_of(options.manager)
    status = _status(_service(options, manager), manager)
    fields = {name: value for name, value in asdict(status).items() if options.as_json or value not in (None, "")}
    print_one(fields, options.output)
    return RUNS if status.running else NOT_RUNNING if status.installed else NOT_INSTALLED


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


def _service(options: argparse.Namespace, manager: Manager) -> Service:
    home = connect.home_path(options).expanduser().absolute()
    program = program_command(sys.executable, manager.module)
    environment = inherited_environment(os.environ)
    with suppress(MeshError):  # `status` and `doctor` report invalid settings and missing software
        # A scheduled task cannot set variables, but it has the user's PATH.
        if manager.name != "windows" and TRANSPORT_HYPERSWARM in Home(home).config.transports:
            environment += service_environment()
    return Service(program, str(home), usual=home == platform_home(), environment=environment)


def _menu(service: Service, manager: Manager) -> Path:
    return menu_path(service, manager.name, os.environ, Path.home())


def _status(service: Service, manager: Manager) -> ServiceStatus:
    """Inspect the service. If the manager's answer is missing or localized, a locked home counts as running."""
    status = inspect(service, manager, run_tool)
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
    if service.passphrase_file and not read_private(Path(service.passphrase_file), _PASSPHRASE_BYTES).strip():
        raise UsageError(f"{service.passphrase_file} is empty: its first line must be the passphrase")
    if not home.founded:
        return "This device is new, so it creates a mesh. If you have one already, choose Join a mesh in the dashboard."
    if service.passphrase_file or not is_protected(home.site_key_path):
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
        print_note(f"Note: {printable(warning)}")


def _print_done(done: Done, output: str | None) -> None:
    print_result(asdict(done), output, "\n".join(map(printable, (*done.did, *done.notes))))
