"""Queries that remove the traces of a row erased with `forget`, and track the file cleanup still due (profile §5.7)."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Final

from meshnode.codec import cbor
from meshnode.errors import ProtocolError
from meshnode.store.delivery.outbound_stream import Stream, unpack_items
from meshnode.store.delivery.resend_queue import EVENT, kind_of
from meshnode.store.log import changes
from meshnode.store.log.notices import OTHER_TABLES
from meshnode.store.sqlite import meta, stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frame_decoder import decode_events_untrusted
from meshnode.wire.frames import FEATURE_DEFLATE, BatchFrame

_DEFLATED: Final = cbor.encode("deflated")
BLANKED = "(removed: a row was forgotten)"

REWRITE: Final = "rewrite"  # rewrite the file, then empty the WAL
EMPTY_WAL: Final = "empty the WAL"  # deleted data remains only in pages that a checkpoint will overwrite

_ERASURE: Final = "erasure"


def erasure_due(tx: Tx) -> str | None:
    """Return the next erasure step: `REWRITE`, `EMPTY_WAL` or None."""
    due: str | None = meta.read(tx, _ERASURE)
    return due


def record_erasure(tx: Tx, due: str) -> None:
    meta.write(tx, _ERASURE, due)


def erasure_done(tx: Tx) -> None:
    meta.remove(tx, _ERASURE)


def events_about(tx: Tx, table_no: int, key_bytes: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield `(position, site number, state, bytes)` of events containing the key bytes, with false positives."""
    found = tx.execute(
        "SELECT position, site_no, state, event FROM meshnode_log WHERE table_no = ? AND instr(event, ?) > 0",
        (table_no, key_bytes),
    )
    for position, site_no, state, stored in found:
        yield position, site_no, state, stored_events.load(tx, stored)


def remove_file_conflicts(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    """Delete an adopted file's conflicts that have the row's values: its own, and those of rows that it displaced."""
    sql = "DELETE FROM meshnode_file_conflicts WHERE table_no = ? AND (key = ? OR instr(detail, ?))"
    tx.execute(sql, (table_no, key_bytes, key_bytes))


def streams_in_flight(tx: Tx, positions: Container[int], key_bytes: bytes) -> list[Stream]:
    """Return the streams with a frame in flight that carries one of these positions or contains the key bytes."""
    found = tx.execute(
        "SELECT s.site, f.site_no, f.path, f.items, instr(f.frame, ?) > 0,"
        " CASE WHEN instr(f.frame, ?) > 0 THEN f.frame END"
        " FROM meshnode_staged AS f JOIN meshnode_sites AS s ON s.no = f.site_no",
        (key_bytes, _DEFLATED),
    )
    streams = {}  # SQL cannot search a compressed frame, so the query returns those whole
    for site, site_no, path, packed, has_key, deflated in found:
        stream = Stream(site, site_no, path)
        items = unpack_items(stream, packed)
        has_position = kind_of(items) == EVENT and any(each in positions for each in items.positions)
        if has_key or has_position or (deflated is not None and _deflated_contains(deflated, key_bytes)):
            streams[stream.key] = stream
    return list(streams.values())


def _deflated_contains(frame: bytes, key_bytes: bytes) -> bool:
    try:
        batch = decode_events_untrusted(frame, frozenset({FEATURE_DEFLATE}))
    except ProtocolError:
        return True  # an unreadable frame may contain the key
    return isinstance(batch, BatchFrame) and any(key_bytes in event for event in batch.events)


def remove_changes(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    candidates = tx.execute(
        "SELECT seq, change FROM meshnode_changes WHERE table_no = ? AND instr(change, ?) > 0", (table_no, key_bytes)
    )
    # `instr` also matches entries that merely contain the key's bytes.
    of_row = [(seq,) for seq, change in candidates if changes.unpack(change).key_bytes == key_bytes]
    tx.executemany("DELETE FROM meshnode_changes WHERE seq = ?", of_row)


def blank_notices(tx: Tx, table: str, words: Sequence[str]) -> None:
    """Blank the text of the table's notices, and of notices about no single table that contain any of `words`."""
    candidates = tx.execute(
        "SELECT no, kind, table_name, sample FROM meshnode_notices WHERE table_name IN (?, ?, '')",
        (table, OTHER_TABLES),
    )
    updates = [
        (BLANKED, no)
        for no, kind, name, sample in candidates
        # A notice about the table itself does not normally mention a row.
        if (name == table and kind != "table-unusable") or any(word in sample for word in words)
    ]
    tx.executemany("UPDATE meshnode_notices SET sample = ? WHERE no = ?", updates)
