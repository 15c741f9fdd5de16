"""The rows that changed in the store and have yet to be checked out, and the changesets that they belong to."""

import math
from collections.abc import Collection, Container, Iterable, Iterator
from typing import Final, NamedTuple

from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry


class RowId(NamedTuple):
    """Identifies a row on this device: the number of its table and its encoded key."""

    table_no: int
    key: bytes


OF_FILE: Final = "table_no IN (SELECT table_no FROM meshnode_file_tables WHERE file_no = ?)"
"""An SQL condition for the rows of one file."""

ALONE: Final = b""
"""The changeset of a row that may be checked out by itself."""

FIRST: Final = b"first"
"""The changeset of the rows that must leave the file before any others enter it."""

HELD: Final = b"held for "
"""With a site id, the changeset of the rows that have been checked out without that site's awaited writes."""

BATCH_ROWS: Final = 2048
"""The rows of one checkout. The application cannot write meanwhile, so only a changeset may make it longer."""

# The second condition lets SQLite use the partial index on `changeset`.
_OF_CHANGESET: Final = "SELECT table_no, key FROM meshnode_pending WHERE changeset = ? AND changeset <> x''"
_IS_HELD: Final = f"changeset BETWEEN x'{HELD.hex()}' AND x'{HELD.hex()}{'ff' * 16}'"


def row_ids(found: Iterable[tuple[int, bytes]]) -> list[RowId]:
    """Convert the result of a query that selects a table number and a key."""
    return [RowId(*each) for each in found]


def by_table(rows: Iterable[tuple[int, bytes]]) -> dict[int, list[bytes]]:
    """Group the keys of rows, or their claims, by table number."""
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


def hold(tx: Tx, row: RowId, sites: Iterable[bytes]) -> None:
    """Keep a row pending for these sites' writes. No checkout reads it until it is queued again."""
    for site in sites:
        sql = "INSERT OR IGNORE INTO meshnode_pending (table_no, key, changeset) VALUES (?, ?, ?)"
        tx.execute(sql, (*row, HELD + site))


def held(tx: Tx, file_no: int) -> list[RowId]:
    sql = f"SELECT DISTINCT table_no, key FROM meshnode_pending WHERE {_IS_HELD} AND changeset <> x'' AND {OF_FILE}"  # noqa: S608
    return row_ids(tx.execute(sql, (file_no,)))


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
    yield from map(RowId._make, tx.execute(sql, (file_no,)))


class QueueReader:
    """Reads a file's queue round after round, without rereading the rows of a changeset that is still arriving."""

    def __init__(self) -> None:
        # For each run of consecutive entries with such rows: the last `seq`, by the changeset and the first.
        self._runs: dict[tuple[bytes, int], int] = {}

    def rows(self, tx: Tx, file_no: int, arriving: Collection[bytes]) -> Iterator[RowId]:
        """Like `of_file`, but skip the rows that are only held, and those of the `arriving` changesets."""
        self._runs = {run: last for run, last in self._runs.items() if run[0] in arriving}
        where = f"{OF_FILE} AND seq > ? AND NOT {_IS_HELD}"
        sql = f"SELECT seq, table_no, key FROM meshnode_pending NOT INDEXED WHERE {where} ORDER BY seq"  # noqa: S608
        entries = tx.execute(sql, (file_no, -math.inf))
        while entry := entries.fetchone():
            seq, row = entry[0], RowId(*entry[1:])
            if arriving and (changeset := next((each for each in changesets_of(tx, row) if each in arriving), None)):
                last = self._runs[changeset, seq] = _end_of_run(tx, changeset, self._runs.get((changeset, seq), seq))
                entries = tx.execute(sql, (file_no, last))
            else:
                yield row


def _end_of_run(tx: Tx, changeset: bytes, seq: int) -> int:
    """Return the last entry up to which all entries from `seq` on have a row of this changeset."""
    other = """
        SELECT seq FROM meshnode_pending AS entry WHERE seq > ? AND NOT EXISTS (
            SELECT 1 FROM meshnode_pending WHERE table_no = entry.table_no AND key = entry.key AND changeset = ?
        ) ORDER BY seq LIMIT 1"""
    sql = f"SELECT max(seq) FROM meshnode_pending WHERE seq < coalesce(({other}), ?)"  # noqa: S608
    return int(tx.execute(sql, (seq, changeset, math.inf)).fetchone()[0])


def rows_of(tx: Tx, changeset: bytes) -> list[RowId]:
    return row_ids(tx.execute(_OF_CHANGESET, (changeset,)))


def any_row_of(tx: Tx, changeset: bytes, tables: Container[int]) -> RowId | None:
    return next((RowId(no, key) for no, key in tx.execute(_OF_CHANGESET, (changeset,)) if no in tables), None)


def exist(tx: Tx, file_no: int) -> bool:
    return tx.execute(f"SELECT 1 FROM meshnode_pending WHERE {OF_FILE} LIMIT 1", (file_no,)).fetchone() is not None  # noqa: S608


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
