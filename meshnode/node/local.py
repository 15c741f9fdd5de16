"""A node's store without its network: what verbs that write use, and what a running node is built on."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import TypeVar

import msgspec

from meshnode.api.interface import LEAVE_S
from meshnode.api.json_values import validate_values
from meshnode.api.views.clock import ClockRepair, ClockStatus
from meshnode.api.views.common import (
    CheckReport,
    ForgetReport,
    HistoryRequest,
    IdentityView,
    ImportReport,
    PolicyView,
    Receipt,
    RetentionReport,
    RowChange,
    TableView,
    Values,
    parse_class,
    parse_table,
    table_text,
)
from meshnode.api.views.doctor import DoctorView
from meshnode.api.views.members import LeaveView, RecordView
from meshnode.api.views.reconcile import VerifyProgress, VerifyReport
from meshnode.api.views.replication import SyncRequest
from meshnode.engine.apply.local_writes import LocalChange, write_changes
from meshnode.engine.delivery import incarnation as delivery_incarnation
from meshnode.engine.delivery.policy import PolicyChange, apply_policy, classify
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.apps.service import ProjectionOperations
from meshnode.features.bundles.service import BundleOperations
from meshnode.features.clock.service import read_clock, repair_clock
from meshnode.features.conflicts.service import ConflictOperations
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.identity.renewal import finish_renewal
from meshnode.features.members import administration
from meshnode.features.members.retirement_acks import await_acknowledgements
from meshnode.features.pairing.service import PairingOperations
from meshnode.features.replication import sync_status
from meshnode.features.retention import eviction, maintenance
from meshnode.features.retention.erasure import forget, unforget
from meshnode.features.settings.service import ConfigOperations
from meshnode.features.status.discovery_report import DiscoveryOperations
from meshnode.features.status.notice_acknowledgement import NoticeOperations
from meshnode.features.tables.row_writes import Write, receipt_of, write_rows
from meshnode.features.tables.transaction_scope import TransactionOperations
from meshnode.home.config import Config, policy_of
from meshnode.home.database_file import database_of
from meshnode.home.directory import INCARNATION_BYTES, Home
from meshnode.home.move_marker import check_not_moved, clear_move_marker
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import Storage, wall_ms

T = TypeVar("T")


class LocalNode(
    TransactionOperations,
    ProjectionOperations,
    PairingOperations,
    ConfigOperations,
    DiscoveryOperations,
    ConflictOperations,
    NoticeOperations,
    BundleOperations,
):
    """Implements `api.interface.Operations` over the store alone."""

    # --- asking

    async def doctor(self, checks: Sequence[str] = ()) -> DoctorView:
        """What is wrong, and what to do about it."""
        from meshnode.features.doctor.checks import diagnose  # it looks at the network, which most verbs do not

        return await diagnose(await self._diagnostic_context(), checks)

    async def request_sync(self, peer: str | None = None, *, table: str | None = None) -> SyncRequest:
        """Ask, durably, and start a cycle where a node runs."""
        named = None if table is None else parse_table(table)
        members = [each for each in await self.storage.read(lambda tx: self._others(tx, peer)) if each.cutoff is None]
        linked = self._linked()
        asked = await self.storage.write(
            lambda engine: sync_status.request_from_members(engine.context, members, named, linked)
        )
        await self._wake([each.site for each in members])
        return SyncRequest(asked=asked)

    async def verify(
        self,
        peer: str,
        *,
        table: str | None = None,
        repair: bool = False,
        tell: Callable[[VerifyProgress], None] | None = None,
    ) -> VerifyReport:
        """Only a running node has links to compare over."""
        raise NotFoundError("no node runs here: start it with `meshnode up`")

    async def check(self, *, repair: bool = False) -> CheckReport:
        """Recompute everything from the log; mend what differs where asked to."""
        if not repair:
            return await super().check()
        from meshnode.features.integrity.service import check_and_repair  # of no use to most verbs

        report = await check_and_repair(self.storage, self._membership, self._reconnect)
        await self._ask()
        return report

    # --- writing

    async def add_table(
        self,
        table: str,
        key: Mapping[str, str],
        columns: Mapping[str, str],
        *,
        own_numbers: bool = False,
        table_class: str | None = None,
    ) -> TableView:
        """Create and register a table, or register one that exists."""
        schema, name = parse_table(table)
        wanted = None if table_class is None else parse_class(table_class)
        spec = TableSpec(schema, name, dict(key), dict(columns), own_numbers, wanted)
        linked = self._linked()

        def register(engine: Engine) -> bool:
            before = engine.context.policy_generation
            engine.register_table(spec, linked=linked)
            return engine.context.policy_generation != before

        if await self._write(register):
            await self._policy_changed(PolicyChange(narrowed=True, widened=True))
        text = table_text(schema, name)
        return next(view for view in await self.tables() if view.table == text)

    async def adopt(self, *tables: str, own_numbers: bool = False, table_class: str | None = None) -> list[str]:
        """Make tables of the node's own database sync whoever writes them by SQL, or all that it has; their names.

        What they hold is signed soon after. Raises RegistrationError, with nothing changed, where one cannot be.
        """
        from meshnode.features.adoption.capture_task import adoptable_tables  # of no use to most verbs

        wanted, linked = None if table_class is None else parse_class(table_class), self._linked()
        named = await adoptable_tables(self.storage, tables, own_numbers=own_numbers)
        specs = [TableSpec(*name, own_numbers=own_numbers, table_class=wanted) for name in named]
        await self._write(lambda engine: engine.adopt_tables(specs, linked=linked))
        if wanted is not None:
            await self._policy_changed(PolicyChange(narrowed=True, widened=True))
        return [table_text(*name) for name in named]

    async def classify(self, table: str, table_class: str) -> PolicyView:
        """Say what a table is to the mesh."""
        (schema, name), wanted, linked = parse_table(table), parse_class(table_class), self._linked()
        await self._policy_changed(
            await self.storage.write(lambda engine: classify(engine.context, schema, name, wanted, linked=linked))
        )
        return await self.policy()

    async def put(self, table: str, key: Values, columns: Values) -> Receipt:
        """Write these columns of one row."""
        return await self._author(table, [RowChange(key=key, columns=columns)])

    async def remove(self, table: str, key: Values) -> Receipt:
        """Delete one row."""
        self.refuse_in_transaction()
        schema, name = parse_table(table)
        return await self._author_changes(table, [LocalChange(schema, name, validate_values(key), None)])

    async def import_rows(self, table: str, rows: Sequence[RowChange]) -> ImportReport:
        """Write these rows in one transaction: all of them, or none and an error."""
        await self._author(table, rows)
        return ImportReport(rows=len(rows))

    async def write_rows(self, writes: Sequence[Write]) -> Receipt:
        """Write them together, or none and an error."""
        self.refuse_in_transaction()
        tables = [table_text(each.schema, each.table) for each in writes]

        def write(engine: Engine) -> Receipt:
            context = engine.context
            return context.transact(lambda tx: receipt_of(context, tables, write_rows(context, tx, writes)))

        return await self._write(write, joinable=True)

    # --- retention

    async def evict(self, table: str, *, before_ms: int, everything: bool = False) -> RetentionReport:
        """Set the table's horizon, then reclaim what is below it."""
        heard = self._heard()
        return await maintenance.evict(
            self.storage, lambda tx: self._mesh(tx, heard), table, before_ms, everything=everything
        )

    async def rehydrate(self, table: str) -> HistoryRequest:
        """Drop the horizon and ask for the history."""
        schema, name = parse_table(table)
        asked = await self._write(lambda engine: eviction.rehydrate(engine.context, schema, name))
        await self._ask()
        return HistoryRequest(table=table_text(schema, name), asked=asked)

    async def compact(self, table: str | None = None) -> RetentionReport:
        """Take out what no row can need any more."""
        return await maintenance.compact(self.storage, table)

    async def forget(self, table: str, key: Values, *, undo: bool = False) -> ForgetReport:
        """Forget one row on this device, or take it again."""
        schema, name = parse_table(table)
        checked, text = validate_values(key), table_text(schema, name)
        if not undo:
            events = await self._write(lambda engine: forget(engine.context, schema, name, checked))
            return ForgetReport(table=text, events=events)
        asked = await self._write(lambda engine: unforget(engine.context, schema, name, checked))
        await self._ask()
        return ForgetReport(table=text, undone=True, asked=asked)

    async def resume(self) -> IdentityView:
        """This copy is the device."""
        incarnation = secrets.token_bytes(INCARNATION_BYTES)
        asked = await self.storage.write(lambda engine: delivery_incarnation.resume(engine.context, incarnation))
        await asyncio.to_thread(self.home.write_incarnation, incarnation)
        clear_move_marker(self.home)
        await self._resumed()
        status = await self.status()
        return IdentityView(
            site=status.site, short=status.short, name=status.name, publishing=status.publishing, asked=asked
        )

    # --- who is in

    async def vouch(
        self, subject: str, *, name: str = "", recovery: str | None = None, passphrase: str | None = None
    ) -> RecordView:
        """Let a device in by its public key, or in again."""
        key = await administration.recovery_signer(recovery, passphrase)
        return await self._sign(lambda engine: administration.vouch(engine, subject, name, key))

    async def set_role(
        self, subject: str, role: str, *, recovery: str | None = None, passphrase: str | None = None
    ) -> RecordView:
        """Say what a member may do from now on."""
        key = await administration.recovery_signer(recovery, passphrase)
        return await self._sign(lambda engine: administration.set_role(engine, subject, role, key))

    async def retire(
        self,
        subject: str,
        *,
        at_ms: int | None = None,
        alone: bool = True,
        recovery: str | None = None,
        passphrase: str | None = None,
    ) -> RecordView:
        """End a member."""
        key = await administration.recovery_signer(recovery, passphrase)
        preview = await self.preview_retirement(subject, at_ms=at_ms, alone=alone)
        record = await self._sign(lambda engine: administration.retire(engine, subject, at_ms, key, alone=alone))
        record = msgspec.structs.replace(record, warnings=tuple(preview.warnings))
        return await await_acknowledgements(record, self.members, self.storage.changed)

    async def clock(self) -> ClockStatus:
        """Return the system clock, the logical clock, and a warning if either looks wrong."""
        return await self.storage.read(lambda tx: read_clock(tx, self._membership(tx), wall_ms()))

    async def repair_clock(self, *, recovery: str | None = None, passphrase: str | None = None) -> ClockRepair:
        """Trust the system clock, and reissue everything that this device dated later."""
        key = await administration.recovery_signer(recovery, passphrase)
        repair = await self._sign(lambda engine: repair_clock(engine.context, key))
        while await self.storage.write(lambda engine: engine.follow_schema()):
            pass  # the originals beat new writes until they are purged
        return repair

    async def leave(self, *, timeout_s: float = LEAVE_S) -> LeaveView:
        """Retire this very device; without a running node nobody hears of it yet."""
        left = await self._sign(administration.leave)
        return administration.with_told(left, await self.peers(), ())

    async def set_online(self, online: bool) -> None:
        """Only a running node has links."""
        raise NotFoundError("no node runs here: start it with `meshnode up`")

    # --- for the running node to refine

    async def _diagnostic_context(self) -> DiagnosticContext:
        return DiagnosticContext(self.home, wall_ms(), await self._current_settings(), self, self.storage.file)

    def _invite_addresses(self) -> list[str]:
        from meshnode.home.interfaces import reachable_addresses  # of no use to most verbs

        return reachable_addresses(self.home.config, self.home.port)

    def _linked(self) -> frozenset[bytes]:
        return frozenset()

    async def _policy_changed(self, change: PolicyChange) -> None:
        """What follows from it for peers is stored: a running node tells its links."""

    async def _apply_settings(self, config: Config) -> None:
        policy, linked = policy_of(config), self._linked()
        await self._policy_changed(
            await self.storage.write(lambda engine: apply_policy(engine.context, policy, linked=linked))
        )

    async def _reconnect(self) -> None:
        """Reopen peer connections; a stopped node has none."""

    async def _resumed(self) -> None:
        """Only a running node publishes."""

    async def _sign(self, job: Callable[[Engine], T]) -> T:
        """Records are stored: a running node tells them now, and judges its links by them."""
        return await self._write(job)

    async def _wake(self, sites: Sequence[bytes]) -> None:
        """Only a running node has cycles."""

    # --- the rest

    async def _author(self, table: str, rows: Sequence[RowChange]) -> Receipt:
        self.refuse_in_transaction()
        schema, name = parse_table(table)
        changes = [LocalChange(schema, name, validate_values(row.key), validate_values(row.columns)) for row in rows]
        if not changes:
            raise UsageError("there is nothing to write")
        return await self._author_changes(table, changes)

    async def _author_changes(self, table: str, changes: Sequence[LocalChange]) -> Receipt:
        def write(engine: Engine) -> Receipt:
            context = engine.context
            return context.transact(lambda tx: receipt_of(context, [table], write_changes(context, tx, changes)))

        return await self._write(write, joinable=True)


@asynccontextmanager
async def open_local(home: Home, *, writing: bool, taking_back: bool = False) -> AsyncIterator[LocalNode]:
    """The store of a node that does not run; whoever writes holds the home's lock.

    IdentityError for writing where the device was moved elsewhere, unless it is taken back.
    """
    if writing:
        finish_renewal(home)
    if writing and not taking_back:
        check_not_moved(home)
    key = home.site_key() if writing else None
    storage = await asyncio.to_thread(lambda: Storage.open(database_of(home, key), key))
    try:
        if writing:
            await maintenance.finish_erasure(storage)
        yield LocalNode(home, storage)
    finally:
        await storage.close()
