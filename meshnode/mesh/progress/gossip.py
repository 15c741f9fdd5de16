"""Decide when to sign a progress report and which reports each peer needs. No I/O.

A node has one `Gossip` for all its connections. In each round, its driver runs `next_job` through
`mesh.progress.report_jobs.update_reports`, passes the result to `finished`, and sends every peer its `frame_for`.
"""

from collections import Counter
from collections.abc import Container, Mapping
from typing import Final

import msgspec

from meshnode.codec import cose
from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import REPORT_BURST, REPORT_BYTES, REPORT_INTERVAL_MS, REPORT_QUEUE_BYTES, REPORT_SITES
from meshnode.model.progress_report import (
    CONTENT_TYPE,
    NO_VERSION,
    Arrival,
    ReportJob,
    ReportResult,
    ReportVersion,
    SignedReport,
)
from meshnode.wire.frames import Progress

_SMALLEST_RELAYING_MESH: Final = 3


class _Peer(msgspec.Struct):
    versions: dict[bytes, ReportVersion] = {}  # the report versions that it has, for the members that it knows
    announced: set[bytes] = set()  # members that we have named to it


class Gossip:
    """The report exchange of one node. It can be dropped at any time, since the store holds the reports."""

    def __init__(self, site: bytes) -> None:
        self._site = site
        self._peers: dict[bytes, _Peer] = {}
        self._members: frozenset[bytes] = frozenset()
        self._reports: Mapping[bytes, SignedReport] = {}
        self._arrivals: dict[tuple[bytes, bytes], Arrival] = {}  # by peer and member
        self._queued_bytes: Counter[bytes] = Counter()  # by peer
        self._refreshed_at: int | None = None  # the store's commit count at the last refresh; None forces one
        self._bucket_full_ms = 0  # token bucket for signing
        self.deferred = False  # a refresh is outstanding, so another round must follow

    def connected(self, peer: bytes) -> None:
        """Start over with a peer that agreed to the feature."""
        self._peers[peer] = _Peer()
        self._refreshed_at = None

    def disconnected(self, peer: bytes) -> None:
        """Forget a peer. The reports that it sent are still stored."""
        self._peers.pop(peer, None)

    def receive_untrusted(self, peer: bytes, frame: Progress) -> None:
        """Queue a frame's reports for verification. Raises ProtocolError if the peer exceeds a limit."""
        state = self._peers.get(peer)
        if state is None:
            return
        for site, version in frame.have.items():
            state.versions[site] = max(version, state.versions.get(site, NO_VERSION))
        if len(state.versions) > REPORT_SITES:
            raise ProtocolError(f"progress of more than {REPORT_SITES} members", CloseCode.LIMIT)
        for data in frame.reports:
            site = cose.kid_at(data, CONTENT_TYPE)  # the claimed signer
            if site not in state.announced:  # a peer may only send the reports of members that we named to it
                continue
            self._queued_bytes[peer] += len(data)
            if self._queued_bytes[peer] > REPORT_QUEUE_BYTES:
                raise ProtocolError("progress reports arrive faster than they can be stored", CloseCode.LIMIT)
            self._arrivals[peer, site] = Arrival(site, peer, data, relayed=site not in self._peers)

    def follows_commits(self) -> bool:
        """Return whether a commit can make our report due. While every member is connected, acks carry the news."""
        return bool(self._peers) and bool(self._members - self._peers.keys() - {self._site})

    def next_job(
        self, members: frozenset[bytes], commits: int, monotonic_ms: int, *, publishing: bool, final: bool = False
    ) -> ReportJob | None:
        """Drain the received reports into a job that stores them and refreshes ours. Return None if nothing is due.

        `commits` counts the store's transactions, and `_refreshed_at` is that count at the last refresh. `publishing`
        allows signing. `final` lifts the rate limit before the node goes offline. Sets `deferred` if a refresh is
        wanted, even if the rate limit delays it.
        """
        arrivals = tuple(self._arrivals.values())
        self._arrivals.clear()
        self._queued_bytes.clear()
        # A peer has returned one of our own reports, as after a restore, so ours must be checked again.
        if any(arrival.site == self._site for arrival in arrivals):
            self._refreshed_at = None
        can_be_relayed = self._site in members and len(members) >= _SMALLEST_RELAYING_MESH
        # While every member is connected, acks already carry the news.
        is_member_offline = bool(members - self._peers.keys() - {self._site})
        is_needed = final or self._refreshed_at is None or is_member_offline
        changed = bool(arrivals) or commits != self._refreshed_at
        self.deferred = can_be_relayed and publishing and is_needed and changed and bool(self._peers)
        # Signing is rate-limited by a token bucket, which is stored as the time at which it will be full again.
        has_token = self._bucket_full_ms - monotonic_ms <= (REPORT_BURST - 1) * REPORT_INTERVAL_MS
        refresh = self.deferred and (final or has_token)
        members_changed = can_be_relayed and members != self._members
        return ReportJob(arrivals, refresh) if arrivals or refresh or members_changed else None

    def finished(self, result: ReportResult, monotonic_ms: int) -> None:
        self._reports, self._members = result.reports, result.members
        if result.refreshed:
            self._refreshed_at, self.deferred = result.commits, False
        if result.signed:
            self._bucket_full_ms = max(self._bucket_full_ms, monotonic_ms) + REPORT_INTERVAL_MS

    def failed(self, job: ReportJob) -> None:
        """Queue a failed job's reports again, since peers send each one only once per connection."""
        for arrival in job.arrivals:
            self._arrivals.setdefault((arrival.peer, arrival.site), arrival)

    def frame_for(self, peer: bytes, linked: Container[bytes]) -> Progress | None:
        """Return the next frame for a peer and count it as sent, or None if there is nothing new.

        `linked` are the members that the peer is connected to. Their reports are left out if this node is too.
        """
        state = self._peers.get(peer)
        if state is None:
            return None
        unannounced = sorted(self._members - state.announced)[: REPORT_SITES - len(state.announced)]
        state.announced.update(unannounced)
        have = {site: self._stored_version(site) for site in unannounced}
        reports, room = [], REPORT_BYTES
        for site, report in self._reports.items():
            peer_version = state.versions.get(site)  # None if the peer does not know this member yet
            wanted = site in state.announced and peer_version is not None and report.version > peer_version
            # The peer's link alone is not enough: a report from before a restore must find its way back to its signer.
            redundant = site in linked and site in self._peers
            if wanted and not redundant and len(report.data) <= room:
                have[site] = state.versions[site] = report.version
                reports.append(report.data)
                room -= len(report.data)
        return Progress(have=have, reports=tuple(reports)) if have else None

    def current_sites(self) -> list[bytes]:
        """Return the members whose stored report is the newest that any connected peer has."""
        return [
            site
            for site, report in self._reports.items()
            if report.version
            == max((peer.versions.get(site, NO_VERSION) for peer in self._peers.values()), default=None)
        ]

    def _stored_version(self, site: bytes) -> ReportVersion:
        return self._reports[site].version if site in self._reports else NO_VERSION
