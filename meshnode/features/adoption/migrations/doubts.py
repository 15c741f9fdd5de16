"""Decide, from the log, about values that were found after a migration and differ from the mesh's.

Such a value is harmless if another device's migration produced it too. Otherwise a user may have typed it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from meshnode.engine.apply.local_writes import LocalChange
from meshnode.features.adoption import file_conflicts
from meshnode.features.adoption.file.tables import Values, same_value
from meshnode.features.adoption.file_conflicts import Version
from meshnode.features.adoption.sync import store_rows
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.event import Event
from meshnode.store.tables.pending_rows import RowId

_ROWS_PER_SCAN: Final = 50_000


class Doubt(NamedTuple):
    """A conflict that may turn out to be none. Without a column, the row is deleted and `ours` has all its values."""

    row: RowId
    column: str | None
    ours: Version
    theirs: Version
    changed: Values  # the values that the migration or a user changed


def settle(workspace: Workspace, doubts: Sequence[Doubt]) -> Iterator[LocalChange]:
    """Record the real conflicts, and yield the writes that carry a later edit over to a renamed column."""
    for table_no, group in groupby(sorted(doubts, key=lambda each: each.row), lambda each: each.row[0]):
        table, of_table = workspace.tables[table_no], list(group)
        for start in range(0, len(of_table), _ROWS_PER_SCAN):
            page = of_table[start : start + _ROWS_PER_SCAN]
            histories = store_rows.histories(workspace.tx, table_no, {each.row[1] for each in page})
            for doubt in page:
                yield from _settle(workspace, table, doubt, histories[doubt.row[1]])


def _settle(workspace: Workspace, table: BoundTable, doubt: Doubt, events: Sequence[Event]) -> Iterator[LocalChange]:
    binding, provenance = workspace.bindings[table.no], workspace.provenance(table)

    def is_explained(name: str, value: Any) -> bool:
        migrated = (each for rank, each in _writes(events, name) if provenance.came_with_migration(rank))
        carried = (each for _, each in _writes(events, binding.renamed.get(name))[: None if deleted else -1])
        return any(same_value(value, each) for each in (*migrated, *carried, binding.fillers.get(name, ...)))

    deleted = doubt.column is None
    harmless = all(is_explained(name, value) for name, value in doubt.changed.items())
    old = _writes(events, binding.renamed.get(doubt.column or ""))
    if doubt.column is not None and old and same_value(old[-1].value, doubt.ours.value):
        is_copy = any(same_value(doubt.theirs.value, each) for _, each in old[:-1])
        is_stale = is_copy and provenance.came_with_migration(doubt.theirs.rank)
        if is_stale or old[-1].rank > doubt.theirs.rank:
            yield table.change(events[-1].key or {}, {doubt.column: doubt.ours.value})
            harmless = is_stale
    if not harmless:
        file_conflicts.keep_value(workspace.tx, doubt.row, doubt.column, doubt.ours, doubt.theirs, workspace.now_ms)


class _Write(NamedTuple):
    rank: bytes
    value: Any


def _writes(events: Sequence[Event], column: str | None) -> list[_Write]:
    return [_Write(each.rank, each.columns[column]) for each in events if each.columns and column in each.columns]
