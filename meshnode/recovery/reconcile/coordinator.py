"""Manage the comparisons that this node initiates and answers (protocol §15).

Scans use their own thread and database connection, one at a time, so the event loop and the writer keep running. To
bound the load, a few members are served at once, with one comparison each. Before its next one, a member waits as long
as its last one took, up to half a minute.
"""

import asyncio
import logging
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from meshnode.errors import MeshError, ProtocolError, UsageError
from meshnode.limits import COMPARE_IDLE_S, COMPARE_REQUESTS, COMPARE_WORK_S, COMPARISONS_SERVED
from meshnode.mesh.replication.handlers import RowComparison
from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.mesh.retention.deleted_row_exchange import DeletedRowExchange
from meshnode.mesh.retention.deleted_rows import DeletedRows
from meshnode.model.site import short_text
from meshnode.recovery.reconcile import table_negotiation
from meshnode.recovery.reconcile.checksum_exchange import ChecksumExchange
from meshnode.recovery.reconcile.initiator import ComparisonInitiator
from meshnode.recovery.reconcile.local_side import LocalSide
from meshnode.recovery.reconcile.range_search import Query
from meshnode.recovery.reconcile.scan_task import OnItems, ScanTask, answer_request, within_skew
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import Storage
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import start_tracked
from meshnode.wire import comparison
from meshnode.wire.comparison import CANNOT_READ, NONCE_BYTES, agree, match_tables
from meshnode.wire.frames import (
    ChecksumsRequest,
    ChecksumsResponse,
    Compare,
    CompareEnd,
    CompareFrame,
    CompareRequest,
    CompareResponse,
    DeletedFrame,
    DeletedRow,
)

PAUSE_S: Final = 1.0  # minimum pause between one member's comparisons
LONGEST_PAUSE_S: Final = 30.0  # maximum pause: a repair compares a second time, and must not time out

logger = logging.getLogger("meshnode.node")


class ComparisonCoordinator:
    def __init__(self, runtime: Runtime) -> None:
        self._storage = runtime.storage
        self._checksums = ChecksumExchange(runtime)
        self._deleted_rows = DeletedRowExchange(runtime)
        self._scan_lock = asyncio.Semaphore(1)
        self._initiators: dict[bytes, ComparisonInitiator] = {}
        self._responders: dict[bytes, ComparisonResponder] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._free_at: dict[bytes, float] = {}  # by peer, when it may be answered again

    def start(self, open_drivers: Callable[[], Sequence[SessionDriver]]) -> None:
        self._deleted_rows.start(open_drivers)

    def open(self, driver: SessionDriver, only: tuple[str, str] | None, on_items: OnItems) -> ComparisonInitiator:
        """Start a comparison. Raises UsageError if one with this peer is running."""
        if driver.peer in self._initiators:
            raise UsageError("a comparison with that device is already running: wait for it to finish")
        initiator = ComparisonInitiator(self._storage, driver, only, ScanTask(self._storage, self._scan_lock, on_items))
        self._initiators[driver.peer] = initiator
        return initiator

    def close(self, initiator: ComparisonInitiator) -> None:
        """End a comparison that this node started. Closing it again leaves a newer one with that peer running."""
        initiator.end()
        if self._initiators.get(initiator.driver.peer) is initiator:
            del self._initiators[initiator.driver.peer]

    async def compare_rows(self, driver: SessionDriver) -> RowComparison:
        try:
            # First fetch the deleted rows that conflicts need. True means that this changed something or is unfinished.
            if await self._deleted_rows.fetch(driver):
                return RowComparison(pending="the values of deleted rows in conflicts are being fetched")
        except MeshError as error:
            return RowComparison(pending=f"rows cannot be compared: {error}")
        comparison = await self._checksums.compare(driver)
        is_decided = comparison.unequal or not comparison.pending
        if is_decided and comparison.differences != driver.differences:
            driver.differences = comparison.differences
            self._storage.changed.notify()
        return comparison

    async def unasked_rows(self) -> list[DeletedRow]:
        return await self._storage.read(lambda tx: DeletedRows(tx).unasked())

    def on_frame_untrusted(self, driver: SessionDriver, frame: CompareFrame) -> None:
        initiator = self._initiators.get(driver.peer)
        responder = self._responders.get(driver.peer)
        if isinstance(frame, ChecksumsRequest | ChecksumsResponse):
            self._checksums.on_frame_untrusted(driver, frame)
        elif isinstance(frame, DeletedFrame):
            self._deleted_rows.on_frame_untrusted(driver, frame)
        elif initiator is not None and initiator.id == frame.id and initiator.driver is driver:
            initiator.on_frame_untrusted(frame)
        elif isinstance(frame, Compare):  # the peer opens a comparison of its own
            self._start_responder(driver, frame)
        elif responder is not None and responder.id == frame.id and responder.driver is driver:
            if isinstance(frame, CompareEnd):
                self._cancel_responder(responder)
            else:
                responder.on_frame_untrusted(frame)
        elif isinstance(frame, CompareRequest):  # for one that has ended; other late frames need no reply
            driver.send_comparison(CompareEnd(frame.id, "unknown comparison id"))

    def ended(self, driver: SessionDriver) -> None:
        self._checksums.ended(driver)
        self._deleted_rows.ended(driver)
        # The peer may already have a newer connection, whose comparisons go on.
        initiator = self._initiators.get(driver.peer)
        responder = self._responders.get(driver.peer)
        if initiator is not None and initiator.driver is driver:
            initiator.fail("the connection closed during the comparison")
        if responder is not None and responder.driver is driver:
            self._cancel_responder(responder)

    async def stop(self) -> None:
        for responder in list(self._responders.values()):
            self._cancel_responder(responder)
        await self._checksums.stop()
        await self._deleted_rows.stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start_responder(self, driver: SessionDriver, frame: Compare) -> None:
        if driver.peer in self._responders or len(self._tasks) >= COMPARISONS_SERVED:
            driver.send_comparison(CompareEnd(frame.id, "busy with other comparisons: try again later"))
            return
        scan_task = ScanTask(self._storage, self._scan_lock, lambda _items: None)
        responder = self._responders[driver.peer] = ComparisonResponder(self._storage, driver, frame, scan_task)
        responder.task = start_tracked(self._serve(responder), self._tasks)

    async def _serve(self, responder: ComparisonResponder) -> None:
        peer, loop = responder.driver.peer, asyncio.get_running_loop()
        reason = "timed out waiting for the next request"
        try:
            await asyncio.sleep(max(self._free_at.get(peer, 0.0) - loop.time(), 0.0))
            with suppress(TimeoutError):
                reason = await responder.run()
        except ProtocolError as error:
            responder.driver.link.close(error.code, str(error))
        except MeshError as error:
            work = f"a comparison for {short_text(peer)}"
            log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work=work, reason=str(error))
            reason = CANNOT_READ
        except Exception:
            work = f"a comparison for {short_text(peer)}"
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=work)
            reason = "internal error"
        finally:
            # Rest about as long as this took, so that a peer cannot keep the node scanning.
            self._free_at[peer] = loop.time() + min(max(responder.worked_s, PAUSE_S), LONGEST_PAUSE_S)
            if self._responders.get(peer) is responder:  # not if the peer has ended it or disconnected
                del self._responders[peer]
                responder.driver.send_comparison(CompareEnd(responder.id, reason))

    def _cancel_responder(self, responder: ComparisonResponder) -> None:
        responder.scan_task.is_cancelled = True  # the scan runs on a thread, which cancelling the task does not stop
        self._responders.pop(responder.driver.peer, None)
        if responder.task is not None:
            responder.task.cancel()


class ComparisonResponder:
    def __init__(self, storage: Storage, driver: SessionDriver, opening: Compare, scan_task: ScanTask) -> None:
        self.id = opening.id
        self.driver = driver
        self.scan_task = scan_task
        self.worked_s = 0.0
        """The time spent on this comparison. The peer waits as long before its next one."""
        self.task: asyncio.Task[None] | None = None
        self._storage = storage
        self._opening = opening
        self._requests: asyncio.Queue[CompareRequest] = asyncio.Queue(1)

    def on_frame_untrusted(self, frame: CompareFrame) -> None:
        if not isinstance(frame, CompareRequest) or self._requests.full():
            raise ProtocolError("expected one comparison request at a time")
        self._requests.put_nowait(frame)

    async def run(self) -> str:
        """Serve the comparison and return the reason for ending it. Raises TimeoutError if the peer goes idle."""
        their_tables, peer_scope = self._opening.tables, self.driver.offered.scope
        named = [(each.schema, each.name) for each in their_tables]
        advertised = await self._storage.read(
            lambda tx: table_negotiation.advertise_tables(tx, peer_scope, named=named)
        )
        nonce = secrets.token_bytes(NONCE_BYTES)
        self.driver.send_comparison(Compare(self.id, nonce, advertised.hlc, advertised.thinned, advertised.tables))
        first = await self._receive_request(1)
        # The first request chooses the tables to compare. `of` has their indexes in our list.
        if first.what != comparison.TABLES or any(each >= len(advertised.tables) for each in first.of):
            raise ProtocolError("the first comparison request must select from the listed tables")
        pairs = list(match_tables(their_tables, advertised.tables).values())
        agreement = agree(
            (self._opening.nonce, nonce),
            (within_skew(self._opening.hlc, advertised.hlc), advertised.hlc),
            [pairs[each] for each in first.of],
            thinned=self._opening.thinned or advertised.thinned,  # either side may lack superseded events
        )
        with self._timed():
            side = await self.scan_task.run(agreement, self.driver)
        scan_s = self.worked_s  # the scan does not count toward the time limit
        await self._answer(side, first)
        request_no = 2
        while request_no <= COMPARE_REQUESTS and self.worked_s - scan_s <= COMPARE_WORK_S:
            await self._answer(side, await self._receive_request(request_no))
            request_no += 1
        return "the request or time limit of one comparison was reached"

    @contextmanager
    def _timed(self) -> Iterator[None]:
        begun = asyncio.get_running_loop().time()
        try:
            yield
        finally:
            self.worked_s += asyncio.get_running_loop().time() - begun

    async def _receive_request(self, no: int) -> CompareRequest:
        async with asyncio.timeout(COMPARE_IDLE_S):
            request = await self._requests.get()
        if request.no != no:
            raise ProtocolError(f"expected comparison request {no}, got {request.no}")
        return request

    async def _answer(self, side: LocalSide, request: CompareRequest) -> None:
        with self._timed():
            answers = await answer_request(self._storage, self.driver, side, Query(request.what, request.of))
        self.driver.send_comparison(CompareResponse(self.id, request.no, request.what, answers))
