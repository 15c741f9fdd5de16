"""Find and count the rows that an adopted file shows, without opening it.

`meshnode_claims` indexes the file's rows by their unique values. A *claim* is one such value.
"""

from __future__ import annotations

from typing import Final

import msgspec

from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files

KEY_CLAIMS: Final = b"\x00"
"""The prefix of the claims to a primary key. Each row that a file shows holds one."""

HOLDER: Final = 0
"""The role of the row that holds a claim."""


class _BaseRow(msgspec.Struct, array_like=True):
    """The start of a stored base row, which the adoption feature defines."""

    values: msgspec.Raw
    claims: msgspec.Raw = msgspec.Raw()
    parents: msgspec.Raw = msgspec.Raw()
    order: msgspec.Raw = msgspec.Raw()
    hidden: str = ""


_decode = msgspec.msgpack.Decoder(_BaseRow).decode


def shown_condition(tx: Tx, table_no: int, key: str) -> str:
    """Return a condition that leaves out a table's hidden rows, or an empty string if it has none.

    `key` is the SQL of a row's encoded key.
    """
    hidden = _hidden_rows(tx, table_no)
    return f"NOT EXISTS (SELECT 1 {hidden} AND f.key = {key})" if tx.execute(f"SELECT 1 {hidden}").fetchone() else ""


def is_hidden(tx: Tx, table_no: int, key: bytes) -> bool:
    return bool(tx.execute(f"SELECT 1 {_hidden_rows(tx, table_no)} AND f.key = ?", (key,)).fetchall())


def count_hidden(tx: Tx, table_no: int) -> int:
    return int(tx.execute(f"SELECT count(DISTINCT f.key) {_hidden_rows(tx, table_no)}").fetchone()[0])


def _hidden_rows(tx: Tx, table_no: int) -> str:
    """Return FROM and WHERE clauses. Each hidden row has an active conflict, as has one shown in an older version."""
    tx.define({}, {"meshnode_is_hidden": lambda base: bool(_decode(base).hidden)})
    return (
        "FROM main.meshnode_file_conflicts AS f CROSS JOIN main.meshnode_base AS b USING (table_no, key)"
        f" WHERE f.table_no = {table_no} AND f.active AND meshnode_is_hidden(b.row)"
    )


def count_shown(tx: Tx, table_no: int, most: int = -1) -> int:
    """Count the rows that a file shows of a table, up to `most` unless that is negative."""
    sql = (
        "SELECT count(*) FROM"
        " (SELECT 1 FROM meshnode_claims WHERE table_no = ? AND claim BETWEEN ? AND ? AND role = ? LIMIT ?)"
    )
    return int(tx.execute(sql, (table_no, KEY_CLAIMS, KEY_CLAIMS + b"\xff" * 64, HOLDER, most)).fetchone()[0])


def countable_tables(tx: Tx) -> frozenset[int]:
    """Return the tables of adopted files, except where the file may not have been compared with the mesh yet."""
    # The comparison may be waiting for a catch-up with a peer, or for the user's answer to a question.
    files = {file.no for file in adopted_files.read_all(tx) if not (file.state.awaits_peer or file.state.question)}
    found = tx.execute("SELECT table_no, file_no FROM meshnode_file_tables")
    return frozenset(table_no for table_no, file_no in found if file_no in files)
