"""Verify and store the schema records that arrive from peers (profile §21)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from meshnode.codec.cose import check_envelope
from meshnode.codec.digest import blake3_256
from meshnode.engine.core.schema_signing import store_within_quota
from meshnode.engine.members.history_cuts import record_cut
from meshnode.errors import EnvelopeError
from meshnode.model.schema_records import (
    HistoryCut,
    TableDefinition,
    parse_schema_record_untrusted,
    split_schema_record_untrusted,
)
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context


def add_schema_records_untrusted(
    context: Context, tx: Tx, records: Iterable[bytes], *, peer: bytes | None
) -> tuple[int, int]:
    """Store the valid records that are new. Return how many were stored and how many were dropped.

    The peer is never asked to retry a record. An unknown signer's records are dropped, and arrive again when this node
    requests that signer's events.
    """
    added = dropped = 0
    for data in records:
        if schema_records.is_stored(tx, blake3_256(data)):
            continue
        try:
            envelope = split_schema_record_untrusted(data)
            check_envelope(envelope, external_aad=context.mesh_id, key_of=context.membership.key_of)
            record = parse_schema_record_untrusted(envelope, data)
        except EnvelopeError as error:
            context.record_notice(tx, error.reason, peer, str(error))
            dropped += 1
            continue
        if schema_records.is_superseded(tx, record):
            continue
        if not store_within_quota(context, tx, record):
            dropped += 1
            continue
        added += 1
        if isinstance(record.body, TableDefinition) and any(column.former_names for column in record.body.columns):
            context.schema.changed = context.pending.schema_update = True  # the next job learns the renames
        # Without a peer, a repair is only restoring old records.
        if isinstance(record.body, HistoryCut) and peer is not None:
            record_cut(context, tx, record.signer, record.body)
    if added:
        # Adopted files watch the counter, and the hook applies the members' definitions to this device's tables.
        context.schema_records_added += added
        context.on_definitions(context, tx)
    return added, dropped
