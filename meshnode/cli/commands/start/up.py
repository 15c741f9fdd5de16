"""Run the node in the foreground. If the home has no node yet, create a mesh first.

A line on standard error reports when the node is up. Ctrl-C, SIGTERM or `meshnode stop` stops it, and SIGHUP reloads
config.toml. Options override config.toml for this run. To run the node in the background, use
`meshnode service install`.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import platform
import signal
import sys
from typing import TYPE_CHECKING

from meshnode.cli import connect
from meshnode.cli.commands.start.init import mesh_created_text
from meshnode.cli.logs import FORMATS, LEVELS, log_to_stderr
from meshnode.cli.sd_notify import notify
from meshnode.control.client import ControlClient
from meshnode.errors import BusyError, MeshError
from meshnode.home.config import Config, with_overrides
from meshnode.home.directory import Home
from meshnode.home.lock import acquire_lock_or, busy_text
from meshnode.util.log_events import LogEvent, log_event

if TYPE_CHECKING:
    from meshnode.node.node import Node

LOG = logging.getLogger("meshnode.up")


def configure(parser: argparse.ArgumentParser) -> None:
    """Declare the flags, which override config.toml for this run."""
    parser.add_argument("--name", help="device name shown to other members (default: from config.toml)")
    parser.add_argument("--port", type=int, metavar="N", help="UDP port to listen on (default: from config.toml)")
    parser.add_argument("--listen", metavar="ADDRESS", help="address to listen on (default: every interface)")
    parser.add_argument(
        "--peer", action="append", metavar="HOST:PORT", help="also connect to this address or iroh id (repeatable)"
    )
    parser.add_argument("--no-mdns", action="store_true", help="disable mDNS discovery on the local network")
    parser.add_argument(
        "--scope", action="append", metavar="PATTERN", help="sync only tables that match this pattern (repeatable)"
    )
    parser.add_argument(
        "--log-format", choices=FORMATS, default="text", help="format of the log on standard error (default: text)"
    )
    parser.add_argument("--log-level", choices=LEVELS, default="info", help="minimum log level (default: info)")
    parser.add_argument("--verbose", action="store_true", help="same as --log-level debug")


def run(options: argparse.Namespace) -> None:
    """Run until SIGINT or SIGTERM."""
    log_to_stderr(level="debug" if options.verbose else options.log_level, form=options.log_format)
    connect.run(_up(options))


async def _up(options: argparse.Namespace) -> None:
    """Lock the home, create a mesh if it has none, and serve the node until it is stopped or fails."""
    hangup = _watch_sighup()  # first, because an unhandled SIGHUP kills the process
    home = connect.resolve_home(options)
    home.prepare()
    _config(home.config, options)  # reject invalid options before creating a mesh
    lock_or_client = await acquire_lock_or(home.lock_path, "up", lambda: ControlClient.connect(home))
    if isinstance(lock_or_client, ControlClient):  # another node is already running here
        raise BusyError(busy_text(home.lock_path))
    if not home.founded:
        home.refuse_joining()  # an interrupted join must not turn into a new mesh
        await _create(home, options)
    home = home.reloaded()

    from meshnode.control.server import serve_node
    from meshnode.model.authorization import RETIRED_HERE
    from meshnode.node.node import Node
    from meshnode.util.gc_tuning import tune_gc

    stop = asyncio.Event()
    _stop_on_signals(stop)
    config = _config(home.config, options)
    async with Node(home, config=config, lock=lock_or_client) as node, serve_node(node, home, config, stop):
        tune_gc()  # after startup, so that collections skip the objects loaded so far
        reloading = asyncio.create_task(_reload_on_hangup(node, hangup))
        status = await node.status()
        log_event(LOG, logging.INFO, LogEvent.NODE_UP, site=status.site, port=status.port)
        if options.log_format == "text":
            where = f"on UDP port {status.port}" if status.enabled else "without a network, because `enabled` is false"
            print(f"meshnode {status.short} is up {where}; stop it with Ctrl-C", file=sys.stderr)
        notify("READY=1", os.environ)  # for systemd, if it started the node
        if status.retired:
            log_event(LOG, logging.WARNING, LogEvent.RETIRED, reason=RETIRED_HERE)
        stopped, closed = asyncio.ensure_future(stop.wait()), asyncio.ensure_future(node.wait_closed())
        done, _ = await asyncio.wait({stopped, closed}, return_when=asyncio.FIRST_COMPLETED)
        notify("STOPPING=1", os.environ)
        for task in (stopped, closed, reloading):
            task.cancel()
        if closed in done:
            closed.result()  # re-raises the error that stopped the node


async def _create(home: Home, options: argparse.Namespace) -> None:
    from meshnode.runtime.bootstrap import create_mesh

    view = await create_mesh(home, name=options.name or platform.node() or "meshnode")
    log_event(LOG, logging.INFO, LogEvent.FOUNDED, site=view.site, recovery_key=view.recovery_key)
    if options.log_format == "text":
        print(mesh_created_text(view), file=sys.stderr)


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
    """Return an event that SIGHUP sets."""
    requested = asyncio.Event()
    hangup = getattr(signal, "SIGHUP", None)  # absent on Windows
    if hangup is not None:
        asyncio.get_running_loop().add_signal_handler(hangup, requested.set)
    return requested


async def _reload_on_hangup(node: Node, requested: asyncio.Event) -> None:
    """Reload config.toml on each SIGHUP. An invalid file is logged and ignored."""
    from meshnode.features.settings.reload import log_reload

    while True:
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
