"""Tell other devices that a row's key changed, and recognize it when they say so (protocol §4.7).

A key change replicates as a delete and an insert. Synced children carry their own events, but the rows of a local table
must be told apart from those of a deleted parent. So the author *marks* it, by signing the delete again right after the
insert. That changes nothing in any store, and a node that does not know the convention ignores it.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import takewhile
from typing import Any

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity import starter_lists
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import KeyChange
from meshnode.app_files.sqlite.limits import is_valid_key
from meshnode.app_files.sqlite.tables import differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.model.changeset import mark_of_rank
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import Rank
from meshnode.store.log import changesets, event_log, key_marks
from meshnode.store.tables import row_heads, row_states
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of
from meshnode.store.tables.token_keys import born_ms


class Fate(Enum):
    """What became of a row whose key is gone, if it has no other key now."""

    DELETED = auto()
    UNKNOWN = auto()  # its author does not mark key changes, or the events that would show one were compacted
    PENDING = auto()  # the rest of the delete's changeset has yet to arrive, and may mark a key change


# --- The author


def record(workspace: Workspace, table: BoundTable, changes: Iterable[KeyChange]) -> None:
    """Link each captured delete that was a key change to the captured insert, and queue the two in that order."""
    tx = workspace.tx
    for change in changes:
        key, new = base_rows.holder(tx, table.no, table.app.uniques[0].claim(change.key)) or (b"", None)
        deleted = (
            each for former in filter(is_valid_key, change.former) for each in _deleted(workspace, table, former)
        )
        old_key, old = next(deleted, (b"", None))
        if new is None or old is None or old.unsigned is None:  # one of the two halves was not captured
            continue
        is_insert = new.unsigned is not None and new.unsigned.action in (Action.INSERT, Action.RECREATE)
        # If another row had the new key, a DELETE and an unrelated UPDATE look the same. A move brings its values.
        if (change.was_taken or not is_insert) and not _has_values_of(workspace, table, new, old_key, old):
            continue
        base_rows.replace(tx, RowId(table.no, old_key), old, replace(old, unsigned=replace(old.unsigned, new_key=key)))
        if old.mapped:
            base_rows.replace(tx, RowId(table.no, key), new, _with_hidden_references(workspace, table, old, new))
        sql = "DELETE FROM meshnode_unsigned WHERE table_no = ? AND key = ? RETURNING at_ms"
        for (at_ms,) in tx.execute(sql, (table.no, key)).fetchall():
            workspace.enqueue(RowId(table.no, old_key), Queue.WRITTEN, at_ms)
            workspace.enqueue(RowId(table.no, key), Queue.WRITTEN, at_ms)


def _has_values_of(workspace: Workspace, table: BoundTable, new: BaseRow, old_key: bytes, old: BaseRow) -> bool:
    is_matched = new.unsigned is not None and new.unsigned.action is Action.FOUND  # then `old` has only the key
    stored = store_rows.load(workspace.tx, table, old_key) if is_matched else None
    return not differing(stored.values if stored else old.file_row, new.file_row, table.app.columns)


def _with_hidden_references(workspace: Workspace, table: BoundTable, old: BaseRow, new: BaseRow) -> BaseRow:
    """Return a moved row's base with the references that SET NULL shows as null for a hidden or deleted parent."""
    values, kept, mapped = dict(new.values), dict(new.kept), dict(new.mapped)
    for reference in table.app.references:
        if all(old.mapped.get(name, ...) is None and new.file_row.get(name) is None for name in reference.columns):
            values[reference.cell] = old.values.get(reference.cell)
            kept.update((name, old.mesh_row[name]) for name in reference.columns)
            mapped.update(dict.fromkeys(reference.columns))
    parents = sorted({*new.parents, *workspace.parent_claims(table, values | kept)})
    return replace(new, values=values, kept=kept, mapped=mapped, parents=parents)


def _deleted(workspace: Workspace, table: BoundTable, values: Sequence[Any]) -> Iterator[tuple[bytes, BaseRow]]:
    keys = table.keys_like(workspace.tx, dict(zip(table.app.key_names, values, strict=True)))
    for key in map(table.encode_key, keys):
        base = base_rows.get(workspace.tx, RowId(table.no, key))
        if base is not None and base.hidden is Hidden.DELETED:
            yield key, base


def mark(workspace: Workspace, row: RowId, delete: LocalChange, writes: list[LocalChange]) -> list[LocalChange]:
    """Return the changes that move a row to the key `row`, given the delete of its old key and the writes to `row`."""
    table = workspace.tables[row.table_no]
    if not writes and (stored := store_rows.load(workspace.tx, table, row.key)) and stored.whole:
        writes = [table.change(stored.values, {})]  # it has replaced an equal row, but the mark needs a write
    # The mark is the first upsert between two deletes of the old key.
    at = next((at for at, each in enumerate(writes) if each.columns is not None), None)
    return [delete, *writes] if at is None else [*writes[:at], delete, writes[at], delete, *writes[at + 1 :]]


def mark_if_key_change(workspace: Workspace, row: RowId, delete: LocalChange, earlier: Rank) -> list[LocalChange]:
    """Return a `delete` that repeats an `earlier` one of a row, marked as a key change if that was one."""
    new_key = trace(workspace, workspace.tables[row.table_no], row.key, earlier)
    return mark(workspace, RowId(row.table_no, new_key), delete, []) if isinstance(new_key, bytes) else [delete]


def with_duplicates(
    workspace: Workspace, table: BoundTable, move: list[LocalChange], deletes: list[LocalChange]
) -> list[LocalChange]:
    """Return a marked move with the `deletes` of the row's hidden duplicates, which are marked as moving with it.

    One that a `merge` rule hides is only deleted: if it is restored, the rule carries its values over. One whose key is
    still to be decided stays.
    """
    new_key = next((each.key for each in move if each.columns is not None), None)
    plain, marked = [], []
    for delete in deletes:
        row = RowId(table.no, table.encode_key(delete.key))
        if file_conflicts.has_undecided_key(workspace.tx, row):
            continue
        base = base_rows.get(workspace.tx, row)
        if new_key and new_key != delete.key and base and base.hidden is Hidden.DUPLICATE and not base.merged:
            # The empty write only names the new key, which `move` has filled.
            marked += [delete, table.change(new_key, {}), delete]
        else:
            plain.append(delete)
    return [*plain, *move, *marked]


# --- The other devices


def trace(
    workspace: Workspace, table: BoundTable, key: bytes, delete: Rank | None = None, *, certain: bool = False
) -> bytes | Fate:
    """Return the key that a deleted row has now, through any number of changes, or else what became of it.

    `delete` is the row's delete to start from, by default its `deciding_delete`. If the result must be `certain`, a row
    counts as deleted once it `may_be_other_row`.
    """
    seen = set()
    while key not in seen:
        seen.add(key)
        state = row_states.get(workspace.tx, table.no, key)
        tombstone = state.tombstone if state else None  # a row that was forgotten, taken back or never signed has none
        new_key: bytes | Fate = Fate.DELETED
        if tombstone is not None:
            delete = delete or deciding_delete(workspace, table, key, tombstone)
            new_key = _key_after_delete(workspace, table, key, delete)
        if new_key is Fate.UNKNOWN or state is None:
            new_key = starter_lists.successor(workspace, table, key) or new_key
        if isinstance(new_key, Fate):
            return new_key
        if certain and may_be_other_row(workspace, table, key, new_key):
            return Fate.DELETED
        new_state = row_states.get(workspace.tx, table.no, new_key)
        if new_state and new_state.exists:
            return new_key
        key, delete = new_key, None  # that key is gone too
    return Fate.UNKNOWN  # the key changes form a circle


def deciding_delete(workspace: Workspace, table: BoundTable, key: bytes, tombstone: Rank) -> Rank:
    """Return the delete that tells what became of a row: a key change among its last deletes, or else the `tombstone`.

    A row that has moved can be deleted again, by a device that has missed the move or that signs a lost value.
    """
    if row_heads.load(workspace.tx, table.no, [key]):  # any other row has had no concurrent writes
        earlier = (each for _, each in event_log.newest_of_row(workspace.tx, table.no, key) if each.rank <= tombstone)
        for delete in takewhile(lambda each: each.columns is None, earlier):
            if isinstance(_key_after_delete(workspace, table, key, delete.rank), bytes):
                return delete.rank
    return tombstone


def may_be_other_row(workspace: Workspace, table: BoundTable, key: bytes, new_key: bytes) -> bool:
    """Return whether a row has only got another token, as in a released file that may have deleted it for another."""
    has_other_id = differing(key_of(key), key_of(new_key), table.app.key_names)
    return not (has_other_id or starter_lists.successor(workspace, table, key))


def renumbered(workspace: Workspace, table: BoundTable, key: bytes, delete: Rank) -> bytes | None:
    """Return a row's present key if `delete` was part of its renumbering by a profile's rule, or else None.

    Renumbering keeps the token. An application's own key change does not. A starter row's published move counts too.
    """
    is_starter = starter_lists.successor(workspace, table, key) is not None
    if not is_starter and (table.token is None or not table.app.has_moving_key):
        return None
    new_key = _key_after_delete(workspace, table, key, delete)
    if isinstance(new_key, Fate):  # the delete is not marked as a key change
        return None
    stored = store_rows.load(workspace.tx, table, new_key)
    if stored is None or not stored.whole:  # it may have moved again
        new_key = trace(workspace, table, new_key)
    if isinstance(new_key, Fate):
        return None
    token = table.key_names[-1]
    return new_key if is_starter or key_of(new_key)[token] == key_of(key)[token] else None


def load_renumbered(workspace: Workspace, table: BoundTable, stored: StoreRow | None) -> StoreRow | None:
    """Return the row under its new key if `stored` was deleted only in order to renumber it, or else None."""
    if stored is None or stored.whole or stored.state.tombstone is None:
        return None
    key = renumbered(workspace, table, table.encode_key(stored.values), stored.state.tombstone)
    moved = None if key is None else store_rows.load(workspace.tx, table, key)
    return moved if moved is not None and moved.whole else None


def _key_after_delete(workspace: Workspace, table: BoundTable, key: bytes, tombstone: Rank) -> bytes | Fate:
    """Return the key to which the delete `tombstone` moved a row, or else the row's fate.

    The row moved if the two events before that delete are a delete of `key` and a write to the new key. The write
    alone is enough if its key has the same birth token.
    """
    found = key_marks.read(workspace.tx, workspace.context.sites, (table.schema, table.name), key, tombstone)
    if found.written is not None and (found.is_marked or _has_same_birth(table, found.written, key)):
        return Fate.DELETED if found.written == key else found.written
    if (own := mark_of_rank(tombstone)) and changesets.exist(workspace.tx, own.changeset):
        return Fate.PENDING
    # A missing mark proves a plain delete only if its author writes marks, and neither event has left the log.
    definition = workspace.mesh.table(table.schema, table.name).by_site.get(tombstone[SITE_OF_RANK])
    # `file` is None if the author has not adopted the table. Its deletes then count as plain ones.
    marks_changes = definition is not None and (definition.file is None or definition.file.marks_key_changes)
    return Fate.DELETED if found.is_logged and marks_changes else Fate.UNKNOWN


def _has_same_birth(table: BoundTable, one: bytes, other: bytes) -> bool:
    """Return whether two keys have the token of one insert. Equal rows that predate adoption may share a token."""
    if table.token is None or not table.has_own_token:
        return False
    token = key_of(one)[table.token]
    return token == key_of(other)[table.token] and born_ms(int(token)) > 0
