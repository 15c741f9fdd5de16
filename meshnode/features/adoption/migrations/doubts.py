"""Decide, from the log, about values that were found after a migration and differ from the mesh's.

Such a value is harmless if another device's migration produced it too. Otherwise a user may have typed it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from meshnode.engine.apply.local_writes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file.tables import Values, same_value
from meshnode.features.adoption.file_conflicts import Version
from meshnode.features.adoption.migrations.provenance import Provenance
from meshnode.features.adoption.sync.bindings import Binding, BoundTable
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.event import Event
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId

_TYPED_ROWS: Final = 2  # more rows than this are not typed in the moment of a migration


class Doubt(NamedTuple):
    """A conflict that may turn out to be none. Without a column, the row is deleted and `ours` has all its values."""

    row: RowId
    column: str | None
    ours: Version
    theirs: Version
    changed: Values  # the values that the migration or a user changed
    contests: bool = False  # `ours` is in the file, and may replace `theirs`
    before: Any = None  # what the file had in the cell before
    exact: bool = False  # both values came with migrations, and the node saw this one run
    replaces: bytes | None = None  # the ID of the engine's conflict that this one continues


def settle(workspace: Workspace, doubts: Sequence[Doubt]) -> Iterator[LocalChange]:
    """Record the real conflicts, and yield the writes that let an edit replace what a migration made."""
    exact = Counter((each.row[0], each.column) for each in doubts if each.exact)
    by_table: dict[int, dict[bytes, list[Doubt]]] = {}
    for each in doubts:
        if not (each.exact and exact[each.row[0], each.column] > _TYPED_ROWS):  # such as a random id for every row
            by_table.setdefault(each.row[0], {}).setdefault(each.row[1], []).append(each)
    for table_no, by_key in by_table.items():
        for key, events in whole_rows.histories(workspace.tx, table_no, list(by_key)):
            for each in by_key[key]:
                yield from _settle(workspace, workspace.tables[table_no], each, events)


def _settle(workspace: Workspace, table: BoundTable, doubt: Doubt, events: Sequence[Event]) -> Iterator[LocalChange]:
    others = [each for each in events if each.rank != doubt.ours.rank]  # a value must not explain itself
    history = _History(workspace.provenance(table), workspace.bindings[table.no], others)
    harmless = all(
        history.explains(name, value, is_deleted=doubt.column is None) for name, value in doubt.changed.items()
    )
    if doubt.column is not None and doubt.contests:
        replaces = history.replaces_copy(doubt) or (not harmless and history.replaces_rewrite(doubt))
        if replaces or history.is_later_edit(doubt):
            yield table.change(events[-1].key or {}, {doubt.column: doubt.ours.value})
            harmless = replaces
    if doubt.replaces is not None:
        conflict_store.resolve(workspace.tx, doubt.replaces, "a migration converted the winning value")
    if not harmless:
        file_conflicts.keep_value(workspace.tx, doubt.row, doubt.column, doubt.ours, doubt.theirs, workspace.now_ms)


class _History:
    """The logged events of one row."""

    def __init__(self, provenance: Provenance, binding: Binding, events: Sequence[Event]) -> None:
        self._provenance = provenance
        self._binding = binding
        self._events = events

    def explains(self, column: str, value: Any, *, is_deleted: bool) -> bool:
        """Return whether a value is the column's filler, another migration's result, or was replaced before a rename.

        The engine compares the last write under a former name with a delete, but not with writes under the new name.
        """
        migrated = (each for rank, each in self._writes(column) if self._provenance.came_with_migration(rank))
        carried = (each for _, each in self._former_writes(column)[: None if is_deleted else -1])
        return _is_among(value, (*migrated, *carried, self._binding.fillers.get(column, ...)))

    def replaces_copy(self, doubt: Doubt) -> bool:
        """Return whether the mesh's value was merely copied from a renamed column, and the file's is newer."""
        old = [value for _, value in self._former_writes(doubt.column)]
        is_copy = _is_among(doubt.theirs.value, old) and self._provenance.came_with_migration(doubt.theirs.rank)
        return is_copy and (same_value(doubt.ours.value, old[-1]) or not _is_among(doubt.ours.value, old))

    def replaces_rewrite(self, doubt: Doubt) -> bool:
        """Return whether another migration turned the same value into something else, so that a user typed this one."""
        column, rank = doubt.column or "", doubt.theirs.rank
        inputs = [value for earlier, value in self._writes(column) if earlier < rank]
        same_input = bool(inputs) and same_value(inputs[-1], doubt.before)
        return same_input and self._provenance.is_generated(column, rank, doubt.theirs.value)

    def is_later_edit(self, doubt: Doubt) -> bool:
        """Return whether the file's value was written under the column's former name, after the mesh's value."""
        old = self._former_writes(doubt.column)
        return bool(old) and same_value(old[-1].value, doubt.ours.value) and old[-1].rank > doubt.theirs.rank

    def _former_writes(self, column: str | None) -> list[_Write]:
        return self._writes(self._binding.renamed.get(column or ""))

    def _writes(self, column: str | None) -> list[_Write]:
        return [
            _Write(each.rank, each.columns[column]) for each in self._events if each.columns and column in each.columns
        ]


class _Write(NamedTuple):
    rank: bytes
    value: Any


def _is_among(value: Any, values: Iterable[Any]) -> bool:
    return any(same_value(value, each) for each in values)
