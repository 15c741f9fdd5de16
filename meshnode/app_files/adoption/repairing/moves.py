"""Give rows other keys or parents, and make the rows that refer to them follow.

An event cannot change a key, so a move is a delete of the old key and a whole write of the new one, which `key_changes`
links. Each child gets the new reference. If that is part of the child's own key, the child moves too, and so on.

A move happens with all that follows from it, or not at all. It is refused if a copy could lose a value, as when a row
has an unsigned change or cells for a newer version of the application.

`wanted` has the new key or foreign key values of each row to move.
"""

from collections import Counter, deque
from collections.abc import Iterator, Mapping

from meshnode.app_files.adoption.authoring.row_changes import create_row
from meshnode.app_files.adoption.row_identity import key_changes, starter_lists
from meshnode.app_files.adoption.row_identity.parents import pointing_to
from meshnode.app_files.adoption.state import base_rows, dropped_columns, references, store_rows
from meshnode.app_files.adoption.state.base_rows import Hidden, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import UsageError
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId


def move(workspace: Workspace, wanted: Mapping[RowId, Values]) -> dict[RowId, list[LocalChange]]:
    """Return the changes that write these cells, for every row and new key that they touch. Raises UsageError."""
    mover = _Mover(workspace, wanted)
    changes = mover.changes()
    if mover.problems:
        raise UsageError(min(mover.problems.values()))
    return changes


def move_if_safe(workspace: Workspace, wanted: Mapping[RowId, Values]) -> dict[RowId, list[LocalChange]]:
    """Return the changes for the moves that are safe, and skip the others.

    A move is skipped if it is impossible, or if a row that would change its key is invalid, has an undecided conflict
    over a value, was left hidden by the user, or is being moved by another device. An open conflict that hides the row
    is no obstacle: the move ends it.
    """
    refused: set[RowId] = set()
    while True:
        mover = _Mover(workspace, {row: cells for row, cells in wanted.items() if row not in refused})
        changes = mover.changes()
        # A conflict at a child's old key fails the wanted move that caused the child to move. The rest are retried.
        failed = {*mover.problems, *(mover.causes[row] for row in old_keys(changes) if _must_stay(workspace, row))}
        if not failed:
            return changes
        refused |= failed


def old_keys(changes: Mapping[RowId, list[LocalChange]]) -> list[RowId]:
    return [row for row, each in changes.items() if any(change.columns is None for change in each)]


class _Mover:
    def __init__(self, workspace: Workspace, wanted: Mapping[RowId, Values]) -> None:
        self.causes = {row: row for row in wanted}  # for each row that changes, a wanted move that needs it to
        self.problems: dict[RowId, str] = {}  # by wanted move
        self._workspace = workspace
        self._cells = {row: dict(cells) for row, cells in wanted.items()}
        self._stored: dict[RowId, StoreRow | None] = {}

    def changes(self) -> dict[RowId, list[LocalChange]]:
        """Return the writes by row, and add the moves that are impossible to `problems`."""
        self._add_children()
        changes: dict[RowId, list[LocalChange]] = {}
        for row, cells in self._cells.items():
            table, stored = self._workspace.tables[row.table_no], self._load(row)
            if stored is None or not cells:
                continue
            values = {**stored.values, **cells}
            moved = RowId(row.table_no, table.encode_key(values))
            unread = self._unshown(row) & cells.keys()  # replacing such a value must give a conflict
            if moved == row:  # the key stays, so an update is enough
                changes[row] = [table.change(values, cells_of(table, cells), read=stored.values.keys() - unread)]
            elif moved in changes or moved in self._cells:
                self._refuse(row, "another row has the new one")
            else:
                conflicts = _contested_conflicts(self._workspace, row)
                repeats = frozenset(each.id for each in conflicts if _is_repeat(self._workspace, each))
                copied = stored.state.columns.keys() - self._workspace.missing_columns(table) - unread
                delete = table.change(stored.values, None, read=copied).marked(settles=repeats)
                writes = self._write_whole(row, stored, moved, values)
                changes[row] = key_changes.mark(self._workspace, moved, delete, writes)
                changes[moved] = []  # reserves the new key, and tells the caller that it changes too
        return changes

    def _add_children(self) -> None:
        """Add the cells of the children, and of theirs if a child's key includes its parent's."""
        workspace, todo = self._workspace, deque(self._cells)
        followed: Counter[RowId] = Counter()
        while todo:
            row = todo.popleft()
            if (stored := self._load(row)) is None:
                continue
            values = {**stored.values, **self._cells[row]}
            for child, reference in _children(workspace, row, stored.values, values):
                self.causes.setdefault(child, self.causes[row])
                if self._unshown(child) & {*reference.columns, reference.cell}:  # it has been given another parent
                    continue
                table = workspace.tables[child.table_no]
                cells = pointing_to(workspace, table, reference, values)
                planned = self._cells.setdefault(child, {})
                if not cells.items() <= planned.items():
                    planned.update(cells)
                    followed[child] += 1
                    if followed[child] > len(table.cells):  # two references keep overwriting a column that they share
                        self._refuse(child, "its references disagree")
                    else:
                        todo.append(child)

    def _load(self, row: RowId) -> StoreRow | None:
        """Return the store's version of a row. If it is not ready to move, record the problem and return None."""
        if row not in self._stored:
            tx = self._workspace.tx
            stored = store_rows.load(tx, self._workspace.tables[row.table_no], row.key)
            base = base_rows.get(tx, row)
            if stored is None or not stored.whole or base is None or base.unsigned is not None:
                self._refuse(row, "it has a change that is not synced yet")
                stored = None
            self._stored[row] = stored
        return self._stored[row]

    def _unshown(self, row: RowId) -> set[str]:
        """Return the cells in which the store has a value that the file has yet to show, as before a migration."""
        stored, base = self._load(row), base_rows.get(self._workspace.tx, row)
        return set(differing(base.values, stored.values, stored.values)) if stored and base else set()

    def _write_whole(self, row: RowId, stored: StoreRow, moved: RowId, values: Values) -> list[LocalChange]:
        """Return the writes that copy a row to the key `moved`, where it gets `values`."""
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        base = base_rows.get(workspace.tx, row)
        present = store_rows.load(workspace.tx, table, moved.key)
        if workspace.provenance(table).waiting_cells(stored.state) != []:  # None means that the whole row waits
            self._refuse(row, "it has values for a newer version of the application")
        elif base is not None and any(map(limits.value_problem, base.kept.values())):
            self._refuse(row, "it has a value that cannot sync")
        elif present is None or not present.state.exists:
            # The copy also needs the values that the row has only under its columns' former names.
            cells = cells_of(table, workspace.current_values(table, stored, None) | values)
            cells |= dropped_columns.still_needed(workspace, row, cells)
            return create_row(workspace, table, present, values, cells)
        elif differing(present.values, values, table.app.columns):
            self._refuse(row, "another row has the new one")
        return []

    def _refuse(self, row: RowId, reason: str) -> None:
        table = self._workspace.tables[row.table_no].app.name
        self.problems[self.causes[row]] = f"a key in table {table!r} cannot be changed, because {reason}"


def _must_stay(workspace: Workspace, row: RowId) -> bool:
    """Return whether a repair must leave a row under its key."""
    if (base := base_rows.get(workspace.tx, row)) and base.problem:  # its valid versions would stay with the old key
        return True
    if _is_being_moved(workspace, row):  # a second move would double it
        return True
    if not all(_is_repeat(workspace, each) for each in _contested_conflicts(workspace, row)):
        return True
    # A duplicate leaves nothing to decide: an equal or merged row stands for it.
    found = (each for each in conflict_store.of_file_row(workspace.tx, row) if each.detail.kind != Hidden.DUPLICATE)
    # An open conflict that hides the row does not count, because the move is what ends it.
    return any(each.is_dismissed == each.active for each in found)


def _is_being_moved(workspace: Workspace, row: RowId) -> bool:
    """Return whether a member has published a starter row's new key, and the events of that move have yet to arrive."""
    if starter_lists.successor(workspace, workspace.tables[row.table_no], row.key) is None:
        return False
    state = row_states.get(workspace.tx, *row)
    return state is not None and state.tombstone is None


def _contested_conflicts(workspace: Workspace, row: RowId) -> list[Conflict]:
    return [each for each in conflict_store.watched(workspace.tx, *row) if workspace.is_contested(each)]


def _is_repeat(workspace: Workspace, conflict: Conflict) -> bool:
    """Return whether a hidden duplicate's conflict is listed under its survivor, so that a move may end it."""
    listed = conflict_store.get(workspace.tx, conflict.joined) if conflict.joined else None
    return listed is not None and listed.row != conflict.row


def _children(workspace: Workspace, row: RowId, old: Values, new: Values) -> Iterator[tuple[RowId, Reference]]:
    """Yield each row that refers to `row` by values that differ between `old` and `new`, with its foreign key."""
    table = workspace.tables[row.table_no]
    for child_table in workspace.tables.values():
        for reference in (each for each in child_table.app.references if each.parent == table.app.name):
            names = table.key_names if reference.target.is_key else reference.parent_columns
            claim = reference.target.claim([old.get(name) for name in reference.parent_columns])
            if claim is None or not differing(old, new, names):
                continue
            token = old[table.token] if table.token is not None and reference.target.is_key else None
            for child in base_rows.linked(workspace.tx, table.no, claim, Role.CHILD):
                base = base_rows.get(workspace.tx, child) if child.table_no == child_table.no else None
                # The index also lists rows that refer here by another foreign key, or only in the file.
                if base is None or reference.target.claim(reference.parent_values(base.mesh_row)) != claim:
                    continue
                if references.decode(reference, base.mesh_row) == token:  # and not another row with the same id
                    yield child, reference


def cells_of(table: BoundTable, values: Values) -> Values:
    """Return the cells that a copy of a row needs. A list of its parts holds only where it was signed with them."""
    return {name: values[name] for name in table.cells if name in values and name not in table.app.part_lists}
