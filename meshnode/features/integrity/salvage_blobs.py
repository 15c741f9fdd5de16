"""Recover the blobs of a damaged database. Only chunks that can be verified are kept."""

from __future__ import annotations

from meshnode.engine.core.context import Context
from meshnode.features.blobs.damage import refill_from_rows
from meshnode.features.integrity.check_state import mistyped
from meshnode.features.integrity.salvage_reader import Salvage, insert
from meshnode.limits import ATTACHMENT_BYTES
from meshnode.model.blobs import Blob
from meshnode.store.blobs import content
from meshnode.store.sqlite.database import Tx

_TABLES = ("meshnode_blobs", "meshnode_blob_chunks")


def copy_blobs(context: Context, tx: Tx, source: Salvage) -> None:
    """Copy the blobs. Call this before the log is replayed, which looks for them."""
    for table in _TABLES:
        for row in source.rows(tx, table):
            if not insert(tx, context.env.sqlite, table, row):
                source.damaged.add(table)
        if tx.execute(f"DELETE FROM {table} WHERE {mistyped(tx, table)}").rowcount:  # noqa: S608
            source.damaged.add(table)
    tx.execute("DELETE FROM meshnode_blobs WHERE size NOT BETWEEN 0 AND ?", (ATTACHMENT_BYTES,))
    _recreate_lost_entries(tx)
    for stored in content.known(tx):
        damaged = content.damaged_chunks(tx, stored)
        content.drop_chunks(tx, stored, damaged)
        if damaged:
            source.damaged.add("meshnode_blob_chunks")


def refill_values(context: Context, tx: Tx) -> None:
    """Restore the missing large values that the tables still show."""
    for stored in content.known(tx):
        if stored.missing:
            refill_from_rows(context, tx, stored)


def _recreate_lost_entries(tx: Tx) -> None:
    """Recreate lost blob entries by hashing their chunks. If a chunk is lost too, no event will match the hash."""
    orphans = tx.execute(
        "SELECT blob_no, total(length(data)) FROM meshnode_blob_chunks"
        " WHERE blob_no NOT IN (SELECT no FROM meshnode_blobs) GROUP BY blob_no"
    )
    for number, size in orphans.fetchall():
        blob = Blob.of_digests(content.listed_digests(tx, number), int(size))
        sql = "INSERT INTO meshnode_blobs (no, hash, size, missing) VALUES (?, ?, ?, 0)"
        # Hashes are unique. A duplicate gets none, like any blob that is being removed.
        tx.execute(sql, (number, None if content.find(tx, blob) else blob.hash, blob.size))
