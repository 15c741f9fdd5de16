"""Run the exchange of progress reports over a node's connections and its writer thread."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

from meshnode.limits import REPORT_BYTES, REPORT_INTERVAL_MS
from meshnode.mesh.progress.gossip import Gossip
from meshnode.mesh.progress.report_jobs import active_sites, update_reports
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage
from meshnode.sync.session import SyncSession
from meshnode.util.supervisor import log_failure, report_success
from meshnode.util.tasks import change_of
from meshnode.wire.frames import Progress

ROUND_PAUSE_S: Final = 0.25
FLUSH_S: Final = 1.0  # the longest that a final report may delay shutdown
BULK_EVENTS: Final = 100  # this many new events in one round indicate a bulk transfer
MAX_POSTPONED_ROUNDS: Final = int(REPORT_INTERVAL_MS / 1000 / ROUND_PAUSE_S)
_FLUSH_POLL_S: Final = 0.01


class PeerSession(Protocol):
    """The part of a session driver that the exchange uses."""

    link: Link
    session: SyncSession

    @property
    def peer(self) -> bytes: ...

    def send_progress(self, frame: Progress) -> None: ...


class ReportExchange:
    """Drives `mesh.progress.gossip`. It sleeps until a frame arrives, or a change may call for one."""

    def __init__(self, storage: Storage, publishing: Callable[[], bool]) -> None:
        self.gossip = Gossip(storage.engine.context.site)
        self._storage = storage
        self._publishing = publishing
        self._drivers: dict[bytes, PeerSession] = {}
        self._storing = asyncio.Lock()
        self._position = storage.engine.context.next_position  # the end of the log in the last round
        self._postponed_rounds = 0
        self._frames = 0  # received so far

    def connected(self, driver: PeerSession) -> None:
        self._drivers[driver.peer] = driver
        self.gossip.connected(driver.peer)
        self._send(driver)  # at once, so that even a short connection can end with a report

    def disconnected(self, driver: PeerSession) -> None:
        """Remove a connection, unless a newer one has replaced it."""
        if self._drivers.get(driver.peer) is driver:
            del self._drivers[driver.peer]
            self.gossip.disconnected(driver.peer)

    def receive_untrusted(self, driver: PeerSession, frame: Progress) -> None:
        """Handle a peer's progress frame. Raises ProtocolError if it exceeds a limit."""
        if self._drivers.get(driver.peer) is driver:  # ignore a connection that a newer one has replaced
            self.gossip.receive_untrusted(driver.peer, frame)
            self._frames += 1
            self._send(driver)
            self._storage.changed.notify()  # wakes `run`, which stores the received reports

    async def run(self) -> None:
        while True:
            has_changed = change_of(self._inputs)
            postponed = self._postpone_signing()
            await self._run_job(postponed=postponed)
            has_more = self._send_all()
            report_success()
            await asyncio.sleep(ROUND_PAUSE_S)
            # A report that a bulk transfer or the rate limit has delayed needs another round even without a change.
            if not (has_more or postponed or self.gossip.deferred):
                await self._storage.changed.until(has_changed)

    def _inputs(self) -> object:
        """Return a value that changes whenever a round may have work."""
        context = self._storage.engine.context
        connections = [(each, each.session.peer_links) for each in self._drivers.values()]
        commits = context.commits if self.gossip.follows_commits() else None
        return self._frames, connections, context.generation, self._publishing(), commits

    async def flush(self) -> None:
        """Store the queued reports and give peers a final one before the node goes offline."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_S):
                try:
                    await self._run_job(final=True)
                except Exception as error:  # the node must still go offline
                    log_failure("exchanging progress reports", error)
                has_more = self._send_all()
                while has_more:
                    await asyncio.sleep(_FLUSH_POLL_S)
                    # Also wait until the peers have acknowledged the bytes, since the connections close next.
                    has_more = self._send_all() or any(driver.link.control_backlog for driver in self._drivers.values())

    def _postpone_signing(self) -> bool:
        """Start a round, and return whether it should skip signing because the log grew fast since the last one.

        During a bulk transfer, a report is outdated before it is relayed.
        """
        before, self._position = self._position, self._storage.engine.context.next_position
        postpone = self._position - before >= BULK_EVENTS and self._postponed_rounds < MAX_POSTPONED_ROUNDS
        self._postponed_rounds = self._postponed_rounds + 1 if postpone else 0
        return postpone

    async def _run_job(self, *, final: bool = False, postponed: bool = False) -> None:
        """Store received reports and sign ours, if either is due.

        `final` lifts the rate limit on signing, and `postponed` skips signing.
        """
        async with self._storing:
            context = self._storage.engine.context
            members = active_sites(context.membership)
            publishing = self._publishing() and not postponed
            job = self.gossip.next_job(members, context.commits, _monotonic_ms(), publishing=publishing, final=final)
            if job is None:
                return
            try:
                result = await self._storage.write(lambda engine: update_reports(engine.context, job))
            except Exception:
                self.gossip.failed(job)
                raise
            self.gossip.finished(result, _monotonic_ms())

    def _send_all(self) -> bool:
        has_more = [self._send(driver) for driver in list(self._drivers.values())]
        return any(has_more)

    def _send(self, driver: PeerSession) -> bool:
        """Send a peer at most one frame. Return whether there may be more to send."""
        if driver.link.control_backlog > REPORT_BYTES:  # let the send buffer drain first
            return True
        # The reports of members that both nodes are connected to (`peer_links`) need no relaying.
        frame = self.gossip.frame_for(driver.peer, driver.session.peer_links or ())
        if frame is not None:
            driver.send_progress(frame)
        return frame is not None


def _monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000
