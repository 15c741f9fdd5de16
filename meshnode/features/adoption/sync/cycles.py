"""Report the moves that make a row its own ancestor, such as two folders that were each put into the other.

The schema allows a cycle, and some applications make them on purpose. So the rows stay as they are, and a conflict is
recorded only if a checkout closes a new cycle out of several devices' writes.

A *checkout* writes the store's changes to the file. `before` and `after` have its rows as the file shows them, or None.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, TypeAlias

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file.tables import Reference, Values, differing
from meshnode.features.adoption.file_conflicts import CYCLE, Detail, FileConflict, Version
from meshnode.features.adoption.sync import base_rows, store_rows
from meshnode.features.adoption.sync.base_rows import BaseRow, Role
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.conflict import Status
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of

_TEXT: Final = "two moves have made this row its own ancestor; preferring one undoes the other"

Bases: TypeAlias = Mapping[RowId, BaseRow | None]


def record(workspace: Workspace, before: Bases, after: Bases) -> None:
    """Record the cycles that a checkout closes, and end the conflicts about those that are gone."""
    for table in workspace.tables.values():
        references = _self_references(table)
        for conflict in file_conflicts.undecided(workspace.tx, table.no, CYCLE) if references else ():
            if _cycle_through(workspace, conflict.row) is None:
                file_conflicts.set_status(workspace.tx, conflict.id, Status.RESOLVED)
        for reference in references:
            _record_new_cycles(workspace, table, reference, before, after)


def _record_new_cycles(
    workspace: Workspace, table: BoundTable, reference: Reference, before: Bases, after: Bases
) -> None:
    """Record the cycles along one foreign key that include a row to which the checkout gives another parent."""
    moved: dict[bytes, Values] = {}  # as they were before
    for (table_no, key), new in after.items():
        old = before[table_no, key]
        if table_no != table.no or old is None or new is None or old.hidden or new.hidden:
            continue
        if differing(old.file_row, new.file_row, reference.columns):
            moved[key] = old.mesh_row
    cycles = _cycles(_Parents(workspace, table, reference, {}), sorted(moved))
    if not cycles:
        return
    # A cycle that was there before the checkout is the application's own, or is recorded already.
    in_old_cycle = {key for each in _cycles(_Parents(workspace, table, reference, before), moved) for key in each}
    for cycle in cycles:
        moved_in_cycle = {key: moved[key] for key in cycle if key in moved}
        if moved_in_cycle and in_old_cycle.isdisjoint(cycle):
            _record_cycle(workspace, table, reference, cycle, moved_in_cycle)


def undo_move(workspace: Workspace, conflict: FileConflict, *, first: bool) -> list[LocalChange]:
    """Return the changes that give one side's row its former parent, unless the cycle has ended.

    `first` selects the row of the conflict's first side, which is the later move.
    """
    table, detail = workspace.tables[conflict.row[0]], conflict.detail
    keys = conflict.row[1], detail.rival or b""  # `rival` is the second side's row
    key, kept_key = keys if first else keys[::-1]
    if _cycle_through(workspace, (table.no, key)) is None:
        return []
    cells = detail.undo[0 if first else 1]
    changes = [table.change(key_of(key), cells)]
    # Write the other move again, or an opposite decision on another device would undo it too, without a conflict.
    kept = store_rows.load(workspace.tx, table, kept_key)
    if kept is not None and kept.whole:
        changes.append(table.change(kept.values, {name: kept.values.get(name) for name in cells}))
    return changes


class _Parents:
    """Finds each shown row's parent along one foreign key.

    `earlier` has rows as they were before a checkout, and overrides the stored ones. A *claim* is an encoded unique
    value.
    """

    def __init__(self, workspace: Workspace, table: BoundTable, reference: Reference, earlier: Bases) -> None:
        self._tx, self._table_no, self._reference = workspace.tx, table.no, reference
        self._earlier = {row[1]: base for row, base in earlier.items() if row[0] == table.no}
        shown = ((key, base) for key, base in self._earlier.items() if base and not base.hidden)
        self._holders = {claim: key for key, base in shown for claim in base.claims}

    def of(self, key: bytes) -> bytes | None:
        """Return the key of a row's parent, or None if the row is hidden or has none."""
        base = self._earlier[key] if key in self._earlier else base_rows.get(self._tx, (self._table_no, key))
        claim = (
            None
            if base is None or base.hidden
            else self._reference.target.claim(self._reference.parent_values(base.file_row))
        )
        if claim is None:
            return None
        # Find the row with the referenced value. A stored row counts only if no earlier version overrides it.
        stored = (row[1] for _, row in base_rows.linked(self._tx, self._table_no, claim, Role.HOLDER))
        return self._holders.get(claim) or next((each for each in stored if each not in self._earlier), None)


def _cycles(parents: _Parents, keys: Iterable[bytes]) -> list[list[bytes]]:
    """Return the cycles among these rows and their ancestors, visiting each row once."""
    found, seen = [], set[bytes]()
    for start in keys:
        path: list[bytes] = []
        key: bytes | None = start
        while key is not None and key not in seen:
            seen.add(key)
            path.append(key)
            key = parents.of(key)
        if key in path:
            found.append(path[path.index(key) :])
    return found


def _cycle_through(workspace: Workspace, row: RowId) -> Reference | None:
    """Return the reference by which a row is its own ancestor, or None."""
    table = workspace.tables[row[0]]
    for reference in _self_references(table):
        if any(row[1] in cycle for cycle in _cycles(_Parents(workspace, table, reference, {}), [row[1]])):
            return reference
    return None


def _record_cycle(
    workspace: Workspace, table: BoundTable, reference: Reference, cycle: list[bytes], moved: Mapping[bytes, Values]
) -> None:
    """Record a conflict between the cycle's latest move and the latest by another device, if there is one.

    `moved` has the rows that this checkout has moved, as they were.
    """

    def undo(key: bytes, move: Version) -> Values:
        """Return the cells that give a row the parent that it had before a move."""
        events = [each for each in whole_rows.history(workspace.tx, table.no, key) if each.rank < move.rank]
        # A row that was inserted there, or whose history is gone, goes where the cycle was attached.
        fallback = moved[min(moved)]
        former = moved.get(key) or (whole_rows.undeleted(events) if events else fallback)
        if any(former.get(name) is None and table.app.columns[name].not_null for name in reference.columns):
            former = fallback
        return {name: former.get(name) for name in (*reference.columns, reference.cell)}

    moves = sorted(_moves(workspace, table, reference, cycle), key=lambda move: move[1].rank)
    (key, last), *earlier = reversed(moves)
    for other_key, other in earlier:
        if other.site != last.site:
            detail = Detail(
                CYCLE, last, other, text=_TEXT, rival=other_key, undo=[undo(key, last), undo(other_key, other)]
            )
            file_conflicts.add(workspace.tx, (table.no, key), detail, workspace.now_ms, last.rank, other.rank)
            return


def _moves(
    workspace: Workspace, table: BoundTable, reference: Reference, cycle: list[bytes]
) -> Iterator[tuple[bytes, Version]]:
    """Yield the key of each row of a cycle, with the write that gave it its parent."""
    for key, stored in store_rows.load_all(workspace.tx, table, cycle).items():
        cells = {name: stored.values.get(name) for name in (*table.app.key_names, *reference.columns)}
        yield key, Version(stored.newest(reference.columns), cells)


def _self_references(table: BoundTable) -> list[Reference]:
    """Return the references along which a row can be moved. One that is part of the key cannot change."""
    references = (each for each in table.app.references if each.parent == table.app.name)
    return [each for each in references if table.app.columns.keys() >= set(each.columns)]
