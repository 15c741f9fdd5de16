"""The initiator's side of a comparison with a peer (protocol §15)."""

import asyncio
import secrets
from collections.abc import Sequence
from typing import Any

import msgspec

from meshnode.errors import CloseCode, ProtocolError, TransportError
from meshnode.limits import COMPARE_IDLE_S, COMPARE_SCAN_S, COMPARE_WAIT_S
from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.recovery.reconcile import table_negotiation
from meshnode.recovery.reconcile.local_side import LocalSide
from meshnode.recovery.reconcile.range_search import Query, RangeSearch
from meshnode.recovery.reconcile.scan_task import ScanTask, answer_request, within_skew
from meshnode.recovery.reconcile.table_negotiation import AdvertisedTables
from meshnode.runtime.storage import Storage
from meshnode.wire import comparison
from meshnode.wire.comparison import CANNOT_READ, ID_BYTES, NONCE_BYTES, Agreement, TableDescriptor, agree, match_tables
from meshnode.wire.frames import Compare, CompareEnd, CompareFrame, CompareRequest, CompareResponse


class Outcome(msgspec.Struct, frozen=True):
    search: RangeSearch  # the finished search, with the events and rows that only one side has
    agreement: Agreement
    pairs: Sequence[tuple[TableDescriptor, TableDescriptor]]  # ours and theirs, for each agreed table
    own: AdvertisedTables
    excluded: Sequence[tuple[str, str, bool]]  # schema, name, and whether this side is the one that excludes it


class ComparisonInitiator:
    """Drives a `RangeSearch` against the local store and the peer."""

    def __init__(
        self, storage: Storage, driver: SessionDriver, only: tuple[str, str] | None, scan_task: ScanTask
    ) -> None:
        self.id = secrets.token_bytes(ID_BYTES)
        self.driver = driver
        self._storage = storage
        self._only = only  # the one table to compare, or None for all
        self._scan_task = scan_task
        self._side: LocalSide | None = None
        self._request_no = 0
        self._answer: asyncio.Future[Compare | CompareResponse] | None = None
        self._has_ended = False
        self._budget_s = COMPARE_WAIT_S  # the remaining time for all of the peer's responses

    def on_frame_untrusted(self, frame: CompareFrame) -> None:
        """Accept the peer's response, or fail if it ended the comparison. An unsolicited one raises ProtocolError."""
        if isinstance(frame, CompareEnd):
            todo = ": run `meshnode doctor` there" if frame.reason == CANNOT_READ else ""
            self.fail(f"the other side ended the comparison: {frame.reason}{todo}")
            return
        if self._answer is None or self._answer.done() or not isinstance(frame, Compare | CompareResponse):
            raise ProtocolError("unsolicited comparison response")
        self._answer.set_result(frame)

    def fail(self, why: str) -> None:
        self._has_ended = True
        if self._answer is not None and not self._answer.done():
            self._answer.set_exception(TransportError(why))

    def end(self) -> None:
        self._scan_task.is_cancelled = True
        if not self._has_ended:
            self._has_ended = True
            self.driver.send_comparison(CompareEnd(self.id, "done"))

    async def run(self) -> Outcome:
        """Agree on the tables, then search for differences. Raises TransportError if the peer does not finish."""
        peer_scope, only = self.driver.offered.scope, self._only
        advertised = await self._storage.read(lambda tx: table_negotiation.advertise_tables(tx, peer_scope, only=only))
        nonce = secrets.token_bytes(NONCE_BYTES)
        response = await self._exchange(
            Compare(self.id, nonce, advertised.hlc, advertised.thinned, advertised.tables), self._response_timeout_s
        )
        if not isinstance(response, Compare):
            raise self._protocol_failure("it did not list its tables")
        their_tables = response.tables
        accepted_indexes = await self._storage.read(
            lambda tx: table_negotiation.accepted_tables(tx, peer_scope, their_tables)
        )
        own_names = {(each.schema, each.name) for each in advertised.tables}
        peer_names = [(each.schema, each.name) for each in their_tables]
        if only is not None:  # the peer lists all of its tables regardless
            accepted_indexes = [at for at in accepted_indexes if peer_names[at] in own_names]
        all_pairs = list(match_tables(advertised.tables, their_tables).values())
        pairs = [all_pairs[each] for each in accepted_indexes]
        agreement = agree(
            (nonce, response.nonce),
            (advertised.hlc, within_skew(response.hlc, advertised.hlc)),
            pairs,
            thinned=advertised.thinned or response.thinned,
        )
        search = RangeSearch(accepted_indexes)
        await self.run_search(search, agreement)
        # The tables that are not compared, each with whether it was this side that left it out.
        excluded = [(*name, False) for name in sorted(own_names.difference(peer_names))]
        if only is None:
            compared = {(each.schema, each.name) for each, _ in pairs}
            excluded += [(*name, True) for name in sorted(set(peer_names) - compared)]
        return Outcome(search, agreement, pairs, advertised, excluded)

    async def run_search(self, search: RangeSearch, agreement: Agreement) -> None:
        while (step := search.step()) is not None:
            own = asyncio.ensure_future(self._ask_locally(step.own, agreement))
            theirs = asyncio.ensure_future(self._ask_peer(step.theirs))
            try:
                search.take(*await asyncio.gather(own, theirs))
            except ProtocolError as error:
                raise self._protocol_failure(str(error)) from error
            finally:
                own.cancel()
                theirs.cancel()

    async def _ask_locally(self, query: Query, agreement: Agreement) -> tuple[Any, ...]:
        """Return this node's answers to a query. The first one scans the store."""
        if self._side is None:
            self._side = await self._scan_task.run(agreement, self.driver)
        return await answer_request(self._storage, self.driver, self._side, query)

    async def _ask_peer(self, query: Query) -> tuple[Any, ...]:
        """Return the peer's answers to a query. TABLES makes it scan its data, so that has a longer timeout."""
        if not query.of and query.what != comparison.TABLES:  # this step has questions only for the local side
            return ()
        self._request_no += 1
        request = CompareRequest(self.id, self._request_no, query.what, query.of)
        response = await self._exchange(
            request, COMPARE_SCAN_S if query.what == comparison.TABLES else self._response_timeout_s
        )
        if not isinstance(response, CompareResponse) or (response.no, response.what) != (self._request_no, query.what):
            raise self._protocol_failure("its response does not match the request")
        return response.of

    @property
    def _response_timeout_s(self) -> float:
        return max(min(COMPARE_IDLE_S, self._budget_s), 0.0)

    async def _exchange(self, frame: CompareFrame, seconds: float) -> Compare | CompareResponse:
        """Send a request and wait up to `seconds` for its response, charging the wait to the time budget."""
        if self._has_ended:
            raise TransportError("the connection closed during the comparison")
        loop = asyncio.get_running_loop()
        started = loop.time()
        self._answer = loop.create_future()
        self.driver.send_comparison(frame)
        try:
            async with asyncio.timeout(seconds):
                return await self._answer
        except TimeoutError:
            # A timeout below the usual one means that the budget for all requests was running out.
            budget_note = f" ({COMPARE_WAIT_S:g} s for all requests)" if seconds < COMPARE_IDLE_S else ""
            raise TransportError(f"the other side did not answer within {seconds:.0f} s{budget_note}") from None
        finally:
            self._answer = None
            if seconds <= COMPARE_IDLE_S:  # the peer's scan has a separate timeout
                self._budget_s -= loop.time() - started

    def _protocol_failure(self, how: str) -> TransportError:
        self.driver.link.close(CloseCode.PROTOCOL_ERROR, f"a comparison: {how}")
        return TransportError(f"the other side broke the comparison protocol: {how}")
