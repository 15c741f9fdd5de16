"""Store and read blobs, one row per chunk.

Blobs share the node's database, so they commit together with the events that refer to them, and are encrypted, backed
up and erased with it. A chunk is verified when it arrives and again each time it is read.

An *upload* adds a blob a chunk at a time. It has no address, and is invisible, until the last chunk is stored.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from meshnode.codec.digest import blake3_256
from meshnode.errors import BusyError
from meshnode.limits import BLOB_CHUNK_BYTES, UNUSED_ATTACHMENT_MS
from meshnode.model.blobs import Blob, split_chunks
from meshnode.store.sqlite.database import Tx


class Problem(StrEnum):
    """Why a blob's missing chunks are not arriving."""

    NONE = ""
    UNAVAILABLE = "unavailable"
    LOST = "lost"
    NO_ROOM = "no-room"

    @property
    def text(self) -> str:
        return _TEXTS.get(self, "")


_TEXTS: Final = {
    Problem.UNAVAILABLE: "no connected member has the content, and members that download on demand do not relay it",
    Problem.LOST: "no member has the content any more",
    Problem.NO_ROOM: "the blob quota or the disk is full: see `meshnode notices`",
}


class StoredBlob(NamedTuple):
    """A blob that this node knows of, whether or not it has the content."""

    no: int
    blob: Blob
    missing: int  # chunks
    problem: Problem

    @property
    def missing_bytes(self) -> int:
        """The size of the missing chunks, at most."""
        return min(self.missing * BLOB_CHUNK_BYTES, self.blob.size)


def find(tx: Tx, blob: Blob) -> StoredBlob | None:
    row = tx.execute("SELECT no, missing, problem FROM meshnode_blobs WHERE hash = ? AND size = ?", blob).fetchone()
    return None if row is None else StoredBlob(row[0], blob, row[1], Problem(row[2]))


def has(tx: Tx, blob: Blob) -> bool:
    """Return whether all of a blob's chunks are stored."""
    found = find(tx, blob)
    return found is not None and not found.missing


def problem_of(tx: Tx, number: int) -> Problem:
    return Problem(tx.execute("SELECT problem FROM meshnode_blobs WHERE no = ?", (number,)).fetchone()[0])


def expect(tx: Tx, blob: Blob) -> int:
    """Return a blob's number, recording it as missing if it is unknown."""
    if found := find(tx, blob):
        return found.no
    sql = "INSERT INTO meshnode_blobs (hash, size, missing) VALUES (?, ?, ?)"
    return int(tx.execute(sql, (*blob, blob.chunks)).lastrowid)


def put(tx: Tx, blob: Blob, data: bytes) -> None:
    number = expect(tx, blob)
    chunks = ((number, at, blake3_256(chunk), chunk) for at, chunk in enumerate(split_chunks(data)))
    tx.executemany("INSERT OR REPLACE INTO meshnode_blob_chunks VALUES (?, ?, ?, ?)", chunks)
    set_missing(tx, number, 0)


def listed_digests(tx: Tx, number: int) -> list[bytes]:
    """Return the digests that are stored for a blob's chunks, without verifying them."""
    rows = tx.execute("SELECT CAST(digest AS BLOB) FROM meshnode_blob_chunks WHERE blob_no = ? ORDER BY no", (number,))
    return [digest for (digest,) in rows]


def digests(tx: Tx, stored: StoredBlob) -> list[bytes] | None:
    """Return the digests of a blob's chunks, or None if they have not arrived or are damaged."""
    found = listed_digests(tx, stored.no)
    return found if Blob.of_digests(found, stored.blob.size) == stored.blob else None


def put_digests(tx: Tx, stored: StoredBlob, verified: Sequence[bytes]) -> None:
    """Make room for a blob's chunks, given their digests. Chunks that were stored under other digests are dropped."""
    tx.executemany(
        "INSERT INTO meshnode_blob_chunks VALUES (?, ?, ?, NULL) ON CONFLICT (blob_no, no)"
        " DO UPDATE SET digest = excluded.digest, data = NULL WHERE digest IS NOT excluded.digest",
        [(stored.no, at, digest) for at, digest in enumerate(verified)],
    )
    set_missing(tx, stored.no, len(missing_chunks(tx, stored)))


def missing_chunks(tx: Tx, stored: StoredBlob) -> list[int]:
    rows = tx.execute("SELECT no FROM meshnode_blob_chunks WHERE blob_no = ? AND typeof(data) = 'blob'", stored[:1])
    return sorted(set(range(stored.blob.chunks)).difference(number for (number,) in rows))


def put_chunk(tx: Tx, stored: StoredBlob, number: int, data: bytes) -> bool:
    """Store a chunk, unless it is there. Return False, and store nothing, if it does not have the expected digest."""
    # A chunk that is being fetched already has a row, with its digest but no data.
    sql = "SELECT rowid, typeof(data) = 'blob' FROM meshnode_blob_chunks WHERE blob_no = ? AND no = ? AND digest = ?"
    found = tx.execute(sql, (stored.no, number, blake3_256(data))).fetchone()
    if found is None:
        return False
    rowid, is_stored = found
    if not is_stored:
        tx.execute("UPDATE meshnode_blob_chunks SET data = ? WHERE rowid = ?", (data, rowid))
        set_missing(tx, stored.no, stored.missing - 1)
    return True


def read_chunk(tx: Tx, stored: StoredBlob, number: int) -> bytes | None:
    """Return a chunk, or None if it is missing or damaged."""
    sql = "SELECT digest, data FROM meshnode_blob_chunks WHERE blob_no = ? AND no = ?"
    digest, data = tx.execute(sql, (stored.no, number)).fetchone() or (None, None)
    return data if type(data) is bytes and blake3_256(data) == digest else None


def read(tx: Tx, blob: Blob) -> bytes | None:
    """Return a blob's whole content, or None if any of it is missing or damaged."""
    stored = find(tx, blob)
    # `digests` checks the chunks' digests against the blob's address, and `read_chunk` each chunk against its digest.
    if stored is None or stored.missing or digests(tx, stored) is None:
        return None
    data = b"".join(read_chunk(tx, stored, number) or b"" for number in range(blob.chunks))
    return data if len(data) == blob.size else None


def damaged_chunks(tx: Tx, stored: StoredBlob) -> list[int]:
    """Read a whole blob, and return the chunks that count as stored but cannot be verified."""
    absent = set(missing_chunks(tx, stored))
    damaged = [number for number in range(stored.blob.chunks) if number not in absent]
    if digests(tx, stored) is not None:  # without valid digests, no chunk can be trusted
        damaged = [number for number in damaged if read_chunk(tx, stored, number) is None]
    if len(absent) != stored.missing:  # some of the absent chunks count as stored
        damaged += absent
    return sorted(damaged)


def drop_chunks(tx: Tx, stored: StoredBlob, numbers: Sequence[int]) -> None:
    """Discard damaged chunks, so that they are fetched again."""
    sql = "UPDATE meshnode_blob_chunks SET data = NULL WHERE blob_no = ? AND no = ?"
    tx.executemany(sql, [(stored.no, number) for number in numbers])
    # A stray row beyond the last chunk would keep the digests from ever matching the blob's address.
    tx.execute("DELETE FROM meshnode_blob_chunks WHERE blob_no = ? AND no >= ?", (stored.no, stored.blob.chunks))
    set_missing(tx, stored.no, len(missing_chunks(tx, stored)))
    tx.blobs_touched = True


def set_missing(tx: Tx, number: int, chunks: int) -> None:
    tx.execute("UPDATE meshnode_blobs SET missing = ?, problem = '' WHERE no = ?", (chunks, number))
    if not chunks:  # complete, so it can be served, and rows that wait for it can be merged
        tx.blobs_touched = True


def request(tx: Tx, blob: Blob) -> None:
    """Have a blob downloaded even if its table's attachments are on demand."""
    tx.execute("UPDATE meshnode_blobs SET requested = 1 WHERE hash = ? AND size = ?", blob)
    tx.blobs_touched = True


def set_problem(tx: Tx, blobs: Iterable[Blob], problem: Problem) -> bool:
    """Record why missing blobs are not arriving. Return whether that changed for any of them."""
    sql = "UPDATE meshnode_blobs SET problem = ? WHERE hash = ? AND size = ? AND missing AND problem <> ?"
    changed = bool(tx.executemany(sql, [(problem.value, *blob, problem.value) for blob in blobs]).rowcount > 0)
    tx.blobs_touched |= changed  # a changeset may stop waiting for them
    return changed


def any_problem(tx: Tx) -> bool:
    """Return whether any missing blob is not arriving."""
    return tx.execute("SELECT 1 FROM meshnode_blobs WHERE missing AND problem <> '' LIMIT 1").fetchone() is not None


def known(tx: Tx) -> list[StoredBlob]:
    """Return every blob, except unfinished uploads, which have no hash yet."""
    rows = tx.execute("SELECT no, hash, size, missing, problem FROM meshnode_blobs WHERE hash NOT NULL")
    return [StoredBlob(no, Blob(hash_, size), missing, Problem(problem)) for no, hash_, size, missing, problem in rows]


def keep_until(tx: Tx, number: int, until_ms: int) -> None:
    """Set when a blob expires, if no event refers to it. With 0, it can go at once, without a search of the rows."""
    tx.execute("UPDATE meshnode_blobs SET kept_until_ms = ? WHERE no = ?", (until_ms, number))


def begin_upload(tx: Tx, now_ms: int) -> int:
    sql = "INSERT INTO meshnode_blobs (size, missing, kept_until_ms) VALUES (0, 0, ?)"
    return int(tx.execute(sql, (now_ms + UNUSED_ATTACHMENT_MS,)).lastrowid)


def append_upload(tx: Tx, number: int, chunk_no: int, data: bytes, now_ms: int) -> bytes:
    """Store the next chunk, and return its digest."""
    _extend_upload(tx, number, len(data), now_ms)
    digest = blake3_256(data)
    tx.execute("INSERT INTO meshnode_blob_chunks VALUES (?, ?, ?, ?)", (number, chunk_no, digest, data))
    return digest


def finish_upload(tx: Tx, number: int, blob: Blob, now_ms: int) -> None:
    """Publish upload `number` as `blob`. It replaces any earlier copy, which may be incomplete or damaged."""
    # Fails if the upload was abandoned, and gives the caller time to refer to the blob from a row.
    _extend_upload(tx, number, 0, now_ms)
    if (earlier := find(tx, blob)) is not None:
        # Leave the earlier copy to be collected like an expired upload, and take over what refers to it.
        tx.execute("UPDATE meshnode_blobs SET hash = NULL, missing = 0, kept_until_ms = 0 WHERE no = ?", (earlier.no,))
        for table in ("meshnode_blob_refs", "meshnode_blob_holders", "meshnode_waiting"):
            tx.execute(f"UPDATE {table} SET blob_no = ? WHERE blob_no = ?", (number, earlier.no))  # noqa: S608
    tx.execute("UPDATE meshnode_blobs SET hash = ? WHERE no = ?", (blob.hash, number))
    tx.blobs_touched = True


def abandon_upload(tx: Tx, number: int | None = None) -> None:
    """Let garbage collection remove one unfinished upload, or all of them if `number` is None."""
    tx.execute("UPDATE meshnode_blobs SET kept_until_ms = 0 WHERE hash IS NULL AND no = coalesce(?, no)", (number,))


def _extend_upload(tx: Tx, number: int, added: int, now_ms: int) -> None:
    """Add to an upload's size and postpone its expiry. Raises BusyError if it has been abandoned."""
    sql = "UPDATE meshnode_blobs SET size = size + ?, kept_until_ms = ? WHERE no = ? AND hash IS NULL AND kept_until_ms"
    if not tx.execute(sql, (added, now_ms + UNUSED_ATTACHMENT_MS, number)).rowcount:
        raise BusyError("the attachment was discarded while it was being added: add it again")
