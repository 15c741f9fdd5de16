"""Stop replicating a table on this device (profile §5.4).

A removed table is unregistered and made private. Peers' events are then acknowledged and dropped instead of being held
against their quota, and registering the table again requests them like any table that becomes shared.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.policy import PolicyChange, set_class
from meshnode.engine.schema.publishing import publish
from meshnode.errors import NotFoundError, RegistrationError
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import ColumnDefinition, TableDefinition
from meshnode.store.log import notices, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import removed_tables, shapes


def remove_table(context: Context, tx: Tx, entry: TableEntry, *, linked: Collection[bytes]) -> PolicyChange:
    """Unregister a table and tell the members. Its SQL table, row states and events are kept."""
    if entry.no is None or not entry.registered:
        raise NotFoundError(f"table {entry.text!r} is not registered")
    if entry.no in context.adopted:
        raise RegistrationError(
            f"table {entry.text!r} belongs to an adopted file: run `meshnode release FILE`, and then "
            "`meshnode adopt FILE --local TABLE` to sync only the other tables"
        )
    if entry.table_class is not TableClass.PRIVATE:
        publish(context, tx, replace(_last_definition(context, tx, entry, entry.no), removed=True))
    removed_tables.mark(tx, entry.no, entry.table_class)
    context.tables.unregister(tx, entry)
    context.schema.definitions.pop(entry.no, None)
    for kind in ("table-unusable", "schema-drift", "withheld"):
        notices.end(tx, kind, table=entry.text)
    return set_class(context, tx, entry, TableClass.PRIVATE, linked=linked)


def _last_definition(context: Context, tx: Tx, entry: TableEntry, table_no: int) -> TableDefinition:
    published = schema_records.definition_by(tx, context.site, entry.schema, entry.name)
    if published is not None:
        return published
    shape = shapes.read(tx, table_no)[0]  # the SQL table may already be dropped
    key = tuple(ColumnDefinition(name) for name, _ in (shape.key if shape else ()))
    return TableDefinition(entry.schema, entry.name, key, ())
