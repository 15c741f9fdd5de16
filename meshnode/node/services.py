"""The services of a node, and the dependencies of each."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

from meshnode.api.interface import Operations
from meshnode.api.operation import Operation
from meshnode.app_files.adoption.shown_changes import ShownChanges
from meshnode.home.network_settings import SOFTWARE
from meshnode.mesh.replication.mesh import Mesh
from meshnode.runtime.runtime import Runtime
from meshnode.store.delivery.site_names import changed_own_name
from meshnode.store.tables import adopted_files, whole_files
from meshnode.tables.typed.transaction_scope import TransactionScope
from meshnode.util.supervisor import report_success

if TYPE_CHECKING:
    from meshnode.admin.apps.queries import AppQueries
    from meshnode.admin.apps.service import AppService
    from meshnode.admin.doctor.service import DoctorService
    from meshnode.admin.settings.reload import LiveConfig
    from meshnode.admin.settings.service import ConfigSource, SettingsService
    from meshnode.admin.status.log_queries import LogService
    from meshnode.admin.status.service import StatusService
    from meshnode.admin.status.wait import WaitService
    from meshnode.app_files.adoption.service import AdoptionService
    from meshnode.app_files.whole_files.router import FileRouter
    from meshnode.app_files.whole_files.service import WholeFileService
    from meshnode.mesh.blobs.service import AttachmentService
    from meshnode.mesh.clock.service import ClockService
    from meshnode.mesh.members.queries import MemberQueries
    from meshnode.mesh.members.service import MemberService
    from meshnode.mesh.pairing.service import PairingService
    from meshnode.mesh.replication.service import ReplicationService
    from meshnode.mesh.retention.service import RetentionService
    from meshnode.model.membership import Member
    from meshnode.offline.bundles.service import BundleService
    from meshnode.recovery.identity.service import IdentityService
    from meshnode.recovery.integrity.service import IntegrityService
    from meshnode.recovery.joining.service import JoinService
    from meshnode.recovery.reconcile.service import ReconcileService
    from meshnode.review.conflicts.conflict_queries import ConflictQueries
    from meshnode.review.conflicts.service import ConflictService
    from meshnode.review.conflicts.write_backs import WriteBacks
    from meshnode.review.history.queries import HistoryQueries
    from meshnode.review.history.service import RevertService
    from meshnode.review.mismatches.report import TableDetailService
    from meshnode.review.table_files.export_service import ExportService
    from meshnode.review.table_files.import_service import ImportService
    from meshnode.tables.definitions.service import DefinitionService
    from meshnode.tables.typed.queries import TableQueries
    from meshnode.tables.typed.service import TableService

PRELOADED: Final = frozenset({"conflict_queries", "log", "pairing", "status"})
"""The services that background tasks and subscriptions use, and so must not have to import."""


class Services:
    """Imports and builds each service on first use, because imports dominate the run time of a short command."""

    def __init__(
        self, runtime: Runtime, node: Operations, paused: Callable[[], AbstractAsyncContextManager[None]] = nullcontext
    ) -> None:
        self._paused = paused  # pauses the node while adoption changes or moves the store
        self._runtime = runtime
        self._node = node
        runtime.finish_merges = lambda: self.write_backs.finish()  # the lambda defers building the service
        runtime.publish_states = lambda: self.status.publish_states()
        self._adoption_built = asyncio.Event()
        self.mesh = Mesh(runtime)
        self.transactions = TransactionScope()
        self.change_feed = ShownChanges(runtime)

    def handler(self, operation: Operation) -> Any:
        """Return the service method that implements an operation."""
        return getattr(getattr(self, operation.service), operation.name)

    def preload(self) -> None:
        for service in sorted(PRELOADED):
            getattr(self, service)

    async def start_adoption(self) -> None:
        """Start the services of the files that are adopted."""
        if await self._runtime.storage.read(whole_files.version_tables):
            _ = self.whole_files  # building it connects it to the runtime
        if await self._runtime.storage.read(adopted_files.read_all):
            await self.adoption.start()

    async def follow_files(self) -> None:
        """Keep adopted files current until cancelled. There are none until the adoption service is built."""
        if not self._adoption_built.is_set():
            report_success()
            await self._adoption_built.wait()
        await self.adoption.follow()

    async def follow_whole_files(self) -> None:
        """Keep whole files current until cancelled. Their service is loaded once any device has adopted one."""
        storage = self._runtime.storage

        def has_changed(seen: int) -> bool:
            return storage.engine.context.schema.version != seen

        while True:
            seen = storage.engine.context.schema.version
            if self._is_built("whole_files") or await storage.read(lambda tx: bool(whole_files.version_tables(tx))):
                break
            report_success()
            await storage.changed.until(partial(has_changed, seen))
        await self.whole_files.follow()

    async def follow_states(self) -> None:
        """Publish the states of the databases until cancelled, once this device may have one or is renamed."""
        storage = self._runtime.storage

        def may_have_files() -> bool:
            return self._is_built("adoption") or self._is_built("whole_files")

        if not (await storage.read(changed_own_name) or may_have_files()):
            report_success()
            await storage.changed.until(may_have_files)
        await self.status.follow_states()

    def _is_built(self, service: str) -> bool:
        return service in vars(self)  # `cached_property` stores its result there

    @cached_property
    def config(self) -> ConfigSource:
        """The settings in effect in a running node. Without one, a command works on the settings file."""
        from meshnode.admin.settings.service import StoredConfig

        return self.live_config if self._runtime.running else StoredConfig(self._runtime)

    @cached_property
    def table_queries(self) -> TableQueries:
        from meshnode.tables.typed.queries import TableQueries

        return TableQueries(self._runtime)

    @cached_property
    def tables(self) -> TableService:
        from meshnode.review.table_files.import_changes import changes_to_import
        from meshnode.tables.typed.service import TableService

        return TableService(self._runtime, self.table_queries, self.transactions, self._node.policy, changes_to_import)

    @cached_property
    def definitions(self) -> DefinitionService:
        from meshnode.tables.definitions.service import DefinitionService

        return DefinitionService(self._runtime, lambda: self.mesh.config)

    @cached_property
    def table_details(self) -> TableDetailService:
        from meshnode.review.mismatches.report import TableDetailService

        return TableDetailService(self.mesh)

    @cached_property
    def adoption(self) -> AdoptionService:
        from meshnode.app_files.adoption.service import AdoptionService

        self._adoption_built.set()  # lets `follow_files` start
        return AdoptionService(self._runtime, self.replication.has_caught_up, self._paused)

    @cached_property
    def whole_files(self) -> WholeFileService:
        from meshnode.app_files.whole_files.service import WholeFileService

        return WholeFileService(self._runtime, self.replication.has_caught_up)

    @cached_property
    def files(self) -> FileRouter:
        from meshnode.app_files.whole_files.router import FileRouter

        return FileRouter(self._runtime, self.adoption, self.whole_files, self.status.status)

    @cached_property
    def retention(self) -> RetentionService:
        from meshnode.app_files.sqlite import remnants
        from meshnode.mesh.retention.service import RetentionService
        from meshnode.recovery.backup.kept_copies import erase_elsewhere

        return RetentionService(self._runtime, self.mesh, remnants.erase, partial(erase_elsewhere, self._runtime))

    @cached_property
    def replication(self) -> ReplicationService:
        from meshnode.mesh.replication.service import ReplicationService

        return ReplicationService(self._runtime, self.mesh)

    @cached_property
    def waiting(self) -> WaitService:
        from meshnode.admin.status.wait import WaitService

        return WaitService(self._runtime, self.mesh, self.status, lambda: self.definitions.update())

    @cached_property
    def reconcile(self) -> ReconcileService:
        from meshnode.recovery.reconcile.service import ReconcileService

        return ReconcileService(self._runtime, self.mesh, self.status.compare_files)

    @cached_property
    def bundles(self) -> BundleService:
        from meshnode.offline.bundles.service import BundleService

        return BundleService(self._runtime, self.mesh, SOFTWARE, self.definitions.update)

    @cached_property
    def attachments(self) -> AttachmentService:
        from meshnode.mesh.blobs.service import AttachmentService

        return AttachmentService(self._runtime)

    @cached_property
    def table_export(self) -> ExportService:
        from meshnode.review.table_files.export_service import ExportService

        return ExportService(self._runtime)

    @cached_property
    def table_import(self) -> ImportService:
        from meshnode.review.table_files.import_service import ImportService

        return ImportService(self._runtime, self._node, self.transactions)

    @cached_property
    def conflict_queries(self) -> ConflictQueries:
        from meshnode.review.conflicts.conflict_queries import ConflictQueries

        return ConflictQueries(self._runtime)

    @cached_property
    def conflicts(self) -> ConflictService:
        from meshnode.review.conflicts.service import ConflictService

        return ConflictService(self._runtime, self.adoption)

    @cached_property
    def write_backs(self) -> WriteBacks:
        from meshnode.review.conflicts.write_backs import WriteBacks

        return WriteBacks(self._runtime)

    @cached_property
    def history_queries(self) -> HistoryQueries:
        from meshnode.review.history.queries import HistoryQueries

        return HistoryQueries(self._runtime)

    @cached_property
    def reverts(self) -> RevertService:
        from meshnode.review.history.service import RevertService

        return RevertService(self._runtime, self.transactions)

    @cached_property
    def member_queries(self) -> MemberQueries:
        from meshnode.mesh.members.queries import MemberQueries
        from meshnode.mesh.retention.risks import preview_retirement

        return MemberQueries(self.mesh, preview_retirement)

    @cached_property
    def members(self) -> MemberService:
        from meshnode.mesh.members.service import MemberService

        return MemberService(self._runtime, self.mesh, self._node, self._read_last_files)

    async def _read_last_files(self, member: Member) -> None:
        if self.mesh.config.sync_folder:
            from meshnode.offline.folder.last_files import read_last_files  # most nodes do not need it

            await read_last_files(self._runtime, self.mesh, self.bundles, member)

    @cached_property
    def pairing(self) -> PairingService:
        from meshnode.mesh.pairing.service import PairingService

        return PairingService(self._runtime, self.mesh)

    @cached_property
    def joining(self) -> JoinService:
        from meshnode.recovery.joining.service import JoinService

        return JoinService(self._runtime, self.mesh, self.adoption, self.definitions.attach, self._read_last_files)

    @cached_property
    def clock(self) -> ClockService:
        from meshnode.mesh.clock.service import ClockService
        from meshnode.mesh.members.administration import recovery_signer

        return ClockService(self._runtime, recovery_signer)

    @cached_property
    def identity(self) -> IdentityService:
        from meshnode.recovery.identity.service import IdentityService

        return IdentityService(self._runtime, self.mesh, self.status.status)

    @cached_property
    def integrity(self) -> IntegrityService:
        from meshnode.recovery.integrity.service import IntegrityService

        return IntegrityService(self._runtime)

    @cached_property
    def live_config(self) -> LiveConfig:
        from meshnode.admin.settings.reload import LiveConfig

        return LiveConfig(self._runtime, self.mesh)

    @cached_property
    def settings(self) -> SettingsService:
        from meshnode.admin.settings.service import SettingsService

        return SettingsService(self._runtime, self.config)

    @cached_property
    def apps(self) -> AppService:
        from meshnode.admin.apps.service import AppService

        return AppService(self._runtime)

    @cached_property
    def app_queries(self) -> AppQueries:
        from meshnode.admin.apps.queries import AppQueries

        return AppQueries(self._runtime, self._node, self.tables.set_indexes)

    @cached_property
    def status(self) -> StatusService:
        from meshnode.admin.status.service import StatusService

        return StatusService(self._runtime, self.mesh, lambda: self.config.effective())

    @cached_property
    def log(self) -> LogService:
        from meshnode.admin.status.log_queries import LogService

        return LogService(self._runtime)

    @cached_property
    def doctor(self) -> DoctorService:
        from meshnode.admin.doctor.service import DoctorService

        return DoctorService(self._runtime, self.config, self._node)
