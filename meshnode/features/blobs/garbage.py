"""Remove the blobs that nothing refers to any more.

A blob without a hash is being uploaded, or is partly removed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshnode.model.blobs import Blob, attachments_in, blobs_in
from meshnode.store.blobs import holders
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, file_rows, queries, whole_files
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.store.tables.definition import quote

CHUNKS_PER_STEP: Final = 8
_WHILE_SHOWN: Final = 2**63 - 1  # the `kept_until_ms` of an attachment whose row has lost its event

_UNREFERENCED: Final = """
    SELECT no, hash, size, kept_until_ms FROM meshnode_blobs
    WHERE kept_until_ms <= ? AND NOT EXISTS (SELECT 1 FROM meshnode_blob_refs WHERE blob_no = meshnode_blobs.no)"""


def exists(tx: Tx, now_ms: int) -> bool:
    """Return whether `collect` has anything to do."""
    return _next_unused(tx, now_ms) is not None


def collect(tx: Tx, now_ms: int) -> bool:
    """Remove part of an unused blob. Return whether more may remain.

    The blob loses its address first, so that a new reference starts afresh instead of finding it partly removed.
    """
    number = _next_unused(tx, now_ms)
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


def keep_until_read(tx: Tx, table_no: int, now_ms: int) -> None:
    """Let a table's attachments outlast its events, until its file has been read again. The file has no content."""
    tx.execute(
        "UPDATE meshnode_blobs SET kept_until_ms = max(kept_until_ms, ?)"
        " WHERE no IN (SELECT blob_no FROM meshnode_blob_refs WHERE table_no = ? AND attachment)",
        (now_ms, table_no),
    )


def keep_shown(tx: Tx) -> None:
    """After damage to the log, keep the attachments that rows still show although no event refers to them."""
    if unreferenced := {Blob(hash_, size): no for no, hash_, size, _ in tx.execute(_UNREFERENCED, (_WHILE_SHOWN,))}:
        shown = {unreferenced[blob] for blob in _shown_attachments(tx) if blob in unreferenced}
        tx.executemany("UPDATE meshnode_blobs SET kept_until_ms = ? WHERE no = ?", [(_WHILE_SHOWN, no) for no in shown])


def release_unshown(tx: Tx) -> None:
    """Undo `keep_shown` for the attachments that no row shows any more."""
    if tx.execute("UPDATE meshnode_blobs SET kept_until_ms = 0 WHERE kept_until_ms = ?", (_WHILE_SHOWN,)).rowcount:
        keep_shown(tx)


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


def _next_unused(tx: Tx, now_ms: int) -> int | None:
    """Return the number of a blob that no event, conflict, pinned version or unsigned write needs, or None."""
    unreferenced = tx.execute(_UNREFERENCED, (now_ms,)).fetchall()
    for number, hash_, _, _ in unreferenced:
        if hash_ is None:  # an unfinished upload, to which nothing can refer
            return int(number)
    pinned = whole_files.pinned_blobs(tx) if unreferenced else set()
    unreferenced = [each for each in unreferenced if Blob(*each[1:3]) not in pinned]
    if not unreferenced:
        return None
    needed = ConflictNeeds(tx).attachments() | _unsigned_attachments(tx)
    # A file that has not been read may have a row for an attachment that no event refers to yet.
    files = adopted_files.read_all(tx, released=True)
    has_unread_file = file_rows.is_scan_due(tx) or any(not file.state.is_being_captured for file in files)
    for number, hash_, size, kept_until_ms in unreferenced:
        # An upload or `keep_until_read` sets this time, and the next event that refers to the blob clears it.
        awaits_event = bool(kept_until_ms)
        if Blob(hash_, size) not in needed and not (awaits_event and has_unread_file):
            return int(number)
    return None


def _shown_attachments(tx: Tx) -> Iterator[Blob]:
    for _, table in queries.registered_tables(tx):
        if not isinstance(table, str):  # a string says why the table cannot be opened
            columns = ", ".join(map(quote, table.columns)) or "1"  # it may have only key columns
            for row in tx.execute(f"SELECT {columns} FROM {table.quoted} NOT INDEXED"):  # noqa: S608
                yield from blobs_in(row)


def _unsigned_attachments(tx: Tx) -> set[Blob]:
    rows = tx.execute("SELECT CAST(row AS BLOB) FROM meshnode_unsigned CROSS JOIN meshnode_base USING (table_no, key)")
    return {blob for (row,) in rows for blob in attachments_in(row)}
