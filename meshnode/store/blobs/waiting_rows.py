"""The applied events that are not merged into their rows yet, for lack of a large value or of other events."""

from collections.abc import Sequence
from typing import Final

from meshnode.model.hlc import Rank
from meshnode.store.sqlite.bulk import values_lists
from meshnode.store.sqlite.database import Tx, fetch_cached

type Entry = tuple[int, bytes, Rank]  # the table number, the encoded key and the event

_BLOCKED: Final = "blob_no IN (SELECT no FROM meshnode_blobs WHERE missing)"
_IN_TRANSIT: Final = (
    "SELECT DISTINCT table_no, key FROM meshnode_waiting LEFT JOIN meshnode_blobs ON no = blob_no"
    " WHERE coalesce(problem, '') = ''"
)


def exist(tx: Tx) -> bool:
    return bool(fetch_cached(tx, "SELECT 1 FROM meshnode_waiting LIMIT 1"))


def keys(tx: Tx, table_no: int) -> set[bytes]:
    return {key for (key,) in tx.execute("SELECT key FROM meshnode_waiting WHERE table_no = ?", (table_no,))}


def ranks(tx: Tx, table_no: int, key: bytes) -> list[Rank]:
    """Return the ranks of a row's waiting events, in the order of their arrival."""
    sql = "SELECT rank FROM meshnode_waiting WHERE table_no = ? AND key = ? ORDER BY seq"
    return [rank for (rank,) in tx.execute(sql, (table_no, key))]


def all_ranks(tx: Tx) -> list[Rank]:
    return [rank for (rank,) in tx.execute("SELECT rank FROM meshnode_waiting")]


def of_rows(tx: Tx, table_no: int, row_keys: Sequence[bytes] | None = None) -> dict[bytes, dict[Rank, int | None]]:
    """Return the waiting events of these rows, or of all, in the order of their arrival.

    Each comes with the blob that it waits for, if that is known and still missing.
    """
    sql = f"SELECT key, rank, CASE WHEN {_BLOCKED} THEN blob_no END FROM meshnode_waiting WHERE table_no = ?"  # noqa: S608
    rows: dict[bytes, dict[Rank, int | None]] = {}
    for values, wanted in [("", ())] if row_keys is None else values_lists([(key,) for key in row_keys]):
        among = f"AND key IN ({values})" if values else ""
        for key, rank, blob_no in tx.execute(f"{sql} {among} ORDER BY seq", (table_no, *wanted)):
            rows.setdefault(key, {})[rank] = blob_no
    return rows


def add(tx: Tx, events: Sequence[Entry], blob_no: int | None = None) -> None:
    """Let events wait, and record the blob that they are known to wait for."""
    for values, parameters in values_lists([(*each, blob_no) for each in events]):
        tx.execute(
            f"INSERT INTO meshnode_waiting (table_no, key, rank, blob_no) {values}"
            " ON CONFLICT DO UPDATE SET blob_no = coalesce(excluded.blob_no, blob_no)",
            parameters,
        )


def remove_events(tx: Tx, events: Sequence[Entry]) -> None:
    """Take events off the queue. Each must be on it, and be given once."""
    if events and len(events) == count_events(tx):
        tx.execute("DELETE FROM meshnode_waiting")  # much faster, and usual
    elif events:
        tx.executemany("DELETE FROM meshnode_waiting WHERE table_no = ? AND key = ? AND rank = ?", events)


def remove(tx: Tx, table_no: int, key: bytes) -> None:
    tx.execute("DELETE FROM meshnode_waiting WHERE table_no = ? AND key = ?", (table_no, key))


def make_due(tx: Tx, row: tuple[int, bytes] | None = None) -> bool:
    """Have a row looked at again, or every row, because the events or columns that decide it may have changed.

    Return whether any such row is waiting.
    """
    where = "WHERE table_no = ? AND key = ?" if row else ""
    return bool(tx.execute(f"UPDATE meshnode_waiting SET blob_no = NULL {where}", row or ()).rowcount)  # noqa: S608


def any_due(tx: Tx) -> bool:
    """Return whether a row of a registered table waits for anything but a missing blob."""
    sql = (
        "SELECT 1 FROM meshnode_waiting JOIN meshnode_tables ON no = table_no"  # noqa: S608
        f" WHERE registered AND ({_BLOCKED}) IS NOT TRUE LIMIT 1"
    )
    return tx.execute(sql).fetchone() is not None


def wait_for(tx: Tx, blob_no: int) -> bool:
    return tx.execute("SELECT 1 FROM meshnode_waiting WHERE blob_no = ? LIMIT 1", (blob_no,)).fetchone() is not None


def in_transit(tx: Tx) -> list[tuple[int, bytes]]:
    """Return the table number and key of the waiting rows whose content is expected soon.

    A blob has a `problem` if its download is stuck. A changeset does not wait for such rows.
    """
    return list(tx.execute(_IN_TRANSIT))


def changesets_in_transit(tx: Tx) -> list[bytes]:
    """Return the changesets with which the rows of `in_transit` are queued for checkout."""
    sql = f"SELECT DISTINCT changeset FROM ({_IN_TRANSIT}) CROSS JOIN meshnode_pending USING (table_no, key)"  # noqa: S608
    return [changeset for (changeset,) in tx.execute(sql) if changeset]


def expect_content(tx: Tx) -> bool:
    """Return whether a row is known to wait for a blob that is expected soon."""
    sql = "SELECT 1 FROM meshnode_waiting JOIN meshnode_blobs ON no = blob_no WHERE missing AND problem = '' LIMIT 1"
    return tx.execute(sql).fetchone() is not None


def count_events(tx: Tx) -> int:
    return int(tx.execute("SELECT count(*) FROM meshnode_waiting").fetchone()[0])


def count(tx: Tx) -> int:
    """Count the rows of registered tables that wait for a blob."""
    sql = (
        "SELECT count(*) FROM (SELECT DISTINCT table_no, key FROM meshnode_waiting"
        " JOIN meshnode_tables ON no = table_no WHERE registered AND blob_no NOT NULL)"
    )
    return int(tx.execute(sql).fetchone()[0])
