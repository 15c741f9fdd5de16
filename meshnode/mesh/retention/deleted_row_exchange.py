"""Fetch from members the last values of the deleted rows that conflicts may bring back (protocol §28)."""

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.peer_filter import TableFilter
from meshnode.limits import BATCH_BYTES, DELETED_ROWS, FRONTIER_SITES
from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.mesh.retention.deleted_rows import DeletedRows
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.util.supervisor import BackgroundTasks, report_success
from meshnode.util.tasks import change_of
from meshnode.wire.frames import (
    REQUEST_ID_BYTES,
    DeletedRequest,
    DeletedResponse,
    DeletedRow,
    LastValues,
)

ANSWER_S: Final = 30.0
PAUSE_S: Final = 5.0  # between a change and the background fetch, so that a burst of conflicts costs one
RETRY_S: Final = 300.0
_SERVED: Final = 4  # requests at once on one connection


class DeletedRowExchange:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._storage = runtime.storage
        self._open_drivers: Callable[[], Sequence[SessionDriver]] = tuple
        self._awaited: dict[tuple[SessionDriver, bytes], asyncio.Future[Sequence[LastValues]]] = {}
        self._serving: Counter[SessionDriver] = Counter()
        self._tasks = BackgroundTasks(runtime.supervisor)

    def start(self, open_drivers: Callable[[], Sequence[SessionDriver]]) -> None:
        """Fetch in the background from now on. `open_drivers` returns the current connections."""
        self._open_drivers = open_drivers
        self._tasks.start("fetching the values of deleted rows", self._fetch_in_background)

    async def stop(self) -> None:
        await self._tasks.stop()

    async def fetch(self, driver: SessionDriver) -> bool:
        """Ask one member for what this device lacks. Return whether that must be repeated, or has changed anything."""
        rows = await self._wanted()
        if not rows:
            return False
        answered_all = await self._ask(driver, rows, asked=())
        return not answered_all or await self._wanted() != rows

    def on_frame_untrusted(self, driver: SessionDriver, frame: DeletedRequest | DeletedResponse) -> None:
        """Deliver a response, or start answering a request. Too many requests at once get empty answers."""
        if isinstance(frame, DeletedResponse):
            if (answer := self._awaited.get((driver, frame.id))) is not None and not answer.done():
                answer.set_result(frame.rows)
        elif self._serving[driver] < _SERVED:
            self._serving[driver] += 1
            self._tasks.spawn(self._answer(driver, frame))
        else:
            driver.send_comparison(DeletedResponse(frame.id, ()))

    def ended(self, driver: SessionDriver) -> None:
        """Stop waiting for answers on a closed connection."""
        for (asked, _), answer in self._awaited.items():
            if asked is driver and not answer.done():
                answer.set_result(())

    # --- Asking

    async def _fetch_in_background(self) -> None:
        """Ask whenever the conflicts or the connected members change, and again on a timer while values are missing."""
        loop = asyncio.get_running_loop()
        last_attempt = None  # the conflicts' version and the drivers at the last attempt
        retry_at = None
        while True:
            has_changed = change_of(lambda: (self._storage.engine.context.status_changes, self._current_drivers()))
            version = await self._storage.read(lambda tx: meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE))
            drivers = self._current_drivers()
            is_retry_due = retry_at is not None and loop.time() >= retry_at
            if drivers and ((version, drivers) != last_attempt or is_retry_due):
                lacking = await self._ask_each(drivers, await self._wanted(), asked=())
                last_attempt = version, drivers
                retry_at = loop.time() + RETRY_S if lacking else None
            report_success()
            await self._storage.changed.until_or_timeout(has_changed, None if retry_at is None else RETRY_S)
            await asyncio.sleep(PAUSE_S)

    def _drivers(self) -> list[SessionDriver]:
        return [each for each in self._open_drivers() if each.session.hello is not None]

    def _current_drivers(self) -> list[SessionDriver]:
        """Return the members to ask. Those that are still sending their backlog are asked once they have finished."""
        return [each for each in self._drivers() if not each.session.awaits_backlog]

    async def _wanted(self) -> list[DeletedRow]:
        return await self._storage.read(lambda tx: DeletedRows(tx).wanted())

    async def _lacking(self, rows: Sequence[DeletedRow]) -> list[DeletedRow]:
        """Return those of the rows that are deleted here too, and whose last values may not all be here."""
        return await self._storage.read(lambda tx: DeletedRows(tx).lacking(rows)) if rows else []

    async def _ask_each(
        self, drivers: Sequence[SessionDriver], rows: list[DeletedRow], asked: Collection[bytes]
    ) -> list[DeletedRow]:
        """Ask one member after another, and return the rows that none could complete."""
        for driver in drivers:
            await self._ask(driver, rows, asked)
            rows = await self._lacking(rows)
        return rows

    async def _ask(self, driver: SessionDriver, rows: Sequence[DeletedRow], asked: Collection[bytes]) -> bool:
        """Ask a member for these rows and store its answers. Return False if a request got no answer.

        The member passes the question on, except to the sites already `asked`, this node and its direct peers.
        """
        sites = tuple(sorted({*asked, self._storage.engine.context.site, *(each.peer for each in self._drivers())}))
        todo = [row for row in rows if driver.offered.scope.contains(row.schema, row.table)]
        while todo and len(sites) <= FRONTIER_SITES:  # the most sites that a request can list
            page = _first_page(todo)
            answers = await self._exchange(driver, DeletedRequest(secrets.token_bytes(REQUEST_ID_BYTES), page, sites))
            answered = list(zip(page, answers, strict=False))  # a response may have room for only the first rows
            if not answered:
                return False
            unfinished = await self._storage.transact(partial(_store_answers, driver.peer, answered), driver.peer)
            todo[: len(answered)] = unfinished
            self._runtime.peers.log_grew()
        return True

    async def _exchange(self, driver: SessionDriver, request: DeletedRequest) -> Sequence[LastValues]:
        """Send a request and return its answers, or none if it times out or the connection closes."""
        answer = self._awaited[driver, request.id] = asyncio.get_running_loop().create_future()
        try:
            driver.send_comparison(request)
            with suppress(TimeoutError):
                async with asyncio.timeout(ANSWER_S):
                    return () if driver.link.closed else await answer
            return ()
        finally:
            del self._awaited[driver, request.id]

    # --- Answering

    async def _answer(self, driver: SessionDriver, request: DeletedRequest) -> None:
        """Answer a request, after asking the members that it has not reached for the values that are missing here."""

        def read(tx: Tx) -> tuple[LastValues, ...]:
            return tuple(DeletedRows(tx).answer(request.rows, TableFilter.read(tx, driver.offered, wall_ms())))

        answers: tuple[LastValues, ...] = ()
        try:
            if others := [each for each in self._drivers() if each.peer not in (driver.peer, *request.asked)]:
                await self._ask_each(others, await self._lacking(request.rows), request.asked)
            if driver.session.may_publish:  # a node that may be a copy of the device sends no events
                answers = await self._storage.read(read)
        finally:
            # Unlike a decrement, this removes the entry at zero, so that a closed connection is not kept.
            self._serving -= Counter([driver])
            driver.send_comparison(DeletedResponse(request.id, answers))


def _first_page(rows: Sequence[DeletedRow]) -> tuple[DeletedRow, ...]:
    """Return the rows for one request. Rows with very long keys go singly, to fit in a frame."""
    page = rows[:DELETED_ROWS]
    return tuple(page if sum(len(row.key) for row in page) <= BATCH_BYTES else page[:1])


def _store_answers(
    peer: bytes, answers: Sequence[tuple[DeletedRow, LastValues]], context: Context, tx: Tx
) -> list[DeletedRow]:
    """Store a member's answers. Return the rows for which it has more events to send."""
    rows = DeletedRows(tx)
    return [rest for row, answer in answers if (rest := rows.store_untrusted(context, peer, row, answer))]
