"""Find new ids for this device's rows that have lost theirs to another device's.

Two devices may each insert a row 7. A file can show only the older one under that id, and hides the other.

An id may only change if nothing depends on it that would not follow. Wherever something may, the row stays hidden, and
its conflict leaves the choice to the user. `undeclared_references` looks for columns that may hold the id.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from meshnode.app_files.adoption.row_identity import starter_lists
from meshnode.app_files.adoption.row_identity.likeness import Likeness
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.id_blocks import LAST_ID, IdBlocks, slot_of
from meshnode.engine.conflicts import conflict_store
from meshnode.model.conflict import Status
from meshnode.store.tables import adopted_files, token_keys
from meshnode.store.tables.pending_rows import RowId, by_table
from meshnode.store.tables.queries import key_of

RENUMBERED: Final = "renumbered"
"""The notice kind for a row that got a new id, because another device had used its own."""

_TOGETHER_MS: Final = 2000  # rows of two tables that got one id within this time may be parts of one record


def renumberable(workspace: Workspace, table: BoundTable, hidden: Mapping[bytes, BaseRow]) -> list[bytes]:
    """Return the keys of those hidden rows of a numbered table that this device should give new ids."""
    tx, (column, token) = workspace.tx, table.key_names
    winners = {}  # the shown row that has each hidden row's id
    for key, base in hidden.items():
        # Orphans count too, or a chain of rows with taken ids would get new ones one at a time.
        may_have_lost_id = base.hidden in (Hidden.SAME_ID, Hidden.ORPHAN)
        if not may_have_lost_id or base.values[token] <= 0:  # such a token marks a row from before adoption
            continue
        winner = base_rows.holder(tx, table.no, base.claims[0])  # the first claim is the id
        if winner and store_rows.author(tx, RowId(table.no, key)) == workspace.context.site:
            winners[key] = winner
    if not winners or column in table.app.checked:  # a CHECK may give the id a meaning
        return []
    likeness = Likeness(tx, table, winners.values())
    listed = starter_lists.listed_keys(workspace, table)  # a migration's ids say nothing about which row is meant

    def is_counted(base: BaseRow, winner: BaseRow) -> bool:
        return (
            _is_sequential(workspace, table, winner.values[column])  # a lone id may be a product code
            and not likeness.shared(winner.file_row, base.file_row)  # otherwise both may stand for the same thing
            and not _shares_id_with_other_table(workspace, table, base)
        )

    return [key for key, (other, winner) in winners.items() if {key, other} & listed or is_counted(hidden[key], winner)]


def hidden_neighbors(workspace: Workspace, rows: Iterable[RowId]) -> list[RowId]:
    """Return the rows that are hidden over an id next to that of one of `rows`, to be decided again.

    A lone id may be a product code, and is not renumbered. The arrival of row 8 shows that 7 is only a counter.
    """
    tx, hidden = workspace.tx, []
    for table_no, keys in by_table(rows).items():
        table = workspace.tables[table_no]
        # This concerns tables with per-device id ranges. Every clash has a conflict, so without any there is none.
        if table.has_blocks and file_conflicts.any_active(tx):
            ids = (key_of(key).get(table.key_names[0]) for key in keys)
            nearby = sorted({each for row_id in ids if isinstance(row_id, int) for each in _neighbors(row_id)})
            claims = [claim for each in nearby if (claim := table.app.uniques[0].claim([each]))]
            rivals = list(base_rows.linked_to_any(tx, table_no, claims, Role.RIVAL, Role.RIVAL))
            hidden += [row for row in rivals if _has_undecided_clash(workspace, row)]
    return hidden


def unused_ids(workspace: Workspace, table: BoundTable) -> Iterator[int]:
    """Yield new ids from this device's id blocks, skipping the next block, which the application may have started."""
    context = workspace.context
    size = next(each.options.id_block for each in adopted_files.read_all(workspace.tx) if each.no == workspace.file_no)
    blocks = IdBlocks(slot_of(context.membership, context.site), size)
    start = blocks.next_block(table.largest_id(workspace.tx))
    while (start := blocks.next_block(start)) + size <= LAST_ID:
        yield from range(start, start + size)


def _neighbors(row_id: int) -> list[int]:
    return [each for each in (row_id - 1, row_id + 1) if -LAST_ID <= each <= LAST_ID]


def _has_undecided_clash(workspace: Workspace, row: RowId) -> bool:
    active = (each for each in conflict_store.of_file_row(workspace.tx, row) if each.active)
    return any(each.detail.kind == Hidden.SAME_ID and each.status is not Status.RESOLVED for each in active)


def _is_sequential(workspace: Workspace, table: BoundTable, row_id: int) -> bool:
    """Return whether an id is one of a sequence. One that stands alone may mean something, like a product code."""
    return any(token_keys.rows_with_id(workspace.tx, table.no, table.key_names[0], each) for each in _neighbors(row_id))


def _shares_id_with_other_table(workspace: Workspace, table: BoundTable, base: BaseRow) -> bool:
    """Return whether a row of an unrelated table got the same id at about the same time.

    Then the application may join the two by id, as with `docs` and `doc_bodies`, and renumbering one would part them.
    """
    row_id, token = (base.values[name] for name in table.key_names)
    for other in workspace.tables.values():
        pairs = ((table.app, other.app), (other.app, table.app))
        is_connected = any(each.parent == parent.name for child, parent in pairs for each in child.references)
        if other.is_numbered and other is not table and not is_connected:
            rows = token_keys.rows_with_id(workspace.tx, other.no, other.key_names[0], row_id)
            if any(abs(token_keys.born_ms(each) - token_keys.born_ms(token)) <= _TOGETHER_MS for each, _ in rows):
                return True
    return False
