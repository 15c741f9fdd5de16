"""The rules that infer conflicts as events arrive for one row, where one of two events has no ancestry.

- Two upserts with different values for a column conflict on that column.
- A delete and an upsert conflict once, on the whole row (column None). The upsert's value is its columns, and the
  delete's is None.
- A later event by the other author, still concurrent with ours, replaces that author's earlier event, if it deletes
  the row or writes the same columns.
- An event whose author had seen both sides closes the conflict. This includes every local write.
- But an application has only seen the winner. If its write may be SQL in an adopted file, that must restore the loser.
- An event that arrives after the write that replaced it is history, and does not conflict.
- Equal values do not conflict. The pair is still stored, because the other author's next write may differ.
- A release without blobs never shows a large value or an attachment, so overwriting or deleting one may conflict.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final, TypeAlias

import msgspec

from meshnode.engine.conflicts.causality import Concurrency
from meshnode.engine.conflicts.conflict_store import OVERWRITTEN, WRITTEN_HERE
from meshnode.engine.conflicts.records import EventConflict
from meshnode.engine.core.context import Context
from meshnode.limits import CONFLICTS_PER_SITE
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.conflict import SITE_OF_RANK, Relation, Side, Status, WrittenValue, has_reference, same_value
from meshnode.model.event import Cell
from meshnode.model.hlc import Rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.value_lookup import lookup_reference_cells, lookup_side, lookup_values

Columns: TypeAlias = Mapping[str, Cell]
Applied: TypeAlias = Sequence[tuple[Rank, Columns | None]]
"""One row's events in arrival order, each with the columns that the table accepts, or None for a delete."""

CONTINUED: Final = "the other device wrote again without having seen ours"
AGREED: Final = "both devices say the same now"


class DetectedConflict(msgspec.Struct):
    """A conflict that has yet to be stored."""

    column: str | None
    ours: Side
    position: int  # of ours in the log
    theirs: Side
    relation: Relation
    agreed: bool = False  # both sides wrote the same value
    closed_reason: str | None = None  # the reason, if it was closed within the batch


class _Pair(msgspec.Struct):
    """A watched conflict, either stored or detected in this batch."""

    column: str | None
    ours: Side
    position: int
    theirs: Side
    stored: EventConflict | DetectedConflict


class RowConflicts:
    """Examines one row of a batch. Collects new conflicts in `found`, and closed ones with reasons in `ended`."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        entry: TableEntry,
        key_bytes: bytes,
        before: RowState,
        known: Iterable[EventConflict],
        evidence: Concurrency,
        *,
        local: bool,
        may_be_sql: bool,
    ) -> None:
        self.found: list[DetectedConflict] = []
        self.ended: list[tuple[EventConflict, str]] = []
        self.still_open: list[EventConflict] = []  # still open after a write that replaced the winner
        self.overflow: list[bytes] = []  # the remote site of each conflict over the limit
        self._context = context
        self._tx = tx
        self._entry = entry
        self._key_bytes = key_bytes
        self._merge = RowMerge(before)
        self._evidence = evidence
        self._own = context.site
        self._local = local
        self._may_be_sql = may_be_sql  # the events may come from an application that saw only the winner
        self._pairs: dict[str | None, list[_Pair]] = {}  # the conflicts that later events can affect, by column
        for each in known:
            # The conflict store may not have kept our value, so take it from the log.
            ours = lookup_side(tx, context.sites, each.ours, each.column)
            self._watch(_Pair(each.column, ours, each.position, each.theirs, each))

    def add_event(self, rank: Rank, columns: Columns | None) -> None:
        """Check the next event against the row, then merge it in. `columns` is None for a delete."""
        open_before = self._affected_pairs(columns)
        if rank[SITE_OF_RANK] != self._own:
            self._detect(rank, columns)
        for pair in open_before:
            self._update(pair, rank, columns)
        self._merge.apply(rank, columns)

    # --- New conflicts

    def _detect(self, rank: Rank, columns: Columns | None) -> None:
        """Compare a remote event with the cells, or the delete, that this device's writes have won in the row."""
        state = self._merge.state
        our_cells = {name: our_rank for name, our_rank in state.columns.items() if our_rank[SITE_OF_RANK] == self._own}
        if columns is None:
            self._detect_delete(our_cells, rank)
            return
        overlapping = {name: our_rank for name, our_rank in our_cells.items() if name in columns}
        tombstone = state.tombstone
        if tombstone is not None and tombstone[SITE_OF_RANK] == self._own:
            # Cells that we wrote after the delete are compared below. The others lose to the delete itself.
            lost_to_delete = rank < tombstone and len(overlapping) < len(columns)
            if lost_to_delete or not state.exists:
                self._compare_with_delete(tombstone, {}, Side(rank, dict(columns)))
        if overlapping:
            self._compare_columns(overlapping, rank, columns)

    def _detect_delete(self, own: Mapping[str, Rank], rank: Rank) -> None:
        """Compare the remote delete `rank` with our newest write. `own` has the ranks of the cells that we have won."""
        upsert = self._merge.state.upsert
        ranks = list(own.values())
        if upsert is not None and upsert[SITE_OF_RANK] == self._own:  # it may have set no column
            ranks.append(upsert)
        if ranks:
            self._compare_with_delete(max(ranks), own, Side(rank, None))

    def _compare_with_delete(self, our_rank: Rank, own: Mapping[str, Rank], theirs: Side) -> None:
        """Detect a conflict between a write and a delete, unless our events are no longer in the log.

        Either side may be the delete. If ours is the write, `own` has the rank of each cell that we have won.
        """
        relation, position = self._relation(our_rank, theirs.rank)
        may_ignore_blobs = self._evidence.may_ignore_blobs(theirs.rank)
        values = lookup_values(self._tx, self._context.sites, own) if relation is not None or may_ignore_blobs else {}
        # A release without blobs may have deleted the row without ever showing our value.
        if relation is None and has_reference(values):
            relation, position = Relation.UNKNOWN, self._evidence.position(our_rank)
        if relation is not None and position is not None and len(values) == len(own):
            ours = Side(our_rank, None) if theirs.is_write else Side(our_rank, values, cells=own)
            self._record_unless_history(DetectedConflict(None, ours, position, theirs, relation))

    def _compare_columns(self, ours: Mapping[str, Rank], rank: Rank, columns: Columns) -> None:
        """Record a conflict for each of our cells that the author of an incoming event may not have seen."""
        # Each is (relation, our log position), with a None if the events cannot conflict or ours has left the log.
        relations = {our_rank: self._relation(our_rank, rank) for our_rank in set(ours.values())}
        may_ignore_blobs = self._evidence.may_ignore_blobs(rank)
        candidates = {
            name: our_rank for name, our_rank in ours.items() if None not in relations[our_rank] or may_ignore_blobs
        }
        for name, value in lookup_values(self._tx, self._context.sites, candidates).items():
            relation, position = relations[candidates[name]]
            # A release without blobs can have received our event and still never have shown its value.
            if relation is None and has_reference(value):
                relation = Relation.UNKNOWN
                position = self._evidence.position(candidates[name])
            if relation is not None and position is not None:
                mine, theirs = Side(candidates[name], value), Side(rank, columns[name])
                agreed = self._agree(name, mine, theirs)
                self._record_unless_history(DetectedConflict(name, mine, position, theirs, relation, agreed))

    def _agree(self, column: str | None, ours: Side, theirs: Side) -> bool:
        """Return whether two writes say the same. Equal foreign keys may mean two rows that have had one id."""
        is_equal = same_value(ours.value, theirs.value)
        if column is None or not is_equal:
            return is_equal
        one, other = (lookup_reference_cells(self._tx, self._context.sites, {column: x.rank}) for x in (ours, theirs))
        return all(one[name] == other[name] for name in one.keys() & other.keys() if one[name] and other[name])

    def _record_unless_history(self, found: DetectedConflict) -> None:
        """Record a conflict, unless their write had been replaced before it arrived."""
        if self._evidence.have_ancestry(found.ours.rank, found.theirs.rank):
            return  # `derivation.py` finds this conflict
        if found.theirs.rank > found.ours.rank or not self._was_replaced(found):
            self._record(found)

    def _was_replaced(self, found: DetectedConflict) -> bool:
        """Return whether their write is only history, because its author's next one arrived first and replaced it.

        If a catch-up sent current rows ahead of their history, any remote write that we had when we wrote counts too.
        """
        theirs = found.theirs
        their_position = self._evidence.position(theirs.rank)
        if their_position is None or self._entry.no is None:
            return False  # their write is not in the log, so the order of arrival is unknown
        # Later events must overwrite the conflict's column or, in a whole-row conflict, every column of their write.
        if found.column is not None:
            unreplaced = {found.column}
        else:
            unreplaced = set(theirs.value) if isinstance(theirs.value, dict) else set()
        is_delete = found.column is None and not theirs.is_write  # only another delete replaces it
        for position, event in event_log.later_of_row(
            self._tx, self._entry.no, self._key_bytes, theirs.rank, their_position
        ):
            if event.site == self._own:
                continue  # we wrote it before their write arrived, so it cannot have knowingly replaced that
            # `found.position` is that of our write, so we had any event with a lower position when we wrote.
            if event.site == theirs.site or (position < found.position and self._evidence.lacks_history):
                if event.columns is None:  # a delete replaces any earlier event
                    return True
                unreplaced.difference_update(event.columns)
                if not unreplaced and not is_delete:
                    return True
        return False

    def _relation(self, our_rank: Rank, rank: Rank) -> tuple[Relation | None, int | None]:
        """Return the causal relation and our event's log position, or (None, None) if they cannot conflict."""
        if self._evidence.have_ancestry(our_rank, rank):
            return None, None  # `derivation.py` compares such events
        relation = self._evidence.relation(self._entry, our_rank, rank)
        if relation is None or relation is Relation.SEQUENTIAL:
            return None, None
        return relation, self._evidence.position(our_rank)

    # --- Watched conflicts

    def _update(self, pair: _Pair, rank: Rank, columns: Columns | None) -> None:
        """Close or replace a watched conflict if this event supersedes it."""
        site = rank[SITE_OF_RANK]
        if site == self._own:
            if self._local:  # otherwise a peer has returned an old event of ours, which decides nothing
                self._close_if_seen(pair, columns, WRITTEN_HERE)
            return
        if site == pair.theirs.site and rank <= pair.theirs.rank:  # an earlier write of theirs, which has arrived late
            return
        relation = self._evidence.relation(self._entry, pair.ours.rank, rank)
        if relation is Relation.SEQUENTIAL and self._evidence.may_ignore_blobs(rank) and has_reference(pair.ours.value):
            relation = Relation.UNKNOWN  # their release received our event, but may not have shown its value
        if relation is Relation.SEQUENTIAL:
            if rank > max(pair.ours.rank, pair.theirs.rank):
                self._close_if_seen(pair, columns, OVERWRITTEN)
        elif relation is Relation.UNKNOWN and self._may_be_sql and pair.theirs.rank < pair.ours.rank:
            return  # their file may have shown our value by then, and theirs would be lost unseen
        elif relation is not None and site == pair.theirs.site:
            self._replace_their_side(pair, rank, columns, relation)

    def _close_if_seen(self, pair: _Pair, columns: Columns | None, reason: str) -> None:
        """Close a conflict after a write by a device that had both sides.

        It stays open if the write may come from an application, which saw only the winner, and does not restore the
        loser.
        """
        stored = pair.stored  # a DetectedConflict if this batch found it
        is_open = stored.status is Status.OPEN if isinstance(stored, EventConflict) else not stored.agreed
        saw_only_winner = self._may_be_sql and is_open
        if not saw_only_winner or self._restores_loser(pair, columns or {}):
            self._end(pair, reason)
        elif isinstance(stored, EventConflict):
            self.still_open.append(stored)

    def _restores_loser(self, pair: _Pair, columns: Columns) -> bool:
        """Return whether a write sets the conflict's losing values again, so that closing it loses nothing."""
        loser = min(pair.ours, pair.theirs, key=lambda side: side.rank)
        if not loser.kept:  # the conflict store lacks the value, so try the log
            loser = lookup_side(self._tx, self._context.sites, loser, pair.column)
        cells = loser.value if pair.column is None else {pair.column: loser.value}
        if not isinstance(cells, dict):
            return loser.kept  # a delete has no value to lose
        # An insert leaves out its nulls.
        return loser.kept and bool(columns) and all(same_value(each, columns.get(name)) for name, each in cells.items())

    def _replace_their_side(self, pair: _Pair, rank: Rank, columns: Columns | None, relation: Relation) -> None:
        """Replace a conflict after the other author wrote again without having seen our event.

        `rank` and `columns` describe the new event; `columns` is None for a delete.
        """
        column, ours = pair.column, pair.ours
        if column is None and columns is not None and ours.is_write:  # they had deleted the row, and now write it again
            self._write_after_delete(pair, rank, columns, relation)
            return
        value: WrittenValue = None
        if columns is not None:
            value = dict(columns) if column is None else columns[column]
        elif column is not None:  # a delete turns it into a conflict on the row
            delete_conflict = next((each for each in self._pairs.get(None, ()) if each.theirs.rank == rank), None)
            if delete_conflict is not None:  # this delete has one already
                if _add_to_delete_conflict(delete_conflict, column, ours):
                    self._end(pair, CONTINUED)
                return
            assert not isinstance(ours.value, dict)
            ours = replace(ours, value={column: ours.value}, cells={column: ours.rank})
            column = None
        theirs = Side(rank, value)
        agreed = ours.kept and self._agree(column, ours, theirs)
        self._record(DetectedConflict(column, ours, pair.position, theirs, relation, agreed))
        earlier = lookup_side(self._tx, self._context.sites, pair.theirs, pair.column).value
        # An edit of other columns does not replace the earlier one, whose values only this conflict lists.
        if columns is None or not isinstance(earlier, dict) or earlier.keys() <= columns.keys():
            self._end(pair, AGREED if agreed else CONTINUED)

    def _write_after_delete(self, pair: _Pair, rank: Rank, columns: Columns, relation: Relation) -> None:
        """Compare columns after the other author recreated the row. Close the row conflict if it wrote all of ours."""
        # Our cells that conflicted with the delete. They are unknown if they were too large to be `kept`.
        written = pair.ours.value if isinstance(pair.ours.value, dict) else {}
        # A cell that loses is named by its own write, so that its value stays in the log.
        ranks = {name: each for name, each in (pair.ours.cells or {}).items() if each < rank}
        for name in written.keys() & columns.keys():
            mine, theirs = Side(ranks.get(name, pair.ours.rank), written[name]), Side(rank, columns[name])
            position = self._evidence.position(mine.rank) or 0  # an earlier write may have been compacted
            # `relation` holds for the write that met the delete. The other author may have seen an earlier one.
            is_alike = mine.rank == pair.ours.rank or self._evidence.relation(self._entry, mine.rank, rank) is relation
            of_cell = relation if is_alike else Relation.UNKNOWN
            self._record(DetectedConflict(name, mine, position, theirs, of_cell, self._agree(name, mine, theirs)))
        if pair.ours.kept and written.keys() <= columns.keys():
            self._end(pair, CONTINUED)

    # --- Bookkeeping

    def _affected_pairs(self, columns: Columns | None) -> list[_Pair]:
        """Return the conflicts that a write to these columns affects. A delete affects all."""
        names = list(self._pairs) if columns is None else [None, *columns]
        return [pair for name in names for pair in self._pairs.get(name, ())]

    def _record(self, found: DetectedConflict) -> None:
        """Add a new conflict, unless the same two events have one in this column or the limit is reached."""
        known = self._pairs.get(found.column, ())
        if any((each.ours.rank, each.theirs.rank) == (found.ours.rank, found.theirs.rank) for each in known):
            return
        if len(self.found) >= CONFLICTS_PER_SITE:
            self.overflow.append(found.theirs.site)
            return
        self.found.append(found)
        self._watch(_Pair(found.column, found.ours, found.position, found.theirs, found))

    def _watch(self, pair: _Pair) -> None:
        self._pairs.setdefault(pair.column, []).append(pair)

    def _end(self, pair: _Pair, reason: str) -> None:
        """Stop watching a conflict and close it, whether it is in the conflict store or was found in this batch."""
        self._pairs[pair.column].remove(pair)
        if isinstance(pair.stored, EventConflict):
            self.ended.append((pair.stored, reason))
        elif pair.stored.agreed or reason is CONTINUED:  # not worth storing: equal values, or replaced by a newer pair
            self.found.remove(pair.stored)
        else:
            pair.stored.closed_reason = reason


def _add_to_delete_conflict(on_row: _Pair, column: str, ours: Side) -> bool:
    """Add our value of `column` to `on_row`, a conflict with a delete. Return whether it then has that value.

    It starts with only the cells that we had won. Nothing is added if our values are unavailable, if it has a later
    value of ours in that column, or if it is already in the conflict store.
    """
    cells = on_row.ours.value
    if not (isinstance(cells, dict) and ours.kept):
        return False
    assert not isinstance(ours.value, dict)
    if column not in cells and isinstance(on_row.stored, DetectedConflict):
        ranks = {column: ours.rank, **(on_row.ours.cells or dict.fromkeys(cells, on_row.ours.rank))}
        on_row.ours = on_row.stored.ours = replace(on_row.ours, value={column: ours.value, **cells}, cells=ranks)
        return True
    return column in cells and same_value(cells[column], ours.value)
