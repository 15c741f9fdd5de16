"""Work out what unresolved conflicts need, so that each can still be resolved either way (protocol §5.6, §24.2).

Compaction, eviction, blob collection and downloads all ask here. A conflict between events has their values only if
they are small, and any other has its values whole. In both, an attachment is only a description, and bringing back a
deleted row takes values from the log.

An acknowledged conflict keeps its deleted rows, and the attachments that it describes. Its events stay only as heads
(`row_heads.py`), for the devices that still list it.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any, Final, NamedTuple

from meshnode.codec import cbor
from meshnode.errors import CodecError
from meshnode.model.blobs import Blob, attachments_in, blobs_in
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.model.tokens import is_part_list
from meshnode.store.blobs import references
from meshnode.store.log import event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import part_lists, pending_rows, row_heads, row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_family import RowFamily
from meshnode.store.tables.value_lookup import lookup_values
from meshnode.store.tables.whole_rows import undeleted

# `watched` is 1 until a later write or the user ends a conflict. `active` means that its row is hidden or invalid.
_UNRESOLVED: Final = """
    SELECT table_no, key, status = 'open', active, watched, column_name, ours, theirs, cells,
        our_value NOT NULL AND their_value NOT NULL, derived
    FROM meshnode_conflicts
    WHERE status = 'open' OR (watched AND column_name IS NULL) OR (active AND status = 'acknowledged')"""
_STORED_VALUES: Final = """
    SELECT table_no, key, our_value, their_value, detail FROM meshnode_conflicts
    WHERE watched OR active OR (detail NOT NULL AND status <> 'resolved')"""


class _Conflict(NamedTuple):
    is_open: bool
    column: str | None = None  # None if resolving it may bring back the whole row
    sides: tuple[Rank, ...] = ()
    has_values: bool = True  # the conflict store holds the values of both sides
    is_derived: bool = False
    needs_history: bool = False  # an invalid row goes back to its last valid version, and a part to an earlier one
    cells: Mapping[str, Rank] = {}  # the event of each cell that conflicts with a delete


def _cell_ranks(packed: bytes | None) -> dict[str, Rank]:
    """Return the event that wrote each cell of a conflict with a delete."""
    try:
        cells: Any = packed and cbor.decode_untrusted(packed)
    except CodecError:  # `check` reports a damaged conflict
        return {}
    return cells if isinstance(cells, dict) else {}


class ConflictNeeds:
    """The needs of the conflicts in one snapshot. Nothing is read until it is needed."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._sites = SiteNumbers()
        self._version = meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE)

    def in_transaction(self, tx: Tx) -> ConflictNeeds:
        """Return the needs in a later transaction, reading them again only if a conflict has changed."""
        self._tx = tx
        return self if meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE) == self._version else ConflictNeeds(tx)

    def open_rows(self) -> Iterator[RowId]:
        return (row for row in self._conflicts if self._open_conflicts(row))

    def restorable_rows(self) -> set[RowId]:
        """Return the rows that resolving a conflict may bring back."""
        return self._with_relatives if self._conflicts else set()

    def restores(self, row: RowId) -> bool:
        """Return whether resolving a conflict may bring back a row, with the values that a delete took from it."""
        if any(each.column is None for each in self._conflicts.get(row, ())):  # a conflict about the whole row
            return True
        if not self._conflicts or (row not in self._conflicts and row.table_no not in self._adopted):
            return False  # only a row of an adopted file can come back as the parent or child of another
        state = row_states.get(self._tx, *row)
        is_deleted = state is not None and state.tombstone is not None
        return is_deleted and (row in self._conflicts or row in self._with_relatives)

    def events(self, row: RowId) -> set[Rank]:
        """Return the ranks of a row's events that must stay in the log, even if they are superseded."""
        conflicts = self._open_conflicts(row)
        if not conflicts:
            return set()
        if any(each.needs_history for each in conflicts):
            return {event.rank for event in self._logged_events(row)}
        # The two sides are needed if the conflict store lacks their values, or they may refer to blobs.
        has_blobs = references.of_row_exist(self._tx, *row)
        ranks = {rank for each in conflicts if has_blobs or not each.has_values for rank in each.sides}
        if any(each.is_derived for each in conflicts):  # found from ancestry, so the row's heads must stay
            ranks |= self._heads(row)
        # A blob is served and downloaded only while an event refers to it.
        if has_blobs and (described := self._attachments_by_row.get(row)):
            ranks.update(
                event.rank for event in self._logged_events(row) if described & blobs_in((event.columns or {}).values())
            )
        return ranks

    def blobs(self, row: RowId) -> set[Blob]:
        """Return the blobs that resolving an open conflict may write to a row."""
        conflicts = self._open_conflicts(row)
        values = [
            value
            for each in conflicts
            if each.column is not None
            for rank in each.sides
            for value in lookup_values(self._tx, self._sites, {each.column: rank}).values()
        ]
        on_row = [each for each in conflicts if each.column is None]
        # Bringing the row back may write any value of either side, or one that the delete took.
        only_acknowledged = not conflicts and row in self._conflicts
        if on_row or (not only_acknowledged and self.restores(row)):
            events = self._logged_events(row)
            sides = {rank for each in on_row for rank in each.sides}
            sides |= row_heads.get(self._tx, *row)
            # Take only each author's latest value in a column, since the author may have dropped the earlier ones.
            writes = [(each.site, each.columns or {}) for each in events if each.rank in sides]
            values += {(site, name): value for site, cells in writes for name, value in cells.items()}.values()
            values += [value for each in on_row for value in lookup_values(self._tx, self._sites, each.cells).values()]
            values += undeleted(each for each in events if not each.is_annotation).values()
        return blobs_in(values) | (self._attachments_by_row.get(row, set()) if conflicts else set())

    def attachments(self) -> set[Blob]:
        """Return the attachments that the conflict store describes. No event may refer to them any more, or yet."""
        return set().union(*self._attachments_by_row.values())

    def _open_conflicts(self, row: RowId) -> list[_Conflict]:
        return [each for each in self._conflicts.get(row, ()) if each.is_open]

    def _logged_events(self, row: RowId) -> list[Event]:
        return [event for _, event in event_log.of_row(self._tx, *row, annotations=True)]

    def _heads(self, row: RowId) -> set[Rank]:
        """Return the events from which a row's conflicts are derived: its winners, and the others saved for it."""
        state = row_states.get(self._tx, *row)
        return row_heads.get(self._tx, *row) | (state.ranks() if state else set())

    @cached_property
    def _conflicts(self) -> dict[RowId, list[_Conflict]]:
        """The conflicts by row: the open ones, and acknowledged ones about a whole row."""
        by_row = defaultdict(list)
        for table_no, key, is_open, active, watched, column, *rest in self._tx.execute(_UNRESOLVED):
            ours, theirs, cells, has_values, derived = rest
            if watched:
                ranks = _cell_ranks(cells)
                found = _Conflict(is_open, column, (ours, theirs, *ranks.values()), has_values, derived, cells=ranks)
            else:
                found = _Conflict(is_open, needs_history=bool(active))
            by_row[RowId(table_no, key)].append(found)
            if is_open and is_part_list(column):  # either version of the parts may be chosen, with all its values
                for part in {row for rank in (ours, theirs) for row in part_lists.rows_in(self._tx, column, rank)}:
                    by_row[part].append(_Conflict(is_open=True, needs_history=True))
        return dict(by_row)

    @cached_property
    def _attachments_by_row(self) -> dict[RowId, set[Blob]]:
        """The attachments that the conflicts' stored values describe, by row."""
        found: dict[RowId, set[Blob]] = {}
        for table_no, key, *encoded in self._tx.execute(_STORED_VALUES):
            if blobs := attachments_in(b"".join(each for each in encoded if isinstance(each, bytes))):
                found.setdefault(RowId(table_no, key), set()).update(blobs)
        return found

    @cached_property
    def _adopted(self) -> frozenset[int]:
        return pending_rows.adopted_tables(self._tx)

    @cached_property
    def _with_relatives(self) -> set[RowId]:
        """The rows that resolving a conflict may bring back, with their deleted parents and children."""
        return RowFamily(self._tx).with_deleted_relatives([row for row in self._conflicts if self.restores(row)])
