"""The rows whose concurrent edits have yet to be merged, or found to be in conflict (protocol §27.6)."""

from typing import Final, NamedTuple

from meshnode.store.sqlite.database import Tx

_LONGEST_DELAY_MS: Final = 60_000  # a later time means that the clock was set back


class QueuedRow(NamedTuple):
    table_no: int
    key: bytes
    since_ms: int  # when it was first queued
    version: int  # changes with every further event of the row


def add(tx: Tx, table_no: int, key: bytes, now_ms: int, position: int) -> None:
    """Queue a row, or make it due again. `position` is the end of the log."""
    tx.execute(
        "INSERT INTO meshnode_merges VALUES (?, ?, ?, ?, 0)"
        " ON CONFLICT DO UPDATE SET version = max(version + 1, excluded.version), due_ms = 0",
        (table_no, key, now_ms, position),
    )


def due(tx: Tx, now_ms: int, limit: int) -> list[QueuedRow]:
    """Return the rows that are not postponed. An implausibly long delay is ignored: the clock was set back."""
    sql = "SELECT table_no, key, since_ms, version FROM meshnode_merges WHERE due_ms - ? NOT BETWEEN 1 AND ? LIMIT ?"
    return [QueuedRow(*each) for each in tx.execute(sql, (now_ms, _LONGEST_DELAY_MS, limit))]


def is_unchanged(tx: Tx, row: QueuedRow) -> bool:
    """Return whether the row has had no event since it was read, so that a merge planned then is still valid."""
    sql = "SELECT 1 FROM meshnode_merges WHERE (table_no, key, since_ms, version) = (?, ?, ?, ?)"
    return bool(tx.execute(sql, row).fetchall())


def postpone(tx: Tx, row: QueuedRow, due_ms: int) -> None:
    tx.execute("UPDATE meshnode_merges SET due_ms = ? WHERE table_no = ? AND key = ?", (due_ms, row.table_no, row.key))


def remove(tx: Tx, table_no: int, key: bytes) -> None:
    tx.execute("DELETE FROM meshnode_merges WHERE table_no = ? AND key = ?", (table_no, key))


def count(tx: Tx) -> int:
    return int(tx.execute("SELECT count(*) FROM meshnode_merges").fetchone()[0])
