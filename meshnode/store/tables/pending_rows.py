"""The rows that changed in the store and have yet to be checked out, and the changesets that they belong to."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, TypeAlias

from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry

RowId: TypeAlias = tuple[int, bytes]
"""A table number and an encoded key."""

OF_FILE: Final = "table_no IN (SELECT table_no FROM meshnode_file_tables WHERE file_no = ?)"
"""An SQL condition for the rows of one file."""

ALONE: Final = b""
"""The changeset of a row that may be checked out by itself."""

FIRST: Final = b"first"
"""The changeset of the rows that must leave the file before any others enter it."""

BATCH_ROWS: Final = 2048
"""The rows of one checkout. The application cannot write meanwhile, so only a changeset may make it longer."""


def by_table(rows: Iterable[RowId]) -> dict[int, list[bytes]]:
    keys: dict[int, list[bytes]] = {}
    for table_no, key in rows:
        keys.setdefault(table_no, []).append(key)
    return keys


def is_adopted_anywhere(tx: Tx, entry: TableEntry) -> bool:
    """Return whether this device or another member has a table in an adopted file."""
    return entry.no in adopted_tables(tx) or any(
        definition.file for definition in schema_records.definitions_of(tx, entry.schema, entry.name)
    )


def adopted_tables(tx: Tx) -> frozenset[int]:
    return frozenset(no for (no,) in tx.execute("SELECT table_no FROM meshnode_file_tables"))


def add(tx: Tx, rows: Iterable[RowId], changeset: bytes = ALONE) -> None:
    """Queue rows for checkout, ignoring those whose table is in no adopted file. By default, each stands alone."""
    if tx.adopted and (shown := [(table_no, key, changeset) for table_no, key in rows if table_no in tx.adopted]):
        tx.files_touched = True
        tx.executemany("INSERT OR IGNORE INTO meshnode_pending (table_no, key, changeset) VALUES (?, ?, ?)", shown)


def add_first(tx: Tx, row: RowId, changeset: bytes) -> None:
    """Queue a row ahead of all others, for one that must leave the file before any other enters it."""
    tx.files_touched = True
    tx.execute(
        "INSERT OR IGNORE INTO meshnode_pending (seq, table_no, key, changeset)"
        " SELECT coalesce(min(seq), 1) - 1, ?, ?, ? FROM meshnode_pending",
        (*row, changeset),
    )


def add_table(tx: Tx, table_no: int) -> None:
    tx.files_touched = True
    tx.execute(
        "INSERT OR IGNORE INTO meshnode_pending (table_no, key, changeset)"
        " SELECT table_no, key, ? FROM meshnode_rows WHERE table_no = ?",
        (ALONE, table_no),
    )


def of_file(tx: Tx, file_no: int) -> Iterable[RowId]:
    """Yield a file's queued rows, oldest first. A row appears once for each of its changesets."""
    sql = f"SELECT table_no, key FROM meshnode_pending NOT INDEXED WHERE {OF_FILE} ORDER BY seq"  # noqa: S608
    yield from tx.execute(sql, (file_no,))


def rows_of(tx: Tx, changeset: bytes) -> list[RowId]:
    # The second condition lets SQLite use the partial index on `changeset`.
    sql = "SELECT table_no, key FROM meshnode_pending WHERE changeset = ? AND changeset <> x''"
    return list(tx.execute(sql, (changeset,)))


def exist(tx: Tx, file_no: int) -> bool:
    return tx.execute(f"SELECT 1 FROM meshnode_pending WHERE {OF_FILE} LIMIT 1", (file_no,)).fetchone() is not None  # noqa: S608


def all_belong_to(tx: Tx, changesets: Collection[bytes]) -> bool:
    """Return whether every queued row is in one of these changesets."""
    belongs = f"max(changeset IN ({','.join('?' * len(changesets))}))"
    sql = f"SELECT 1 FROM meshnode_pending GROUP BY table_no, key HAVING NOT {belongs} LIMIT 1"  # noqa: S608
    return tx.execute(sql, tuple(changesets)).fetchone() is None


def any_changeset(tx: Tx) -> bool:
    return tx.execute("SELECT 1 FROM meshnode_pending WHERE changeset <> x'' LIMIT 1").fetchone() is not None


def changesets_of(tx: Tx, row: RowId) -> list[bytes]:
    sql = "SELECT changeset FROM meshnode_pending WHERE table_no = ? AND key = ? AND changeset <> x''"
    return [changeset for (changeset,) in tx.execute(sql, row)]


def overlapping(tx: Tx, changeset: bytes) -> list[bytes]:
    """Return the other changesets that wrote one of a changeset's queued rows."""
    found = tx.execute(
        "SELECT DISTINCT other.changeset FROM meshnode_pending AS own CROSS JOIN meshnode_pending AS other"
        " USING (table_no, key) WHERE own.changeset = ? AND own.changeset <> x'' AND other.changeset NOT IN (?, x'')",
        (changeset, changeset),
    )
    return [each for (each,) in found]


def remove_alone(tx: Tx, rows: Iterable[RowId]) -> None:
    """Take rows off the queue, except as parts of changesets."""
    tx.executemany("DELETE FROM meshnode_pending WHERE table_no = ? AND key = ? AND changeset = x''", rows)


def remove(tx: Tx, rows: Iterable[RowId]) -> None:
    tx.executemany("DELETE FROM meshnode_pending WHERE table_no = ? AND key = ?", rows)
