"""The `wait` operation: repeat the status until nothing remains to be synced, and then compare rows."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Hashable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeAlias

from msgspec.structs import replace

from meshnode.api.states import is_delivered, wait_reason, wait_text
from meshnode.api.views.common import BehindView, PeerView, Status, WaitResult
from meshnode.errors import BehindError
from meshnode.features.adoption.status import reader_changes
from meshnode.features.blobs.wanted import unfinished_reason
from meshnode.features.replication.handlers import CONNECTION_CLOSED, RowComparison
from meshnode.features.replication.mesh import Mesh
from meshnode.features.replication.peer_status import MeshSnapshot, PeerState, peer_views
from meshnode.features.status import files
from meshnode.features.status.later_writes import LaterWrites
from meshnode.features.status.sending import sent_result
from meshnode.features.status.service import StatusService
from meshnode.features.status.summary import unreached, verdicts
from meshnode.features.status.verdicts import Effect, on_other_devices
from meshnode.home.config import DISABLED
from meshnode.limits import HANDSHAKE_S
from meshnode.model.ancestry import Periods
from meshnode.model.formatting import quoted
from meshnode.model.scope import Scope
from meshnode.model.site import site_text
from meshnode.model.transports import TRANSPORT_QUIC
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.delivery import peers
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import merge_queue, shapes, unsigned_columns
from meshnode.util.tasks import ChangeNotifier

_RECONNECT_MS = 600_000  # a member that has been away for longer may sync only by bundle or folder
_POLL_S = 1.0  # longest interval between two checks while waiting
_PAUSE_FACTOR = 10  # the pause after a check, as a multiple of its duration
_MAX_PAUSE_S = 0.1

DIAL_S = 3.0  # how long a member on the local network gets to answer a dial
_REDIAL_S: Final = 15.0  # waits that follow each other share a round of dialing
ANSWER_S: Final = 2.0  # the least time that a member gets to answer, so that a short wait can succeed
CHANGING_ROUNDS: Final = 20  # a member that never stops writing must not keep a wait from ending

_SeenChecksums: TypeAlias = tuple[set[Hashable], set[Hashable]]  # those of a table here, and on a member


class WaitService:
    def __init__(
        self, runtime: Runtime, mesh: Mesh, status: StatusService, update_definitions: Callable[[], Awaitable[None]]
    ) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._status = status.status
        self._update_definitions = update_definitions
        self._dialed_at = -_REDIAL_S

    async def wait(self, *, timeout_s: float, live_only: bool = False, sent: bool = False) -> WaitResult:
        await self._runtime.files.note_blob_writes()
        deadline = time.monotonic() + timeout_s
        if not self._runtime.running:
            result = await self._mesh.read(partial(self._stored_result, live_only=live_only, sent=sent))
            if not sent:
                status = await self._status()
                result = with_verdicts(result, status, status.peers)
        elif sent:
            result = await self._until_sent(deadline)
        else:
            if timeout_s > 0 and not live_only:
                await self._make_contact(deadline - timeout_s / 2)  # a short wait must have time left to sync
            result = await self._until_complete(deadline - time.monotonic(), live_only=live_only)
        return await self._finish(result)

    async def wait_synced(self, peer: str | None, timeout_s: float) -> WaitResult:
        only = None if peer is None else await self._mesh.read(lambda mesh: self._mesh.others(mesh.tx, peer)[0].site)
        await self._runtime.files.note_blob_writes()
        result = await self._finish(await self._until_complete(timeout_s, only=only, require_contact=True))
        if not result.complete:
            raise BehindError(f"sync is incomplete after {timeout_s:g} s: {wait_text(result)}")
        return result

    async def _make_contact(self, deadline: float) -> None:
        """Give the disconnected members one round of dialing, and the sync folder one reading."""
        mesh, began = self._mesh, time.monotonic()
        sites = await mesh.read(MeshSnapshot.active_others)
        round_s = DIAL_S if set(mesh.config.transports) == {TRANSPORT_QUIC} else HANDSHAKE_S
        while (network := mesh.network) and (absent := {site for site in sites if not network.driver_to(site)}):
            if began > self._dialed_at + _REDIAL_S:
                self._dialed_at = began
                await network.wake(absent)
            # A member that has connected may still owe its hello.
            is_dialing = time.monotonic() < self._dialed_at + round_s or absent & network.linked
            is_reading = mesh.config.sync_folder and not mesh.folder_problem and mesh.folder_read_at < began
            if not (is_dialing or is_reading) or time.monotonic() >= deadline:
                return
            await asyncio.sleep(_MAX_PAUSE_S)

    async def _until_sent(self, deadline: float) -> WaitResult:
        """Wait until the files' changes are in the store, and the store's have left this device."""
        while True:
            stale_files = await self._sync_files(min(deadline - time.monotonic(), FLUSH_S))
            result = _with_files(await self._mesh.read(partial(sent_result, config=self._mesh.config)), stale_files)
            if result.complete or time.monotonic() >= deadline:
                return result
            await asyncio.sleep(_MAX_PAUSE_S)

    def _stored_result(self, mesh: MeshSnapshot, *, live_only: bool, sent: bool) -> WaitResult:
        """Answer from the database alone, because a stopped node has nothing to wait for."""
        stale_files = partial(files.unfinished_work, mesh.tx, self._runtime.home.path, mesh.membership)
        if sent:
            return _with_files(sent_result(mesh, self._mesh.config), stale_files())
        result = wait_result(peer_views(mesh), live_only=live_only)
        if not result.complete:
            return replace(result, reason=self._runtime.not_running_reason())
        return _with_files(_with_reasons(result, _unfinished_reason(mesh.tx)), stale_files())

    async def _finish(self, result: WaitResult) -> WaitResult:
        """Add the changes that are not waited for, because waiting would not send them."""
        if self._runtime.closed:
            return result
        result = await self._mesh.read(partial(self._with_reader_changes, result))
        return _with_reasons(result, *await self._runtime.storage.read(_unsigned_column_reasons))

    def _with_reader_changes(self, result: WaitResult, mesh: MeshSnapshot) -> WaitResult:
        """Make the result incomplete if a reader has edits, which are never sent."""
        home, member = self._runtime.home.path, mesh.membership.by_site.get(mesh.own)
        for is_edit, text in reader_changes(mesh.tx, home) if member and member.role == "reader" else ():
            result = _with_reasons(result, text) if is_edit else replace(result, warnings=[*result.warnings, text])
        return result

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
        if any(scope.contains(row.schema, row.table) for scope in scopes for row in rows):
            return "the values of deleted rows in conflicts have not been fetched: connect another device"
        return ""

    async def _merge_count(self) -> int | None:
        """Return a counter of automatic merges of concurrent edits, or None while one is queued.

        A merge writes new events, so `wait` checks again if the counter changed during its check.
        """
        storage = self._runtime.storage
        return None if await storage.read(merge_queue.count) else storage.engine.context.pending.merges

    async def _until_complete(
        self, timeout_s: float, *, live_only: bool = False, only: bytes | None = None, require_contact: bool = False
    ) -> WaitResult:
        """Wait until events, blobs, adopted files and rows are all in sync. On timeout, return what is not.

        `live_only` limits the wait to connected members, and `only` to one site. With `require_contact`, stored acks
        are not enough: each member must have connected, or reported through another, since this node came online.
        """
        loop = asyncio.get_running_loop()
        deadline, hurry_at = loop.time() + timeout_s, 0.0
        later = LaterWrites(self._runtime)
        row_check, is_repeated = RowCheck(self._mesh, deadline, later), False
        while True:
            stale_files = await self._sync_files(min(deadline - loop.time(), FLUSH_S))
            if not stale_files:
                later.files_are_signed()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._update_definitions()
            changed = self._runtime.storage.changed.listen()
            check_started = loop.time()
            merges_before = await self._merge_count()
            result, views = await self._check_delivery(
                later, only, live_only=live_only, require_contact=require_contact
            )
            if result.complete and not stale_files:  # for the events that arrived during the check
                stale_files = await self._sync_files(min(deadline - loop.time(), FLUSH_S))
            delivered, last_change = _with_files(result, stale_files), self._runtime.storage.last_change()
            result = await row_check.add_to(delivered, views)
            # A comparison makes a member send its last save, which those that were compared first may lack.
            if result.complete and not is_repeated and last_change != self._runtime.storage.last_change():
                result, is_repeated = await row_check.add_to(delivered, views), True
            is_last = (row_check.is_final and not result.complete) or loop.time() >= deadline
            if result.complete or is_last:  # at the end, the verdicts explain why rows were not compared
                awaited = [view for view in views if view.linked or not live_only]
                status = await self._status()
                result = _with_newly_connected(with_verdicts(result, status, awaited), status, views)
            if result.complete and (merges_before is None or merges_before != await self._merge_count()):
                result = _with_reasons(result, "concurrent edits are being merged")
            if result.complete and not live_only and (reason := await self._deleted_rows_reason(views)):
                result = _with_reasons(result, reason)
            if result.complete and not (is_last or later.may_end()):
                continue
            remaining_s = deadline - loop.time()
            if result.complete or is_last or self._runtime.closed:
                return result if result.complete or self._mesh.config.enabled else replace(result, reason=DISABLED)
            if loop.time() >= hurry_at:
                hurry_at = loop.time() + _POLL_S  # rate-limited, because hurrying wakes this loop
                self._runtime.peers.hurry()
            # Every ack wakes this loop, and checking all peers each time would cost more than the delivery.
            await asyncio.sleep(min((loop.time() - check_started) * _PAUSE_FACTOR, _MAX_PAUSE_S, remaining_s))
            await ChangeNotifier.wait(changed, min(deadline - loop.time(), _POLL_S))

    async def _sync_files(self, seconds: float) -> dict[str, str]:
        """Sync the adopted files of both modes with the store. Return why a file is not current, by path."""
        runtime = self._runtime
        reasons = await runtime.files.flush(seconds) | await runtime.sync_whole_files(seconds)
        if not reasons:
            return {}
        home = runtime.home.path
        return await runtime.storage.read(lambda tx: files.with_causes(tx, home, runtime.membership(tx), reasons))

    async def _check_delivery(
        self, later: LaterWrites, only: bytes | None, *, live_only: bool, require_contact: bool
    ) -> tuple[WaitResult, list[PeerView]]:
        """Check once whether events and blobs are delivered both ways. Also return the members that were checked."""
        before = self._mesh.peer_states
        views, blobs = await self._mesh.read(
            lambda mesh: (later.without_them(mesh, peer_views(mesh)), _unfinished_reason(mesh.tx))
        )
        views = [view for view in views if only is None or view.site == site_text(only)]
        unsure = set()  # members that count as not in sync, whatever their acks say
        for view in views:
            site = bytes.fromhex(view.site)
            state, state_now = before.get(site, PeerState()), self._mesh.peer_states.get(site, PeerState())
            has_contact = state.offered is not None or (view.via and state.report_current)
            # A new connection, whose backlog has not arrived, may have replaced the old one during the read.
            if (require_contact and not has_contact) or (state_now.linked and state_now.awaits_backlog):
                unsure.add(view.site)
        result = _with_reasons(wait_result(views, live_only=live_only, unsure=unsure), blobs)
        if not (live_only or require_contact):  # otherwise the caller is not waiting for the sync folder
            absent = {view.site: view.name or view.short for view in views if not (view.linked or view.retired)}
            result = _with_reasons(result, self._mesh.unread_files_reason(absent))
        return result, views


def wait_result(views: Sequence[PeerView], *, live_only: bool, unsure: Container[str] = ()) -> WaitResult:
    """Check whether this node is in sync with every active member, or every connected one if `live_only`.

    This needs more than the state "up to date": a member must also confirm the events that it gets from others. Sites
    in `unsure` count as not in sync.
    """
    members = [view for view in views if not view.retired]
    awaited = [view for view in members if view.linked] if live_only else members
    behind = [
        _behind_view(view, wait_reason(view))
        for view in awaited
        if not is_delivered(view) or view.unconfirmed or view.site in unsure
    ]
    reason = "no device is connected" if live_only and not awaited else ""
    return WaitResult(complete=not behind and not reason, members=len(members), behind=behind, reason=reason)


def with_verdicts(result: WaitResult, status: Status, awaited: Sequence[PeerView]) -> WaitResult:
    """Add to the result of the delivery what the status says of this device and of the awaited members."""
    blocking, now_ms = verdicts(status, Effect.INCOMPLETE), wall_ms()
    if result.complete:  # otherwise the delivery has a more exact reason
        others = {peer.site for peer in status.peers} - {peer.site for peer in awaited}
        own = [each.problem for each in blocking if not each.device and each.problem.data.get("site") not in others]
        result = _with_reasons(result, *map(str, own))
    behind = {each.site: each for each in result.behind}
    for peer in awaited:
        if reasons := [each.dated(now_ms) for each in blocking if each.device and each.device.site == peer.site]:
            earlier = [behind[peer.site].reason] if peer.site in behind else []
            behind[peer.site] = _behind_view(peer, "; ".join(reasons + earlier))
    complete = result.complete and not behind
    return replace(
        result,
        complete=complete,
        behind=[*behind.values()],
        mismatches=status.mismatches,
        mismatches_more=status.mismatches_more,
        unreached=sorted(peer.name or peer.short for peer in unreached(status)),
        notes=[each.dated(now_ms) for each in on_other_devices(status.files, Effect.NOTE | Effect.CAVEAT)],
        problems=[each.problem for each in verdicts(status, Effect.NOTE) if not each.device],
        versions=[f"{file.database}: {line}" for file in status.files for line in file.versions],
        waits_for={file.database: file.waits_for for file in status.files if file.waits_for and not complete},
    )


def _with_newly_connected(result: WaitResult, status: Status, checked: Sequence[PeerView]) -> WaitResult:
    """Make the result incomplete if a member has connected since the check, which did not compare its rows."""
    absent = {peer.site for peer in checked if not (peer.linked or peer.retired)}
    connected = [peer for peer in status.peers if peer.linked and peer.site in absent]
    behind = [_behind_view(peer, "it has just connected") for peer in connected]
    return replace(result, complete=False, behind=behind) if result.complete and behind else result


def _behind_view(peer: PeerView, reason: str) -> BehindView:
    return BehindView(
        site=peer.site,
        short=peer.short,
        name=peer.name,
        linked=peer.linked,
        behind=peer.behind + peer.unconfirmed,
        ahead=peer.ahead,
        reason=reason,
    )


def _scopes_of_recent_peers(tx: Tx, sites: set[bytes]) -> list[Scope]:
    """Return the scopes of those sites that were just connected, and whose release can send deleted rows."""
    seen = {site for site, row in peers.read_all(tx).items() if wall_ms() - row.last_seen_ms < _RECONNECT_MS}
    # Such a release is recognized by its announcement that it can read the ancestry of events.
    upgraded = Periods(schema_records.announcements(tx)).latest
    return [peers.scope_of(tx, site) for site in sites & seen if site in upgraded]


def _unfinished_reason(tx: Tx) -> str:
    """Return why this node's rows are not complete, or an empty string."""
    rebuilding = shapes.unfinished(tx)
    for entry in TableNumbers().registered(tx) if rebuilding else ():
        if entry.no in rebuilding and (progress := shapes.read(tx, entry.no)[1]) and progress.names:
            return f"the new columns of table {quoted(entry.text)} are being filled"
    return unfinished_reason(tx)


def _unsigned_column_reasons(tx: Tx) -> list[str]:
    unsigned = unsigned_columns.read_all(tx)
    return [
        f"SQL has put values that do not sync in column {quoted(name)} of table {quoted(entry.text)}: "
        "run `meshnode table add` for that table to send them"
        for entry in TableNumbers().registered(tx)
        for name in sorted(unsigned.get(entry.no or 0, ()))
    ]


def _with_files(result: WaitResult, stale_files: dict[str, str]) -> WaitResult:
    return _with_reasons(result, *(f"{path} is not current: {reason}" for path, reason in stale_files.items()))


def _with_reasons(result: WaitResult, *reasons: str) -> WaitResult:
    reason = "; ".join(filter(None, [result.reason, *reasons]))
    return replace(result, complete=False, reason=reason) if any(reasons) else result


class RowCheck:
    """The last step of `wait`: checks that connected members show the same rows, by the event loop's `deadline`."""

    def __init__(self, mesh: Mesh, deadline: float, later: LaterWrites) -> None:
        self.is_final = False
        """Whether the last result has only differences that waiting longer cannot remove."""
        self._mesh = mesh
        self._deadline = deadline
        self._later = later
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
                behind.append(_behind_view(peer, reason))
        self.is_final = not any(comparison.pending for comparison in comparisons)
        return replace(result, complete=not behind, behind=behind, warnings=warnings)

    async def _compare(self, peer: PeerView) -> RowComparison:
        """Compare rows with a peer.

        Under constant writes the two may never be equal at the same moment. After CHANGING_ROUNDS, it is therefore
        enough that each table has been in the same state on both. See `LaterWrites` for the writes of this device.
        """
        network = self._mesh.network
        driver = network and network.driver_to(bytes.fromhex(peer.site))
        if not network or not driver:
            return CONNECTION_CLOSED
        try:
            async with asyncio.timeout_at(max(self._deadline, asyncio.get_running_loop().time() + ANSWER_S)):
                comparison = await network.comparisons.compare_rows(driver)
        except TimeoutError:
            return RowComparison(pending="rows are still being compared")
        self._changing_rounds[peer.site] = self._changing_rounds[peer.site] + 1 if comparison.changing else 0
        all_matched = self._record_checksums(peer.site, comparison)
        is_written_here = comparison.unequal and self._later.tables.issuperset(name for name, *_ in comparison.unequal)
        if not (is_written_here or (all_matched and self._changing_rounds[peer.site] >= CHANGING_ROUNDS)):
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
