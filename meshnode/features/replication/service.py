"""Operations that report on, request and wait for replication."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

from msgspec.structs import replace

from meshnode.api.views.common import BehindView, PeerView, WaitResult, parse_table
from meshnode.api.views.replication import FrontierView, SyncRequest, SyncStateView
from meshnode.errors import BehindError, NotFoundError
from meshnode.features.blobs.wanted import unfinished_reason
from meshnode.features.replication import sync_status
from meshnode.features.replication.handlers import RowComparison
from meshnode.features.replication.mesh import FolderInbox, Mesh
from meshnode.features.replication.peer_status import MeshSnapshot, PeerState, peer_views, wait_result
from meshnode.home.config import DISABLED
from meshnode.model.ancestry import Periods
from meshnode.model.scope import Scope
from meshnode.model.site import site_text
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.delivery import outbound_stream, peers
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import merge_queue
from meshnode.util.tasks import ChangeNotifier
from meshnode.wire.stream_state import BUNDLE_PATH

_RECONNECT_MS = 600_000  # a member that has been away for longer may sync only by bundle or folder
WAIT_POLL_S = 1.0  # longest interval between two checks while waiting
_PAUSE_FACTOR = 10  # the pause after a check, as a multiple of its duration
_MAX_PAUSE_S = 0.1

ANSWER_S: Final = 2.0  # the least time that a member gets to answer, so that a short wait can succeed
CHANGING_ROUNDS: Final = 20  # a member that never stops writing must not keep a wait from ending

_SeenChecksums: TypeAlias = tuple[set[Hashable], set[Hashable]]  # those of a table here, and on a member


class ReplicationService:
    def __init__(
        self,
        runtime: Runtime,
        mesh: Mesh,
        unfinished_files: Callable[[], Awaitable[dict[str, str]]],
        update_definitions: Callable[[], Awaitable[None]],
        add_schema_report: Callable[[MeshSnapshot, WaitResult], WaitResult],
        read_peers: Callable[[MeshSnapshot], list[PeerView]],
        with_causes: Callable[[dict[str, str]], Awaitable[dict[str, str]]],
    ) -> None:
        self._with_causes = with_causes  # of the reasons why files are not current
        self._read_peers = read_peers  # with their states
        self._add_schema_report = add_schema_report
        self._update_definitions = update_definitions
        self._unfinished_files = unfinished_files  # of a stopped node
        self._runtime = runtime
        self._mesh = mesh

    async def peers(self) -> list[PeerView]:
        return await self._mesh.read(self._read_peers)

    async def sync_state(self, peer: str | None = None) -> list[SyncStateView]:
        states = self._mesh.peer_states
        return await self._runtime.storage.read(
            lambda tx: sync_status.sync_states(tx, self._mesh.others(tx, peer), states, wall_ms())
        )

    async def frontier(self, peer: str | None = None) -> list[FrontierView]:
        """Return this node's vector clock (profile §8.10), or only the entry of the member `peer`."""

        def read(tx: Tx) -> list[FrontierView]:
            own = meta.read_bytes(tx, meta.SITE)
            wanted = None if peer is None else self._mesh.others(tx, peer)
            return sync_status.frontier_views(tx, self._runtime.membership(tx), own, wanted)

        return await self._runtime.storage.read(read)

    async def request_sync(self, peer: str | None = None, *, table: str | None = None) -> SyncRequest:
        table_name = None if table is None else parse_table(table)
        others = await self._runtime.storage.read(lambda tx: self._mesh.others(tx, peer))
        members = [each for each in others if each.cutoff is None]  # not retired
        linked = self._runtime.peers.linked
        asked = await self._runtime.storage.write(
            lambda engine: sync_status.request_from_members(engine.context, members, table_name, linked)
        )
        # The requests are only stored so far. Start a sync cycle to send them.
        await self._runtime.peers.wake([each.site for each in members])
        return SyncRequest(asked=asked)

    async def set_online(self, online: bool) -> None:
        raise NotFoundError(self._runtime.not_running_reason())  # a running `Node` overrides this

    async def wait(self, *, timeout_s: float, live_only: bool = False) -> WaitResult:
        """Wait for every member to be in sync, or only the connected ones if `live_only`.

        A stopped node answers at once from its database. The result also lists the differences in table definitions.
        """
        if self._runtime.running:
            return await self._with_schema_report(await self._until_complete(timeout_s, live_only=live_only))
        return await self._with_schema_report(await self._stored_result(live_only=live_only))

    async def _with_schema_report(self, result: WaitResult) -> WaitResult:
        if self._runtime.closed:
            return result
        return await self._mesh.read(lambda mesh: self._add_schema_report(mesh, result))

    async def _stored_result(self, *, live_only: bool) -> WaitResult:
        """Answer `wait` from the database alone, because a stopped node has nothing to wait for."""
        result = wait_result(await self._mesh.read(peer_views), live_only=live_only)
        if not result.complete:
            return replace(result, reason=self._runtime.not_running_reason())
        return _with_files(await self._with_blobs(result), await self._unfinished_files())

    async def _with_blobs(self, result: WaitResult) -> WaitResult:
        return _with_reasons(result, await self._runtime.storage.read(unfinished_reason))

    async def has_caught_up(self, everyone: bool = False) -> bool:
        """Return whether this node has everything that one other member has (all members, with `everyone`).

        Adoption waits for this, or it would take a file's rows for new ones although the mesh already has them. It is
        true for the only member of a mesh. Without `everyone`, an imported bundle also counts.
        """
        linked = {site: each for site, each in self._peer_states().items() if each.linked}
        views = [view for view in await self._mesh.read(peer_views) if not view.retired]
        streams = await self._runtime.storage.read(lambda tx: outbound_stream.streams(tx, "meshnode_inbound"))
        senders = {site_text(stream.peer) for stream in streams}  # a member whose sending is paused opens none
        unfinished = [view for view in views if view.site in linked and linked[view.site].awaits_backlog]
        finished = [view for view in views if view.site in linked and view not in unfinished and not view.ahead]
        if everyone:
            return finished == views
        # A member leaves out what it expects other connected members to send, so none of them may still be sending.
        is_receiving = any(view.ahead or view.site in senders for view in unfinished)
        if not views or (finished and not is_receiving):
            return True
        # With a sync folder there always is an earlier bundle, which says nothing about later changes.
        # So the folder must also have been read, and show nothing to be missing (an empty `FolderInbox`).
        if self._mesh.config.sync_folder and (is_receiving or self._mesh.folder_inbox != FolderInbox()):
            return False
        return any(stream.path == BUNDLE_PATH for stream in streams)

    def _folder_reason(self, views: Sequence[PeerView]) -> str:
        disconnected = [view for view in views if not (view.linked or view.retired)]
        return self._mesh.unread_files_reason({view.site: view.name or view.short for view in disconnected})

    async def _deleted_rows_reason(self, views: Sequence[PeerView]) -> str:
        """Return a reason to keep waiting if a conflict needs a deleted row's values, or "".

        This applies only if no member has answered for the row yet, and one that could was connected a moment ago.
        """
        disconnected = {bytes.fromhex(view.site) for view in views if not (view.linked or view.retired)}
        if not disconnected:
            return ""
        scopes = await self._runtime.storage.read(lambda tx: _scopes_of_recent_peers(tx, disconnected))
        network = self._mesh.network
        rows = await network.comparisons.unasked_rows() if network and scopes else []
        can_ask = any(scope.contains(row.schema, row.table) for scope in scopes for row in rows)
        return "the values of deleted rows in conflicts have not been fetched: connect a member" if can_ask else ""

    async def wait_synced(self, peer: str | None = None, *, timeout_s: float = 60.0) -> WaitResult:
        """Wait until `peer`, or every member if it is None, is in sync. Raises BehindError otherwise."""
        only = (
            None if peer is None else await self._runtime.storage.read(lambda tx: self._mesh.others(tx, peer)[0].site)
        )
        result = await self._with_schema_report(await self._until_complete(timeout_s, only=only, require_contact=True))
        if not result.complete:
            who = "; ".join(f"{each.name or each.short}: {each.reason}" for each in result.behind)
            raise BehindError(
                f"sync is incomplete after {timeout_s:g} s: {'; '.join(filter(None, [result.reason, who]))}"
            )
        return result

    async def _merge_count(self) -> int | None:
        """Return a counter of automatic merges of concurrent edits, or None while one is queued.

        A merge writes new events, so `wait` checks again if the counter changed during its check.
        """
        storage = self._runtime.storage
        return None if await storage.read(merge_queue.count) else storage.engine.context.pending.merges

    def _peer_states(self) -> dict[str, PeerState]:
        return {site_text(site): each for site, each in self._mesh.peer_states.items()}

    async def _until_complete(
        self, timeout_s: float, *, live_only: bool = False, only: bytes | None = None, require_contact: bool = False
    ) -> WaitResult:
        """Wait until events, blobs, adopted files and rows are all in sync. On timeout, return what is not.

        `live_only` limits the wait to connected members, and `only` to one site. With `require_contact`, stored acks
        are not enough: each member must have connected, or reported through another, since this node came online.
        """
        loop = asyncio.get_running_loop()
        deadline, hurry_at = loop.time() + timeout_s, 0.0
        row_check = RowCheck(self._mesh, deadline)
        while True:
            stale_files = await self._sync_files(min(deadline - loop.time(), FLUSH_S))
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._update_definitions()
            changed = self._runtime.storage.changed.listen()
            check_started = loop.time()
            merges_before = await self._merge_count()
            result, views = await self._check_delivery(live_only=live_only, only=only, require_contact=require_contact)
            if result.complete and not stale_files:  # for the events that arrived during the check
                stale_files = await self._sync_files(min(deadline - loop.time(), FLUSH_S))
            result = await row_check.add_to(_with_files(result, stale_files), views)
            if result.complete and (merges_before is None or merges_before != await self._merge_count()):
                result = _with_reasons(result, "concurrent edits are being merged")
                row_check.is_final = False
            if result.complete and not live_only and (reason := await self._deleted_rows_reason(views)):
                result = _with_reasons(result, reason)
                row_check.is_final = False
            remaining_s = deadline - loop.time()
            if result.complete or row_check.is_final or remaining_s <= 0 or self._runtime.closed:
                return result if result.complete or self._mesh.config.enabled else replace(result, reason=DISABLED)
            if loop.time() >= hurry_at:
                hurry_at = loop.time() + WAIT_POLL_S  # rate-limited, because hurrying wakes this loop
                self._runtime.peers.hurry()
            # Every ack wakes this loop, and checking all peers each time would cost more than the delivery.
            await asyncio.sleep(min((loop.time() - check_started) * _PAUSE_FACTOR, _MAX_PAUSE_S, remaining_s))
            await ChangeNotifier.wait(changed, min(deadline - loop.time(), WAIT_POLL_S))

    async def _sync_files(self, seconds: float) -> dict[str, str]:
        """Sync the adopted files of both modes with the store. Return why a file is not current, by path."""
        runtime = self._runtime
        reasons = await runtime.files.flush(seconds) | await runtime.sync_whole_files(seconds)
        return await self._with_causes(reasons) if reasons else {}

    async def _check_delivery(
        self, *, live_only: bool, only: bytes | None, require_contact: bool
    ) -> tuple[WaitResult, list[PeerView]]:
        """Check once whether events and blobs are delivered both ways. Also return the members that were checked."""
        before = self._peer_states()
        views = [view for view in await self._mesh.read(peer_views) if only is None or view.site == site_text(only)]
        unsure = set()  # members that count as not in sync, whatever their acks say
        if require_contact:
            for view in views:
                state = before.get(view.site, PeerState())
                has_sent_hello = state.offered is not None
                has_relayed_report = view.via and state.report_current
                if not (has_sent_hello or has_relayed_report):
                    unsure.add(view.site)
        # Having a peer's newest event does not prove that its older events have arrived.
        for states in (before, self._peer_states()):  # a connection may have been replaced in between
            unsure |= {site for site, each in states.items() if each.linked and each.awaits_backlog}
        result = await self._with_blobs(wait_result(views, live_only=live_only, unsure=unsure))
        if not (live_only or require_contact):  # otherwise the caller is not waiting for the sync folder
            result = _with_reasons(result, self._folder_reason(views))
        return result, views


def _scopes_of_recent_peers(tx: Tx, sites: set[bytes]) -> list[Scope]:
    """Return the scopes of those sites that were just connected, and whose release can send deleted rows."""
    seen = {site for site, row in peers.read_all(tx).items() if wall_ms() - row.last_seen_ms < _RECONNECT_MS}
    # Such a release is recognized by its announcement that it can read the ancestry of events.
    upgraded = Periods(schema_records.announcements(tx)).latest
    return [peers.scope_of(tx, site) for site in sites & seen if site in upgraded]


def _with_files(result: WaitResult, files: dict[str, str]) -> WaitResult:
    return _with_reasons(result, *(f"{path} is not current: {reason}" for path, reason in files.items()))


def _with_reasons(result: WaitResult, *reasons: str) -> WaitResult:
    reason = "; ".join(filter(None, [result.reason, *reasons]))
    return replace(result, complete=False, reason=reason) if any(reasons) else result


class RowCheck:
    """The last step of `wait`: checks that connected members show the same rows, by the event loop's `deadline`."""

    def __init__(self, mesh: Mesh, deadline: float) -> None:
        self.is_final = False
        """Whether the last result has only differences that waiting longer cannot remove."""
        self._mesh = mesh
        self._deadline = deadline
        self._changing_rounds: Counter[str] = Counter()  # consecutive rounds, by site
        self._never_equal: dict[str, dict[str, _SeenChecksums]] = {}  # by site, the tables that have not matched yet

    async def add_to(self, result: WaitResult, peers: Sequence[PeerView]) -> WaitResult:
        """If `result` says that all events are delivered, compare rows and add the members whose rows differ.

        Sets `is_final` if no comparison is pending, so that waiting longer would not help. Differences that a user
        `intended`, by erasing rows, only cause warnings.
        """
        self.is_final = False
        if not result.complete:
            return result
        linked = [peer for peer in peers if peer.linked and not peer.retired]
        comparisons = await asyncio.gather(*map(self._compare, linked))
        behind, warnings = [], []
        for peer, comparison in zip(linked, comparisons, strict=True):
            warnings += [f"{peer.name or peer.short}: {each}" for each in comparison.intended]
            reason = "; ".join(filter(None, [comparison.pending, *comparison.differences]))
            if reason:
                behind.append(BehindView(site=peer.site, short=peer.short, name=peer.name, linked=True, reason=reason))
        self.is_final = not any(comparison.pending for comparison in comparisons)
        return replace(result, complete=not behind, behind=behind, warnings=warnings)

    async def _compare(self, peer: PeerView) -> RowComparison:
        """Compare rows with a peer.

        Under constant writes the two may never be equal at the same moment. After CHANGING_ROUNDS, it is therefore
        enough that each table has been in the same state on both.
        """
        network = self._mesh.network
        driver = network and network.driver_to(bytes.fromhex(peer.site))
        if not network or not driver:
            return RowComparison(pending="the connection closed before rows were compared")
        try:
            async with asyncio.timeout_at(max(self._deadline, asyncio.get_running_loop().time() + ANSWER_S)):
                comparison = await network.comparisons.compare_rows(driver)
        except TimeoutError:
            return RowComparison(pending="rows are still being compared")
        self._changing_rounds[peer.site] = self._changing_rounds[peer.site] + 1 if comparison.changing else 0
        all_matched = self._record_checksums(peer.site, comparison)
        if not all_matched or self._changing_rounds[peer.site] < CHANGING_ROUNDS:
            return comparison
        return comparison._replace(
            pending="", intended=(*comparison.intended, "some rows keep changing, and were not compared")
        )

    def _record_checksums(self, site: str, comparison: RowComparison) -> bool:
        """Record a round's unequal checksums, and return whether every table has matched at some point.

        A table also matches across rounds: with checksums B, C here and A, B there, the peer is merely one write
        behind. If it never matches, new writes may be masking a lasting difference.
        """
        if comparison.pending and not comparison.unequal:
            return False  # nothing was compared
        earlier = self._never_equal.get(site)  # None in the first round
        unmatched = {}
        for table, ours, theirs in comparison.unequal:
            if earlier is not None and table not in earlier:
                continue  # it matched in an earlier round
            seen_here, seen_there = earlier[table] if earlier else (set(), set())
            seen_here.add(ours)
            seen_there.add(theirs)
            if ours not in seen_there and theirs not in seen_here:
                unmatched[table] = seen_here, seen_there
        self._never_equal[site] = unmatched
        return not unmatched
