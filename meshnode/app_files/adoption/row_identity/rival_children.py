"""List the children of different parents that got one key, each as a conflict with the whole row.

Merging them would fuse unrelated rows, such as line 1 of two invoices that both got id 5. So a checkout deletes the key
instead. The user can then add each row again, under the id that its parent has by then.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from meshnode.app_files.adoption.row_identity import starter_lists
from meshnode.app_files.adoption.row_identity.parents import moved_parent, parent_key, pointing_to
from meshnode.app_files.adoption.state import base_rows, file_conflicts, references, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import VALUE, Detail, Version
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.merge.heads import KEY_ONLY, Kind, RowHeads, Write
from meshnode.merge.rows import RowState
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK, Status
from meshnode.model.hlc import Rank
from meshnode.model.tokens import is_reference_of, without_internal
from meshnode.store.blobs import large_values
from meshnode.store.tables import row_heads, row_states, shared_keys
from meshnode.store.tables.pending_rows import RowId, by_table
from meshnode.store.tables.queries import key_of
from meshnode.store.tables.shared_keys import Child

_TEXT: Final = "hidden: a child of another parent with the same id got its key"


def separate(workspace: Workspace, rows: Iterable[RowId]) -> dict[RowId, list[LocalChange]]:
    """List the rows under those of these keys that are shared, and return the delete of each key.

    A key has no changes if this device cannot delete it. The file must not show it even so.
    """
    changes = {}
    for row, state in _with_several_authors(workspace, rows):
        if versions := _versions(workspace, row, state):
            changes[row] = _list_and_delete(workspace, row, versions)
    return changes


def is_shared(workspace: Workspace, row: RowId) -> bool:
    return any(_versions(workspace, *each) for each in _with_several_authors(workspace, [row]))


def are_mixed(workspace: Workspace, row: RowId, ranks: Iterable[Rank]) -> bool:
    """Return whether these writes to a key were meant for the children of different parents."""
    state = row_states.get(workspace.tx, *row)
    heads = workspace.heads(row, state) if state and can_share_keys(workspace.tables[row.table_no]) else None
    return heads is not None and shared_keys.are_mixed(_children(workspace, row, heads), set(ranks))


def can_share_keys(table: BoundTable) -> bool:
    return table.token is None and bool(table.app.key_references)


def have_other_parents(workspace: Workspace, table: BoundTable, one: Values, other: Values) -> bool:
    """Return whether two versions of one key are known to belong to different parents."""
    for reference in (each for each in table.app.key_references if is_reference_of(each.cell, table.key_names)):
        if None not in (references.decode(reference, one), references.decode(reference, other)):
            ours, theirs = (_parent(workspace, reference, each) for each in (one, other))
            if ours != theirs:
                return True
    return False


def record(workspace: Workspace, row: RowId, version: Version) -> None:
    """List a row whole. Its `version` has its key and reference cells too."""
    values = without_internal(version.value)
    cells = {name: each for name, each in version.value.items() if name not in values}
    removal = Version.local(workspace.context.site, workspace.now_ms, None)
    detail = Detail(VALUE, Version(version.rank, values), removal, text=_TEXT, reference_cells=cells)
    file_conflicts.add(workspace.tx, row, detail, workspace.now_ms, version.rank, sorted(version.value.items()))


def listed_row(workspace: Workspace, table: BoundTable, detail: Detail) -> Values:
    """Return the row that a conflict lists, with the keys that its parents have now."""
    values = {**detail.first.value, **(detail.reference_cells or {})}
    for reference in table.app.references:
        if parent := moved_parent(workspace, reference, BaseRow(values)):
            values |= pointing_to(workspace, table, reference, parent)
    return values


def end_added(workspace: Workspace, table: BoundTable) -> None:
    """Resolve the conflicts whose rows a user has added again, since other devices have listed them too."""
    for each in file_conflicts.undecided(workspace.tx, table.no, VALUE) if can_share_keys(table) else ():
        if each.detail.is_rival_child:
            values = listed_row(workspace, table, each.detail)
            stored = store_rows.load(workspace.tx, table, table.encode_key(values))
            if stored and stored.whole and not differing(values, stored.values, values):
                conflict_store.set_status(workspace.tx, each.id, Status.RESOLVED)


def _with_several_authors(workspace: Workspace, rows: Iterable[RowId]) -> Iterator[tuple[RowId, RowState]]:
    """Yield the rows whose history is worth reading."""
    for table_no, keys in by_table(rows).items():
        if can_share_keys(workspace.tables[table_no]):
            with_losers = row_heads.load(workspace.tx, table_no, keys)
            for key, (state, _) in row_states.load(workspace.tx, table_no, keys).items():
                if key in with_losers or len({rank[SITE_OF_RANK] for rank in state.ranks()}) > 1:
                    yield RowId(table_no, key), state


def _children(workspace: Workspace, row: RowId, heads: RowHeads) -> list[Child]:
    return shared_keys.children(workspace.tx, workspace.context.sites, heads, workspace.tables[row.table_no].key_names)


def _versions(workspace: Workspace, row: RowId, state: RowState) -> list[Version]:
    """Return the rows under a key that no user has deleted, if another parent's child has got in the way of one."""
    if (heads := workspace.heads(row, state)) is None or not (children := _children(workspace, row, heads)):
        return []
    table, key = workspace.tables[row.table_no], key_of(row.key)
    # The writes that nobody has replaced, each with a column in which that is so.
    current = [(each, name) for name in heads.columns for each in heads.heads(name) if name in each.cells]
    live = [child for child in children if any(write in child.writes for write, _ in current)]
    is_disturbed = any(
        have_other_parents(workspace, table, key | child.parents, key | other.parents)
        for child in live
        for other in children
        if child.is_blind or other.writes[-1].rank > child.writes[0].rank
    )
    return [each for child in live for each in _versions_of(child, key, current)] if is_disturbed else []


def _versions_of(child: Child, key: Values, current: list[tuple[Write, str]]) -> Iterator[Version]:
    """Yield a row as its own writes have left it, and once more for each value that has lost to another of them."""
    upserts = [each for each in child.writes if each.kind is Kind.UPSERT]
    values = key | {name: cell for each in upserts for name, cell in each.payload.items()}
    if upserts:
        yield Version(upserts[-1].rank, values)
    for write, name in current:
        if write in child.writes and name != KEY_ONLY and differing(values, dict(write.payload), [name]):
            yield Version(write.rank, {**values, **write.payload})


def _list_and_delete(workspace: Workspace, row: RowId, versions: list[Version]) -> list[LocalChange]:
    tx, table = workspace.tx, workspace.tables[row.table_no]
    loaded = [Version(x.rank, {name: large_values.load(tx, cell) for name, cell in x.value.items()}) for x in versions]
    available = [each for each in loaded if LargeValue not in map(type, each.value.values())]
    for each in available:
        record(workspace, row, each)
    if len(available) < len(versions) or not may_write(workspace.context):
        return []
    # The listed rows have every value of the conflicts between the key's events, so the delete ends those.
    settled = frozenset(each.id for each in conflict_store.derived(tx, *row))
    listed = {name for each in versions for name in each.value}
    return [table.change(key_of(row.key), None, read=listed).marked(settles=settled)]


def _parent(workspace: Workspace, reference: Reference, child: Values) -> bytes | None:
    """Return a value that is equal for the parents which are one row, or are about to become one."""
    table, key = workspace.parent_table(reference), parent_key(workspace, reference, child)
    if key in starter_lists.listed_keys(workspace, table):
        return b""  # `starter_folding` unites starter rows, and their children
    base = key and base_rows.get(workspace.tx, RowId(table.no, key))
    return base.rival if base and base.hidden is Hidden.DUPLICATE else key
