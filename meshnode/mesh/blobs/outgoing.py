"""Decide which blobs a peer may receive, and which it may still lack. A blob follows the events that refer to it."""

from collections.abc import Sequence
from typing import NamedTuple

from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.mesh.blobs.wanted import RowNeeds, needed_blobs, replicated_tables, wanted_blobs
from meshnode.model.blobs import Blob
from meshnode.model.hlc import Hlc
from meshnode.store.blobs import content, references, waiting_rows
from meshnode.store.blobs.content import Problem, StoredBlob
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.sqlite.u64 import from_sql
from meshnode.store.tables.pending_rows import RowId
from meshnode.wire.blob_frames import Holding


class Outgoing(NamedTuple):
    stored: StoredBlob
    position: int  # of the newest such event that refers to it
    author_no: int  # of that event
    table_no: int


def servable(tx: Tx, blob: Blob, allowed: TableFilter) -> StoredBlob | None:
    """Return a blob if it is complete and an event that the filter allows refers to it, or None."""
    stored = content.find(tx, blob)
    if stored is None or stored.missing:
        return None
    found = references.to_blob(tx, stored.no)
    return stored if any(allowed.allows_content(each.table_no, each.hlc, each.position) for each in found) else None


def holdings(tx: Tx, blobs: Sequence[Blob], allowed: TableFilter) -> bytes:
    """Return one byte of `Holding` flags per blob, to tell a peer whether this node can serve it or still needs it.

    While a row lacks content, all its blobs count as needed, or the peer could drop one that a conflict needs.
    """
    numbers = {blob: stored.no for blob in blobs if (stored := content.find(tx, blob))}
    needed = {each.blob for each in needed_blobs(tx, list(numbers.values()))}
    if lacking := _rows_lacking_content(tx):
        needed.update(blob for blob, no in numbers.items() if not lacking.isdisjoint(references.rows(tx, no)))

    def holding(blob: Blob) -> Holding:
        serves = Holding.SERVES if servable(tx, blob, allowed) else Holding.NONE
        return serves | Holding.NEEDS if blob in needed else serves

    return bytes(map(holding, blobs))


def _rows_lacking_content(tx: Tx) -> set[RowId]:
    tables = {each.no for each in replicated_tables(tx) if each.registered and each.no is not None}
    rows = {RowId(table_no, key) for table_no in tables for key in waiting_rows.keys(tx, table_no)}
    conflicts = {row: blobs for row, blobs in RowNeeds(tx).of_conflicts.items() if row.table_no in tables}
    # No member has a LOST blob, so a conflict no longer waits for it.
    lacking = {each.blob for each in wanted_blobs(tx) if each.problem is not Problem.LOST} if conflicts else set()
    return rows | {row for row, blobs in conflicts.items() if not lacking.isdisjoint(blobs)}


def unconfirmed(tx: Tx, site_no: int | None, offered: PeerFilter, now_ms: int) -> list[Outgoing]:
    """Return the blobs that a peer may receive and is not known to have, oldest first.

    `site_no` is the peer's number, or None to assume that it has no blobs. `offered` is its table scope. Each result
    names the last event in the log that refers to the blob and that the peer may receive.
    """
    if not references.exist(tx):
        return []
    allowed, by_number = TableFilter.read(tx, offered, now_ms), {}
    rows = tx.execute(
        "SELECT no, hash, size, position, log.site_no, log.table_no, physical, logical FROM meshnode_blobs"
        " CROSS JOIN meshnode_blob_refs ON blob_no = no CROSS JOIN meshnode_log AS log USING (position)"
        " WHERE NOT missing AND NOT EXISTS (SELECT 1 FROM meshnode_blob_holders AS holder"
        "  WHERE blob_no = no AND holder.site_no = ?)"
        " ORDER BY position",
        (site_no,),
    )
    for no, hash_, size, position, author_no, table_no, physical, logical in rows:
        if allowed.allows_content(table_no, Hlc(from_sql(physical), from_sql(logical)), position):
            by_number[no] = Outgoing(StoredBlob(no, Blob(hash_, size), 0, Problem.NONE), position, author_no, table_no)
    return list(by_number.values())


def count_unconfirmed(tx: Tx, site: bytes, offered: PeerFilter, now_ms: int) -> int:
    """Count the blobs that a peer has yet to confirm."""
    if not references.exist(tx):
        return 0
    return len(unconfirmed(tx, SiteNumbers().find(tx, site), offered, now_ms))
