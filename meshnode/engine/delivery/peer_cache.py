"""In-memory knowledge of the events that a peer has, to avoid offering them (profile §14).

It is dropped on a new epoch or connection, a rollback or a restart. That costs only bandwidth, because the peer
declines events that it has.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Mapping

from meshnode.engine.core.writer_state import Cache
from meshnode.limits import KNOWN_IDS, KNOWN_RANGES


class Positions:
    """A bounded set of log positions, stored as ranges. The lowest ranges are dropped first."""

    __slots__ = ("_ranges",)

    def __init__(self) -> None:
        self._ranges: list[tuple[int, int]] = []

    def add(self, first: int, last: int) -> None:
        """Add the positions from `first` to `last`, inclusive, joining the ranges that they overlap or touch."""
        start = bisect_left(self._ranges, (first, first))
        if start and self._ranges[start - 1][1] >= first - 1:
            start -= 1
            first = self._ranges[start][0]
        end = start
        while end < len(self._ranges) and self._ranges[end][0] <= last + 1:
            last = max(last, self._ranges[end][1])
            end += 1
        self._ranges[start:end] = [(first, last)]
        del self._ranges[:-KNOWN_RANGES]

    def __contains__(self, position: int) -> bool:
        before = bisect_left(self._ranges, (position + 1, 0))
        return before > 0 and self._ranges[before - 1][1] >= position

    def forget_up_to(self, position: int) -> None:
        """Drop the ranges that end at or before `position`."""
        count = 0
        while count < len(self._ranges) and self._ranges[count][1] <= position:
            count += 1
        del self._ranges[:count]


class PeerCache:
    """The events that one peer is known to have, and the progress of the offer scan for it."""

    __slots__ = (
        "_ids",
        "_sent_frontier",
        "cursor",
        "delayed_authors",
        "filter",
        "linked",
        "positions",
        "scanned_to",
        "urgent_to",
    )

    def __init__(self) -> None:
        self.positions = Positions()  # events that the peer sent, offered or acknowledged
        self._ids: dict[bytes, None] = {}  # short IDs of events that it offered and this node lacked, oldest first
        self._sent_frontier: dict[bytes, int] = {}  # the vector clock counters last sent, by site (profile §8.10)
        # `OfferPlanner` scans the log for events to offer. It delays those that the peer will probably get elsewhere.
        self.cursor = 0  # events up to this position were offered, or need no offer
        self.scanned_to = 0  # events up to this position are classified as urgent or delayed; -1 forces a rescan
        self.urgent_to = 0  # position of the last event to offer without delay
        self.delayed_authors: set[int] = set()  # site numbers of the authors of delayed events
        self.linked: frozenset[bytes] | None = None  # the peer's connections at the time of the scan
        self.filter = ""  # the table filter at the time of the scan; a change forces a rescan

    def add_position(self, position: int) -> None:
        """Record that the peer has this event, and force a rescan in case its offer was delayed."""
        self.positions.add(position, position)
        self.scanned_to = -1

    def add_id(self, short_id: bytes) -> None:
        """Record that the peer has an event that this node lacks."""
        self._ids[short_id] = None
        if len(self._ids) > KNOWN_IDS:
            del self._ids[next(iter(self._ids))]

    def has_id(self, short_id: bytes) -> bool:
        """Return whether the peer offered this event before it arrived here."""
        return short_id in self._ids

    def rescan(self, cursor: int) -> None:
        """Restart the offer scan at `cursor`."""
        self.scanned_to = cursor
        self.delayed_authors.clear()

    def frontier_delta(self, clock: Mapping[bytes, int], own: bytes, connected: Collection[bytes]) -> dict[bytes, int]:
        """Return the entries of the vector clock to send to the peer, and remember them as sent.

        They are this site's (`own`), and those that have grown, unless the peer is `connected` to that site itself.
        """
        counters = {
            site: counter
            for site, counter in clock.items()
            if site == own or (site not in connected and counter > self._sent_frontier.get(site, 0))
        }
        self._sent_frontier.update(counters)
        return counters


class PeerCaches(Cache):
    """The `PeerCache` of each stream, by site number and path."""

    def __init__(self) -> None:
        self._peers: defaultdict[tuple[int, str], PeerCache] = defaultdict(PeerCache)

    def __getitem__(self, stream: tuple[int, str]) -> PeerCache:
        return self._peers[stream]

    def forget(self, stream: tuple[int, str]) -> None:
        """Drop a stream's cache, because the stream restarts or the peer may have been restored."""
        self._peers.pop(stream, None)
