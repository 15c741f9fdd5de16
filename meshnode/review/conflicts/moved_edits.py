"""Resolve the conflicts between edits of a row and a concurrent change of its key, in an adopted file.

A key change replicates as a delete and an insert, so the edits conflict with a delete. A chosen edit is written to the
new key, because restoring the old one would make a second copy. This needs ancestry, to tell what each edit had seen.
A conflict about a cell also stays under the old key, and its choice is written to the new one.
"""

from collections.abc import Iterable, Mapping, Sequence

from meshnode.app_files.adoption.resolution import mark_key_change, trace_key, write_version
from meshnode.app_files.adoption.rows import StoreRow, Workspace, stored_row
from meshnode.app_files.sqlite.tables import Values, same_value
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.errors import UsageError
from meshnode.merge.heads import Kind as WriteKind
from meshnode.merge.heads import RowHeads, Write
from meshnode.merge.rows import RowState
from meshnode.model import conflict
from meshnode.model.conflict import Kind
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts.causes import Causes
from meshnode.store.blobs import large_values
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_values


def find(workspace: Workspace, causes: Causes, entries: Sequence[Conflict]) -> MovedRow | None:
    """Return the shown row that takes the edits in one row's conflicts, or None if they are not about a key change."""
    context, tx, row = workspace.context, workspace.tx, entries[0].row
    if row.table_no not in workspace.tables or not all(map(_is_signed_edit, entries)):
        return None
    state = row_states.get(tx, *row)
    if state is None or (heads := workspace.heads(row, state)) is None:
        return None
    if (found := _last_move(workspace, row, heads)) is None:
        return None
    move, key = found
    new = stored_row(tx, workspace.tables[row.table_no], key)
    if new is None or not new.whole or causes.is_missing(RowId(row.table_no, key)):
        return None
    if (new.state.tombstone or b"") > move.rank:  # after a later delete, the new key may belong to another row
        return None
    ranks = (move.rank, *state.ranks(), *new.state.ranks())
    # Every write must have ancestry and be in the log, or the edit could overwrite a value without a conflict.
    if not all(derives_conflict_with(context, tx, rank) for rank in ranks):
        return None
    if any(heads.has_separate_insert(each.write.site) for each in entries):
        return None
    return MovedRow(workspace, row, state, heads, new)


def find_cell(workspace: Workspace, causes: Causes, entry: Conflict) -> RowId | None:
    """Return the shown row to which a conflict's cell has moved, or None. A later edit of the cell also gives None."""
    table, state = workspace.tables.get(entry.row.table_no), row_states.get(workspace.tx, *entry.row)
    if entry.kind is not Kind.CELL or table is None or state is None or state.exists:
        return None
    key = trace_key(workspace, table, entry.row.key, certain=True)
    if not isinstance(key, bytes) or causes.is_missing(RowId(table.no, key)):
        return None
    stored = stored_row(workspace.tx, table, key)
    if stored is None or not stored.whole or entry.column not in table.app.columns:
        return None
    value = stored.values.get(entry.column)
    # A value that neither side wrote is a later edit.
    return (
        RowId(table.no, key)
        if any(side.kept and conflict.same_value(side.value, value) for side in entry.sides)
        else None
    )


def write_cell(workspace: Workspace, entry: Conflict, cells: Values | None, moved: RowId) -> list[LocalChange]:
    """Return the changes that write the chosen cells to the row `moved`. Raises UsageError."""
    # The decision must travel in an event of the old key, so that key is deleted again. `mark` pairs the delete with
    # the write, so that other devices still see a key change.
    delete = workspace.tables[moved.table_no].change(queries.key_of(entry.row.key), None)
    return mark_key_change(workspace, moved, delete, write_version(workspace, moved, cells, confirms=True))


def _is_signed_edit(entry: Conflict) -> bool:
    """Return whether a conflict is between events and a delete, so that the edited cells are known."""
    return entry.kind is Kind.DELETE and (entry.derived or entry.is_incomplete_row)


def _last_move(workspace: Workspace, row: RowId, heads: RowHeads) -> tuple[Write, bytes] | None:
    """Return the delete that changed a row's key, and the present key. Return None if the old one was used again."""
    for delete in (each for each in heads.writes if each.kind is WriteKind.DELETE):
        key = trace_key(workspace, workspace.tables[row.table_no], row.key, delete.rank, certain=True)
        if isinstance(key, bytes) and key != row.key:
            return None if _is_used_again(heads, delete) else (delete, key)
    return None


def _is_used_again(heads: RowHeads, move: Write) -> bool:
    """Return whether a deleter of the old key has inserted a row there that `move` had not seen.

    The insert may be earlier than `move`, because resolving a conflict signs the key change again.
    """
    deleters = set()
    for write in reversed(heads.writes):
        if write.kind is WriteKind.DELETE:
            deleters.add(write.site)
        elif write.kind is WriteKind.UPSERT and write.site in deleters:
            if write.rank > move.rank or not any(write.rank in move.included(name) for name in (None, *write.cells)):
                return True
            deleters.remove(write.site)  # its later writes are edits of the row that has moved
    return False


class MovedRow:
    """A row whose key has changed. `state` and `heads` are those of the `old` key."""

    def __init__(self, workspace: Workspace, old: RowId, state: RowState, heads: RowHeads, new: StoreRow) -> None:
        self._workspace = workspace
        self._table = workspace.tables[old.table_no]
        self._old_key = queries.key_of(old.key)
        self._state = state
        self._heads = heads
        self._new = new
        self.row = RowId(old.table_no, self._table.encode_key(new.values))

    def decide(self, chosen: Iterable[Conflict]) -> list[LocalChange]:
        """Return the changes that apply the `chosen` conflicts' edits and clear the old key. Raises UsageError."""
        ranks = self._edited_cells(chosen)
        writes = write_version(self._workspace, self.row, self._load(ranks))
        writes = [each.marked(read=self._read_by_editor(each, ranks)) for each in writes]
        # Order the delete and the writes so that other devices read them as a key change.
        return mark_key_change(self._workspace, self.row, self._table.change(self._old_key, None), writes)

    def _edited_cells(self, entries: Iterable[Conflict]) -> dict[str, Rank]:
        """Return the rank of these conflicts' latest edit in each column."""
        # A file's conflict lists no cells. Its edits are those that have outlived the delete of the old key.
        remainder = without_internal(self._state.columns)
        edits = (each.cells if each.between_events else remainder for each in entries)
        return dict(sorted(cell for each in edits for cell in each.items()))

    def _load(self, ranks: Mapping[str, Rank]) -> Values:
        """Return the edits' values, with the cells that identify their parents. Raises UsageError."""
        tx, references = self._workspace.tx, self._table.app.references
        # A foreign key's `cell` identifies the parent. Read it from the edit's event, or clear it if that has none.
        parents = {each.cell: ranks[name] for each in references for name in each.columns if name in ranks}
        cells = large_values.load_available(tx, lookup_values(tx, self._workspace.context.sites, {**ranks, **parents}))
        if ranks.keys() - cells.keys():
            raise UsageError(
                "the edit is no longer in the log, or its content has not arrived: write the row, then choose `current`"
            )
        return {**dict.fromkeys(parents), **cells}

    def _read_by_editor(self, change: LocalChange, ranks: Mapping[str, Rank]) -> list[str]:
        """Return the columns in which a change overwrites a value that its editor had seen."""
        former_names, seen = self._workspace.former_names(self._table), []
        for name in without_internal(change.columns or {}).keys() & self._new.values.keys():
            # The edit may predate a rename of its column.
            edited = name if name in ranks else former_names[name]
            if self._has_seen(ranks[edited], edited, self._new.values[name]):
                seen.append(name)
        return seen

    def _has_seen(self, rank: Rank, column: str, value: object) -> bool:
        """Return whether an edit of the old key has knowingly replaced this value."""
        history = [each for each in self._heads.history(column) if each.is_logged and column in each.cells]
        seen = (each for edit in history if edit.rank == rank for each in history if each.rank in edit.included(column))
        return any(same_value(value, large_values.load(self._workspace.tx, each.cells[column])) for each in seen)
