"""Work out a table's past rows from their merge states and the log.

A cell that has not changed since is taken from the table, so only changed cells depend on retained history. Events are
read newest first, and only as far back as the answer needs.

The events of a row that waits for content are part of its history, so the states here include them.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from heapq import merge
from itertools import takewhile
from operator import itemgetter
from typing import Any, Final, NamedTuple

from meshnode.api.json_values import validate_values
from meshnode.api.views.common import Key, Values, parse_table
from meshnode.codec import cbor
from meshnode.errors import NotFoundError
from meshnode.merge.rows import RowMerge, RowState, merge_events
from meshnode.model.ancestry import Periods
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.formatting import key_text
from meshnode.model.hlc import LAST, Hlc, Rank, hlc_of_rank, split_clock
from meshnode.model.membership import Membership
from meshnode.model.origin_keys import is_forged
from meshnode.model.tokens import without_internal
from meshnode.review.history.completeness import Completeness
from meshnode.review.history.transactions import LoggedTransaction
from meshnode.store.blobs import large_values, waiting_rows
from meshnode.store.log import event_log, held, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import queries, row_states, skipped_versions, token_keys, whole_files
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import HeadReader
from meshnode.store.tables.whole_rows import WholeRows
from meshnode.tables.typed.where import named_key, stored_key

_RECENT_EVENTS: Final = 10_000  # with more events after a cutoff, a scan of the rows' states is likely to be quicker
_SKIPPED: Final = (
    "history may be incomplete: the application wrote a row again before the node had seen its version of that time"
)


class Cutoff(NamedTuple):
    """Selects the events after a time: all of them, or those of one site.

    `first`, if set, is the rank of the first selected event, for a cutoff within a millisecond.
    """

    at_ms: int
    site: bytes | None = None
    first: Rank | None = None

    def excludes(self, rank: Rank | None) -> bool:
        """Return whether the event with this rank is selected, and so left out of the past row. None means no event."""
        if rank is None or (self.first is not None and rank < self.first):
            return False
        return time_of(rank) > self.at_ms and self.site in (None, rank[SITE_OF_RANK])

    def affects(self, state: RowState) -> bool:
        """Return whether a row would be in another state without these events."""
        return any(map(self.excludes, state.ranks()))


class PastRow(NamedTuple):
    """A row as it is without the events that a cutoff excludes."""

    state: RowState
    values: Values  # of the written cells
    certain: bool  # no missing event can make a difference
    key_bytes: bytes
    undone_winners: dict[Rank, Event]  # the excluded events that the current row consists of
    last_position: int  # in the log, of the events that were examined


def time_of(rank: Rank | None) -> int:
    """Return the time of an event, or -1 for none."""
    return -1 if rank is None else split_clock(rank)[0]


def is_settled(row: RowMerge, rank: Rank, columns: Collection[str]) -> bool:
    """Return whether no event below `rank` can change these columns of a row that is being merged newest first."""
    return rank <= (row.state.tombstone or b"") or all(row.state.columns.get(name, b"") >= rank for name in columns)


def usable_tables(tx: Tx) -> dict[int, str]:
    """Return the names of the tables that have a history, in the order of their numbers."""
    # The rows of a whole file's version table are themselves its history.
    tables = (each for entry, each in queries.registered_tables(tx) if entry.name != whole_files.TABLE)
    return dict(sorted((each.no, each.text) for each in tables if not isinstance(each, str)))


class TableHistory:
    """The history of one table within one snapshot. Raises NotFoundError for an unknown table."""

    def __init__(self, tx: Tx, name: str, membership: Membership) -> None:
        self.tx = tx
        self.membership = membership
        self.rows = queries.Table(tx, *parse_table(name))
        self.table = self.rows.destination
        entry = self.rows.entry
        self.definitions = schema_records.definitions_of(tx, entry.schema, entry.name)
        self.completeness = Completeness(tx, entry, membership, self.definitions)
        self.whole_rows = WholeRows(tx, entry, self.table)
        self.waiting = waiting_rows.keys(tx, self.table.no)  # the rows whose large values have yet to arrive
        self._doubts: set[str] = set()  # the warnings that `past` has collected
        self._has_skipped_versions = skipped_versions.exist(tx, self.table.no)

    @cached_property
    def reader(self) -> HeadReader:
        return HeadReader(self.tx, SiteNumbers(), self.table, Periods(schema_records.announcements(self.tx)))

    def states(self, after: bytes = b"") -> Iterator[tuple[bytes, RowState]]:
        """Yield the encoded key and state of every live, deleted or waiting row after a key."""
        rows = row_states.scan(self.tx, self.table.no, after)
        stored = ((key, state) for key, state, _ in rows if key not in self.waiting)
        waiting = ((key, self.state(key)) for key in sorted(self.waiting) if key > after)
        return merge(stored, waiting, key=itemgetter(0))

    def states_changed_after(self, at_ms: int, after: bytes) -> Iterator[tuple[bytes, RowState]]:
        """Yield `states`, leaving out the rows that are known not to have been written after a time."""
        keys = None
        if self.completeness.is_gap_free(at_ms, at_ms):  # otherwise a row may have a later write that the log lacks
            keys = event_log.rows_written_after(self.tx, self.table.no, at_ms, _RECENT_EVENTS)
        return self.states(after) if keys is None else ((key, self.state(key)) for key in sorted(keys) if key > after)

    def key_columns(self, key: Key) -> Values:
        """Convert a key as typed tables take it. Raises UsageError."""
        return named_key(self.table, stored_key(self.table.text, key))

    def states_of(self, key: Values) -> list[tuple[bytes, RowState]]:
        """Return the rows that have had a key, oldest first. An adopted table can reuse an id. Raises NotFoundError."""
        stored = self.rows.find(validate_values(key))
        plain = cbor.encode(without_internal(key))
        keys = {each for each in self.waiting if cbor.encode(without_internal(queries.key_of(each))) == plain}
        if stored is None and not keys:
            is_forgotten = held.is_forgotten(self.tx, self.table.no, cbor.encode(dict(key)))
            why = "it was forgotten on this device" if is_forgotten else "this device knows no such row"
            raise NotFoundError(f"table {self.table.text!r} has no history for {key_text(key)}: {why}")
        if not self.table.has_token:
            return [(each, self.state(each)) for each in (keys if stored is None else [stored.key_bytes])]
        *visible_columns, token = (column.name for column in self.table.key)
        visible_key = {name: key[name] for name in visible_columns}
        found = token_keys.rows_with_key(self.tx, self.table.no, visible_key)
        keys.update(cbor.encode({**visible_key, token: value}) for value, _ in found)
        return [(each, self.state(each)) for each in sorted(keys, key=lambda each: queries.key_of(each)[token])]

    def state(self, key: bytes) -> RowState:
        """Return a row's merge state, with its waiting events."""
        ranks = self._waiting_ranks(key)
        recent = self.events_from(key, min(ranks)) if ranks else ()
        waiting = ((event.rank, self.cells(event)) for event in recent if event.rank in ranks)
        return merge_events(row_states.get(self.tx, self.table.no, key), waiting).state

    def _waiting_ranks(self, key: bytes) -> set[Rank]:
        """Return the ranks of a row's events that are logged but not merged, because a large value has not arrived."""
        return set(waiting_rows.ranks(self.tx, self.table.no, key)) if key in self.waiting else set()

    def events(self, key: bytes, up_to: Hlc = LAST) -> Iterator[Event]:
        """Yield a row's events up to a clock, newest first, without the revoked and forged ones."""
        return (event for _, event in self._logged(key, up_to))

    def events_from(self, key: bytes, oldest: Rank) -> Iterator[Event]:
        """Yield `events` down to a rank, inclusive."""
        return takewhile(lambda event: event.rank >= oldest, self.events(key))

    def events_in(self, key: bytes, transaction: LoggedTransaction) -> list[Event]:
        """Return a row's events that belong to a transaction, oldest first."""
        during = takewhile(lambda event: event.hlc >= transaction.start, self.events(key, transaction.end))
        return [event for event in during if transaction.has_rank(event.rank)][::-1]

    def _logged(self, key: bytes, up_to: Hlc = LAST, *, annotations: bool = False) -> Iterator[tuple[int, Event]]:
        found = event_log.newest_of_row(self.tx, self.table.no, key, up_to=up_to, annotations=annotations)
        return ((at, event) for at, event in found if self.is_valid(event))

    def is_valid(self, event: Event) -> bool:
        """Return whether a logged event is neither revoked nor forged."""
        return self.membership.judge(event.site, event.hlc) is None and not is_forged(event)

    def row_before(self, key: bytes, rank: Rank, columns: Collection[str]) -> RowMerge:
        """Return a row as it was just before an event. Only these columns are certain to be filled in."""
        row = RowMerge(None)
        for event in (each for each in self.events(key, hlc_of_rank(rank)) if each.rank < rank):
            self.replay(row, [event])
            if is_settled(row, event.rank, columns):
                break
        return row

    def replay(self, row: RowMerge, events: Iterable[Event]) -> RowMerge:
        for event in events:
            row.apply(event.rank, self.cells(event))
        return row

    def cells(self, event: Event) -> Mapping[str, Any] | None:
        """Return an event's values by current column name, or None for a delete. Large values are not loaded."""
        return None if event.columns is None else self.table.accepted(event.columns)

    def current(self, key: Values, state: RowState) -> Values:
        """Return the values of a row's written cells, except those that are still waiting."""
        row = self.rows.get(key) if state.exists else None
        values = self.rows.recalled(state) if row is None else row.columns  # a withheld row is read from the log
        waiting = self._waiting_ranks(cbor.encode(dict(key))) if self.waiting else ()
        return {name: values[name] for name in values if name in state.columns and state.columns[name] not in waiting}

    def past(self, key: bytes, state: RowState, current: Values, cutoff: Cutoff) -> PastRow:
        """Replay a row without the events that the cutoff excludes, and judge whether the result is certain."""
        unchanged = {name: rank for name, rank in state.columns.items() if not cutoff.excludes(rank)}
        # The events of unchanged cells may have been evicted, so take those cells from the current row.
        # Each item is a rank with the cells that it wrote, or with None for a delete.
        known: list[tuple[Rank | None, Mapping[str, Any] | None]] = [(state.tombstone, None), (state.upsert, {})]
        known += [(rank, {name: current[name]}) for name, rank in unchanged.items() if name in current]
        past = merge_events(None, [(rank, cells) for rank, cells in known if rank and not cutoff.excludes(rank)])
        if cutoff.excludes(state.tombstone):  # it cleared every column that was not written again
            changed = self.table.columns.keys() - unchanged.keys()
        else:
            changed = (state.columns.keys() & self.table.columns.keys()) - unchanged.keys()
        needed = changed | ((unchanged.keys() & self.table.columns.keys()) - current.keys())

        to_undo = set(filter(cutoff.excludes, state.ranks()))
        undone_winners, doubts = {}, self._skipped_version_doubts(key, cutoff)
        first_undone_ms = last_position = 0
        of_any_site = Cutoff(cutoff.at_ms, first=cutoff.first)
        for position, event in self._logged(key, annotations=True):
            if event.is_annotation:  # it changes no cell, but the row's state may name it as the latest write
                to_undo.discard(event.rank)
                continue
            rank, last_position = event.rank, max(last_position, position)
            if cutoff.excludes(rank):
                first_undone_ms = event.hlc.physical
                doubts.update(filter(None, [self.completeness.doubt_about(event, cutoff.at_ms)]))
                if rank in to_undo:
                    undone_winners[rank] = event
                continue
            self.replay(past, [event])
            # Above the cutoff, another site's event may be followed by more excluded ones.
            if not of_any_site.excludes(rank) and is_settled(past, rank, needed):
                break
        values = large_values.load_available(self.tx, past.values)

        def is_last_before_cutoff(rank: Rank | None) -> bool:
            """Return whether no missing event can lie between this write and the time that the row is replayed to.

            None means that the past row has no such write. The check then starts at its last delete, if any, which
            cleared all earlier writes.
            """
            return self.completeness.is_last_write(time_of(rank or past.state.tombstone), cutoff.at_ms, first_undone_ms)

        certain = (
            # The winners that are being undone are still in the log.
            undone_winners.keys() == to_undo
            and not doubts
            # No missing event can have created or deleted the row, or written a changed cell, before the cutoff.
            and (bool(unchanged) or is_last_before_cutoff(past.state.upsert))
            and (not past.state.exists or all(map(is_last_before_cutoff, set(map(past.state.columns.get, changed)))))
            # Every value is at hand, including the content of large ones.
            and all(name in past.values for name in unchanged if name in self.table.columns)
            and len(values) == len(past.values)
        )
        certain = certain or self._was_created_after(key, cutoff)
        if not certain and len(values) < len(past.values):
            self._doubts.add("this device lacks the content of an earlier large value")
        elif not certain:
            self._doubts.update(doubts or self.completeness.warnings(cutoff.at_ms))
        return PastRow(past.state, values, certain, key, undone_winners, last_position)

    def _skipped_version_doubts(self, key: bytes, cutoff: Cutoff) -> set[str]:
        """Return a warning if a row's version at the cutoff may never have reached the log."""
        # The node can miss a version that the application overwrote quickly. That matters only when going back to a
        # time: going back to just before an event (`first`) always leads to a logged version.
        may_be_skipped = self._has_skipped_versions and cutoff.first is None
        if may_be_skipped and skipped_versions.includes(self.tx, RowId(self.table.no, key), cutoff.at_ms):
            return {_SKIPPED}
        return set()

    def warnings(self, at_ms: int) -> list[str]:
        """Say why the past rows read so far, of this time, may be wrong."""
        return [*sorted(self._doubts), *self.completeness.old_peer_warnings(at_ms)]

    def _was_created_after(self, key: bytes, cutoff: Cutoff) -> bool:
        """Return whether the row was created after the cutoff. A token in its key has that time (protocol §5.10)."""
        # If only one site's events are undone, the row may remain however late it was created.
        if not self.table.has_token or cutoff.site is not None:
            return False
        return token_keys.born_ms(queries.key_of(key)[self.table.key[-1].name]) > cutoff.at_ms
