"""Keep this device's tables and its published definitions up to date (protocol §21).

An *exchange* applies the members' table definitions and publishes ours, in one transaction. It runs whenever a
definition, a table, the policy or the membership changes.
"""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from meshnode.engine.core import ancestry_periods
from meshnode.engine.core.context import Context
from meshnode.engine.members.history_cuts import announce_unmeasured_gaps
from meshnode.engine.schema import merge_rules, schema_changes
from meshnode.engine.schema.publishing import publish
from meshnode.errors import CorruptStateError, MeshError
from meshnode.home.app_home import DATABASE, OWN_DATABASE
from meshnode.home.config import Config
from meshnode.runtime.runtime import Runtime
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import catalog, origins
from meshnode.store.tables.origins import Origin
from meshnode.tables.definitions.follow import DefinitionFollower, Sources, definition_of, read_sources
from meshnode.util.supervisor import log_failure, report_success


class DefinitionService:
    """Runs the exchange.

    Its *inputs* are the versions of everything that it depends on. `_handled_inputs` has those of the last exchange,
    and is None before the first and after a failure.
    """

    def __init__(self, runtime: Runtime, config: Callable[[], Config]) -> None:
        self._runtime = runtime
        self._config = config
        self._handled_inputs: tuple[object, ...] | None = None

    def attach(self) -> None:
        """Also run the exchange in each transaction that registers a table or stores a peer's definition.

        A table then exists before its definition is acknowledged, and a definition precedes the table's events.
        """
        self._handled_inputs = None
        self._runtime.storage.engine.context.on_definitions = self._exchange

    async def update(self) -> None:
        """Finish the exchange unless it is current. A failure is logged, and `follow` retries it."""
        try:
            await self._update()
        except MeshError as error:
            log_failure("exchanging table definitions", error)

    async def follow(self) -> None:
        while True:
            seen = self._known_inputs()
            await self._update()
            report_success()
            await self._runtime.storage.changed.until(partial(self._is_outdated, seen))

    async def _update(self) -> None:
        storage = self._runtime.storage
        try:
            while self._handled_inputs != self._inputs(await storage.read(catalog.version_now)):
                self._handled_inputs = await storage.transact(self._step)
                self._runtime.peers.log_grew()
        except Exception:
            self._handled_inputs = None
            raise

    def _is_outdated(self, seen: tuple[object, ...]) -> bool:
        return self._handled_inputs is None or self._known_inputs() != seen

    def _known_inputs(self) -> tuple[object, ...]:
        """Return the inputs as the writer last saw them, without a query."""
        return self._inputs(self._runtime.storage.engine.context.schema.version)

    def _inputs(self, schema_version: int) -> tuple[object, ...]:
        """Return the versions of the schema, policy and membership, and the setting, that an exchange depends on."""
        context = self._runtime.storage.engine.context
        return schema_version, context.policy_generation, context.generation, self._config().auto_create_tables

    def _step(self, context: Context, tx: Tx) -> tuple[object, ...]:
        """Run the exchange, and return the inputs that it has handled."""
        inputs = self._inputs(catalog.version_now(tx))
        self._exchange(context, tx)
        return inputs

    def _exchange(self, context: Context, tx: Tx) -> None:
        """Run one bounded step. If it leaves work, it has changed the schema, which causes another step."""
        # A file name that the node did not choose means that the store is in an application's database.
        shared_file = OWN_DATABASE.fullmatch(self._runtime.home.config.database or DATABASE) is None
        try:
            exchange(context, tx, create=self._config().auto_create_tables, shared_file=shared_file)
        except CorruptStateError as error:  # a damaged definition must not stop events
            context.record_notice(tx, "unreadable-state", None, str(error))


def exchange(context: Context, tx: Tx, *, create: bool, shared_file: bool) -> None:
    """Apply the members' definitions if `create` is set, then publish this device's."""
    before, sources = origins.read(tx), read_sources(context, tx)
    known = dict(before)
    schema_changes.learn_published_renames(context, tx)
    if create:
        DefinitionFollower(context, tx, known, shared_file=shared_file).follow(sources)
    merge_rules.learn_published(context, tx)
    if context.membership.retired(context.site) is None:
        # Tell the members from when this device's events say which writes it had seen.
        ancestry_periods.announce(context, tx)
        _publish_tables(context, tx, sources, known)
    if known != before:
        origins.write(tx, known)


def _publish_tables(context: Context, tx: Tx, sources: Sources, known: dict[int, Origin]) -> None:
    """Publish each table's definition, and note its columns in `known`, so that a dropped one is not added again."""
    for entry in context.tables.registered(tx):
        # Tell the members if part of the table's history was lost to damage, or dropped by an older release.
        announce_unmeasured_gaps(context, tx, entry)
        table = context.destination(tx, entry)
        if table is None:
            continue
        if table.no in context.adopted:
            # Adoption publishes this definition. Publishing it again picks up a change of the table's class.
            latest = schema_records.definition_by(tx, context.site, entry.schema, entry.name)
            if latest is not None:
                publish(context, tx, latest)
            continue
        origin = known.get(table.no, Origin())
        known[table.no] = replace(origin, columns=origin.columns.union(table.columns))
        # The copy of another device's adopted table must not look like a table that was added by hand. Only adoption
        # gives a table a token column.
        is_copy = origin.automatic and all(each.file for each in sources.get((entry.schema, entry.name), ()))
        if not (is_copy or table.has_token):
            publish(context, tx, definition_of(tx, entry, table))
