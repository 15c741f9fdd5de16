"""Decide when to tell a peer its backlog (protocol §22) and this node's connections (§14). Pure."""

from collections.abc import Iterable
from typing import Final

from meshnode.limits import BATCH_EVENTS, LINKED_SITES, LINKS_MS
from meshnode.wire.frames import Links

BACKLOG_INTERVAL_MS: Final = 1000


class BacklogReports:
    """Decides when to tell the peer how many events are still to come, so that it can show progress.

    Only transfers of several frames are reported, so that ordinary writes cost no query and no frame.
    """

    def __init__(self) -> None:
        self._reported = 0  # the last count sent; 0 while no transfer is being reported
        self._counted_ms: int | None = None

    def should_count(self, in_flight: int, now_ms: int) -> bool:
        """Return whether to query the backlog now: once a second during a transfer, and at once when it ends.

        `in_flight` is the number of unacknowledged frames. Returning True starts the next interval.
        """
        is_transferring = self._reported or in_flight > 1
        counted_recently = self._counted_ms is not None and 0 <= now_ms - self._counted_ms < BACKLOG_INTERVAL_MS
        if not is_transferring or (in_flight and counted_recently):
            return False
        self._counted_ms = now_ms
        return True

    def should_report(self, events: int) -> bool:
        """Return whether to send this count: if it changed, unless the whole transfer fits in one frame.

        Returning True records the count as sent.
        """
        if events == self._reported or (not self._reported and events <= BATCH_EVENTS):
            return False
        self._reported = events
        return True


class LinkReporter:
    """Reports this node's connections to one peer when they change, at most once a second."""

    __slots__ = ("_next_at", "_peer", "_reported", "_sites")

    def __init__(self, peer: bytes) -> None:
        self._peer = peer
        self._sites: tuple[bytes, ...] = ()
        self._reported: tuple[bytes, ...] | None = None
        self._next_at = 0

    def set_links(self, sites: Iterable[bytes]) -> None:
        """Set the connected sites. The peer itself is ignored."""
        self._sites = tuple(sorted(set(sites) - {self._peer})[:LINKED_SITES])

    def next_timer(self) -> int | None:
        return None if self._reported == self._sites else self._next_at

    def due(self, now_ms: int) -> Links | None:
        """Return the report to send now, if any, and record it as sent."""
        too_soon = now_ms < self._next_at <= now_ms + LINKS_MS  # a longer wait means that the clock stepped back
        if self._reported == self._sites or too_soon:
            return None
        self._reported = self._sites
        self._next_at = now_ms + LINKS_MS
        return Links(sites=self._sites)
