"""`verify`: compare this node with a connected member, report the differences and repair them (protocol §15)."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from meshnode.api.views.common import Values, parse_table, table_text
from meshnode.api.views.reconcile import ComparedEvent, ComparedRowView, ComparedTableView, VerifyProgress, VerifyReport
from meshnode.codec import cbor
from meshnode.errors import CodecError, TransportError, UsageError
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.network import Network
from meshnode.model.formatting import clock_text
from meshnode.model.hlc import Hlc
from meshnode.model.site import short_text, site_text
from meshnode.recovery.reconcile.classification import (
    DifferenceKind,
    DifferingRow,
    Divergence,
    classify_differences,
    schema_note,
)
from meshnode.recovery.reconcile.coordinator import ComparisonCoordinator
from meshnode.recovery.reconcile.initiator import ComparisonInitiator, Outcome
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import NamedSite, named_sites
from meshnode.runtime.storage import Storage
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.delivery.resend_queue import count as reoffers_of
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.wire import comparison
from meshnode.wire.comparison import EventName, TableDescriptor, TableTotals
from meshnode.wire.stream_state import PATH

ROWS_NAMED: Final = 200  # rows listed in a report
EVENTS_NAMED: Final = 8  # events listed per row
TRIES: Final = 4  # connections tried; duplicate connections to a peer are resolved within seconds
RELINK_S: Final = 5.0  # how long to wait for a replacement connection
REPAIR_S: Final = 30.0  # how long to wait for resent events
PROGRESS_S: Final = 0.2  # interval between progress reports
POLL_S: Final = 0.5  # polling interval in the absence of change notifications

ProgressCallback = Callable[[VerifyProgress], None]
_CompareFiles = Callable[[VerifyReport], Awaitable[VerifyReport]]


class ReconcileService:
    def __init__(self, runtime: Runtime, mesh: Mesh, compare_files: _CompareFiles) -> None:
        self._compare_files = compare_files
        self._runtime = runtime
        self._mesh = mesh

    async def verify(
        self,
        peer: str,
        *,
        table: str | None = None,
        repair: bool = False,
        tell: Callable[[VerifyProgress], None] | None = None,
    ) -> VerifyReport:
        self._runtime.check_running()
        only = None if table is None else parse_table(table)
        (member,) = await self._runtime.storage.read(lambda tx: named_sites(tx, self._mesh.others(tx, peer)))
        network = self._mesh.require_network()
        comparison = Verification(network, self._runtime.storage, member, only, tell or (lambda _progress: None))
        report = await comparison.run(repair=repair)
        return report if only else await self._compare_files(report)


class Verification:
    """One run of `verify` against a member. `only` limits it to a (schema, table)."""

    def __init__(
        self, network: Network, storage: Storage, peer: NamedSite, only: tuple[str, str] | None, tell: ProgressCallback
    ) -> None:
        assert isinstance(network.comparisons, ComparisonCoordinator)
        self._comparisons = network.comparisons
        self._network = network
        self._storage = storage
        self._site, self._name = peer.site, peer.name
        self._only = only
        self._on_progress = tell

    async def run(self, *, repair: bool) -> VerifyReport:
        """Compare. With `repair`, exchange the missing events and compare again."""
        begun = time.monotonic()
        report, repaired = await self._with_retries(repair=repair)
        if any(repaired):
            report, _ = await self._with_retries(repair=False)
        return msgspec.structs.replace(
            report, sent_again=repaired[0], asked_again=repaired[1], seconds=round(time.monotonic() - begun, 3)
        )

    async def _with_retries(self, *, repair: bool) -> tuple[VerifyReport, tuple[int, int]]:
        """Compare, and return the report and the numbers of events resent by this side and by the peer.

        Retry if the connection was replaced, as happens when both sides dial at once.
        """
        for _ in range(TRIES - 1):
            driver = self._network.driver_to(self._site)
            try:
                return await self._compare_once(repair=repair)
            except TransportError:
                if not (driver is not None and driver.link.closed and await self._wait_for_reconnect()):
                    raise
        return await self._compare_once(repair=repair)

    async def _wait_for_reconnect(self) -> bool:
        async def is_connected() -> bool:
            return self._network.driver_to(self._site) is not None

        return await self._storage.changed.poll(is_connected, bool, RELINK_S, POLL_S)

    async def _compare_once(self, *, repair: bool) -> tuple[VerifyReport, tuple[int, int]]:
        driver = self._network.driver_to(self._site)
        if driver is None:
            raise UsageError(
                f"cannot compare with {self._name!r} ({short_text(self._site)}) because it is not connected: see "
                "`meshnode peers`"
            )
        progress = _Progress(self._on_progress)
        initiator = self._comparisons.open(driver, self._only, progress.read)
        try:
            self._on_progress(VerifyProgress(state="waiting"))
            outcome = await initiator.run()
            self._on_progress(VerifyProgress(state="comparing", items=progress.items))
            divergence = classify_differences(outcome.search, outcome.agreement)
            report = _report(self._site, self._name, outcome, divergence)
            only_here, only_there = divergence.missing
            if not repair or not (only_here or only_there):
                return report, (0, 0)
            self._on_progress(VerifyProgress(state="repairing", items=len(only_here) + len(only_there)))
            await _repair(self._storage, initiator, outcome, divergence)
            return report, (len(only_here), len(only_there))
        finally:
            self._comparisons.close(initiator)


class _Progress:
    """Forwards throttled progress from the scanning thread to the event loop."""

    def __init__(self, on_progress: ProgressCallback) -> None:
        self.items = 0
        self._on_progress = on_progress
        self._loop = asyncio.get_running_loop()
        self._next = 0.0

    def read(self, items: int) -> None:
        self.items += items
        now = time.monotonic()
        if now >= self._next:
            self._next = now + PROGRESS_S
            self._loop.call_soon_threadsafe(self._on_progress, VerifyProgress(state="reading", items=self.items))


# --- repair


async def _repair(storage: Storage, initiator: ComparisonInitiator, outcome: Outcome, found: Divergence) -> None:
    """Resend missing events in both directions, and wait up to `REPAIR_S` for them to arrive."""
    search, peer = outcome.search, initiator.driver.peer
    # `missing` is (only here, only on the peer). Running the search again carries out the resends.
    search.request_resend(*found.missing)
    await initiator.run_search(search, outcome.agreement)
    expected_from_peer = [
        name for name in map(search.theirs.names.get, found.missing[1]) if isinstance(name, EventName)
    ]

    def settled(tx: Tx) -> bool:
        """Return whether the peer has acknowledged all that we resent, and all that it resent is in our log."""
        sites = SiteNumbers()
        stream = Stream(peer, sites.find(tx, peer) or 0, PATH)
        arrived = (
            (number := sites.find(tx, each.site)) is not None and event_log.contains(tx, number, each.hlc, each.id)
            for each in expected_from_peer
        )
        in_flight = tx.execute("SELECT 1 FROM meshnode_staged WHERE site_no = ? AND path = ? LIMIT 1", stream.key)
        # An event waits in the resend queue, and is then in flight until acknowledged. Item 0 is the queue's length.
        return reoffers_of(tx, stream)[0] == 0 and in_flight.fetchone() is None and all(arrived)

    await storage.changed.poll(lambda: storage.read(settled), bool, REPAIR_S, POLL_S)


# --- the report


def _report(site: bytes, name: str, outcome: Outcome, found: Divergence) -> VerifyReport:
    """Build the report on the peer `site`. Differences too numerous to examine (`left_out`) count as a fault."""
    search, agreement = outcome.search, outcome.agreement
    counts = Counter(each.kind.text for each in found.differences)
    if found.moved:  # items that changed during the comparison count as still in transit
        counts[DifferenceKind.PENDING.text] += found.moved
    tables = [
        _table_view(*pair, own, theirs)
        for pair, own, theirs in zip(outcome.pairs, search.own_totals, search.their_totals, strict=True)
    ]
    table_names = [table_text(each.schema, each.name) for each in agreement.tables]
    excluded = [
        ComparedTableView(
            table=table_text(schema, name),
            compared=False,
            kind=DifferenceKind.POLICY.text,
            note=f"not fully replicated {'here' if here else 'there'}",
        )
        for schema, name, here in outcome.excluded
    ]
    return VerifyReport(
        site=site_text(site),
        short=short_text(site),
        name=name,
        up_to=(agreement.bound.physical, agreement.bound.logical),
        equal=not counts and not search.left_out,
        fault=bool(counts[DifferenceKind.FAULT.text] or search.left_out),
        counts={kind: number for kind, number in counts.items() if number},
        rows=[_row_view(each, table_names) for each in found.differences[:ROWS_NAMED]],
        rows_more=max(len(found.differences) - ROWS_NAMED, 0),
        unnamed=search.left_out,
        tables=[*tables, *excluded],
        tables_more=outcome.own.more,
        exchanges=search.steps,
    )


def _table_view(
    own: TableDescriptor, theirs: TableDescriptor, here: TableTotals, there: TableTotals
) -> ComparedTableView:
    note, kind = schema_note(own, theirs), ""
    if note and (own.key or theirs.key):  # without a key on either side, both lack the table, and so agree
        kind = DifferenceKind.SCHEMA.text
    if own.horizon != theirs.horizon:
        kind = kind or DifferenceKind.HORIZON.text
        note = "; ".join(filter(None, [note, _describe_horizons(own.horizon, theirs.horizon)]))
    rows_here, rows_there = (
        sum(each.sets[at].size for at in (comparison.ROWS, comparison.FROZEN)) for each in (here, there)
    )
    return ComparedTableView(
        table=table_text(own.schema, own.name),
        compared=True,
        equal=here.sets == there.sets,
        events_here=here.sets[comparison.EVENTS].size,
        events_there=there.sets[comparison.EVENTS].size,
        rows_here=rows_here,
        rows_there=rows_there,
        # These count the events that were not compared: those after the agreed bound, and those below a horizon.
        above_here=here.above,
        above_there=there.above,
        below_here=here.below,
        below_there=there.below,
        kind=kind,
        note=note,
    )


def _describe_horizons(own: Hlc, theirs: Hlc) -> str:
    """Describe each side's horizon, the time before which it has dropped events. A zero clock means none."""
    here, there = (
        f"horizon {where} {clock_text(each)}" if any(each) else f"no horizon {where}"
        for each, where in ((own, "here"), (theirs, "there"))
    )
    return f"{here}, {there}"


def _row_view(row: DifferingRow, table_names: Sequence[str]) -> ComparedRowView:
    events = [("here", event) for event in row.ours] + [("there", event) for event in row.theirs]
    return ComparedRowView(
        table=table_names[row.table],
        key=_decode_key(row.key),
        kind=row.kind.text,
        what=row.what,
        events=[
            ComparedEvent(
                id=event.id.hex(),
                site=site_text(event.site),
                short=short_text(event.site),
                hlc=(event.physical, event.logical),
                where=where,
                columns=None if event.columns is None else list(event.columns),
            )
            for where, event in events[:EVENTS_NAMED]
        ],
        events_more=max(len(events) - EVENTS_NAMED, 0),
    )


def _decode_key(key_bytes: bytes) -> Values | None:
    try:
        key = cbor.decode_untrusted(key_bytes)
    except CodecError:
        return None
    return key if isinstance(key, dict) and all(isinstance(name, str) for name in key) else None
