"""Report this node's connections to a peer when they change, at most once a second (profile §14)."""

from __future__ import annotations

from collections.abc import Iterable

from meshnode.limits import LINKED_SITES, LINKS_MS
from meshnode.wire.frames import Links


class LinkReporter:
    """Tracks the list of connections last reported to one peer."""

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
        """Return when the next report is due, or None if nothing changed."""
        return None if self._reported == self._sites else self._next_at

    def due(self, now_ms: int) -> Links | None:
        """Return the report to send now, if any."""
        if self._reported == self._sites or now_ms < self._next_at <= now_ms + LINKS_MS:
            return None
        self._reported, self._next_at = self._sites, now_ms + LINKS_MS
        return Links(sites=self._sites)
