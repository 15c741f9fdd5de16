"""Keep one clash from being listed twice in an adopted table.

| Cause                                                              | The conflict that is listed            |
|--------------------------------------------------------------------|----------------------------------------|
| An edit has outlived a delete, so the file hides an incomplete row | The one that has all the edited values |
| A restored store meets a file that still has the losing side       | The engine's, which every device has   |
| The file does not show an edit from before its migration           | The file's, which says why             |
| An old copy of the file is put back twice                          | The first                              |
| Each edit of a row was also written to its hidden duplicates       | That of the shown row                  |

The engine's conflicts (`Conflict`) and the files' (`FileConflict`) are in separate *ledgers*. One of the engine's is
`derived` if the events themselves show it, and `watched` until it is closed. It has no `column` if one side is a
delete.

This module does not load the engine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file_conflicts import FileConflict
from meshnode.model.conflict import Side, Status, same_value
from meshnode.model.event import encode_key
from meshnode.model.tokens import before_token, is_internal, without_internal
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.store.tables import queries, row_states, token_keys, whole_rows
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_side

# A write to a row gives the conflicts that it concerns new sequence numbers.
_FINGERPRINT: Final = """
SELECT coalesce(group_concat(hex(id) || change || status), '') FROM (
    SELECT id, change, status FROM meshnode_conflicts WHERE derived = 1
    UNION ALL SELECT id, change, status FROM meshnode_file_conflicts WHERE active
)"""


def all_repeated(tx: Tx) -> frozenset[bytes]:
    """Return the IDs of the open conflicts, of either ledger, that are not listed because another stands for them.

    Every status needs them, so a read connection reuses the result until a conflict changes.
    """
    fingerprint = blake3_256(tx.execute(_FINGERPRINT).fetchone()[0].encode())
    last: tuple[bytes, frozenset[bytes]] | None = tx.cache.get(__name__)
    if last is None or last[0] != fingerprint:
        last = tx.cache[__name__] = fingerprint, frozenset(_find_repeated(tx))
    return last[1]


def _find_repeated(tx: Tx) -> set[bytes]:
    """Return the IDs for `all_repeated`: copies in duplicate rows, and clashes that both ledgers have."""
    repeated = set[bytes]()
    # `each` is a file's conflict, in a row that also has one of the engine's.
    for each in file_conflicts.active_beside_derived(tx):
        if each.detail.kind == file_conflicts.DUPLICATE and each.detail.rival is not None:
            # The row is a hidden duplicate, so its conflicts may be copies of the shown row's.
            for shown in conflict_store.derived(tx, each.row[0], each.detail.rival):
                repeated.update(copy.id for copy in copies_in(tx, each.row, shown))
        elif of_engine := repeated_by(tx, each):
            # The file's conflict has all the values, so the engine's are the repeats.
            repeated |= of_engine
        elif each.is_incomplete_row and each.status is Status.OPEN and _is_part_of_edit(tx, each.row):
            # The engine's conflict has all the values, so the file's is the repeat.
            repeated.add(each.id)
    # A deleted row has no `duplicate` conflict to find it by, so look for rows that share a plain key.
    deleted = {row: (row[0], before_token(row[1])) for row in conflict_store.rows_against_deletes(tx)}
    counts = Counter(deleted.values())
    for row in (row for row, key in deleted.items() if counts[key] > 1):
        for conflict in conflict_store.derived(tx, *row):
            repeated.update(copy.id for copy in copies_in_deleted_rows(tx, conflict))
    return repeated


def copies_in_deleted_rows(tx: Tx, conflict: Conflict) -> Iterator[Conflict]:
    """Yield the open conflicts that repeat an edit which lost to a delete, in younger rows with the same plain key.

    A file shows one row for each key, so the same edit and delete reach two only if they were merged.
    """
    key = queries.key_of(conflict.key_bytes)
    token_column = next(filter(is_internal, key), None)
    # Only an undecided conflict that a delete has won, in a table with tokens, can have such copies.
    if token_column is None or conflict.column is not None or not conflict.watched or _is_edit_later(conflict):
        return
    values, authors = _values(tx, conflict), (conflict.ours.site, conflict.theirs.site)
    for token, _ in token_keys.rows_with_key(tx, conflict.table_no, without_internal(key)):
        # Tokens sort by the time of the insert, so a greater key is a younger row.
        if values and (other := encode_key({**key, token_column: token})) > conflict.key_bytes:
            for each in _open_derived(tx, (conflict.table_no, other), None):
                if (each.ours.site, each.theirs.site) == authors and same_value(_values(tx, each), values):
                    yield each


def copies_in(tx: Tx, duplicate: RowId, conflict: Conflict) -> list[Conflict]:
    """Return a hidden duplicate's open conflicts that repeat an undecided one about a cell of the shown row."""
    if conflict.column is None or not conflict.watched:
        return []
    values = _values(tx, conflict)
    others = _open_derived(tx, duplicate, conflict.column)
    return [each for each in others if values and _is_between(tx, each, *values.values())]


def same_side(tx: Tx, conflict: Conflict, side: Side, copy: Conflict) -> Side:
    """Return a conflict's side in a copy, which may have the two in the other order if their authors differ."""
    is_in_order = same_value(_values(tx, copy), _values(tx, conflict))
    return copy.ours if (side is conflict.ours) is is_in_order else copy.theirs


def repeated_by(tx: Tx, conflict: FileConflict) -> set[bytes]:
    """Return the IDs of the engine's conflicts that repeat one about an incomplete row or an unshown edit.

    Both describe the same two writes, so only the file's is listed, and resolving it ends the others.
    """
    detail = conflict.detail
    if conflict.active and detail.column is not None:  # an edit that the file does not show
        others = _open_derived(tx, conflict.row, detail.column)
        return {each.id for each in others if _is_between(tx, each, detail.first.value, detail.second.value)}
    if not conflict.is_incomplete_row:
        return set()
    # The engine's conflict is a repeat only if its edit outlived the delete, and the file's shows all its values.
    state = row_states.get(tx, *conflict.row)
    shown = {name: value for name, value in detail.first.value.items() if state and name in state.columns}
    edits = _edits_against_deletes(tx, conflict.row)
    return {each.id for each, cells in edits if _is_edit_later(each) and _has_cells(shown, cells)}


def close_repeated_values(tx: Tx, after: int) -> int:
    """Close the `value` conflicts whose choice another conflict offers too, whichever was found first.

    Only the changes `after` a sequence number are examined. Return the number for the next call.
    """
    # Of two equal ones the older stays, whose ID the user may know.
    for each in sorted(file_conflicts.open_in_changed_rows(tx, after), key=lambda each: -each.recorded_ms):
        if _is_open_value(each) and (_is_derived_too(tx, each) or _is_recorded_twice(tx, each)):
            file_conflicts.set_status(tx, each.id, Status.RESOLVED)
    return conflict_store.last_change(tx)


def _is_open_value(conflict: FileConflict) -> bool:
    """Return whether a file's conflict is open and only keeps a losing value, without holding anything back."""
    return conflict.detail.kind == file_conflicts.VALUE and conflict.status is Status.OPEN and not conflict.active


def _is_recorded_twice(tx: Tx, conflict: FileConflict) -> bool:
    """Return whether the row has another open file conflict between the same two values."""
    detail = conflict.detail
    others = (each for each in file_conflicts.of_row(tx, conflict.row) if each.id != conflict.id)
    return any(
        other.column == detail.column
        and other.sweep in (None, detail.sweep)  # one with a `sweep` ends if its loser proves to be a migration's
        and same_value(other.first.value, detail.first.value)
        and same_value(other.second.value, detail.second.value)
        for other in (each.detail for each in others if _is_open_value(each))
    )


def _is_derived_too(tx: Tx, conflict: FileConflict) -> bool:
    """Return whether one of the engine's open conflicts offers the same choice as a file's."""
    row, detail = conflict.row, conflict.detail
    first, second = detail.first.value, detail.second.value
    if detail.column is not None:
        return any(_is_between(tx, each, first, second) for each in _open_derived(tx, row, detail.column))
    edits = [cells for _, cells in _edits_against_deletes(tx, row)]
    if not edits or (first is None) is (second is None):  # exactly one side must be a delete, whose value is None
        return False
    # Choosing an edit over a delete brings back the rest of the row from the log.
    logged = whole_rows.undeleted(whole_rows.history(tx, *row))
    values = second if first is None else first
    return any(_has_cells(cells, values) or _has_cells({**logged, **cells}, values) for cells in edits)


def _is_part_of_edit(tx: Tx, row: RowId) -> bool:
    """Return whether one of the engine's conflicts has all that is left of a deleted row.

    It has more than the file's conflict if its author also edited the row before the delete.
    """
    state, table = row_states.get(tx, *row), open_replicated_table(tx, TableNumbers().numbered(tx, row[0]))
    if state is None or isinstance(table, str):  # a string is the reason why the table is unusable
        return False
    left = {(name, rank) for name, rank in without_internal(state.columns).items() if name in table.listed_columns}
    undecided = (each for each in conflict_store.derived(tx, *row) if each.column is None and each.watched)
    return any(_is_edit_later(each) and left <= each.cells.items() for each in undecided)


def _edits_against_deletes(tx: Tx, row: RowId) -> Iterator[tuple[Conflict, dict[str, Any]]]:
    """Yield a row's open derived conflicts with a delete, each with the edited cells."""
    for each in _open_derived(tx, row, None):
        yield from ((each, cells) for cells in _values(tx, each).values() if cells is not None)


def _open_derived(tx: Tx, row: RowId, column: str | None) -> list[Conflict]:
    return [each for each in conflict_store.derived(tx, *row) if each.column == column and each.status is Status.OPEN]


def _values(tx: Tx, conflict: Conflict) -> dict[str, Any]:
    """Return a conflict's values by side, or nothing if the log lacks one."""
    ours, theirs = (lookup_side(tx, SiteNumbers(), side, conflict.column) for side in (conflict.ours, conflict.theirs))
    return {"ours": ours.value, "theirs": theirs.value} if ours.kept and theirs.kept else {}


def _is_between(tx: Tx, conflict: Conflict, one: Any, other: Any) -> bool:
    """Return whether a conflict's sides have these two values, in either order."""
    values = _values(tx, conflict)
    return same_value(values, {"ours": one, "theirs": other}) or same_value(values, {"ours": other, "theirs": one})


def _is_edit_later(conflict: Conflict) -> bool:
    """Return whether the edit has won a conflict between an edit and a delete."""
    return (conflict.ours.rank > conflict.theirs.rank) is conflict.ours.is_write


def _has_cells(row: Mapping[str, Any], cells: Mapping[str, Any]) -> bool:
    return all(same_value(value, row.get(name)) for name, value in cells.items())
