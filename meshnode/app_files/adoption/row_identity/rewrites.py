"""Decide which row a key stands for after the application has inserted it again.

The statements decide that, and never a resemblance of the values. docs/internals/working-copies.md has the rule.
"""

from collections.abc import Iterable, Iterator
from enum import Enum, auto
from functools import cache, partial

from meshnode.app_files.adoption.state.base_rows import Action, BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import Note
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.model.changeset import mark_of_rank
from meshnode.model.event import Event
from meshnode.store.log import event_log
from meshnode.store.tables.queries import key_of


class Write(Enum):
    """How to capture a row whose key has a base."""

    EDIT = auto()  # sign the changed cells
    EVERY_CELL = auto()  # it may be another row, so that any concurrent edit must be a conflict
    NEW_ROW = auto()  # sign a delete and an insert


def noted_write(workspace: Workspace, table: BoundTable, base: BaseRow, values: Values, note: Note) -> Write:
    """Return what the statements in a note have made of a row."""
    is_updated = note.inserted_ms is None and note.deleted_ms is None
    if is_updated or table.profile.is_identified_by_key or is_unchanged(workspace, table, base, values):
        return Write.EDIT
    if note.deleted_ms is None:  # REPLACE fires no trigger for the row that it removes
        return Write.EVERY_CELL
    is_new = table.is_numbered or has_new_parent(workspace, table.app.key_references, base, values)
    return Write.NEW_ROW if is_new else Write.EVERY_CELL


def unwatched_write(workspace: Workspace, table: BoundTable) -> Write:
    """Return how to capture a row that may have taken a deleted row's id without a note.

    Only a new row keeps another device's new children away, but no rule can merge that device's edits into it.
    """
    can_merge = workspace.merge_rules(table) and not has_children(table, workspace.tables.values())
    return Write.EVERY_CELL if can_merge else Write.NEW_ROW


def has_children(table: BoundTable, tables: Iterable[BoundTable]) -> bool:
    return any(each.parent == table.app.name for other in tables for each in other.app.references)


def is_unchanged(workspace: Workspace, table: BoundTable, base: BaseRow, values: Values) -> bool:
    """Return whether a row has the values and the parents of its base."""
    is_equal = not differing(values, base.file_row, table.app.columns)
    return is_equal and not has_new_parent(workspace, table.app.references, base, values)


def has_new_parent(workspace: Workspace, references: Iterable[Reference], base: BaseRow, values: Values) -> bool:
    """Return whether one of these references leads to a row that is newer than the base."""
    parents = (workspace.shown_parent(each, values) for each in references)
    return not _is_new(base) and any(map(_is_new, parents))


def reinsertions(workspace: Workspace, table: BoundTable, key: bytes) -> Iterator[bytes]:
    """Yield the rows that may be saves of a deleted one: each got its id in a changeset that deleted it, or such a row.

    A live row comes first. There are several if the row was saved repeatedly, or on two devices at once.
    """
    tx = workspace.tx
    others = [each for each in map(table.encode_key, table.keys_like(tx, key_of(key))) if each != key]
    insert_of = cache(partial(event_log.first_of_row, tx, table.no))
    deleted = [key]
    while deleted and others:
        events = event_log.of_row(tx, table.no, deleted.pop())
        deletes = {_changeset(each) for _, each in events if each.columns is None} - {None}
        for other in list(others):
            if _changeset(insert_of(other)) in deletes:
                yield other
                others.remove(other)
                deleted.append(other)


def _changeset(event: Event | None) -> bytes | None:
    mark = event and mark_of_rank(event.rank)
    return mark.changeset if mark else None


def _is_new(base: BaseRow | None) -> bool:
    return bool(base and base.unsigned and base.unsigned.action in (Action.INSERT, Action.RECREATE))
