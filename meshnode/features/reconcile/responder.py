"""The responder's side of a comparison with a peer (profile §15)."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Iterator
from contextlib import contextmanager

from meshnode.errors import ProtocolError
from meshnode.features.reconcile import table_negotiation
from meshnode.features.reconcile.local_side import LocalSide
from meshnode.features.reconcile.range_search import Query
from meshnode.features.reconcile.scan_task import ScanTask, answer_request, within_skew
from meshnode.features.replication.session_driver import SessionDriver
from meshnode.limits import COMPARE_IDLE_S, COMPARE_REQUESTS, COMPARE_WORK_S
from meshnode.runtime.storage import Storage
from meshnode.wire import comparison
from meshnode.wire.comparison import NONCE_BYTES, agree, match_tables
from meshnode.wire.frames import Compare, CompareFrame, CompareRequest, CompareResponse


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
        """Accept the next request. Only one may be outstanding."""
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
            # Our clock replaces the peer's if that is too far in the future.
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
