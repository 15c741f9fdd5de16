"""Add a blob a chunk at a time. It has no address, and is invisible, until the last chunk is stored."""

from __future__ import annotations

from meshnode.codec.digest import blake3_256
from meshnode.errors import BusyError
from meshnode.limits import UNUSED_ATTACHMENT_MS
from meshnode.model.blobs import Blob
from meshnode.store.blobs import content
from meshnode.store.sqlite.database import Tx


def begin(tx: Tx, now_ms: int) -> int:
    sql = "INSERT INTO meshnode_blobs (size, missing, kept_until_ms) VALUES (0, 0, ?)"
    return int(tx.execute(sql, (now_ms + UNUSED_ATTACHMENT_MS,)).lastrowid)


def append(tx: Tx, number: int, chunk_no: int, data: bytes, now_ms: int) -> bytes:
    """Store the next chunk, and return its digest."""
    _extend(tx, number, len(data), now_ms)
    digest = blake3_256(data)
    tx.execute("INSERT INTO meshnode_blob_chunks VALUES (?, ?, ?, ?)", (number, chunk_no, digest, data))
    return digest


def finish(tx: Tx, number: int, blob: Blob, now_ms: int) -> None:
    """Publish upload `number` as `blob`. It replaces any earlier copy, which may be incomplete or damaged."""
    # Fails if the upload was abandoned, and gives the caller time to refer to the blob from a row.
    _extend(tx, number, 0, now_ms)
    if (earlier := content.find(tx, blob)) is not None:
        # Leave the earlier copy to be collected like an expired upload, and take over what refers to it.
        tx.execute("UPDATE meshnode_blobs SET hash = NULL, missing = 0, kept_until_ms = 0 WHERE no = ?", (earlier.no,))
        for table in ("meshnode_blob_refs", "meshnode_blob_holders", "meshnode_waiting"):
            tx.execute(f"UPDATE {table} SET blob_no = ? WHERE blob_no = ?", (number, earlier.no))  # noqa: S608
    tx.execute("UPDATE meshnode_blobs SET hash = ? WHERE no = ?", (blob.hash, number))
    # After the commit, the blobs to download and to serve are worked out again.
    tx.blobs_touched = True


def abandon(tx: Tx, number: int | None = None) -> None:
    """Let garbage collection remove one unfinished upload, or all of them if `number` is None."""
    tx.execute("UPDATE meshnode_blobs SET kept_until_ms = 0 WHERE hash IS NULL AND no = coalesce(?, no)", (number,))


def _extend(tx: Tx, number: int, added: int, now_ms: int) -> None:
    """Add to an upload's size and postpone its expiry. Raises BusyError if it has been abandoned."""
    sql = "UPDATE meshnode_blobs SET size = size + ?, kept_until_ms = ? WHERE no = ? AND hash IS NULL AND kept_until_ms"
    if not tx.execute(sql, (added, now_ms + UNUSED_ATTACHMENT_MS, number)).rowcount:
        raise BusyError("the attachment was discarded while it was being added: add it again")
