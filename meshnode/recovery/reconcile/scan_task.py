"""Run a comparison's scan and queries on their own thread and database connection (protocol §15)."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.model.hlc import Hlc, beyond_skew
from meshnode.recovery.reconcile.local_side import LocalSide, queue_resend
from meshnode.recovery.reconcile.range_search import Query
from meshnode.recovery.reconcile.scanner import SnapshotScan
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.wire import comparison
from meshnode.wire.comparison import Agreement
from meshnode.wire.stream_state import PATH

YIELD_S: Final = 0.0005  # sleep after each slice, to release the GIL

OnItems = Callable[[int], None]
"""Receives the number of items read since the last call. May be called on any thread."""


class _Cancelled(Exception):
    """Raised in the scanning thread to abort the scan."""


class ScanTask:
    """A scan of the log and the rows. Set `is_cancelled` to cancel it."""

    def __init__(self, storage: Storage, scan_lock: asyncio.Semaphore, on_items: OnItems) -> None:
        self._storage = storage
        self._scan_lock = scan_lock
        self._on_items = on_items
        self.is_cancelled = False

    async def run(self, agreement: Agreement, driver: SessionDriver) -> LocalSide:
        """Scan the agreed tables. A node runs one scan at a time."""
        offered = driver.offered.scope
        async with self._scan_lock:
            with suppress(_Cancelled):
                scan = await self._storage.read_isolated(lambda tx: SnapshotScan(tx, agreement, self._on_progress))
                return LocalSide(scan, driver.peer, PATH, offered)
        raise asyncio.CancelledError

    def _on_progress(self, items: int) -> None:
        if self.is_cancelled:
            raise _Cancelled
        self._on_items(items)
        time.sleep(YIELD_S)  # releases the GIL, so that the scan does not slow down sync


async def answer_request(storage: Storage, driver: SessionDriver, side: LocalSide, query: Query) -> tuple[Any, ...]:
    """Answer a comparison query from the local store. An `again` query queues events for resending."""
    if query.what == comparison.AGAIN:
        peer, positions = driver.peer, side.positions(query.of)
        count = await storage.write(lambda engine: queue_resend(engine.context, peer, PATH, positions), peer)
        # Wake the sender, which starts with the resend queue.
        driver.log_grew()
        return (count,)
    if not query.of and query.what != comparison.TABLES:  # only the peer was asked anything in this step
        return ()
    snapshot = storage.engine.context.snapshot
    return await storage.read_isolated(lambda tx: side.answer_untrusted(tx, query.what, query.of, snapshot.membership))


def within_skew(theirs: Hlc, own: Hlc) -> Hlc:
    """Return the peer's HLC, or ours if the peer's is too far in the future to be trusted (protocol §4.5)."""
    return own if beyond_skew(theirs.physical, wall_ms()) else theirs
