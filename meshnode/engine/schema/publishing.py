"""Sign and store this site's table definitions and version changes (profile §21).

A peer accepts them through `engine.members.membership.add_records`. `store.log.schema_records.raw_records` returns
their bytes.
"""

from __future__ import annotations

from msgspec import msgpack
from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.members.schema_ingest import store_within_quota
from meshnode.errors import MalformedError
from meshnode.model.hlc import Hlc
from meshnode.model.policy import TableClass
from meshnode.model.schema_codec import seal_schema_record
from meshnode.model.schema_records import SchemaBody, TableDefinition
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx


def publish(context: Context, tx: Tx, body: SchemaBody) -> bool:
    """Fill in `issued` and `raw`, then sign and store the body. Return whether it was stored.

    Nothing is stored if a definition is unchanged, if the device has no key, or if the body is invalid or over a
    limit, which is reported in a notice.
    """
    if context.key is None:
        return False
    table = ""
    try:
        if isinstance(body, TableDefinition):
            entry = context.tables.entry(tx, body.schema, body.table)
            table, body = entry.text, replace(body, raw=entry.table_class is TableClass.RAW)
            latest = schema_records.definition_by(tx, context.site, body.schema, body.table)
            if latest is not None and _is_same(latest, replace(body, issued=latest.issued)):
                return False
        record = seal_schema_record(context.key, context.mesh_id, replace(body, issued=_next_issued(context, tx)))
    except MalformedError as error:
        context.record_notice(tx, "schema-limit", None, f"not published to other devices: {error}", table=table)
        return False
    return store_within_quota(context, tx, record)


def _is_same(one: TableDefinition, other: TableDefinition) -> bool:
    return one == other and msgpack.encode(one) == msgpack.encode(other)  # the defaults 1 and 1.0 differ


def _next_issued(context: Context, tx: Tx) -> Hlc:
    """Return a reading above this site's earlier records. The HLC does not tick: captured writes may be older."""
    last = schema_records.last_issued(tx, context.site)
    return max(Hlc(last.physical, last.logical + 1), Hlc(context.env.wall_ms(), 0), context.clock)
