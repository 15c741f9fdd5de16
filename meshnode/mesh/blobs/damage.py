"""Recover from damaged blobs: drop the bad chunks, and get them back from a row or from a peer."""

from typing import Final

from meshnode.engine.core.context import Context
from meshnode.model.blobs import Blob, LargeValue, content_of
from meshnode.store.blobs import content, references
from meshnode.store.blobs.content import StoredBlob
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries
from meshnode.store.tables.queries import visible_rows

DAMAGED: Final = "blob-damaged"


def discard_damaged(context: Context, tx: Tx, blob: Blob) -> None:
    """Verify a whole blob, and mark its bad chunks as missing."""
    stored = content.find(tx, blob)
    if stored is not None and (damaged := content.damaged_chunks(tx, stored)):
        content.drop_chunks(tx, stored, damaged)
        text = f"blob {blob.hash.hex()[:16]} was damaged on this device, and is restored from its row or another device"
        context.record_notice(tx, DAMAGED, None, text)
        refill_from_rows(context, tx, stored)


def refill_from_rows(context: Context, tx: Tx, stored: StoredBlob) -> None:
    """Store a missing large value again if a table still shows it, since that may be the only copy in the mesh."""
    for table_no, key_bytes in references.rows(tx, stored.no):
        table = context.destination(tx, context.tables.numbered(tx, table_no))
        key = queries.key_of(key_bytes)
        # This device lacks the table, or the event's key does not fit its primary key.
        if table is None or not table.resolves(key):
            continue
        for value in next(visible_rows(tx, table, [[key[column.name] for column in table.key]], table.columns)):
            if isinstance(value, str | bytes) and LargeValue.of(value).blob == stored.blob:
                content.put(tx, stored.blob, content_of(value))
                return
