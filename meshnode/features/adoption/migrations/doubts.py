"""Decide, from the log, about values that were found after a migration and differ from the mesh's.

Such a value is harmless if another device's migration produced it too. Otherwise a user may have typed it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file.tables import Values, same_value
from meshnode.features.adoption.file_conflicts import Detail, Version
from meshnode.features.adoption.migrations.provenance import Provenance
from meshnode.features.adoption.sync import store_rows
from meshnode.features.adoption.sync.bindings import Binding
from meshnode.features.adoption.sync.views import FileView
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.event import Event
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId


class Doubt(NamedTuple):
    """A conflict that may turn out to be none. Without a column, the row is deleted and `ours` has all its values."""

    row: RowId
    column: str | None
    ours: Version
    theirs: Version
    changed: Values  # the values that the migration or a user changed
    contests: bool = False  # `ours` is in the file, and may replace `theirs`
    before: Any = None  # what the file had in the cell before
    sweep: bytes | None = None  # the version whose whole-column update wrote the loser, if only one device made it
    replaces: bytes | None = None  # the ID of the engine's conflict that this one continues


def settle(workspace: Workspace, doubts: Sequence[Doubt]) -> Iterator[LocalChange]:
    """Judge the doubts, and yield the changes to sign: real conflicts, and edits that replace a migration's value."""
    by_table: dict[int, dict[bytes, list[Doubt]]] = {}
    for doubt in doubts:
        by_table.setdefault(doubt.row[0], {}).setdefault(doubt.row[1], []).append(doubt)
    for table_no, by_key in by_table.items():
        for key, events in whole_rows.histories(workspace.tx, table_no, list(by_key)):
            yield from _settle_row(workspace, (table_no, key), by_key[key], events)


def _settle_row(workspace: Workspace, row: RowId, doubts: list[Doubt], events: Sequence[Event]) -> list[LocalChange]:
    """Judge one row's doubts, record the real conflicts, and return the changes to sign."""
    table, changes, conflicts = workspace.tables[row[0]], [], []
    stored = store_rows.load(workspace.tx, table, row[1])
    for doubt in doubts:
        others = [each for each in events if each.rank != doubt.ours.rank]  # a value must not explain itself
        wins, is_conflict = _History(workspace.provenance(table), workspace.bindings[table.no], others).decide(doubt)
        if wins and not may_write(workspace.context):  # a reader cannot sign its value, so it keeps it as a conflict
            wins, is_conflict = False, True
        if wins and doubt.column is not None:
            changes.append(table.change(events[-1].key or {}, {doubt.column: doubt.ours.value}))
        if doubt.replaces is not None:
            conflict_store.resolve(workspace.tx, doubt.replaces, "a migration converted the winning value")
        # A conflict stays local if no event can carry it, or if a confirmed sweep may yet end it.
        if is_conflict and (stored is None or doubt.replaces or (doubt.sweep and not wins)):
            detail = Detail(file_conflicts.VALUE, doubt.ours, doubt.theirs, doubt.column, sweep=doubt.sweep)
            identity = doubt.column, doubt.ours.value, doubt.theirs.rank
            file_conflicts.add(workspace.tx, row, detail, workspace.now_ms, *identity)
        elif is_conflict:
            conflicts.append(doubt)
    if stored is None:
        return changes
    # The view adds what the file had seen to the changes, so that other devices find the same conflicts.
    view = FileView(workspace, row, stored, {each.column: each.before for each in conflicts if each.column}, changes)
    for doubt in conflicts:
        view.add_conflict(doubt.column, doubt.ours, doubt.theirs, doubt.changed)
    return view.changes()


class _History:
    """The logged events of one row."""

    def __init__(self, provenance: Provenance, binding: Binding, events: Sequence[Event]) -> None:
        self._provenance = provenance
        self._binding = binding
        self._events = events

    def decide(self, doubt: Doubt) -> _Decision:
        """Decide whether the file's value replaces the mesh's, and whether the two are in conflict."""
        column, theirs = doubt.column, doubt.theirs
        harmless = all(
            self.is_harmless(name, value, is_deleted=column is None) for name, value in doubt.changed.items()
        )
        if column is None or not doubt.contests:  # the winner is settled; only the conflict is in question
            return _Decision(wins=False, is_conflict=not harmless)
        if self.replaces_copy(doubt):  # theirs is an outdated copy from before a rename
            return _Decision(wins=True, is_conflict=False)
        if not harmless and self.replaces_rewrite(doubt):  # ours seems typed; theirs may have been too
            theirs_is_generated = self._provenance.is_generated(column, theirs.rank, theirs.value)
            return _Decision(wins=True, is_conflict=not theirs_is_generated)
        if self.is_later_edit(doubt):  # two edits, one under each name of the column
            return _Decision(wins=True, is_conflict=True)
        return _Decision(wins=False, is_conflict=not harmless)

    def is_harmless(self, column: str, value: Any, *, is_deleted: bool) -> bool:
        """Return whether a value needs no conflict: another migration produced it, or it predates a column's rename."""
        migrated = [each.value for each in self._writes(column) if self._provenance.came_with_migration(each.rank)]
        before_rename = [each.value for each in self._former_writes(column)]
        if not is_deleted:
            # The last value under the old name may be an edit that a write under the new name has missed. The engine
            # finds such a conflict only with a delete, so that value is not harmless, even if it also occurred earlier.
            before_rename = [each for each in before_rename if not same_value(each, before_rename[-1])]
        return _is_among(value, (*migrated, *before_rename))

    def replaces_copy(self, doubt: Doubt) -> bool:
        """Return whether the mesh's value was merely copied from a renamed column, and the file's is newer."""
        old = [value for _, value in self._former_writes(doubt.column)]
        is_copy = _is_among(doubt.theirs.value, old) and self._provenance.came_with_migration(doubt.theirs.rank)
        # Ours is newer if it is the last value under the former name, or was never there at all.
        return is_copy and (same_value(doubt.ours.value, old[-1]) or not _is_among(doubt.ours.value, old))

    def replaces_rewrite(self, doubt: Doubt) -> bool:
        """Return whether ours seems typed by a user, and theirs written by a migration.

        A migration gives equal results for equal inputs. So if both files had `doubt.before` in the cell, and the other
        device's migration turned it into theirs, the migration cannot explain ours.
        """
        column, rank = doubt.column or "", doubt.theirs.rank
        inputs = [value for earlier, value in self._writes(column) if earlier < rank]
        same_input = bool(inputs) and same_value(inputs[-1], doubt.before)
        return same_input and self._provenance.seems_generated(column, rank, doubt.theirs.value)

    def is_later_edit(self, doubt: Doubt) -> bool:
        """Return whether the file's value was written under the column's former name, after the mesh's value."""
        old = self._former_writes(doubt.column)
        return bool(old) and same_value(old[-1].value, doubt.ours.value) and old[-1].rank > doubt.theirs.rank

    def _former_writes(self, column: str | None) -> list[_Write]:
        """Return the writes to a column under the name that it had before a rename."""
        return self._writes(self._binding.renamed.get(column or ""))

    def _writes(self, column: str | None) -> list[_Write]:
        """Return the logged writes that set a column. Deletes have no columns, and are skipped."""
        return [
            _Write(each.rank, each.columns[column]) for each in self._events if each.columns and column in each.columns
        ]


class _Decision(NamedTuple):
    wins: bool  # the file's value is signed
    is_conflict: bool


class _Write(NamedTuple):
    rank: bytes
    value: Any


def _is_among(value: Any, values: Iterable[Any]) -> bool:
    return any(same_value(value, each) for each in values)
