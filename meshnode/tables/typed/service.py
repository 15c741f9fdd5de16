"""Operations that register tables and write rows."""

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from meshnode.api.json_values import validate_values
from meshnode.api.views.common import (
    ImportReport,
    PolicyView,
    Receipt,
    RowChange,
    TableView,
    Values,
    parse_class,
    parse_table,
    table_text,
)
from meshnode.api.views.schema import RemovedTableView
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.policy import PolicyChange, classify
from meshnode.engine.schema import alter, merge_rules
from meshnode.engine.schema.registry import TableSpec, is_type_name
from meshnode.errors import NotFoundError, RegistrationError, UsageError
from meshnode.runtime.engine import Engine
from meshnode.runtime.row_queries import type_warning
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.delivery import peers
from meshnode.store.delivery.backlog import backlog
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, removed_class
from meshnode.store.tables import catalog
from meshnode.store.tables.renames import latest_names
from meshnode.tables.typed.indexes import Indexes, set_indexes
from meshnode.tables.typed.queries import TableQueries
from meshnode.tables.typed.reinserts import marking_inserts
from meshnode.tables.typed.repeated_counts import write_transaction
from meshnode.tables.typed.row_writes import Intent, RequestedWrite, receipt_of, untyped_write
from meshnode.tables.typed.transaction_scope import TransactionScope
from meshnode.util.log_events import LogEvent, log_event
from meshnode.wire.stream_state import PATH

logger = logging.getLogger("meshnode.features.tables.service")  # logger names are stable

Prepare = Callable[[Context, Tx, Sequence[LocalChange]], Iterable[LocalChange]]
"""Turns the requested changes to one table into those that are signed."""


class TableService:
    def __init__(
        self,
        runtime: Runtime,
        queries: TableQueries,
        transactions: TransactionScope,
        policy: Callable[[], Awaitable[PolicyView]],
        prepare_import: Prepare,
    ) -> None:
        self._runtime = runtime
        self._queries = queries
        self._transactions = transactions
        self._policy = policy
        self._prepare_import = prepare_import

    async def add_table(
        self,
        table: str,
        key: Mapping[str, str],
        columns: Mapping[str, str],
        *,
        own_numbers: bool = False,
        table_class: str | None = None,
        renamed: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
    ) -> TableView:
        schema, name = parse_table(table)
        parsed_class = None if table_class is None else parse_class(table_class)
        rules = merge_rules.parse_rules(merge)
        spec = TableSpec(
            schema, name, dict(key), dict(columns), own_numbers, parsed_class, latest_names(renamed or {}), rules
        )
        linked = self._runtime.peers.linked

        def register(engine: Engine) -> bool:
            """Register the table, and return whether that changed the replication policy."""
            before = engine.context.policy_generation
            engine.register_table(spec, linked=linked)
            return engine.context.policy_generation != before

        text = table_text(schema, name)
        await self._check_new_types(text, {**key, **columns})
        # Without a key the table must exist already, and it may be in an adopted file.
        adopted = not key and await self._runtime.files.adopt_if_in_file(
            text, own_numbers=own_numbers, table_class=table_class
        )
        if adopted and rules:
            return await self.alter_table(text, merge=merge)
        if not adopted and await self._runtime.write(register):
            # `register` does not report whether fewer or more tables now replicate, so assume both.
            await self._runtime.peers.policy_changed(PolicyChange(narrowed=True, widened=True))
        return await self._changed_table(text)

    async def alter_table(
        self,
        table: str,
        *,
        add_columns: Mapping[str, str] | None = None,
        rename_columns: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
    ) -> TableView:
        schema, name = parse_table(table)
        added, renamed = dict(add_columns or {}), dict(rename_columns or {})
        rules = merge_rules.parse_rules(merge)
        if not (added or renamed or rules):
            raise UsageError("nothing to change: give a column to add or to rename, or a merge rule")
        await self._check_new_types(table_text(schema, name), added)

        def change(context: Context, tx: Tx) -> None:
            entry = context.tables.named(tx, schema, name)
            for old, new in renamed.items():
                alter.rename_column(context, tx, entry, old, new)
            for column, declared in added.items():
                alter.add_column(context, tx, entry, column, declared)
            if rules:
                merge_rules.declare(context, tx, schema, name, rules)
                # Publish the table's definition, with its new rules, in the same transaction.
                context.on_definitions(context, tx)

        await self._runtime.transact(change)
        return await self._changed_table(table_text(schema, name))

    async def set_indexes(self, name: tuple[str, str], indexes: Indexes) -> None:
        """Apply a table's declared indexes, without making the node rescan its tables for the schema change."""

        def change(context: Context, tx: Tx) -> None:
            before = catalog.version_now(tx)
            set_indexes(tx, context.env.sqlite, name, indexes)
            # `seen` is the schema as last checked. If it predates `before`, another change still needs a rescan.
            if catalog.version_now(tx) != before and (seen := catalog.read_seen(tx)) and seen.version == before:
                catalog.write_seen(tx, catalog.read_now(tx))  # no table has changed, so none needs a rescan

        await self._runtime.storage.transact(change)

    async def remove_table(self, table: str) -> RemovedTableView:
        # Frames staged for the table are discarded. The sessions of the `linked` peers restage their own.
        (schema, name), linked = parse_table(table), self._runtime.peers.linked

        def remove(context: Context, tx: Tx) -> tuple[list[str], PolicyChange]:
            entry = context.tables.named(tx, schema, name)
            return undelivered_warnings(context, tx, entry), alter.remove_table(context, tx, entry, linked=linked)

        warnings, change = await self._runtime.transact(remove)
        if change.any:
            await self._runtime.peers.policy_changed(change)
        return RemovedTableView(table=table_text(schema, name), warnings=warnings)

    async def _check_new_types(self, table: str, types: Mapping[str, str]) -> None:
        """Refuse to create a column whose type would turn text into numbers. One that exists only gets a warning."""
        warnings = {name: type_warning(name, declared) for name, declared in types.items() if is_type_name(declared)}
        if not any(warnings.values()):
            return
        sql = "SELECT name FROM pragma_table_info(?, 'main')"
        existing = await self._runtime.storage.read(lambda tx: {name for (name,) in tx.execute(sql, (table,))})
        for name, warning in warnings.items():
            if warning and name not in existing:
                raise RegistrationError(warning)

    async def _changed_table(self, text: str) -> TableView:
        view = next((view for view in await self._queries.tables() if view.table == text), None)
        if view is None:
            raise NotFoundError(f"table {text!r} was removed meanwhile")
        for warning in view.warnings:
            log_event(logger, logging.WARNING, LogEvent.COLUMN_TYPE, table=text, reason=warning)
        return view

    async def classify(self, table: str, table_class: str) -> PolicyView:
        (schema, name), wanted, linked = parse_table(table), parse_class(table_class), self._runtime.peers.linked

        def set_class(engine: Engine) -> PolicyChange:
            with engine.context.transaction() as tx:
                removed = removed_class(tx, engine.context.tables.named(tx, schema, name).no)
            if removed:  # only a removed table has a former class
                raise NotFoundError(f"table {table!r} was removed: add it again, with the class that it should have")
            return classify(engine.context, schema, name, wanted, linked=linked)

        change = await self._runtime.storage.write(set_class)
        if change.any:
            await self._runtime.peers.policy_changed(change)
        return await self._policy()

    async def put(self, table: str, key: Values, columns: Values, *, base: Values | None = None) -> Receipt:
        if base is not None:
            return await self.write_rows([untyped_write(table, Intent.PUT, key, columns, base)])
        return await self._put_rows(table, [RowChange(key=key, columns=columns)], marking_inserts)

    async def remove(self, table: str, key: Values) -> Receipt:
        self._transactions.check_outside()
        change = LocalChange(*parse_table(table), validate_values(key), None)
        return await self._write_changes(table, [change], marking_inserts)

    async def import_rows(self, table: str, rows: Sequence[RowChange]) -> ImportReport:
        await self._put_rows(table, rows, self._prepare_import)
        return ImportReport(rows=len(rows))

    async def write_rows(self, writes: Sequence[RequestedWrite]) -> Receipt:
        self._transactions.check_outside()  # raises inside a `transaction()` block
        tables = [table_text(each.schema, each.table) for each in writes]

        def write(context: Context, tx: Tx) -> Receipt:
            files = self._runtime.files
            return receipt_of(context, files, tables, write_transaction(context, tx, files, writes))

        return await self._runtime.transact(write, rows_of={(each.schema, each.table) for each in writes})

    async def _put_rows(self, table: str, rows: Sequence[RowChange], prepare: Prepare) -> Receipt:
        """Write the given columns of each row. Raises UsageError inside a `transaction()` block."""
        self._transactions.check_outside()
        schema, name = parse_table(table)
        changes = [LocalChange(schema, name, validate_values(row.key), validate_values(row.columns)) for row in rows]
        if not changes:
            raise UsageError("nothing to write: pass at least one row")
        return await self._write_changes(table, changes, prepare)

    async def _write_changes(self, table: str, changes: Sequence[LocalChange], prepare: Prepare) -> Receipt:
        """Sign changes to one table. `rows_of` allows a group commit, and skips unrelated adopted files."""

        def write(context: Context, tx: Tx) -> Receipt:
            files = self._runtime.files
            events = write_changes(context, tx, list(prepare(context, tx, changes)), extra_changes=files.sibling_writes)
            return receipt_of(context, files, [table], events)

        return await self._runtime.transact(write, rows_of={(each.schema, each.table) for each in changes})


def undelivered_warnings(context: Context, tx: Tx, entry: TableEntry) -> list[str]:
    """Return a warning for each active member that wants the table and has not acknowledged all of its events."""
    warnings, table = [], (entry.schema, entry.name)
    for member in named_sites(tx, context.membership.members()):
        is_peer = member.site != context.site and member.current
        if not (is_peer and peers.scope_of(tx, member.site).contains(*table)):
            continue
        if backlog(tx, member.site, PATH, lambda *each: each == table, context.env.wall_ms()).events_behind:
            warnings.append(
                f"{member.name} has not confirmed all changes to table {entry.text!r}; this device sends "
                "the rest only if the table is added again"
            )
    return warnings
