"""List a conflict once, however often it is recorded. This module does not load the engine.

The listed conflicts are unique by row, kind, column and losing write. Writes are compared by value, because one that
only a file had has no event. A *repeat* is *joined* with the conflict that offers its choice: it is no longer listed,
its ID leads to that conflict, and a decision applies to both. Whoever records a conflict calls `join`.

| The repeat arises because                                      | The conflict that is listed        |
|----------------------------------------------------------------|------------------------------------|
| A restored store meets a file that still has the losing side   | The derived one                    |
| An old copy of the file is put back twice                      | The first                          |
| An edit has outlived a delete, so the file hides what is left  | The one with all the edited values |
| The file does not show an edit from before its migration       | The file's, which says why         |
| Each edit of a row was also written to its hidden duplicates   | That of the shown row              |

In the first two cases the repeat is also resolved. In the others it still follows from the row's state, so it stays
open, and is listed if it outlasts the other conflict.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import permutations
from typing import Any, Final

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.model.conflict import VALUE, Kind, Side, Status, same_value
from meshnode.model.tokens import before_token, is_internal, without_internal
from meshnode.store.log import key_marks
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.store.tables import queries, row_states, whole_rows
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.pending_rows import RowId, row_ids
from meshnode.store.tables.value_lookup import lookup_side

_UNDECIDED: Final = "(watched OR active OR status = 'open')"


def join_all(tx: Tx) -> None:
    """Join the repeats in a conflict store that was migrated or salvaged."""
    for row in row_ids(tx.execute("SELECT DISTINCT table_no, key FROM meshnode_conflicts WHERE status = 'open'")):
        join(tx, row)


def join(tx: Tx, row: RowId) -> None:
    """Join the repeats among a row's conflicts, and separate those that no longer repeat another."""
    with suppress(CorruptStateError, EnvelopeError):  # after damage, a conflict may be listed twice
        found, shown_keys = _with_merged_rows(tx, row)
        by_subject = defaultdict(list)
        for each in found:
            # Rival children are different rows, however equal their values.
            if each.kind in (Kind.CELL, Kind.DELETE) and each.is_undecided and not each.detail.is_rival_child:
                by_subject[each.column].append(each)
        joined = dict[bytes, bytes]()
        for conflicts in by_subject.values():
            if not all(each.between_events and each.row == row for each in conflicts):  # those never repeat another
                joined |= _find_repeats(tx, conflicts, shown_keys)
        ids = {each.id for each in found}
        for each in found:
            listed_id = joined.get(each.id)
            # Another row's conflict may repeat one that has not been loaded.
            if listed_id != each.joined and (listed_id or each.row == row or each.joined in ids):
                conflict_store.join(tx, each.id, listed_id)
                if listed_id and _is_kept_value(each):
                    conflict_store.set_status(tx, each.id, Status.RESOLVED)


def same_side(tx: Tx, conflict: Conflict, side: Side, repeat: Conflict) -> Side:
    """Return a conflict's side in a repeat, which may have the two in the other order if their authors differ."""
    is_in_order = same_value(_values(tx, repeat), _values(tx, conflict))
    return repeat.ours if (side is conflict.ours) is is_in_order else repeat.theirs


def _with_merged_rows(tx: Tx, row: RowId) -> tuple[list[Conflict], dict[bytes, bytes]]:
    """Return the conflicts of the rows that may be one row in a file, and the key shown for each hidden duplicate."""
    table_no, key = row
    # Nothing says that a deleted row was a duplicate, so take all rows whose keys differ only in their tokens.
    plain = before_token(key)
    found = conflict_store.select(
        tx, f"table_no = ? AND key BETWEEN ? AND ? AND {_UNDECIDED}", table_no, plain, plain + b"\xff"
    )
    shown = next((each.rival.key for each in found if each.row == row and _hides_duplicate(each)), key)
    rivals = conflict_store.select(tx, "rival = ? AND +table_no = ? AND active", shown, table_no)
    shown_keys = {each.key_bytes: each.rival.key for each in (*found, *rivals) if _hides_duplicate(each)}
    for other in sorted({shown, *shown_keys} - {each.key_bytes for each in found} - {key}):
        found += conflict_store.select(tx, f"table_no = ? AND key = ? AND {_UNDECIDED}", table_no, other)
    return found, shown_keys


def _find_repeats(tx: Tx, conflicts: Sequence[Conflict], shown_keys: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Map each repeat among some conflicts with one column, or none, to the conflict that is listed in its place."""
    # The earlier of two equal ones is listed. Keys sort by the time of the insert, and the user may know an older ID.
    ordered = sorted(conflicts, key=lambda x: (x.key_bytes, not x.active, not x.derived, x.recorded_ms, x.change))
    joined = dict[bytes, bytes]()
    for listed, repeat in permutations(ordered, 2):
        if not repeat.is_open or repeat.id in joined:
            continue
        if _is_kept_value(repeat):  # it ends for good, so a derived conflict that is itself joined will do
            is_repeat = (listed.derived or listed.id not in joined) and _has_kept_value(tx, listed, repeat)
        elif listed.id in joined:
            is_repeat = False
        elif listed.row == repeat.row:
            is_repeat = repeat.id not in joined.values() and _has_hidden_edit(tx, listed, repeat)
        else:
            is_repeat = _is_copy(tx, listed, repeat, shown_keys)
        if is_repeat:
            joined[repeat.id] = listed.id
    return joined


def _has_kept_value(tx: Tx, listed: Conflict, repeat: Conflict) -> bool:
    """Return whether an open conflict offers the same choice as one that only keeps a file's losing value."""
    if listed.row != repeat.row or not listed.is_open or not (listed.derived or _is_kept_value(listed)):
        return False
    if listed.kind is Kind.CELL or not listed.derived:
        return _have_same_values(tx, listed, repeat)
    cells = _edited_cells(tx, listed)
    if cells is None or repeat.ours.is_write is repeat.theirs.is_write:
        return False
    # Choosing an edit over a delete brings back the rest of the row from the log.
    logged, kept = whole_rows.undeleted(whole_rows.history(tx, *listed.row)), repeat.write.value
    return _has_cells(cells, kept) or _has_cells({**logged, **cells}, kept)


def _has_hidden_edit(tx: Tx, listed: Conflict, repeat: Conflict) -> bool:
    """Return whether one of two conflicts is derived and the other active, and `listed` has all of the edit."""
    derived, active = (listed, repeat) if listed.derived else (repeat, listed)
    if not (derived.derived and active.active):
        return False
    if active.kind is Kind.CELL:
        return listed is active and _have_same_values(tx, listed, repeat)
    state = row_states.get(tx, *active.row)
    if state is None:
        return False
    if derived.write.rank < derived.delete.rank:  # another edit has outlived the delete, and may offer the same row
        is_whole = listed is active and not _is_key_change(tx, active)  # which leaves only that edit on offer
        return is_whole and _offers_same_row(tx, active, _edited_cells(tx, derived))
    if listed is active:
        offered, cells = active.detail.first.value, _edited_cells(tx, derived)
        # After a key change, the active conflict offers only the columns that are left of the row.
        return cells is not None and cells.keys() <= state.columns.keys() and _has_cells(offered, cells)
    # The derived conflict has more than what is left if its author also edited the row before the delete.
    table = open_replicated_table(tx, TableNumbers().numbered(tx, active.table_no))
    ranks = without_internal(state.columns).items()
    return not isinstance(table, str) and all(
        derived.cells.get(name) == rank for name, rank in ranks if name in table.listed_columns
    )


def _is_key_change(tx: Tx, conflict: Conflict) -> bool:
    """Return whether a conflict's delete may be part of a key change."""
    entry = TableNumbers().numbered(tx, conflict.table_no)
    found = key_marks.read(tx, SiteNumbers(), (entry.schema, entry.name), conflict.key_bytes, conflict.delete.rank)
    return found.written not in (None, conflict.key_bytes)


def _is_copy(tx: Tx, listed: Conflict, repeat: Conflict, shown_keys: Mapping[bytes, bytes]) -> bool:
    """Return whether two rows have a derived conflict only because they were merged, and so got the same writes."""
    if not (listed.derived and repeat.derived):
        return False
    if listed.kind is Kind.CELL:
        return shown_keys.get(repeat.key_bytes) == listed.key_bytes and _have_same_values(tx, listed, repeat)
    # A file shows one row for each plain key, so the same edit and delete reach two only if they were merged.
    return (
        before_token(listed.key_bytes) == before_token(repeat.key_bytes)
        and any(map(is_internal, queries.key_of(listed.key_bytes)))
        and listed.key_bytes < repeat.key_bytes
        and any(each.write.rank < each.delete.rank for each in (listed, repeat))
        and listed.write.site == repeat.write.site
        # If a row is deleted while its author merges it, the author deletes it again (`merged_rows.delete_remainder`).
        and repeat.delete.site in (listed.delete.site, repeat.write.site)
        and _have_same_values(tx, listed, repeat)
    )


def _hides_duplicate(conflict: Conflict) -> bool:
    return conflict.active and conflict.kind is Kind.DUPLICATE


def _is_kept_value(conflict: Conflict) -> bool:
    """Return whether a conflict only keeps a file's losing value, without holding anything back."""
    return conflict.detail.kind == VALUE and not conflict.active


def _values(tx: Tx, conflict: Conflict) -> dict[int, Any]:
    """Return a conflict's values by the index of their side, or nothing if the log lacks one."""
    ours, theirs = (lookup_side(tx, SiteNumbers(), side, conflict.column) for side in conflict.sides)
    return {0: ours.value, 1: theirs.value} if ours.kept and theirs.kept else {}


def _have_same_values(tx: Tx, one: Conflict, other: Conflict) -> bool:
    """Return whether two conflicts are between the same values, in either order."""
    values, others = _values(tx, one), _values(tx, other)
    return bool(values) and (same_value(values, others) or same_value({0: values[1], 1: values[0]}, others))


def _edited_cells(tx: Tx, conflict: Conflict) -> dict[str, Any] | None:
    """Return the cells that conflict with a delete, or None if the log lacks one."""
    cells = lookup_side(tx, SiteNumbers(), conflict.write, None).value
    return cells if isinstance(cells, dict) else None


def _offers_same_row(tx: Tx, conflict: Conflict, cells: Mapping[str, Any] | None) -> bool:
    """Return whether a hidden row would come back with just these cells, besides its key and nulls.

    Other values that only this file had, from before the row was inserted again, do not count. They differ by device.
    """
    if cells is None:
        return False
    shared = {*whole_rows.undeleted(whole_rows.history(tx, *conflict.row)), *cells}
    offered = {name: each for name, each in conflict.detail.first.value.items() if name in shared}
    return _has_cells(offered, cells) and _has_cells(cells, offered)


def _has_cells(row: Mapping[str, Any], cells: Any) -> bool:
    return all(same_value(value, row.get(name)) for name, value in cells.items())
