"""Creating, running and stopping the node."""

import argparse
import asyncio
import logging
import os
import platform
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from meshnode.api.views.common import MeshCreatedView
from meshnode.cli import connect
from meshnode.cli.arguments import NAME, argument, flag
from meshnode.cli.logs import FORMATS, LEVELS, log_to_stderr
from meshnode.cli.output import print_note, print_result, printable
from meshnode.cli.passphrase import PROTECTION
from meshnode.control.client import ControlClient
from meshnode.control.restart import Restart
from meshnode.errors import BusyError, MeshError
from meshnode.home.config import Config, with_overrides
from meshnode.home.config_file import change_settings
from meshnode.home.directory import Home
from meshnode.home.lock import HomeLock, acquire_lock, acquire_lock_or, busy_text
from meshnode.model.formatting import as_code
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import cancel_and_wait, racing

if TYPE_CHECKING:
    from meshnode.node.node import Node

LOG = logging.getLogger("meshnode.up")
_STOP_S = 60.0


@NAME
@PROTECTION
async def run_init(options: argparse.Namespace) -> None:
    """Create a mesh, along with this device's keys, database and settings."""
    from meshnode.home.recovery_key import encode_mnemonic

    async with connect.new_home(options, "init") as home:
        created = await _create_mesh(home, options.name)
        words = encode_mnemonic(home.recovery_key().seed)
    advice = "Next: run `meshnode up` to start the node, then `meshnode invite` to add a device."
    print_result(created, options.output, f"{_created_text(created)}\n{advice}")
    if sys.stdout.isatty() and not options.as_json:  # keep the recovery words out of logs
        print(
            "\nOr write down these words, which encode the same key. `--recovery FILE` accepts a file containing them."
        )
        for at in range(0, len(words), 6):
            print(" ", *words[at : at + 6])


async def _create_mesh(home: Home, name: str | None) -> MeshCreatedView:
    from meshnode.runtime.bootstrap import create_mesh

    return await create_mesh(home, name=name or platform.node() or "meshnode")


def _created_text(created: MeshCreatedView) -> str:
    return (
        f"Created mesh {created.mesh_tag}; this device is {printable(created.name)!r} ({created.short}), "
        f"in {created.home}\n"
        f"Move {created.recovery_key} to a safe place off this device: it gives full control of the mesh."
    )


@argument("--name", help="device name shown to other devices (default: from config.toml)")
@argument("--port", type=int, metavar="N", help="UDP port to listen on (default: from config.toml)")
@argument("--listen", metavar="ADDRESS", help="address to listen on (default: every interface)")
@argument("--peer", action="append", metavar="HOST:PORT", help="also connect to this address or iroh id (repeatable)")
@flag("--no-mdns", "disable mDNS discovery on the local network")
@argument("--scope", action="append", metavar="PATTERN", help="sync only tables that match this pattern (repeatable)")
@argument("--log-format", choices=FORMATS, default="text", help="format of the log on standard error (default: text)")
@argument("--log-level", choices=LEVELS, default="info", help="minimum log level (default: info)")
@flag("--verbose", "same as --log-level debug")
def run_up(options: argparse.Namespace) -> None:
    """Run the node in the foreground. If the home has no node yet, create a mesh first.

    A line on standard error reports when the node is up. Ctrl-C, SIGTERM or `meshnode stop` stops it, and SIGHUP
    reloads config.toml. Options override config.toml for this run. To run the node in the background, use
    `meshnode service install`.
    """
    log_to_stderr(level="debug" if options.verbose else options.log_level, form=options.log_format)
    connect.run(_up(options))


async def _up(options: argparse.Namespace) -> None:
    """Lock the home, create a mesh if it has none, and serve the node until it is stopped or fails."""
    hangup = _watch_sighup()  # first, because an unhandled SIGHUP kills the process
    home = connect.resolve_home(options)
    home.prepare()
    _config(home.config, options)  # reject invalid options before creating a mesh
    lock = await _lock(home)
    if not home.founded:
        home.refuse_joining()  # an interrupted join must not turn into a new mesh
        created = await _create_mesh(home, options.name or home.config.name)
        log_event(LOG, logging.INFO, LogEvent.FOUNDED, site=created.site, recovery_key=created.recovery_key)
        if options.log_format == "text":
            print_note(_created_text(created))
    stop, restart = asyncio.Event(), Restart()
    _stop_on_signals(stop)
    while True:
        try:
            await _serve(home.reloaded(), lock, options, stop, hangup, restart)
        except MeshError as error:
            if not restart.previous:
                raise
            # Without a running node, the user would have no dashboard in which to correct the setting.
            restart.problem = f"the node could not start, so it has set {as_code(restart.previous)} back: {error}"
            log_event(LOG, logging.ERROR, LogEvent.CONFIG_REFUSED, reason=restart.problem)
            change_settings(home.config_path, restart.previous)
            restart.previous = {}
        if stop.is_set() or not restart.requested.is_set():
            return
        lock.release()  # in case the node failed before it took the lock over
        lock = await _lock(home)


async def _lock(home: Home) -> HomeLock:
    lock_or_client = await acquire_lock_or(home.lock_path, "up", lambda: ControlClient.connect(home))
    if isinstance(lock_or_client, ControlClient):  # another node is already running here
        raise BusyError(busy_text(home.lock_path))
    return lock_or_client


async def _serve(
    home: Home,
    lock: HomeLock,
    options: argparse.Namespace,
    stop: asyncio.Event,
    hangup: asyncio.Event,
    restart: Restart,
) -> None:
    """Run the node until it is stopped, fails, or is asked to restart."""
    from meshnode.cli.desktop import show_alerts
    from meshnode.control.server import serve_node
    from meshnode.model.authorization import RETIRED_HERE
    from meshnode.node.node import Node
    from meshnode.util.gc_tuning import tune_gc

    config = _config(home.config, options)
    async with Node(home, config=config, lock=lock) as node, serve_node(node, home, config, stop, restart):
        restart.requested.clear()
        restart.previous = {}
        tune_gc()  # after startup, so that collections skip the objects loaded so far
        start = node.storage.supervisor.start
        tasks = [start("reloading the settings", partial(_reload_on_hangup, node, hangup))]
        status = await node.status()
        if config.desktop_notifications:
            tasks.append(start("showing notifications", partial(show_alerts, node, status.started_ms or 0)))
        log_event(LOG, logging.INFO, LogEvent.NODE_UP, site=status.site, port=status.port)
        if options.log_format == "text":
            where = f"on UDP port {status.port}" if status.enabled else "without a network, because `enabled` is false"
            print_note(f"meshnode {status.short} is up {where}; stop it with Ctrl-C")
        notify("READY=1", os.environ)  # for systemd, if it started the node
        if status.retired:
            log_event(LOG, logging.WARNING, LogEvent.RETIRED, reason=RETIRED_HERE)
        async with racing(_either(stop, restart.requested), node.wait_closed()) as (_, closed):
            if stop.is_set() or closed.done():
                notify("STOPPING=1", os.environ)
            await cancel_and_wait(*tasks)
            if closed.done():
                closed.result()  # re-raises the error that stopped the node
            elif not stop.is_set():
                pending = (each for each in (await node.config()).settings if each.pending is not msgspec.UNSET)
                restart.previous, restart.problem = {each.setting: each.value for each in pending}, ""


async def _either(one: asyncio.Event, other: asyncio.Event) -> None:
    async with racing(one.wait(), other.wait()):
        return


def _config(config: Config, options: argparse.Namespace) -> Config:
    """Apply the command-line options. None keeps a setting, and --peer adds to the configured peers."""
    return with_overrides(
        config,
        name=options.name,
        port=options.port,
        listen=options.listen,
        peers=None if options.peer is None else [*config.peers, *options.peer],
        mdns_enabled=False if options.no_mdns else None,
        scope=options.scope,
    )


def _watch_sighup() -> asyncio.Event:
    requested = asyncio.Event()
    hangup = getattr(signal, "SIGHUP", None)  # absent on Windows
    if hangup is not None:
        asyncio.get_running_loop().add_signal_handler(hangup, requested.set)
    return requested


async def _reload_on_hangup(node: Node, requested: asyncio.Event) -> None:
    """Reload config.toml on each SIGHUP. An invalid file is logged and ignored."""
    from meshnode.admin.settings.reload import log_reload
    from meshnode.util.supervisor import report_success

    while True:
        report_success()
        await requested.wait()
        requested.clear()
        try:
            log_reload(await node.reload())
        except MeshError as error:
            log_event(LOG, logging.ERROR, LogEvent.CONFIG_REFUSED, reason=str(error))


def _stop_on_signals(stop: asyncio.Event) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        try:
            loop.add_signal_handler(number, stop.set)
        except NotImplementedError:  # Windows: Ctrl-C arrives as KeyboardInterrupt
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(stop.set))


async def run_stop(options: argparse.Namespace) -> None:
    """Stop the running node, and wait until it has finished its writes.

    The node first sends its last changes, for up to 4 seconds, after up to 20 for copying large whole files. This
    command says what is left.

    This succeeds if no node is running. A node inside an application is not stopped. An installed service starts again
    at the next login or boot; `meshnode service remove` prevents that.
    """
    home = connect.home_without_config(options)
    # After an upgrade, this command is the way to replace the older node.
    found = await acquire_lock_or(home.lock_path, "stop", lambda: ControlClient.connect(home, any_version=True))
    if isinstance(found, HomeLock):
        found.release()
        print_result({"stopped": False}, options.output, "No node is running.")
        return
    await found.stop()
    # The node holds the home's lock until it has closed its database.
    (await acquire_lock(home.lock_path, "stop", wait_s=_STOP_S)).release()
    print_result({"stopped": True}, options.output, "The node has stopped.")
    with suppress(MeshError):  # the stop has succeeded, even if the database cannot be read now
        async with connect.open_for_reading(options) as stopped:
            result = await stopped.wait(timeout_s=0, sent=True)
        if result.members and not result.complete:
            print_note(printable(f"meshnode: left for the next start: {result.reason}"))


def notify(state: str, environment: Mapping[str, str]) -> None:
    """Send a state such as `READY=1` to the service manager, if any, following sd_notify(3). Errors are ignored."""
    address = environment.get("NOTIFY_SOCKET", "")  # a socket's path, or `@` and its name in the abstract namespace
    if address[:1] not in ("/", "@") or not hasattr(socket, "AF_UNIX"):
        return
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sending:
        sending.setblocking(False)  # never block the event loop
        sending.sendto(state.encode(), address.replace("@", "\0", 1) if address[0] == "@" else address)
