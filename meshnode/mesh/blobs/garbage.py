"""Remove the blobs that nothing refers to any more.

A blob without a hash is being uploaded, or is partly removed. One with a hash and a `kept_until_ms` is an attachment.
A local row may refer to it, so `collect` leaves it to `settle_attachments`, which follows a search of the rows.
"""

from collections.abc import Container, Iterator
from typing import Final, NamedTuple

import msgspec

from meshnode.limits import UNUSED_ATTACHMENT_MS
from meshnode.model.blobs import Blob, attachments_in, blobs_in
from meshnode.store.blobs import content, holders
from meshnode.store.blobs.references import EXPIRED_ATTACHMENT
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


class _Unused(NamedTuple):
    no: int
    blob: Blob
    is_attachment: bool


def exists(tx: Tx, now_ms: int) -> bool:
    """Return whether `collect` has anything to do."""
    return any(not each.is_attachment for each in _unused(tx, now_ms))


def has_attachments(tx: Tx) -> bool:
    return tx.execute("SELECT 1 FROM meshnode_blobs WHERE kept_until_ms LIMIT 1").fetchone() is not None


def unused_attachments(tx: Tx, now_ms: int) -> set[Blob]:
    """Return the attachments that only a local row could still need."""
    return {each.blob for each in _unused(tx, now_ms) if each.is_attachment}


def settle_attachments(
    tx: Tx, expired_ms: int, now_ms: int, *, needed: Container[Blob], unneeded: Container[Blob]
) -> None:
    """Keep the attachments that rows need for another day, and hand those that are still unused to `collect`."""
    for each in _unused(tx, expired_ms):
        if each.blob in needed:
            content.keep_until(tx, each.no, now_ms + UNUSED_ATTACHMENT_MS)
        elif each.blob in unneeded:
            _remove_address(tx, each.no)


def collect(tx: Tx, now_ms: int) -> bool:
    """Find the unused blobs, or remove a few chunks of one that was found earlier. Return whether more may remain.

    They lose their addresses first, so that a new reference starts afresh instead of finding one partly removed.
    """
    if remove_abandoned(tx):
        return True
    unused = [each.no for each in _unused(tx, now_ms) if not each.is_attachment]
    for number in unused:
        _remove_address(tx, number)
    return bool(unused)


def release_row(tx: Tx, table_no: int, key: bytes, in_other_rows: Container[Blob]) -> None:
    """Let `collect` remove the blobs that only this row has, as soon as its events are gone."""
    found = tx.execute(
        "SELECT no, hash, size FROM meshnode_blobs"
        " WHERE no IN (SELECT blob_no FROM meshnode_blob_refs WHERE table_no = ? AND key = ?) AND NOT EXISTS"
        " (SELECT 1 FROM meshnode_blob_refs WHERE blob_no = meshnode_blobs.no AND (table_no, key) <> (?, ?))",
        (table_no, key, table_no, key),
    )
    for number, hash_, size in found.fetchall():
        if Blob(hash_, size) not in in_other_rows:
            content.keep_until(tx, number, 0)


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


def _remove_address(tx: Tx, number: int) -> None:
    tx.execute("UPDATE meshnode_blobs SET hash = NULL, missing = 0, kept_until_ms = 0 WHERE no = ?", (number,))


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


def _unused(tx: Tx, now_ms: int) -> list[_Unused]:
    """Return the blobs that no event, row, conflict, pin or unsigned write needs."""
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
        # No row can refer to an unfinished upload, which has no hash.
        is_attachment = hash_ is not None and bool(kept_until_ms)
        awaits_event = is_attachment and kept_until_ms != EXPIRED_ATTACHMENT
        if Blob(hash_, size) not in needed and not (awaits_event and has_unread_file):
            unused.append(_Unused(number, Blob(hash_, size), is_attachment))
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
