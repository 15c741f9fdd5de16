"""Sign this site's schema records, and store any member's within its quota (protocol §21)."""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshnode.errors import MalformedError
from meshnode.limits import MIB, SCHEMA_BYTES_PER_SIGNER, SCHEMA_RECORDS_PER_SIGNER
from meshnode.model.hlc import Hlc
from meshnode.model.schema_records import PSEUDO_SCHEMA, HistoryCut, SchemaBody, SchemaRecord, seal_schema_record
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context


def sign_and_store(context: Context, tx: Tx, body: SchemaBody, table: str) -> bool:
    """Date, sign and store a record. Return whether it was stored. `table` only labels a notice.

    Nothing is stored if the device has no key, or if the body is invalid or over a limit, which a notice reports.
    """
    if context.key is None:
        return False
    try:
        record = seal_schema_record(context.key, context.mesh_id, replace(body, issued=_next_issued(context, tx, body)))
    except MalformedError as error:
        context.record_notice(tx, "schema-limit", None, f"not published to other devices: {error}", table=table)
        return False
    return store_within_quota(context, tx, record)


def store_within_quota(context: Context, tx: Tx, record: SchemaRecord) -> bool:
    """Store a verified record, or record a notice if its signer's quota is full. Return whether it was stored."""
    usage = schema_records.usage_with(tx, record)
    if usage.records > SCHEMA_RECORDS_PER_SIGNER or usage.size > SCHEMA_BYTES_PER_SIGNER:
        limit = f"{SCHEMA_RECORDS_PER_SIGNER} table definitions and versions, or {SCHEMA_BYTES_PER_SIGNER // MIB} MiB"
        context.record_notice(tx, "schema-limit", record.signer, f"a device can publish at most {limit}")
        return False
    schema_records.insert(tx, record)
    return True


def _next_issued(context: Context, tx: Tx, body: SchemaBody) -> Hlc:
    """Return a reading above this site's earlier records. The HLC does not tick: captured writes may be older."""
    # Ordinary writes can publish pauses and the states of databases. They are ordered separately, or one write under a
    # wrong clock would date every later record in the future.
    is_pseudo = isinstance(body, HistoryCut) and body.schema == PSEUDO_SCHEMA
    last = schema_records.last_issued(tx, context.site, of_pseudo_tables=is_pseudo)
    return max(Hlc(last.physical, last.logical + 1), Hlc(context.env.wall_ms(), 0), context.clock)
