"""Operations that report a node's status and metrics."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from meshnode.admin.status import database_states
from meshnode.admin.status.advice import with_advice
from meshnode.admin.status.metrics import live_metrics, state_metrics, stored_metrics
from meshnode.admin.status.overview import read_status
from meshnode.admin.status.rules import Effect
from meshnode.admin.status.summary import in_brief, with_states
from meshnode.admin.status.unsynced_rows import unsynced_keys
from meshnode.admin.status.verdicts import verdicts
from meshnode.api import states
from meshnode.api.views.common import FailureView, PeerView, Status, Values
from meshnode.api.views.discovery import DiscoverView
from meshnode.api.views.metrics import MetricView
from meshnode.api.views.reconcile import VerifyReport
from meshnode.api.views.replication import SyncStatus
from meshnode.app_files.adoption import status as by_rows
from meshnode.errors import MeshError
from meshnode.home.lock import unreachable_node
from meshnode.mesh.replication.mesh import Mesh
from meshnode.model.problems import Problem
from meshnode.model.transports import TRANSPORT_HYPERSWARM
from meshnode.review.conflicts.card_count import CardCounter
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.util.supervisor import describe, log_failure

if TYPE_CHECKING:
    from meshnode.admin.settings.effective_config import EffectiveConfig

_REST_S: Final = 0.1  # the shortest pause between two readings for a subscriber
_REST_FACTOR: Final = 20  # a longer one keeps a subscriber to a twentieth of the reader's time
_LONGEST_REST_S: Final = 2.0
_CHECK_FAILED: Final = "Something went wrong while checking the state of sync, which will be tried again"
_IDLE_S: Final = 30.0  # time alone can change the status, as when a join request expires


class StatusService:
    def __init__(self, runtime: Runtime, mesh: Mesh, config: Callable[[], Awaitable[EffectiveConfig]]) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._config = config
        self.count_conflicts = CardCounter(runtime).count
        self.publish_states = partial(database_states.publish, runtime)
        self.follow_states = partial(database_states.follow, runtime)

    async def status(self) -> Status:
        return await self.status_with(await self._unfinished_files())

    async def status_with(self, unfinished: Mapping[str, str]) -> Status:
        """Return the status, given why each file is not known to be current, by path."""
        facts = await self._counting_cards(await self._read_status())
        if self._runtime.running:
            without_task = {each.database for each in facts.files} - self._runtime.supervisor.followed()
            unfinished = dict.fromkeys(without_task, "its task has not started") | dict(unfinished)
        files = [msgspec.structs.replace(each, unfinished=unfinished.get(each.database, "")) for each in facts.files]
        status = with_states(msgspec.structs.replace(facts, files=files), wall_ms())
        files = [with_advice(file, status, wall_ms()) if file.whole else file for file in status.files]
        return msgspec.structs.replace(status, files=files)

    async def _unfinished_files(self) -> dict[str, str]:
        """Ask the files' tasks, or else look into the files. A whole file's stamp is enough, and is read later."""
        runtime = self._runtime
        if runtime.running:
            return await runtime.files.unfinished()
        return await runtime.storage.read(lambda tx: by_rows.unfinished_work(tx, runtime.home.path))

    async def peers(self) -> list[PeerView]:
        return (await self.status()).peers

    async def compare_files(self, report: VerifyReport) -> VerifyReport:
        """Add the adopted files to a comparison of two stores."""
        return with_verdicts(report, await self.status())

    async def follow_status(self) -> AsyncIterator[SyncStatus]:
        """Yield each new state. A failure is one too, since an indicator whose subscription ends stays as it was."""
        runtime, last, has_failed = self._runtime, None, False
        while not runtime.closed:
            changed, began = runtime.storage.changed.listen(), time.monotonic()
            try:
                current, has_failed = in_brief(await self.status()), False
            except MeshError:
                raise
            except Exception as error:
                if not has_failed:
                    log_failure("reading the status", error)
                current, has_failed = _failed_check(error), True
            rest_s = _rest_after(began)
            if current != last:
                yield (last := current)
            await asyncio.sleep(rest_s)
            if not has_failed:
                await runtime.storage.changed.wait(changed, runtime.poll_s or _IDLE_S)

    async def unsynced(self, table: str) -> list[Values]:
        await self._runtime.files.flush()  # include recent SQL writes to adopted files
        return await self._mesh.read(lambda mesh: unsynced_keys(mesh, table))

    async def follow_unsynced(self, table: str) -> AsyncIterator[list[Values]]:
        runtime, last = self._runtime, None
        while not runtime.closed:
            changed, began = runtime.storage.changed.listen(), time.monotonic()
            current = await self._mesh.read(lambda mesh: unsynced_keys(mesh, table))
            rest_s = _rest_after(began)
            if current != last:
                yield (last := current)
            await asyncio.sleep(rest_s)
            await runtime.storage.changed.wait(changed, runtime.poll_s or _IDLE_S)

    async def _counting_cards(self, status: Status) -> Status:
        if not status.conflicts.certain + status.conflicts.possible:
            return status
        return msgspec.structs.replace(status, conflicts=await self.count_conflicts())

    async def _read_status(self) -> Status:
        """Read the status from the store, and add the live fields if the node runs. `network` is None while offline."""
        runtime = self._runtime
        encrypted = runtime.storage.file.key is not None
        stored = await self._mesh.read(
            lambda mesh: read_status(mesh, runtime.home, runtime.incarnation(), encrypted=encrypted)
        )
        if not runtime.running:
            if TRANSPORT_HYPERSWARM in self._mesh.config.transports:
                from meshnode.net.hyperswarm.installation import missing_software  # off by default

                stored = msgspec.structs.replace(stored, hyperswarm=str(missing_software() or ""))
            # An application may be running the node without a control socket.
            holder = unreachable_node(runtime.home.lock_path)
            if holder is None:
                return stored
            return msgspec.structs.replace(
                stored, running=True, reachable=False, pid=holder.pid, started_ms=holder.since_ms
            )
        config = await self._config()
        network, settings = self._mesh.network, self._mesh.settings
        names = {bytes.fromhex(peer.site): peer.name or peer.short for peer in stored.peers}
        return msgspec.structs.replace(
            stored,
            running=True,
            enabled=settings.config.enabled,
            online=self._mesh.is_online,
            name=settings.name,
            pid=os.getpid(),
            port=self._mesh.port,
            addresses=self._mesh.addresses(),
            started_ms=runtime.started_ms,
            publishing=network.publishing if network else settings.publishing,
            discovery=network.finder.state if network else "off",
            discovery_off=mdns_off_reason(config) if network else "",
            hyperswarm=network.hyperswarm_state if network else "",
            iroh_relay=network.iroh_relay if network else None,
            skipped_interfaces=dict(network.finder.selection.skipped) if network else {},
            restart_required=list(config.pending),
            disk_full=bool(runtime.storage.full_since_ms()),
            transfers=network.transfers(names) if network else [],
            sync_folder=settings.config.sync_folder,
            network_problem=self._mesh.network_problem,
            folder_problem=self._mesh.folder_problem,
            folder_unread=sorted(self._mesh.folder_inbox.unread) if self._mesh.folder_inbox else [],
            folder_is_read=self._mesh.folder_inbox is not None,
            failures=[FailureView(**msgspec.structs.asdict(each)) for each in runtime.supervisor.failures()],
        )

    async def discover(self, *, seconds: float) -> DiscoverView:
        from meshnode.admin.status.discovery_report import discover_view, scan_network  # `status` does without it

        self._runtime.check_open()
        mdns_off = mdns_off_reason(await self._config()) if self._mesh.network else ""
        scan, disabled_reason = await scan_network(self._runtime, self._mesh, mdns_off, seconds)
        return await self._mesh.read(lambda mesh: discover_view(scan, mesh, disabled_reason))

    async def metrics(self) -> list[MetricView]:
        storage, path = self._runtime.storage, self._runtime.home.database_path
        of_status = state_metrics(await self.status())
        if not self._runtime.running:
            return [*await self._mesh.read(lambda mesh: stored_metrics(mesh, path, running=False)), *of_status]
        peer_states = self._mesh.peer_states
        # A separate connection keeps a scraper from delaying other readers.
        stored = await storage.read_isolated(
            lambda tx: stored_metrics(self._mesh.snapshot(tx, peer_states), path, running=True)
        )
        return [*stored, *of_status, *live_metrics(storage, self._mesh.network)]


def _rest_after(began: float) -> float:
    """Return how long a subscriber pauses after a reading."""
    return min(max(_REST_S, _REST_FACTOR * (time.monotonic() - began)), _LONGEST_REST_S)


def _failed_check(error: Exception) -> SyncStatus:
    problem = Problem("task-failed", _CHECK_FAILED, detail=describe(error))
    return SyncStatus(state=states.NEEDS_ATTENTION, text=_CHECK_FAILED, problems=[problem])


def with_verdicts(report: VerifyReport, status: Status) -> VerifyReport:
    def texts(effect: Effect) -> list[str]:
        found = verdicts(status, effect)
        return [str(each.problem) for each in found if each.peer is None or each.peer.site == report.site]

    differing, notes = texts(Effect.UNEQUAL), texts(Effect.NOTE | Effect.CAVEAT)
    return msgspec.structs.replace(report, equal=report.equal and not differing, files=differing, notes=notes)


def mdns_off_reason(effective: EffectiveConfig) -> str:
    from meshnode.mesh.discovery.snapshot import DISABLED_AT_START, MDNS_OFF  # loads mDNS

    if effective.config.mdns_enabled:
        return ""
    return DISABLED_AT_START if "mdns_enabled" in effective.overridden else MDNS_OFF
