"""The engine facade: opens a node's database and runs one transaction per call (SSP/1 §12)."""

from collections.abc import Collection, Iterable, Sequence

from msgspec.structs import replace

from meshnode.codec import cbor
from meshnode.engine.apply import deferred_merges, materialize
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.conflicts import repeats
from meshnode.engine.core.context import Context, Hooks, commit_group
from meshnode.engine.core.environment import Environment
from meshnode.engine.core.signature_verification import VerificationResult, verify_untrusted
from meshnode.engine.core.writer_state import LoadMembership
from meshnode.engine.delivery.policy import NO_PEERS
from meshnode.engine.members import purge
from meshnode.engine.members.membership import load_membership
from meshnode.engine.schema import merge_rules, old_floats, registry, schema_changes
from meshnode.engine.schema.alter import claim, declare_renames
from meshnode.engine.schema.registry import TableSpec, adopt_rows
from meshnode.errors import REPAIR_ADVICE, StoreError
from meshnode.model.event import Event, KeyValue
from meshnode.model.hlc import Hlc
from meshnode.model.site import SiteKey, site_id_of
from meshnode.store.blobs import content
from meshnode.store.log import held
from meshnode.store.log.changes import EPOCH_BYTES, begin_epoch
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.sqlite.writer import Job
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import table_exists


class Engine:
    """The write operations on one node's database. Every method except `verify` runs on the writer thread."""

    def __init__(self, context: Context) -> None:
        self.context = context

    @classmethod
    def create(
        cls,
        database: Database,
        env: Environment,
        *,
        key: SiteKey,
        mesh_id: bytes,
        founder_public_key: bytes,
        incarnation: bytes,
        load: LoadMembership = load_membership,
    ) -> Engine:
        """Initialize a database for this site and mesh. Raises StoreError if it already belongs to a node."""
        with database.transaction() as tx:
            migrations.migrate(tx)
            if meta.read(tx, meta.SITE) is not None:
                raise StoreError(
                    f"the database {database.path} already belongs to a node: open that node's home, or use "
                    "a different database"
                )
            meta.write(tx, meta.MESH_ID, mesh_id)
            meta.write(tx, meta.FOUNDER, founder_public_key)
            meta.write(tx, meta.SITE, key.site)
            meta.write(tx, meta.INCARNATION, incarnation)
        return cls._start(database, env, key, load)

    @classmethod
    def open(
        cls, database: Database, env: Environment, key: SiteKey | None, *, load: LoadMembership = load_membership
    ) -> Engine:
        """Open a node's database, migrate its format, and check the replicated tables for schema changes.

        Raises StoreError if it is not a node's database or, where `key` is given, belongs to another site.
        """
        with database.transaction() as tx:
            if migrations.migrate(tx):
                repeats.join_all(tx)
            site, copy = meta.read(tx, meta.SITE), meta.read(tx, meta.PROJECTION)
            if copy is not None:
                raise StoreError(f"the database {database.path} is an attached app's copy, not a node's database")
            if site is None:  # inside the transaction, so that no empty tables are left behind
                raise StoreError(
                    f"the database {database.path} holds no node: check the setting `database`, or {REPAIR_ADVICE}"
                )
        if key is not None and site != site_id_of(key.public_key):
            raise StoreError(f"the database {database.path} belongs to another device, not to this home's key")
        return cls._start(database, env, key, load)

    @classmethod
    def _start(cls, database: Database, env: Environment, key: SiteKey | None, load: LoadMembership) -> Engine:
        """Build the engine. Its transactions check the tables again after a schema change, and update the manifest."""
        hooks = Hooks(registry.refresh, keep_manifest=True)
        context = Context(database, env, key, load, hooks)
        context.transact(lambda tx: _on_start(context, tx))
        return cls(context)

    def verify(self, events: Sequence[bytes]) -> list[VerificationResult]:
        """Verify the signatures of untrusted events. Thread-safe."""
        return verify_untrusted(events, self.context.snapshot)

    def write(self, changes: Sequence[LocalChange]) -> list[Event]:
        """Sign and apply local changes. They are durable when this returns."""
        return self.context.transact(lambda tx: write_changes(self.context, tx, changes))

    def run_group(self, first: Job, waiting: Iterable[Job]) -> None:
        commit_group(self.context, first, waiting)

    def register_table(self, spec: TableSpec, *, linked: Collection[bytes] = NO_PEERS) -> ReplicatedTable:
        """Create or check a table, register it, apply its held events and publish its existing rows.

        `linked` lists the connected peers, whose sessions restage their own frames if the table's class changes.
        """
        context = self.context

        def register(tx: Tx) -> ReplicatedTable:
            if spec.renamed and table_exists(tx, spec.text):  # renames need it registered as it is now
                registry.register(context, tx, replace(spec, key={}, columns={}), linked=linked)
            declare_renames(context, tx, spec)
            claim(context, tx, spec)  # takes over a table that was created from a member's definition
            registered = registry.register(context, tx, spec, linked=linked)
            merge_rules.declare(context, tx, spec.schema, spec.name, spec.merge)
            # Publish the definition in this transaction, so that it precedes the table's events.
            context.on_definitions(context, tx)
            return registered

        destination = context.transact(register)
        adopt_rows(self.context, spec.schema, spec.name)
        return destination

    def follow_schema(self) -> bool:
        """Run one step of updating rows after a membership or schema change (SSP/1 §13.6), or new content.

        Returns whether more may remain.
        """
        context = self.context
        more = context.transact(lambda tx: purge.step(context, tx) or schema_changes.step(context, tx))
        if not more and context.pending.untried_rows:  # skipped because triggers rolled back their batch too often
            more = context.transact(lambda tx: materialize.retry_skipped_rows(context, tx))
        if not more and context.pending.waiting_rows:  # what they wait for may have arrived
            more = context.transact(lambda tx: deferred_merges.step(context, tx))
        return more

    def set_horizon(self, schema_name: str, table: str, horizon: Hlc) -> None:
        """Make a table ignore further events that are older than `horizon` (protocol §5.5)."""
        context = self.context
        with context.transaction() as tx:
            context.tables.set_horizon(tx, context.tables.entry(tx, schema_name, table), horizon)

    def forget_row(self, schema_name: str, table: str, key: dict[str, KeyValue]) -> None:
        """Drop events of this row from now on."""
        context = self.context
        with context.transaction() as tx:
            entry = context.tables.entry(tx, schema_name, table)
            held.forget(tx, context.tables.number(tx, entry), cbor.encode(key))
            # Validation looks for forgotten rows only in tables with this cached flag.
            entry.forgotten = True

    def close(self) -> None:
        self.context.db.close()


def _on_start(context: Context, tx: Tx) -> None:
    """Do the work due at every start: begin a change feed epoch, drop interrupted uploads and check the tables."""
    begin_epoch(tx, context.env.random_bytes(EPOCH_BYTES))
    content.abandon_upload(tx)
    # Runs once after an upgrade from a release that ignored references to blobs.
    deferred_merges.index_old_events(context, tx)
    registry.refresh(context, tx)
    old_floats.convert_once(context, tx)
