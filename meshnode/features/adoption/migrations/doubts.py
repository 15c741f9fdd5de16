"""Decide, from the log, about values that were found after a migration and differ from the mesh's.

Such a value is harmless if another device's migration produced it too. Otherwise a user may have typed it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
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

_TYPED_ROWS: Final = 2  # more rows than this are not typed in the moment of a migration


class Doubt(NamedTuple):
    """A conflict that may turn out to be none. Without a column, the row is deleted and `ours` has all its values."""

    row: RowId
    column: str | None
    ours: Version
    theirs: Version
    changed: Values  # the values that the migration or a user changed
    exact: bool = False  # both values came with migrations, and the node saw this one run


def settle(workspace: Workspace, doubts: Sequence[Doubt]) -> Iterator[LocalChange]:
    """Record the real conflicts, and yield the writes that carry a later edit over to a renamed column."""
    exact = Counter((each.row[0], each.column) for each in doubts if each.exact)
    by_table: dict[int, dict[bytes, list[Doubt]]] = {}
    for each in doubts:
        if not (each.exact and exact[each.row[0], each.column] > _TYPED_ROWS):  # such as a random id for every row
            by_table.setdefault(each.row[0], {}).setdefault(each.row[1], []).append(each)
    for table_no, by_key in by_table.items():
        for key, events in store_rows.paged_histories(workspace.tx, table_no, list(by_key)):
            for each in by_key[key]:
                yield from _settle(workspace, workspace.tables[table_no], each, events)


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
