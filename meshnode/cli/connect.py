"""Reaches a node for one verb: the running one through its control socket, else its store directly."""

from __future__ import annotations

import argparse
import asyncio
import logging
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from meshnode.api.interface import Operations
from meshnode.cli.output import print_warnings
from meshnode.cli.passphrase import passphrase_from_options
from meshnode.control.address import control_address
from meshnode.errors import MeshError, UsageError
from meshnode.home.config import Config
from meshnode.home.default_path import default_home
from meshnode.home.directory import Home
from meshnode.home.lock import acquire_lock, acquire_lock_or

if TYPE_CHECKING:
    from meshnode.control.client import ControlClient
    from meshnode.node.read_only import ReadOnlyNode

T = TypeVar("T")


def home_path(options: argparse.Namespace) -> Path:
    """`--home`, else the default."""
    if options.home == "":
        raise UsageError("--home is empty: name a folder, or leave it out")
    return Path(options.home) if options.home else default_home()


def resolve_home(options: argparse.Namespace) -> Home:
    """That home, whether or not a node lives there."""
    return Home(
        home_path(options), passphrase=passphrase_from_options(options), encrypt=getattr(options, "encrypt", False)
    )


def loaded_home(options: argparse.Namespace) -> Home:
    """That home, with a node."""
    return Home.load(home_path(options), passphrase=passphrase_from_options(options))


def _unread_home(options: argparse.Namespace) -> Home:
    """That home, with a node, whatever its settings say: a running one answers though they cannot be used any more."""
    home = Home(home_path(options), Config())
    home.refuse_empty()
    return home


def run(work: Coroutine[Any, Any, T]) -> T:
    """Run a verb's coroutine to its end; what the package warns of meanwhile goes to standard error."""
    with _warnings_on_stderr():
        return asyncio.run(work)


@contextmanager
def _warnings_on_stderr() -> Iterator[None]:
    """As Python does it where nobody says otherwise; `up` says otherwise."""
    logger, handler = logging.getLogger("meshnode"), logging.lastResort
    if handler is None or logging.getLogger().handlers:
        yield
        return
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)


@asynccontextmanager
async def open_for_reading(options: argparse.Namespace) -> AsyncIterator[ControlClient | ReadOnlyNode]:
    """A node to read from: takes no lock."""
    running = await _running(_unread_home(options))
    if running is not None:
        yield running
        return
    from meshnode.node.read_only import open_read_only

    async with open_read_only(loaded_home(options)) as operations:
        yield operations


@asynccontextmanager
async def open_for_inspection(options: argparse.Namespace) -> AsyncIterator[Operations]:
    """The same, where more than the store is read."""
    running = await _running(_unread_home(options))
    if running is not None:
        yield running
        return
    from meshnode.node.local import open_local

    async with open_local(loaded_home(options), writing=False) as operations:
        yield operations


@asynccontextmanager
async def open_for_writing(
    options: argparse.Namespace, verb: str, *, taking_back: bool = False
) -> AsyncIterator[Operations]:
    """A node to write to: waits for the home's lock, looking for the control socket of a starting node meanwhile."""
    from meshnode.control.client import ControlClient

    home = _unread_home(options)
    found = await acquire_lock_or(home.lock_path, verb, lambda: ControlClient.connect(home))
    if isinstance(found, ControlClient):
        yield found
        await _warn_about_clock(found)
        return
    from meshnode.node.local import open_local

    with found:
        async with open_local(loaded_home(options), writing=True, taking_back=taking_back) as operations:
            yield operations
            await _warn_about_clock(operations)


async def _warn_about_clock(operations: Operations) -> None:
    with suppress(MeshError):  # the command has succeeded, and a running older release has no such operation
        if warning := (await operations.clock()).warning:
            print_warnings([warning])


async def _running(home: Home) -> ControlClient | None:
    """The node that runs here; nothing is loaded for asking where none left an address."""
    if control_address(home) is None:
        return None
    from meshnode.control.client import ControlClient

    return await ControlClient.connect(home)


@asynccontextmanager
async def open_for_config(
    options: argparse.Namespace, verb: str | None
) -> AsyncIterator[tuple[Home, Operations | None]]:
    """A home for its settings, which may be what has to be mended, and its node if one runs.

    With a verb, whoever else changes something here is waited for.
    """
    from meshnode.control.client import ControlClient

    home = _unread_home(options)
    found = await _running(home)
    if verb is None or found is not None:
        yield home, found
        return
    taken = await acquire_lock_or(home.lock_path, verb, lambda: ControlClient.connect(home))
    if isinstance(taken, ControlClient):
        yield home, taken
        return
    with taken:
        yield home, None


@asynccontextmanager
async def lock_stopped_home(options: argparse.Namespace, verb: str) -> AsyncIterator[Home]:
    """A home, locked: no node runs there, and none starts meanwhile."""
    home = loaded_home(options)
    with await acquire_lock(home.lock_path, verb):
        yield home


@asynccontextmanager
async def new_home(options: argparse.Namespace, verb: str) -> AsyncIterator[Home]:
    """A home in which no node lives yet, locked while a mesh is founded or joined in it."""
    home = resolve_home(options)
    home.refuse_founded()
    home.prepare()
    with await acquire_lock(home.lock_path, verb):
        home.refuse_founded()  # somebody else may have been faster
        yield home
