"""Count the rows that an adopted file shows, without opening it.

`meshnode_claims` indexes the file's rows by their unique values. A *claim* is one such value.
"""

from __future__ import annotations

from typing import Final

from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files

KEY_CLAIMS: Final = b"\x00"
"""The prefix of the claims to a primary key. Each row that a file shows holds one."""

HOLDER: Final = 0
"""The role of the row that holds a claim."""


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
