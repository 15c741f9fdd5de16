"""The `sync-state` report: the stored state of both streams between this node and a peer.

Unreadable parts are listed as faults without hiding the rest. A dry run of the next staging finds a log row that would
stall the stream, even when the node is not running.
"""

from collections.abc import Callable, Sequence
from typing import Final

from meshnode.api.views.common import table_text
from meshnode.api.views.replication import RequestView, StagedView, SyncStateView
from meshnode.engine.delivery.peer_filter import TableFilter
from meshnode.errors import CorruptStateError
from meshnode.limits import BATCH_EVENTS
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.model.membership import Member
from meshnode.model.scope import WILDCARD
from meshnode.model.site import short_text, site_text
from meshnode.store.delivery import backfills, inbound, offers, outbound_stream, resend_queue
from meshnode.store.delivery.backlog import count_undelivered, find_stream, oldest_after, own_number, records_after
from meshnode.store.delivery.outbound_stream import Outbound, StagedRow, Stream
from meshnode.store.log import notices
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.stream_state import BUNDLE_PATH, PATH

_KINDS: Final = {
    outbound_stream.EVENTS: "events",
    outbound_stream.RECORDS: "records",
    outbound_stream.EVENTS_RESENT: "events again",
    outbound_stream.RECORDS_RESENT: "records again",
    outbound_stream.ANSWERED: "answered",
    outbound_stream.LIVE: "live events",
    outbound_stream.OFFERED: "offered",
    outbound_stream.AHEAD: "current state",
    outbound_stream.STATE_SENT: "end of state",
    outbound_stream.CAUGHT_UP: "end of history",
}
_ERRORS: Final = ("unreadable-state", "request-limit", "frontier-full")  # notices about the delivery to one peer


class _Faults(list[str]):
    def read[T](self, query: Callable[[], T]) -> T | None:
        """Return the result of `query`. If the data is unreadable, note that and return None."""
        try:
            return query()
        except CorruptStateError as error:
            self.append(str(error))
            return None


def sync_states(mesh: MeshSnapshot, members: Sequence[Member]) -> list[SyncStateView]:
    """Return each member's stream state in site order, with a second entry if bundles were exchanged."""
    streams = [
        *outbound_stream.streams(mesh.tx, "meshnode_outbound"),
        *outbound_stream.streams(mesh.tx, "meshnode_inbound"),
    ]
    bundled = {each.peer for each in streams if each.path == BUNDLE_PATH}
    return [
        sync_state(mesh, member.site, path)
        for member in members
        for path in ((PATH, BUNDLE_PATH) if member.site in bundled else (PATH,))
    ]


def sync_state(mesh: MeshSnapshot, site: bytes, path: str) -> SyncStateView:
    """Describe the streams to and from one member on one path. In-memory state applies only to connections (PATH)."""
    tx, state, faults = mesh.tx, mesh.state_of(site), _Faults()
    stream, offered = find_stream(tx, site, path), mesh.offered_to(site)
    stored = faults.read(lambda: outbound_stream.read_outbound(tx, stream))
    staged = [] if stored is None else _read_staged(tx, stream, stored, faults)
    received = faults.read(lambda: inbound.read_checked(tx, stream))
    requests = faults.read(lambda: [inbound.read_request(body) for body in inbound.requests(tx, stream)]) or []
    wanted = [each.wanted for each in faults.read(lambda: backfills.pending(tx, stream)) or ()]
    outbound, events, unconfirmed, records, oldest_ms = stored or Outbound(b""), 0, 0, 0, None
    if stored is not None or not faults:  # the cursors are readable, or nothing was sent yet
        wants, allowed = offered.scope.contains, TableFilter.read(tx, offered, mesh.now_ms)
        events, unconfirmed = count_undelivered(tx, stream, outbound, wants, mesh.now_ms, state.links)
        records = records_after(tx, stream, outbound.record_cursor, wants)
        oldest_ms = oldest_after(tx, stream, outbound, allowed)
        faults.read(lambda: _dry_run(tx, stream, outbound, staged, allowed))
    if path == PATH and state.stopped and state.stopped not in faults:
        faults.append(state.stopped)
    reoffers, rejected = resend_queue.count(tx, stream)
    sizes = outbound_stream.frame_sizes(tx, stream)
    return SyncStateView(
        site=site_text(site),
        short=short_text(site),
        name=mesh.name_of(site),
        linked=state.linked and path == PATH,
        path=path,
        cursor=outbound.cursor,
        offer_cursor=outbound.offer_cursor,
        record_cursor=outbound.record_cursor,
        settled_no=outbound.settled_no,
        staged=[_staged_view(each, sizes.get(each.no, 0)) for each in staged],
        next_inbound=received.next if received else 0,
        lag_events=events,
        unconfirmed=unconfirmed,
        lag_records=records,
        lag_ms=0 if oldest_ms is None else max(mesh.now_ms - oldest_ms, 0),
        reoffers=reoffers,
        rejected=rejected,
        backfills=[_selection(each.author, each.schema, each.name) for each in wanted],
        asked=[
            RequestView(id=each.id.hex(), what=_selection(each.site, each.schema, each.table))
            for each in filter(None, requests)
        ],
        unanswered=[each.hex() for each in resend_queue.answers(tx, stream)],
        last_error=faults[-1] if faults else state.note or notices.latest_of(tx, site, _ERRORS),
        stuck=bool(faults),
        why="; ".join(faults),
    )


def _read_staged(tx: Tx, stream: Stream, outbound: Outbound, faults: _Faults) -> list[StagedRow]:
    """Return the frames in flight. The other reads only look for damage."""
    faults.read(lambda: outbound_stream.past_epochs(tx, stream))
    faults.read(lambda: outbound_stream.has_older_frames(tx, stream))
    staged = faults.read(lambda: outbound_stream.read_staged(tx, stream, outbound)) or []
    faults.read(lambda: outbound_stream.read_frames(tx, stream, staged))
    return staged


def _staged_view(frame: StagedRow, size: int) -> StagedView:
    kind, items = _KINDS[frame.items.kind], len(frame.items.positions)
    return StagedView(no=frame.no, kind=kind, items=items, bytes=size, attempts=frame.attempts)


def _dry_run(tx: Tx, stream: Stream, outbound: Outbound, staged: Sequence[StagedRow], allowed: TableFilter) -> None:
    """Read the data that would be staged next. Raises CorruptStateError if it is unreadable."""
    after_staged = outbound.after(staged)
    last = meta.read_counter(tx, meta.NEXT_POSITION) - 1
    offers.records_after(tx, after_staged.record_cursor)
    offers.records_at(tx, resend_queue.due(tx, stream, resend_queue.RECORD, BATCH_EVENTS))
    offers.events_at(tx, resend_queue.due(tx, stream, resend_queue.EVENT, BATCH_EVENTS), allowed)
    own_no = own_number(tx)
    if own_no is not None:
        offers.events_after(tx, after_staged.cursor, stream.no, allowed, last, author_no=own_no)
        relayed = offers.relayed_after(tx, after_staged.offer_cursor, last, (own_no, stream.no), allowed)
        # The scan is lazy, so advance it to the first event that would be offered.
        next((event for _, event in relayed if event is not None), None)


def _selection(author: bytes | None, schema: str | None, name: str | None) -> str:
    return f"site {short_text(author)}" if author else f"table {table_pattern(schema, name)}"


def table_pattern(schema: str | None, name: str | None) -> str:
    """Format a table name, using scope syntax for wildcards."""
    if WILDCARD in (schema, name):
        return WILDCARD if schema == name else f"{schema}.{name}"
    return table_text(schema or "", name or "")
