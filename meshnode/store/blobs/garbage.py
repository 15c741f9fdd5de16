"""Remove the blobs that nothing refers to any more."""

from __future__ import annotations

from typing import Final

from meshnode.store.blobs import holders
from meshnode.store.sqlite.database import Tx

CHUNKS_PER_STEP: Final = 8

# The conflict ledger holds an attachment's description, and may outlive its event.
_UNUSED: Final = """
    kept_until_ms <= ? AND NOT EXISTS (SELECT 1 FROM meshnode_blob_refs WHERE blob_no = meshnode_blobs.no)
    AND (hash IS NULL OR NOT EXISTS (
        SELECT 1 FROM meshnode_conflicts WHERE watched = 1 AND (
            instr(our_value, CAST(lower(hex(hash)) AS BLOB)) OR instr(their_value, CAST(lower(hex(hash)) AS BLOB)))))"""


def exists(tx: Tx, now_ms: int) -> bool:
    """Return whether `collect` has anything to do."""
    return _next(tx, now_ms) is not None


def collect(tx: Tx, now_ms: int) -> bool:
    """Remove part of an unused blob. Return whether more may remain.

    The blob loses its address first, so that a new reference starts afresh instead of finding it partly removed.
    """
    number = _next(tx, now_ms)
    if number is None:
        return False
    tx.execute("UPDATE meshnode_blobs SET hash = NULL, missing = 0 WHERE no = ?", (number,))
    _remove_some(tx, number)
    return True


def release_row(tx: Tx, table_no: int, key: bytes) -> None:
    """Stop keeping a row's blobs merely because they were added recently."""
    tx.execute(
        "UPDATE meshnode_blobs SET kept_until_ms = 0"
        " WHERE no IN (SELECT blob_no FROM meshnode_blob_refs WHERE table_no = ? AND key = ?)",
        (table_no, key),
    )


def remove_abandoned(tx: Tx) -> bool:
    """Remove part of a blob that has no address and is not being added. This is quicker to find than other garbage."""
    found = tx.execute("SELECT no FROM meshnode_blobs WHERE hash IS NULL AND NOT kept_until_ms LIMIT 1").fetchone()
    if found is not None:
        _remove_some(tx, found[0])
    return found is not None


def _remove_some(tx: Tx, number: int) -> None:
    removed = tx.execute(
        "DELETE FROM meshnode_blob_chunks WHERE rowid IN"
        " (SELECT rowid FROM meshnode_blob_chunks WHERE blob_no = ? LIMIT ?)",
        (number, CHUNKS_PER_STEP),
    ).rowcount
    if removed < CHUNKS_PER_STEP:
        holders.clear(tx, number)
        tx.execute("UPDATE meshnode_waiting SET blob_no = NULL WHERE blob_no = ?", (number,))
        tx.execute("DELETE FROM meshnode_blobs WHERE no = ?", (number,))


def _next(tx: Tx, now_ms: int) -> int | None:
    found = tx.execute(f"SELECT no FROM meshnode_blobs WHERE {_UNUSED} LIMIT 1", (now_ms,)).fetchone()  # noqa: S608
    return None if found is None else int(found[0])
