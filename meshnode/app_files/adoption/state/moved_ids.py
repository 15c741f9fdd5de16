"""The ids that checkouts have taken from a file's rows, and that the application may still be using for them.

Such an id is *stale* until the application restarts. The node knows of a restart only through `node.database`, so in
any other file it is stale for a day.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.writer import Edit
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import OF_FILE

_DAY_MS: Final = 24 * 3_600_000
_UNTIL_RESTART: Final = 2**63 - 1
_UNUSED_IDS: Final = 2**61

type MovedIds = dict[str, dict[Any, Any]]
"""By table, the new id for each old one, or None if the file no longer shows that row."""


class Move(NamedTuple):
    """A change of a row's id. None means that the file did not show the row, or no longer does."""

    table_no: int
    token: int
    old_id: Any
    new_id: Any


def can_move(table: BoundTable) -> bool:
    return table.has_own_token and len(table.app.key) == 1


def parking_id(token: int) -> int:
    """Return the unused negative id that a hidden row's local children refer to while another row has its id."""
    return -_UNUSED_IDS - token % _UNUSED_IDS


def in_edits(workspace: Workspace, edits: Iterable[Edit]) -> list[Move]:
    """Return the moves that sync itself makes. A delete or a key change that an application has made is none."""
    moves = []
    for edit in edits:
        table, row = workspace.tables[edit.row.table_no], edit.before or edit.predecessor
        if row and can_move(table) and (edit.is_remapped or edit.successor or _hides_row(workspace, edit)):
            column, token = table.key_names
            is_parked = edit.successor and edit.successor[column] == parking_id(edit.successor[token])
            now = edit.after or (None if is_parked else edit.successor)
            moves.append(Move(table.no, row[token], edit.before and edit.before[column], now and now[column]))
    return [each for each in moves if each.old_id != each.new_id]


def _hides_row(workspace: Workspace, edit: Edit) -> bool:
    base = None if edit.after else base_rows.get(workspace.tx, edit.row)
    return base is not None and base.hidden is not Hidden.INCOMPLETE


def record(workspace: Workspace, moves: Sequence[Move], *, sees_restarts: bool) -> None:
    """Record the moves of a planned checkout. If it fails, each row still has its id, which is then not stale."""
    tx, now_ms = workspace.tx, workspace.now_ms
    until_ms = _UNTIL_RESTART if sees_restarts else now_ms + _DAY_MS
    ended = "DELETE FROM meshnode_moved_ids INDEXED BY meshnode_moved_ids_until WHERE until_ms < ?"
    tx.execute(f"{ended} AND {OF_FILE}", (now_ms - _DAY_MS, workspace.file_no))
    tx.executemany(
        "UPDATE meshnode_moved_ids SET new_id = ? WHERE table_no = ? AND token = ?",
        [(each.new_id, each.table_no, each.token) for each in moves],
    )
    tx.executemany(
        "INSERT OR REPLACE INTO meshnode_moved_ids (table_no, token, old_id, new_id, until_ms) VALUES (?, ?, ?, ?, ?)",
        [(*each, until_ms) for each in moves if each.old_id is not None],
    )


def by_table(tables: Iterable[BoundTable], moves: Iterable[Move]) -> MovedIds:
    names = {table.no: table.app.name for table in tables}
    moved: MovedIds = {}
    for each in moves:
        if each.old_id is not None:
            moved.setdefault(names[each.table_no], {})[each.old_id] = each.new_id
    return moved


def end_at_restart(tx: Tx, file_no: int, now_ms: int) -> None:
    """Record that the application has started again. Its earlier writes may not be captured yet."""
    sql = f"UPDATE meshnode_moved_ids SET until_ms = ? WHERE until_ms > ? AND {OF_FILE}"  # noqa: S608
    tx.execute(sql, (now_ms, now_ms, file_no))


def any_stale(tx: Tx, at_ms: int) -> bool:
    return bool(tx.execute("SELECT 1 FROM meshnode_moved_ids WHERE until_ms > ? LIMIT 1", (at_ms,)).fetchall())


def former_holders(tx: Tx, table_no: int, row_id: Any, token: object, at_ms: int) -> list[Move]:
    """Return the rows, other than the one with `token`, that the application may have meant by an id at a time."""
    found = tx.execute(
        "SELECT table_no, token, old_id, new_id FROM meshnode_moved_ids"
        " WHERE table_no = ? AND old_id = ? AND token IS NOT ? AND until_ms > ?",
        (table_no, row_id, token, at_ms),
    )
    return [Move(*each) for each in found]
