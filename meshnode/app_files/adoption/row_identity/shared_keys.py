"""Tell apart the rows that have one key only because their parents have one id.

Two devices may each create invoice 5 with a line `(5, 1)`. The invoices have tokens, but the lines do not, so the store
merges them into one row. Each insert names its parent's token, though, so the log still shows the two *contenders*.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from meshnode.app_files.adoption.row_identity import key_changes, starter_lists
from meshnode.app_files.adoption.row_identity.parents import parent_key, pointing_to
from meshnode.app_files.adoption.state import base_rows, references, store_rows
from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.merge.heads import Kind, Write
from meshnode.model import ancestry
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.model.tokens import without_internal
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of
from meshnode.store.tables.value_lookup import lookup_event


@dataclass
class Contender:
    """One of the rows under a shared key, as its own writes have left it."""

    insert: Write
    values: Values
    ranks: dict[str, Rank] = field(default_factory=dict)  # the latest write to each cell
    new_key: Values = field(default_factory=dict)  # the cells that lead to its renumbered parents, if it has any
    has_free_key: bool = False  # whether those give it a key that no row has had
    is_replaced: bool = False  # a write that had seen it has named other parents
    has_changed_parent: bool = False  # its `insert` has only given other parents to an existing row


def references_in_key(workspace: Workspace, table: BoundTable) -> list[Reference]:
    """Return the foreign keys through which two rows of a table can come to share a key."""
    in_key = table.app.key_references if table.token is None else ()
    return [each for each in in_key if each.target.is_key and workspace.parent_table(each).token is not None]


def contenders(workspace: Workspace, row: RowId) -> list[Contender]:
    """Return the rows that share a key, or an empty list if there is only one."""
    table = workspace.tables[row.table_no]
    parent_cells = [each.cell for each in references_in_key(workspace, table)]
    if (stored := store_rows.load(workspace.tx, table, row.key) if parent_cells else None) is None:
        return []
    remaining = []
    for contender in _logged(workspace, row, stored):
        if (new_key := _follow_parents(workspace, table, contender.values)) is None:
            continue
        contender.new_key = new_key
        is_copied = new_key and row_states.get(workspace.tx, table.no, table.encode_key(contender.values | new_key))
        contender.has_free_key = bool(new_key) and not is_copied
        has_left = is_copied and differing(contender.values, stored.values, parent_cells)
        if not has_left:
            remaining.append(contender)
    return remaining if len(remaining) > 1 else []


def inseparable(workspace: Workspace, row: RowId, stored: StoreRow) -> list[Contender]:
    """Return the rows that share a key although one's parent is deleted, so that no renumbering will part them."""
    in_key = references_in_key(workspace, workspace.tables[row.table_no])
    current = [each for each in _logged(workspace, row, stored) if not each.is_replaced]
    has_orphan = any(_has_deleted_parent(workspace, reference, x.values) for reference in in_key for x in current)
    return current if has_orphan and len(current) > 1 else []


def deleted_in_error(workspace: Workspace, row: RowId, stored: StoreRow) -> list[Contender]:
    """Return the rows that a delete has removed from a shared key, although it was meant for another parent's child."""
    table, state = workspace.tables[row.table_no], stored.state
    if state.exists or state.tombstone is None or (heads := workspace.heads(row, state)) is None:
        return []
    in_key, delete = references_in_key(workspace, table), next(x for x in heads.writes if x.rank == state.tombstone)
    parent_cells = {each.cell for each in in_key}
    deleted = [each.payload for each in heads.writes if parent_cells <= each.payload.keys() and _has_seen(delete, each)]
    found = []
    for contender in _replay(workspace, row, heads.writes[::-1], in_key):
        if contender.is_replaced or contender.has_changed_parent:
            continue  # the deleter may have seen this very row, under other parents
        if not any(differing(contender.values, dict(each), parent_cells) for each in deleted):
            continue  # a delete of a child with the same parents was meant for this one too
        if _has_starter_parents(workspace, in_key, contender.values):
            continue  # `starter_folding` unites the children of starter rows
        if (new_key := _follow_parents(workspace, table, contender.values)) is not None:
            contender.new_key = new_key
            if not (new_key and row_states.get(workspace.tx, table.no, table.encode_key(contender.values | new_key))):
                found.append(contender)
    return found


def _logged(workspace: Workspace, row: RowId, stored: StoreRow) -> list[Contender]:
    """Return the rows that the log shows under a key, if there are several."""
    in_key = references_in_key(workspace, workspace.tables[row.table_no])
    if not stored.whole or (heads := workspace.heads(row, stored.state)) is None:
        return []
    logged = _replay(workspace, row, heads.writes[::-1], in_key)
    if len(logged) < 2 or all(_has_starter_parents(workspace, in_key, each.values) for each in logged):
        return []  # `starter_folding` unites the children of starter rows
    return logged


def _replay(workspace: Workspace, row: RowId, writes: list[Write], in_key: list[Reference]) -> list[Contender]:
    """Apply a key's writes, earliest first, each to the row that it was meant for."""
    key, parent_cells = key_of(row.key), [each.cell for each in in_key]
    live: dict[str, Contender] = {}  # by their parents
    inserts: dict[Write, str] = {}  # the writes that name parents, with those
    for write in writes:
        loses_parent = _loses_parent(key, write, in_key)
        named = _named_by(workspace, write) if loses_parent else []  # it replaces no value, so it only names the insert
        known = (each for each in reversed(inserts) if _has_seen(write, each) or each.rank[:CLOCK_BYTES] in named)
        parents = next((inserts[each] for each in known), "")  # its author's file showed the latest
        if write.kind is Kind.DELETE:
            live.pop(parents, None)
        if write.kind is not Kind.UPSERT:
            continue
        if all(name in write.payload for name in parent_cells):
            shown = live.get(parents)  # a write that only changes the parent keeps this row's values
            if loses_parent:  # it is the same row, so it is no rival of its earlier version
                live.pop(parents, None)
            parents = inserts[write] = repr([write.payload[name] for name in parent_cells])
            for each in live.values():
                each.is_replaced |= _has_seen(write, each.insert)
            new = Contender(write, dict(shown.values if shown else key), has_changed_parent=shown is not None)
            live.setdefault(parents, new).is_replaced = False
        if parents in live:
            live[parents].values.update(write.payload)
            live[parents].ranks.update(dict.fromkeys(write.payload, write.rank))
    return list(live.values())


def _loses_parent(key: Values, write: Write, in_key: list[Reference]) -> bool:
    """Return whether a write only records that the row's parent is gone."""
    is_dangling = any(references.decode(each, {**key, **write.payload}) == references.DANGLING for each in in_key)
    return is_dangling and not without_internal(write.payload)


def _named_by(workspace: Workspace, write: Write) -> list[bytes]:
    """Return the clocks of the writes that an edit follows (protocol §27.9)."""
    event = lookup_event(workspace.tx, workspace.context.sites, write.rank)
    cell = event and event.ancestry
    return ancestry.named_untrusted(cell, workspace.context.membership.by_site) if cell else []


def _has_seen(write: Write, earlier: Write) -> bool:
    if write.site == earlier.site:
        return True
    if write.claims is None:  # assume whatever cannot bring back a deleted row or misplace a value
        return write.kind is Kind.DELETE
    return any(earlier.rank in write.included(name) for name in write.claims)


def _named_parent(workspace: Workspace, reference: Reference, child: Values) -> bytes | None:
    """Return the key that a child's parent had when the child was written, or None if it names no particular row."""
    return None if references.decode(reference, child) is None else parent_key(workspace, reference, child)


def _has_deleted_parent(workspace: Workspace, reference: Reference, child: Values) -> bool:
    table, key = workspace.parent_table(reference), _named_parent(workspace, reference, child)
    if key is None or (stored := store_rows.load(workspace.tx, table, key)) is None or stored.whole:
        return False
    return not isinstance(key_changes.trace(workspace, table, key), bytes)


def _has_starter_parents(workspace: Workspace, in_key: list[Reference], child: Values) -> bool:
    return all(
        _named_parent(workspace, each, child) in starter_lists.listed_keys(workspace, workspace.parent_table(each))
        for each in in_key
    )


def _follow_parents(workspace: Workspace, child_table: BoundTable, child: Values) -> Values | None:
    """Return the cells that lead to a child's renumbered parents, or None if a parent is gone or a duplicate."""
    cells: Values = {}
    for reference in references_in_key(workspace, child_table):
        table = workspace.parent_table(reference)
        if (key := _named_parent(workspace, reference, child)) is None:
            return None
        stored, base = store_rows.load(workspace.tx, table, key), base_rows.get(workspace.tx, RowId(table.no, key))
        if base is not None and base.hidden is Hidden.DUPLICATE:
            return None
        if stored is None or stored.whole:  # it has yet to arrive, or still has its id
            continue
        new_key, token = key_changes.trace(workspace, table, key), references.decode(reference, child)
        parent = key_of(new_key) if isinstance(new_key, bytes) else {}
        if parent.get(table.key_names[-1]) != token:  # only renumbering keeps the token
            return None
        cells.update(pointing_to(workspace, child_table, reference, parent))
    return cells
