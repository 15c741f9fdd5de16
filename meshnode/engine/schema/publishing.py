"""Sign and store this site's table definitions and version changes (protocol §21).

A peer accepts them through `engine.members.membership.add_records`. `store.log.schema_records.raw_records` returns
their bytes.
"""

from msgspec import msgpack
from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.engine.schema.merge_rules import with_rules
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import SchemaBody, TableDefinition
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx


def publish(context: Context, tx: Tx, body: SchemaBody) -> bool:
    """Sign and store the body, unless it is an unchanged definition. Return whether it was stored."""
    if not isinstance(body, TableDefinition):
        return sign_and_store(context, tx, body, "")  # no table to name in a notice
    entry = context.tables.entry(tx, body.schema, body.table)
    # A published definition also carries the columns' merge rules, and whether the table's class is raw.
    body = replace(with_rules(context, tx, entry, body), raw=entry.table_class is TableClass.RAW)
    latest = schema_records.definition_by(tx, context.site, body.schema, body.table)
    # Compare everything but the date.
    if latest is not None and _is_same(latest, replace(body, issued=latest.issued)):
        return False
    return sign_and_store(context, tx, body, entry.text)


def _is_same(one: TableDefinition, other: TableDefinition) -> bool:
    return one == other and msgpack.encode(one) == msgpack.encode(other)  # the defaults 1 and 1.0 differ
