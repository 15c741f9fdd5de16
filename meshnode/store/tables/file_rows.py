"""Find and count the rows that an adopted file shows, without opening it.

`meshnode_claims` indexes the file's rows by their unique values. A *claim* is one such value.
"""

from typing import Any, Final

import msgspec

from meshnode.store.sqlite import meta, stored_bases
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files

KEY_CLAIMS: Final = b"\x00"
"""The prefix of the claims to a primary key. Each row that a file shows holds one."""

KEPT_BINDING: Final = "kept_binding_{}"
"""The key in `meshnode_meta`, by table number, that says which released file the table's base describes."""

HOLDER: Final = 0
"""The role of the row that holds a claim."""

_BASE_TABLES: Final = ("base", "undo", "base_value_uses")


class _BaseRow(msgspec.Struct, array_like=True):
    """The start of a base row in its full form, which the adoption feature defines."""

    values: msgspec.Raw
    claims: msgspec.Raw = msgspec.Raw()
    parents: msgspec.Raw = msgspec.Raw()
    order: msgspec.Raw = msgspec.Raw()
    hidden: str = ""
    kept: msgspec.Raw = msgspec.Raw()
    mapped: msgspec.Raw = msgspec.Raw()
    unsigned: msgspec.Raw = msgspec.Raw()
    rival: msgspec.Raw = msgspec.Raw()
    problem: str = ""


class _Binding(msgspec.Struct):
    """One field of a stored binding, which the adoption feature defines."""

    scan: str


_decode = msgspec.msgpack.Decoder(_BaseRow).decode
_decode_values = msgspec.msgpack.Decoder(dict[str, Any], ext_hook=stored_bases.decode_cell).decode


def remove_base(tx: Tx, table_no: int, key: bytes) -> None:
    """Forget what a file holds of one row."""
    for name in (*_BASE_TABLES, "unsigned"):
        tx.execute(f"DELETE FROM meshnode_{name} WHERE table_no = ? AND key = ?", (table_no, key))  # noqa: S608


def clear_base(tx: Tx, *table_nos: int, keep_queue: bool = False) -> None:
    """Forget what a file holds of these tables. With `keep_queue`, remember which rows were not signed yet."""
    numbers = ", ".join(map(str, table_nos))
    for table_no in table_nos:
        meta.remove(tx, KEPT_BINDING.format(table_no))
    for name in _BASE_TABLES if keep_queue else (*_BASE_TABLES, "unsigned"):
        tx.execute(f"DELETE FROM meshnode_{name} WHERE table_no IN ({numbers})")  # noqa: S608
    tx.execute(f"DELETE FROM meshnode_claims WHERE row_table_no IN ({numbers})")  # noqa: S608


def shown_condition(tx: Tx, table_no: int, key: str) -> str:
    """Return a condition that leaves out a table's hidden rows, or an empty string if it has none.

    `key` is the SQL of a row's encoded key.
    """
    return f"NOT EXISTS (SELECT 1 {_hidden_rows(tx, table_no)} AND f.key = {key})" if has_hidden(tx, table_no) else ""


def has_hidden(tx: Tx, table_no: int) -> bool:
    return bool(tx.execute(f"SELECT 1 {_hidden_rows(tx, table_no)}").fetchone())


def is_hidden(tx: Tx, table_no: int, key: bytes) -> bool:
    return bool(tx.execute(f"SELECT 1 {_hidden_rows(tx, table_no)} AND f.key = ?", (key,)).fetchall())


def is_shown(tx: Tx, table_no: int, key: bytes) -> bool:
    """Return whether a file has a row. One that waits for a migration is neither shown nor hidden."""
    found = tx.execute("SELECT row FROM meshnode_base WHERE table_no = ? AND key = ?", (table_no, key)).fetchone()
    return found is not None and (stored_bases.is_short(found[0]) or not _decode(found[0]).hidden)


def count_hidden(tx: Tx, table_no: int) -> int:
    return int(tx.execute(f"SELECT count(DISTINCT f.key) {_hidden_rows(tx, table_no)}").fetchone()[0])


def last_valid_versions(tx: Tx, table_no: int, key: bytes | None = None) -> dict[bytes, dict[str, Any]]:
    """Return the values that a file keeps for each row whose version in the store is invalid, or for one such row."""
    sql = f"SELECT f.key, b.row {_conflicted_rows(table_no)}"
    found = tx.execute(sql) if key is None else tx.execute(f"{sql} AND f.key = ?", (key,))
    return {each: values for each, base in found if (values := _last_valid(base))}


def last_valid_cell(tx: Tx, table_no: int, key: str, column: str, stored: str) -> str:
    """Return SQL for a cell as the file has it. The SQL arguments are an encoded key, a name and the store's cell."""
    tx.define({}, {"meshnode_is_invalid": lambda base: bool(_last_valid(base))})
    tx.define({}, {"meshnode_last_valid": lambda base, name: _last_valid(base).get(name)})
    rows = f"{_conflicted_rows(table_no)} AND f.key = {key} AND meshnode_is_invalid(b.row)"
    return f"iif(EXISTS (SELECT 1 {rows}), (SELECT meshnode_last_valid(b.row, {column}) {rows}), {stored})"


def _last_valid(packed: bytes) -> dict[str, Any]:
    """Return a base row's values if the file shows them in place of an invalid version, and otherwise none."""
    if stored_bases.is_short(packed):
        return {}
    base = _decode(packed)
    return _decode_values(base.values) | _decode_values(base.kept) if base.problem and not base.hidden else {}


def _hidden_rows(tx: Tx, table_no: int) -> str:
    tx.define({}, {"meshnode_is_hidden": lambda base: not stored_bases.is_short(base) and bool(_decode(base).hidden)})
    return f"{_conflicted_rows(table_no)} AND meshnode_is_hidden(b.row)"


def _conflicted_rows(table_no: int) -> str:
    """Return FROM and WHERE clauses. Each hidden row has an active conflict, as has one shown in an older version."""
    return (
        "FROM main.meshnode_conflicts AS f CROSS JOIN main.meshnode_base AS b USING (table_no, key)"
        f" WHERE f.table_no = {table_no} AND f.active"
    )


def count_shown(tx: Tx, table_no: int, most: int = -1) -> int:
    """Count the rows that a file shows of a table, up to `most` unless that is negative."""
    sql = (
        "SELECT count(*) FROM"
        " (SELECT 1 FROM meshnode_claims WHERE table_no = ? AND claim BETWEEN ? AND ? AND role = ? LIMIT ?)"
    )
    return int(tx.execute(sql, (table_no, KEY_CLAIMS, KEY_CLAIMS + b"\xff" * 64, HOLDER, most)).fetchone()[0])


def is_scan_due(tx: Tx) -> bool:
    """Return whether a file has a table that must be read in full, and so may have rows that the store lacks."""
    found = tx.execute("SELECT binding FROM meshnode_file_tables").fetchall()
    return any(msgspec.msgpack.decode(binding, type=_Binding).scan for (binding,) in found)


def countable_tables(tx: Tx) -> frozenset[int]:
    """Return the tables of adopted files, except where the file may not have been compared with the mesh yet."""
    # The comparison may be waiting for a catch-up with a peer, or for the user's answer to a question.
    files = {file.no for file in adopted_files.read_all(tx) if not (file.state.awaits_peer or file.state.question)}
    found = tx.execute("SELECT table_no, file_no FROM meshnode_file_tables")
    return frozenset(table_no for table_no, file_no in found if file_no in files)
