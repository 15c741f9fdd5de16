"""Remove the blobs that nothing refers to any more.

A blob without a hash is being uploaded, or is partly removed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from meshnode.model.blobs import Blob, attachments_in, blobs_in
from meshnode.store.blobs import holders
from meshnode.store.log import history_gaps
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, file_rows, queries, whole_files
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.store.tables.definition import quote

CHUNKS_PER_STEP: Final = 8
UNREAD_PIN: Final = "unread_attachments_"  # with a table's number, the meta key that `pin_unread` writes

_UNREFERENCED: Final = """
    SELECT no, hash, size, kept_until_ms FROM meshnode_blobs
    WHERE kept_until_ms <= ? AND NOT EXISTS (SELECT 1 FROM meshnode_blob_refs WHERE blob_no = meshnode_blobs.no)"""


def exists(tx: Tx, now_ms: int) -> bool:
    """Return whether `collect` has anything to do."""
    return bool(_unused(tx, now_ms))


def collect(tx: Tx, now_ms: int) -> bool:
    """Find the unused blobs, or remove a few chunks of one that was found earlier. Return whether more may remain.

    They lose their addresses first, so that a new reference starts afresh instead of finding one partly removed.
    """
    if remove_abandoned(tx):
        return True
    unused = _unused(tx, now_ms)
    sql = "UPDATE meshnode_blobs SET hash = NULL, missing = 0, kept_until_ms = 0 WHERE no = ?"
    tx.executemany(sql, [(number,) for number in unused])
    return bool(unused)


def release_row(tx: Tx, table_no: int, key: bytes) -> None:
    """Stop keeping a row's blobs merely because they were added recently."""
    tx.execute(
        "UPDATE meshnode_blobs SET kept_until_ms = 0"
        " WHERE no IN (SELECT blob_no FROM meshnode_blob_refs WHERE table_no = ? AND key = ?)",
        (table_no, key),
    )


def pin_unread(tx: Tx, table_no: int) -> None:
    """Let an adopted table's attachments outlast its events. Its file has only their descriptions."""
    found = tx.execute(
        "SELECT hash, size FROM meshnode_blobs"
        " WHERE no IN (SELECT blob_no FROM meshnode_blob_refs WHERE table_no = ? AND attachment)",
        (table_no,),
    )
    if pinned := {Blob(*each) for each in found}:
        key = f"{UNREAD_PIN}{table_no}"
        pinned.update(meta.read_records(tx, list[Blob], key).get(key, ()))
        meta.write(tx, key, msgspec.msgpack.encode(sorted(pinned)))


def unpin_unread(tx: Tx, table_no: int) -> None:
    """Undo `pin_unread`, once the table's rows have been read from its file again."""
    meta.remove(tx, f"{UNREAD_PIN}{table_no}")


def remove_abandoned(tx: Tx) -> bool:
    """Remove part of a blob that has no address and is not being uploaded. Return whether there was one.

    This is quicker to find than other garbage. An upload in progress has a nonzero `kept_until_ms`.
    """
    found = tx.execute("SELECT no FROM meshnode_blobs WHERE hash IS NULL AND NOT kept_until_ms LIMIT 1").fetchone()
    if found is not None:
        _remove_some(tx, found[0])
    return found is not None


def _remove_some(tx: Tx, number: int) -> None:
    """Delete a few chunks of a blob, to keep the transaction short, and the blob itself after the last."""
    removed = tx.execute(
        "DELETE FROM meshnode_blob_chunks WHERE rowid IN"
        " (SELECT rowid FROM meshnode_blob_chunks WHERE blob_no = ? LIMIT ?)",
        (number, CHUNKS_PER_STEP),
    ).rowcount
    if removed < CHUNKS_PER_STEP:
        holders.clear(tx, number)  # the record of which peers have it
        # Rows that waited for this blob become due to be examined again.
        tx.execute("UPDATE meshnode_waiting SET blob_no = NULL WHERE blob_no = ?", (number,))
        tx.execute("DELETE FROM meshnode_blobs WHERE no = ?", (number,))


def _unused(tx: Tx, now_ms: int) -> list[int]:
    """Return the numbers of the blobs that no event, row, conflict, pin or unsigned write needs."""
    unreferenced = tx.execute(_UNREFERENCED, (now_ms,)).fetchall()
    pinned = whole_files.pinned_blobs(tx) if unreferenced else set()
    unreferenced = [each for each in unreferenced if Blob(*each[1:3]) not in pinned]
    if not unreferenced:
        return []
    needed = ConflictNeeds(tx).attachments() | _unsigned_attachments(tx) | _unread_attachments(tx)
    if history_gaps.any_loss(tx):  # a row outlives its damaged event
        needed.update(_shown_attachments(tx))
    # A file that has not been read may have a row for an attachment that no event refers to yet.
    files = adopted_files.read_all(tx, released=True)
    has_unread_file = file_rows.is_scan_due(tx) or any(not file.state.is_being_captured for file in files)
    unused = []
    for number, hash_, size, kept_until_ms in unreferenced:
        # An upload sets this time, and the first event that refers to the blob clears it.
        # No row can refer to an unfinished upload, which has no hash.
        awaits_event = hash_ is not None and bool(kept_until_ms)
        if Blob(hash_, size) not in needed and not (awaits_event and has_unread_file):
            unused.append(number)
    return unused


def _unread_attachments(tx: Tx) -> set[Blob]:
    return {blob for pin in meta.read_records(tx, list[Blob], UNREAD_PIN).values() for blob in pin}


def _shown_attachments(tx: Tx) -> Iterator[Blob]:
    for _, table in queries.registered_tables(tx):
        if not isinstance(table, str):  # a string says why the table cannot be opened
            columns = ", ".join(map(quote, table.columns)) or "1"  # it may have only key columns
            for row in tx.execute(f"SELECT {columns} FROM {table.quoted} NOT INDEXED"):  # noqa: S608
                yield from blobs_in(row)


def _unsigned_attachments(tx: Tx) -> set[Blob]:
    rows = tx.execute("SELECT CAST(row AS BLOB) FROM meshnode_unsigned CROSS JOIN meshnode_base USING (table_no, key)")
    return {blob for (row,) in rows for blob in attachments_in(row)}
