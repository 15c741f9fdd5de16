"""The applied events that are not merged into their rows yet, because a large value's content is missing."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshnode.model.hlc import Rank
from meshnode.store.sqlite.database import Tx

_BLOCKED: Final = "blob_no IN (SELECT no FROM meshnode_blobs WHERE missing)"


def exist(tx: Tx, table_no: int | None = None) -> bool:
    """Return whether a row of this table waits, or any row."""
    if table_no is None:
        return tx.execute("SELECT 1 FROM meshnode_waiting LIMIT 1").fetchone() is not None
    return tx.execute("SELECT 1 FROM meshnode_waiting WHERE table_no = ? LIMIT 1", (table_no,)).fetchone() is not None


def keys(tx: Tx, table_no: int) -> set[bytes]:
    return {key for (key,) in tx.execute("SELECT key FROM meshnode_waiting WHERE table_no = ?", (table_no,))}


def ranks(tx: Tx, table_no: int, key: bytes) -> list[Rank]:
    """Return the ranks of a row's waiting events, in the order of their arrival."""
    sql = "SELECT rank FROM meshnode_waiting WHERE table_no = ? AND key = ? ORDER BY seq"
    return [rank for (rank,) in tx.execute(sql, (table_no, key))]


def add(tx: Tx, table_no: int, key: bytes, events: Iterable[Rank], blob_no: int | None) -> None:
    """Let a row's events wait for a blob. With None, the row is due to be looked at."""
    sql = "INSERT OR IGNORE INTO meshnode_waiting (table_no, key, rank) VALUES (?, ?, ?)"
    tx.executemany(sql, [(table_no, key, rank) for rank in events])
    tx.execute("UPDATE meshnode_waiting SET blob_no = ? WHERE table_no = ? AND key = ?", (blob_no, table_no, key))


def remove(tx: Tx, table_no: int, key: bytes) -> None:
    tx.execute("DELETE FROM meshnode_waiting WHERE table_no = ? AND key = ?", (table_no, key))


def make_due(tx: Tx) -> bool:
    """Have every row looked at again, because the events or columns that decide it may have changed.

    Return whether any row is waiting.
    """
    return bool(tx.execute("UPDATE meshnode_waiting SET blob_no = NULL").rowcount)


def due(tx: Tx, table_no: int, limit: int) -> list[bytes]:
    """Return the keys of a table's rows that no longer wait for a missing blob."""
    sql = f"SELECT DISTINCT key FROM meshnode_waiting WHERE table_no = ? AND ({_BLOCKED}) IS NOT TRUE LIMIT ?"  # noqa: S608
    return [key for (key,) in tx.execute(sql, (table_no, limit))]


def any_due(tx: Tx) -> bool:
    """Return whether a row of a registered table no longer waits for a missing blob."""
    sql = (
        "SELECT 1 FROM meshnode_waiting JOIN meshnode_tables ON no = table_no"  # noqa: S608
        f" WHERE registered AND ({_BLOCKED}) IS NOT TRUE LIMIT 1"
    )
    return tx.execute(sql).fetchone() is not None


def wait_for(tx: Tx, blob_no: int) -> bool:
    """Return whether a row waits for this blob."""
    return tx.execute("SELECT 1 FROM meshnode_waiting WHERE blob_no = ? LIMIT 1", (blob_no,)).fetchone() is not None


def in_transit(tx: Tx) -> list[tuple[int, bytes]]:
    """Return the table number and key of the waiting rows whose content is expected soon.

    A blob has a `problem` if its download is stuck. A changeset does not wait for such rows.
    """
    return list(
        tx.execute(
            "SELECT DISTINCT table_no, key FROM meshnode_waiting LEFT JOIN meshnode_blobs ON no = blob_no"
            " WHERE coalesce(problem, '') = ''"
        )
    )


def count(tx: Tx) -> int:
    """Count the waiting rows of registered tables."""
    sql = (
        "SELECT count(*) FROM (SELECT DISTINCT table_no, key FROM meshnode_waiting"
        " JOIN meshnode_tables ON no = table_no WHERE registered)"
    )
    return int(tx.execute(sql).fetchone()[0])
