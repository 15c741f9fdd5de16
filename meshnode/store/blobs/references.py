"""The index of the logged events that refer to blobs. A trigger removes an event's entries with the event."""

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from meshnode.model.blobs import VERSIONS_TABLE, Attachment, Blob, blob_of
from meshnode.model.event import Event
from meshnode.model.hlc import Hlc
from meshnode.store.blobs import content, holders
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.sqlite.u64 import from_sql

EXPIRED_ATTACHMENT: Final = 1
"""The `kept_until_ms` of an attachment that an event has referred to. It is long past, but marks it as one."""


class BlobReference(NamedTuple):
    position: int
    table_no: int
    hlc: Hlc
    is_attachment: bool


def add(tx: Tx, position: int, site_no: int, table_no: int, event: Event) -> None:
    """Index an event. From now on, the log decides how long its blobs are kept."""
    for each in event.references().values():
        number = content.expect(tx, blob_of(each))
        tx.execute(
            "INSERT OR IGNORE INTO meshnode_blob_refs VALUES (?, ?, ?, ?, ?)",
            (position, number, isinstance(each, Attachment), table_no, event.key_bytes),
        )
        # End the grace period that protects an upload until an event refers to it.
        can_be_in_local_row = isinstance(each, Attachment) and event.table != VERSIONS_TABLE
        content.keep_until(tx, number, EXPIRED_ATTACHMENT if can_be_in_local_row else 0)
        holders.clear(tx, number)  # peers that once had the blob may have deleted it; only the author surely has it
        holders.add(tx, site_no, [number])
    tx.blobs_touched = True


def release(tx: Tx, position: int, blobs: Iterable[Blob]) -> None:
    """Let go of blobs whose cells were replaced, in an event that is kept for its other cells."""
    tx.executemany(
        "DELETE FROM meshnode_blob_refs WHERE position = ?"
        " AND blob_no = (SELECT no FROM meshnode_blobs WHERE hash = ? AND size = ?)",
        [(position, *blob) for blob in blobs],
    )


def release_others(tx: Tx, table_no: int, kept: Collection[Blob]) -> None:
    """Let go of all blobs of a table but these. Its rows must not refer to any other."""
    sql = (
        "SELECT DISTINCT no, hash, size FROM meshnode_blob_refs JOIN meshnode_blobs ON no = blob_no WHERE table_no = ?"
    )
    others = [(table_no, no) for no, *address in tx.execute(sql, (table_no,)) if Blob(*address) not in kept]
    tx.executemany("DELETE FROM meshnode_blob_refs WHERE table_no = ? AND blob_no = ?", others)


def to_blob(tx: Tx, blob_no: int) -> list[BlobReference]:
    """Return the references to a blob, newest first."""
    found = tx.execute(
        "SELECT position, log.table_no, physical, logical, attachment FROM meshnode_blob_refs"
        " CROSS JOIN meshnode_log AS log USING (position) WHERE blob_no = ? ORDER BY position DESC",
        (blob_no,),
    )
    return [
        BlobReference(position, table_no, Hlc(from_sql(physical), from_sql(logical)), is_attachment)
        for position, table_no, physical, logical, is_attachment in found
    ]


def is_version_table(tx: Tx, table_no: int) -> bool:
    """Return whether a table has the versions of a whole file."""
    return bool(fetch_cached(tx, "SELECT 1 FROM meshnode_tables WHERE no = ? AND name = ?", (table_no, VERSIONS_TABLE)))


def rows(tx: Tx, blob_no: int) -> list[tuple[int, bytes]]:
    return list(tx.execute("SELECT DISTINCT table_no, key FROM meshnode_blob_refs WHERE blob_no = ?", (blob_no,)))


def at(tx: Tx, position: int) -> set[Blob]:
    """Return the blobs under which an event is indexed."""
    sql = "SELECT hash, size FROM meshnode_blob_refs JOIN meshnode_blobs ON no = blob_no WHERE position = ?"
    return {Blob(*row) for row in tx.execute(sql, (position,))}


def exist(tx: Tx, after: int = 0) -> bool:
    """Return whether any event after this log position refers to a blob."""
    return tx.execute("SELECT 1 FROM meshnode_blob_refs WHERE position > ? LIMIT 1", (after,)).fetchone() is not None


def missing(tx: Tx, author: bytes | None = None) -> set[int]:
    """Return the blobs that events refer to and the store lacks, optionally only those of one author's events."""
    sql = (
        "SELECT DISTINCT blob_no FROM meshnode_blobs AS blob CROSS JOIN meshnode_blob_refs ON blob_no = blob.no"
        " CROSS JOIN meshnode_log USING (position) JOIN meshnode_sites AS sites ON sites.no = site_no"
        " WHERE missing AND site = coalesce(?, site)"
    )
    return {number for (number,) in tx.execute(sql, (author,))}


def largest_value(tx: Tx, table_no: int, key: bytes) -> int:
    """Return the size of the largest large value that a row has had, or 0."""
    sql = (
        "SELECT max(size) FROM meshnode_blob_refs JOIN meshnode_blobs ON no = blob_no"
        " WHERE table_no = ? AND key = ? AND NOT attachment"
    )
    return int(tx.execute(sql, (table_no, key)).fetchone()[0] or 0)


def of_row_exist(tx: Tx, table_no: int, key: bytes, *, missing: bool = False) -> bool:
    """Return whether any event of a row refers to a blob, or with `missing` to one that the store lacks."""
    sql = (
        "SELECT 1 FROM meshnode_blob_refs CROSS JOIN meshnode_blobs ON no = blob_no"
        " WHERE table_no = ? AND key = ? AND missing >= ? LIMIT 1"
    )
    return tx.execute(sql, (table_no, key, int(missing))).fetchone() is not None
