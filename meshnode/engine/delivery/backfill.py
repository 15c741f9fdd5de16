"""Fill a peer's resend queue from the log in bounded steps (protocol §8.6).

A full backfill queues every matching event. After a policy is widened on either side, a *covering set* is enough: the
events that each row's state can depend on under any schema, chosen by clock and never by value (SSP/1 §13.1; proof in
merge/covering_set.py). That needs the events grouped by row, so they are first indexed in a temporary table that the
streams share. A backfill's *place* is its stored resume point.
"""

import struct
from collections.abc import Iterator
from typing import Final

from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.engine.members.history_cuts import announce_cut
from meshnode.limits import BATCH_EVENTS
from meshnode.merge.covering_set import CoveringSet
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.model.origin_keys import is_forged
from meshnode.model.scope import WILDCARD
from meshnode.store.delivery import backfills, offers, resend_queue
from meshnode.store.delivery.backfills import Backfill
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import event_log, gaps
from meshnode.store.log.row_index import FIRST, RowIndex, RowIndexEntry
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_heads
from meshnode.store.tables.affinity import acceptance

GATHER_ROWS: Final = 512  # log rows indexed per step
_NAME_BYTES: Final = 8
_POSITION: Final = struct.Struct(">Q")


def step(context: Context, tx: Tx, stream: Stream) -> bool:
    """Advance a stream's oldest backfill once its resend queue is idle. Return whether any backfill remains."""
    pending = backfills.pending(tx, stream, 2)  # the second only shows whether more remain
    if not pending:
        return False
    oldest = pending[0]
    tables = _Tables(tx, oldest)
    place = None
    if tables:  # an unknown table has no events
        queue_next = _queue_covering_sets if oldest.wanted.covering else _queue_history
        place = queue_next(context, tx, stream, oldest, tables)
    if place is None:  # the backfill has reached its end
        backfills.finish(tx, oldest.no)
    else:
        backfills.move(tx, oldest.no, place)
    return place is not None or len(pending) > 1


class Coverage:
    """An index of some tables' events by row, with each backfill's cursor into it.

    It lives in memory and in a temporary table, and is rebuilt after a restart or a rollback. A cursor that resumes
    within a row treats the row's remaining events as if nothing superseded them.
    """

    def __init__(self, context: Context) -> None:
        self.scanned = 0  # the log is indexed up to this position
        self._cursors: dict[int, _Cursor] = {}
        self._index = RowIndex(context.env.random_bytes(_NAME_BYTES).hex())
        self._created = False

    def extend(self, tx: Tx, tables: _Tables, up_to: int) -> None:
        if not self._created:
            self._index.create(tx)
            self._created = True
        self._index.add(tx, self._next_events(tx, tables, up_to))

    def _next_events(self, tx: Tx, tables: _Tables, up_to: int) -> Iterator[tuple[int, int, Event]]:
        """Yield (position, table number, event) for the next page of the log, and advance `scanned` past it."""
        outline = event_log.outline_after(tx, self.scanned, up_to, GATHER_ROWS)
        size = 0
        for position, table_no, _, state in outline:
            self.scanned = position
            if table_no in tables and state != event_log.UNRESOLVED:
                event = event_log.read_row(tx, position)
                assert event is not None
                yield position, table_no, event
                size += len(event.data)
            if size > offers.SCAN_BYTES:
                return
        if len(outline) < GATHER_ROWS:  # a short page is the last one
            self.scanned = up_to

    def cursor(self, backfill: Backfill) -> _Cursor:
        """Return a backfill's cursor, or a new one if its stored place differs because it was restarted."""
        cursor = self._cursors.get(backfill.no)
        if cursor is None or cursor.stored != backfill.place:
            cursor = self._cursors[backfill.no] = _Cursor(backfill.place)
        return cursor

    def after(self, tx: Tx, place: RowIndexEntry) -> list[RowIndexEntry]:
        return self._index.after(tx, place, BATCH_EVENTS) if self._created else []  # the log was empty

    def release(self, backfill: Backfill) -> bool:
        """Remove a finished backfill's cursor. Return whether the index is now unused."""
        del self._cursors[backfill.no]
        return not self._cursors

    def drop(self, tx: Tx) -> None:
        self._index.drop(tx)


class Coverages(Cache):
    def __init__(self) -> None:
        self.by_name: dict[tuple[str, str], Coverage] = {}

    def discard(self, tx: Tx) -> None:
        """Drop the indexes, which may be ahead of the database after a rollback."""
        for coverage in self.by_name.values():
            coverage.drop(tx)
        self.by_name.clear()


class _Cursor:
    """One backfill's position in the index. It is replaced if the backfill restarts."""

    def __init__(self, stored: bytes) -> None:
        self.stored = stored  # `place` as the database has it
        self.place = _unpack(stored)
        self.needed: dict[tuple[int, bytes], CoveringSet] = {}  # of the rows at `place`
        self.thinned: set[int] = set()  # tables from which an event was omitted


class _Tables:
    """The numbers of the tables that a backfill selects. Valid for one transaction."""

    def __init__(self, tx: Tx, backfill: Backfill) -> None:
        wanted = backfill.wanted
        self._every = wanted.schema == wanted.name == WILDCARD
        rows = tx.execute(
            "SELECT no FROM meshnode_tables WHERE (? OR schema = ?) AND (? OR name = ?)",
            (wanted.schema == WILDCARD, wanted.schema, wanted.name == WILDCARD, wanted.name),
        )
        self._numbers = frozenset() if self._every else frozenset(row[0] for row in rows)

    def __bool__(self) -> bool:
        return self._every or bool(self._numbers)

    def __contains__(self, table_no: int) -> bool:
        return self._every or table_no in self._numbers


def _queue_history(context: Context, tx: Tx, stream: Stream, backfill: Backfill, tables: _Tables) -> bytes | None:
    """Queue the next part of the full history. Return the new cursor, or None at the end."""
    scanned = _POSITION.unpack(backfill.place)[0] if backfill.place else 0
    wanted = backfill.wanted
    author = context.sites.find(tx, wanted.author) if wanted.author else None
    if wanted.author and author is None:
        return None  # an unknown author has no events
    own_no = context.sites.number(tx, context.site)
    positions = []
    rows_read = 0
    for position, table_no, site_no, state in event_log.outline_after(tx, scanned, backfill.last, offers.SCAN_ROWS):
        scanned = position
        rows_read += 1
        is_selected = author in (None, site_no) and table_no in tables and state != event_log.UNRESOLVED
        if is_selected and _needs_resend(backfill, stream, own_no, position, site_no):
            positions.append(position)
    resend_queue.add(tx, stream, resend_queue.EVENT, positions, waiting=False)
    return _POSITION.pack(scanned) if rows_read == offers.SCAN_ROWS else None


def _queue_covering_sets(context: Context, tx: Tx, stream: Stream, backfill: Backfill, tables: _Tables) -> bytes | None:
    """Queue the covering sets of the next rows. Return the new cursor, or None at the end."""
    name = (backfill.wanted.schema, backfill.wanted.name)
    coverages = context.cache(Coverages).by_name
    coverage = coverages.get(name)
    if coverage is None:
        coverage = coverages[name] = Coverage(context)
    cursor = coverage.cursor(backfill)
    if coverage.scanned < backfill.last:  # the index must be complete before any row can be judged
        coverage.extend(tx, tables, backfill.last)
        return backfill.place
    places = coverage.after(tx, cursor.place)
    own_no = context.sites.number(tx, context.site)
    found = [place.position for place in places if _is_needed(context, tx, stream, backfill, cursor, place, own_no)]
    resend_queue.add(tx, stream, resend_queue.EVENT, found, waiting=False)
    if len(places) == BATCH_EVENTS:  # a full page, so more may follow
        cursor.stored = _pack(cursor.place)
        return cursor.stored
    if coverage.release(backfill):  # no other backfill uses the index
        del coverages[name]
        coverage.drop(tx)
    return None


def _is_needed(
    context: Context, tx: Tx, stream: Stream, backfill: Backfill, cursor: _Cursor, place: RowIndexEntry, own_no: int
) -> bool:
    """Return whether the event at `place` must be resent as part of its row's covering set, and move the cursor.

    Call it in index order: the covering set in `cursor` grows with each of a row's events. The first omission in a
    table also signs a history cut.
    """
    if place.row != cursor.place.row:
        cursor.needed.clear()
    cursor.place = place
    outline = event_log.outline_after(tx, place.position - 1, place.position, 1)
    if not outline:
        return False  # it was removed meanwhile
    _, table_no, site_no, log_state = outline[0]
    event = event_log.read_row(tx, place.position)
    assert event is not None
    if context.membership.judge(event.site, event.hlc) is not None or is_forged(event):
        return False  # it does not apply, so it supersedes nothing
    key = (table_no, event.key_bytes)
    if key not in cursor.needed:
        cursor.needed[key] = CoveringSet(acceptance)
    if not cursor.needed[key].needs(event.columns) and not _may_be_head(context, tx, key, event.rank, log_state):
        if table_no not in cursor.thinned:  # the peer must learn that the table's history has a gap
            cursor.thinned.add(table_no)
            gaps.note_sent_covering(tx, table_no)  # a purge may later make the omitted events matter again
            announce_cut(context, tx, context.tables.numbered(tx, table_no))
        return False
    return _needs_resend(backfill, stream, own_no, place.position, site_no)


def _may_be_head(context: Context, tx: Tx, row: tuple[int, bytes], rank: Rank, state: int) -> bool:
    """Return whether a superseded event may be one side of a conflict, which the peer needs in order to list it."""
    if state == event_log.HELD:  # heads are tracked only in the tables that this node has
        return periods(context, tx).start(rank) is not None  # so assume it for any event that has ancestry
    return rank in row_heads.get(tx, *row)


def _needs_resend(backfill: Backfill, stream: Stream, own_no: int, position: int, site_no: int) -> bool:
    """Return whether only a resend can deliver the event: the stream is past it, or the peer requested its own."""
    if site_no == stream.no:  # the peer wrote the event
        return backfill.wanted.own
    return position <= (backfill.passed if site_no == own_no else backfill.passed_others)


def _pack(place: RowIndexEntry) -> bytes:
    return place.row + place.rank + _POSITION.pack(place.position)


def _unpack(packed: bytes) -> RowIndexEntry:
    """Decode a backfill's place. It is empty until the backfill has started."""
    if not packed:
        return FIRST
    row, rank, position = packed[:16], packed[16:-8], packed[-8:]
    return RowIndexEntry(row, rank, _POSITION.unpack(position)[0])
