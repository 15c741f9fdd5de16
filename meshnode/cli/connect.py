"""Connects a command to the running node through its control socket, or else opens the database directly."""

import argparse
import asyncio
import logging
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from meshnode.api.interface import Operations
from meshnode.cli.output import print_warnings
from meshnode.cli.passphrase import passphrase_from_options
from meshnode.control.address import control_address
from meshnode.errors import BusyError, MeshError, UsageError
from meshnode.home.app_home import app_home, default_home
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.home.lock import HomeLock, acquire_lock, acquire_lock_or, unreachable_node, unreachable_text

if TYPE_CHECKING:
    from meshnode.control.client import ControlClient
    from meshnode.node.read_only import ReadOnlyNode


UNREACHABLE_NOTE = "Connections are unknown and commands cannot write: the application does not pass `control=True`."


def home_path(options: argparse.Namespace) -> Path:
    if options.app is not None:
        return app_home(options.app)
    if options.home == "":
        raise UsageError("--home is empty: specify a folder or omit the option")
    return Path(options.home) if options.home else default_home()


def resolve_home(options: argparse.Namespace) -> Home:
    """Return the home, which may not contain a node yet."""
    return Home(
        home_path(options), passphrase=passphrase_from_options(options), encrypt=getattr(options, "encrypt", False)
    )


def loaded_home(options: argparse.Namespace) -> Home:
    return Home.load(home_path(options), passphrase=passphrase_from_options(options))


def home_without_config(options: argparse.Namespace) -> Home:
    """Return an existing home without reading its config, so that an invalid file does not hide a running node."""
    home = Home(home_path(options), Config())
    home.refuse_empty()
    return home


def check_reachable(options: argparse.Namespace) -> None:
    """Raise BusyError if an application is running the node without a control socket."""
    path = home_without_config(options).lock_path
    if holder := unreachable_node(path):
        raise BusyError(unreachable_text(path, holder))


def unreachable_note(options: argparse.Namespace) -> str:
    """Return a note if an application is running the node without a control socket, or else an empty string."""
    return UNREACHABLE_NOTE if unreachable_node(Home(home_path(options), Config()).lock_path) else ""


def run[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a command's coroutine, sending logged warnings to standard error."""
    with _warnings_on_stderr():
        return asyncio.run(work)


def read[T](options: argparse.Namespace, call: Callable[[Operations], Awaitable[T]], *, with_engine: bool = False) -> T:
    return run_with(open_for_reading(options, with_engine=with_engine), call)


def write[T](options: argparse.Namespace, command: str, call: Callable[[Operations], Awaitable[T]]) -> T:
    return run_with(open_for_writing(options, command), call)


def run_with[N, T](opening: AbstractAsyncContextManager[N], call: Callable[[N], Awaitable[T]]) -> T:
    async def work() -> T:
        async with opening as node:
            return await call(node)

    return run(work())


async def cancel_on_signal[T](work: Coroutine[Any, Any, T]) -> T:
    """Cancel `work` on SIGTERM or SIGHUP, so that it stops the node processes that it started."""
    task = asyncio.ensure_future(work)
    for name in ("SIGTERM", "SIGHUP"):
        if hasattr(signal, name):
            with suppress(NotImplementedError):  # Windows event loops have no signal handlers
                asyncio.get_running_loop().add_signal_handler(getattr(signal, name), task.cancel)
    try:
        return await task
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


@contextmanager
def _warnings_on_stderr() -> Iterator[None]:
    """Use Python's last-resort log handler unless logging is configured, as it is by `up`."""
    logger, handler = logging.getLogger("meshnode"), logging.lastResort
    if handler is None or logging.getLogger().handlers:
        yield
        return
    logger.addHandler(handler)  # the package's NullHandler keeps Python from using it automatically
    try:
        yield
    finally:
        logger.removeHandler(handler)


@asynccontextmanager
async def open_for_reading(options: argparse.Namespace, *, with_engine: bool = False) -> AsyncIterator[Operations]:
    """Yield the running node or a read-only one. Takes no lock. The engine is slow to load, and few reads need it."""
    if running := await _running(home_without_config(options)):
        yield running
    elif with_engine:
        from meshnode.node.local import open_local

        async with open_local(loaded_home(options), writing=False) as local:
            yield local
    else:
        from meshnode.node.read_only import open_read_only

        async with open_read_only(loaded_home(options)) as operations:
            yield operations


@asynccontextmanager
async def open_for_rows(options: argparse.Namespace, capturing_for: str = "") -> AsyncIterator[Operations]:
    """Yield a node for reading rows, and warn if a stopped one has not seen an adopted file's latest SQL writes.

    With the name of a command in `capturing_for`, first capture those writes if the node can be opened for writing.
    """
    async with open_for_reading(options) as node:
        stale = await node.stale_files() if hasattr(node, "stale_files") else {}  # a running node captures by itself
        should_capture = (
            stale
            and capturing_for
            and not cast("ReadOnlyNode", node).needs_migration  # a read must not upgrade the database
            and not unreachable_note(options)  # an application holds the lock
        )
        if not should_capture:
            print_warnings([f"the rows of {path} may be out of date: {why}" for path, why in stale.items()])
            yield node
            return
    with suppress(MeshError):  # on failure, the call below warns that the rows are stale
        async with open_for_writing(options, capturing_for) as writer:
            await writer.run_query("SELECT 1")  # any query first captures pending SQL writes
    async with open_for_rows(options) as node:
        yield node


@asynccontextmanager
async def open_for_writing(
    options: argparse.Namespace, command: str, *, taking_back: bool = False
) -> AsyncIterator[Operations]:
    """Yield a writable node. While waiting for the home's lock, watch for the control socket of a starting node.

    `taking_back` opens a home even if its identity was exported, so that the move can be cancelled.
    """
    async with open_for_config(options, command) as (_, node), AsyncExitStack() as stack:
        if node is None:
            from meshnode.node.local import open_local

            node = await stack.enter_async_context(
                open_local(loaded_home(options), writing=True, taking_back=taking_back)
            )
        yield node
        with suppress(MeshError):  # the command has succeeded, even if the node has stopped since
            if warning := (await node.clock()).warning:
                print_warnings([warning])


async def _running(home: Home) -> ControlClient | None:
    """Connect to the running node, if any. The client is imported only if a control address exists."""
    if control_address(home) is None:
        return None
    from meshnode.control.client import ControlClient

    return await ControlClient.connect(home)


@asynccontextmanager
async def open_for_config(
    options: argparse.Namespace, command: str | None
) -> AsyncIterator[tuple[Home, Operations | None]]:
    """Yield the home, without reading its possibly invalid config, and the running node if there is one.

    If `command` is given and no node is running, take the home's lock.
    """
    home = home_without_config(options)
    if command is None:
        yield home, await _running(home)
        return
    found = await acquire_lock_or(home.lock_path, command, lambda: _running(home))
    if isinstance(found, HomeLock):
        with found:
            yield home, None
    else:
        yield home, found


@asynccontextmanager
async def lock_stopped_home(options: argparse.Namespace, command: str) -> AsyncIterator[Home]:
    """Lock the home so that no node can run during the block."""
    home = loaded_home(options)
    with await acquire_lock(home.lock_path, command):
        yield home


@asynccontextmanager
async def new_home(options: argparse.Namespace, command: str) -> AsyncIterator[Home]:
    """Lock an empty home while a node is created in it."""
    home = resolve_home(options)
    home.refuse_founded()
    home.prepare()  # creates the folder for the lock file
    with await acquire_lock(home.lock_path, command):
        home.refuse_founded()  # another process may have won the race
        yield home
