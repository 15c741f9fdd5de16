"""The background task that signs writes to adopted tables.

It watches the WAL, so it costs little while idle. A commit becomes visible some time after the WAL is written, possibly
after an fsync, so each write is followed by polls that back off to a steady interval.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from meshnode.api.views.common import parse_table
from meshnode.errors import MeshError, RegistrationError, UsageError
from meshnode.features.adoption.preflight import application_tables, find_all_problems
from meshnode.limits import CAPTURE_POLL_S, CAPTURE_RETRY_S
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.capture_triggers import any_pending
from meshnode.util.file_watch import FileWatch
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.node")

_POLL_INTERVALS_S: Final = (0.005, 0.01, 0.02, 0.04, 0.08, 0.16, CAPTURE_RETRY_S)


async def adoptable_tables(storage: Storage, tables: Sequence[str], *, own_numbers: bool) -> list[tuple[str, str]]:
    """Check these tables, or all application tables if none are given, and return their parsed names.

    Raises RegistrationError listing every problem found.
    """
    if storage.file.key is not None:
        raise UsageError("cannot adopt tables in an encrypted database; write them through the node")

    def read(tx: Tx) -> list[tuple[str, str]]:
        named = [parse_table(table) for table in tables or application_tables(tx)]
        found = find_all_problems(tx, named, own_numbers=own_numbers)
        if found:
            raise RegistrationError("nothing was adopted; " + "; ".join(found))
        return named

    return await storage.read(read)


async def sign_captured(storage: Storage, grew: Callable[[], None]) -> None:
    """Sign captured writes until cancelled, calling `grew` after logging new events."""
    wal = storage.file.path.with_name(storage.file.path.name + "-wal")
    while True:
        notified = storage.changed.listen()
        if storage.engine.context.adopted:
            break
        await notified.wait()
    with FileWatch(wal) as watch:
        polls = 0
        while True:
            await _sign(storage, grew)
            if await watch.written(_POLL_INTERVALS_S[polls]):
                polls = 0
                await asyncio.sleep(CAPTURE_POLL_S / 4)  # one commit writes the WAL many times
            else:
                polls = min(polls + 1, len(_POLL_INTERVALS_S) - 1)


async def _sign(storage: Storage, grew: Callable[[], None]) -> None:
    context = storage.engine.context
    try:
        scanning = any(place is not None for place in context.adopted.values())
        more = scanning or await storage.read(any_pending)
        while more:
            before = context.next_position
            more = await storage.write(Engine.sign_captured)
            if context.next_position != before:
                grew()
    except MeshError as error:  # the database is locked or full; the writes stay queued
        log_event(LOG, logging.WARNING, LogEvent.WORK_WAITS, work="signing captured SQL writes", reason=str(error))
