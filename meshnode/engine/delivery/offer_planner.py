"""Decide which relayed events to offer to a peer now and which to delay (protocol §14).

An event is delayed if the peer is connected to its author, or to a site that gave it to this node, because the peer
will probably get it there. In a chain of relays, the one next to the author never defers to another relay. An urgent
event flushes all delayed events before it. The session flushes the rest, by log position, when their delay ends.

A peer is also offered its own events, without delay, up to the last one that arrived by another route, because it may
have lost them (`store/log/relay_positions.py`).
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from meshnode.codec.digest import blake3_256
from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.engine.delivery.peer_filter import TableFilter
from meshnode.limits import KNOWN_IDS, KNOWN_RANGES, OFFER_EVENTS
from meshnode.store.delivery import offers
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import relay_positions
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import OFFERED_ID_BYTES
from meshnode.wire.offer_encoding import OfferedEvent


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
        count = 0
        while count < len(self._ranges) and self._ranges[count][1] <= position:
            count += 1
        del self._ranges[:count]


class PeerCache:
    """The events that one peer is known to have, and the progress of the offer scan for it.

    It is dropped on a new epoch or connection, a rollback or a restart. That costs only bandwidth, because the peer
    declines events that it has.
    """

    def __init__(self) -> None:
        self.positions = Positions()  # events that the peer sent, offered or acknowledged
        self.sent_live = Positions()  # own events that went ahead of the backlog
        self._ids: dict[bytes, None] = {}  # short IDs of events that it offered and this node lacked, oldest first
        self._sent_frontier: dict[bytes, int] = {}  # the vector clock counters last sent, by site (protocol §8.10)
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
    def __init__(self) -> None:
        self._peers: defaultdict[tuple[int, str], PeerCache] = defaultdict(PeerCache)

    def __getitem__(self, stream: tuple[int, str]) -> PeerCache:
        return self._peers[stream]

    def forget(self, stream: tuple[int, str]) -> None:
        """Drop a stream's cache, because the stream restarts or the peer may have been restored."""
        self._peers.pop(stream, None)


class OfferPlanner:
    """Plans offers within one transaction. Everything up to log position `cursor` has been offered."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        stream: Stream,
        cursor: int,
        *,
        allowed: TableFilter,
        linked: frozenset[bytes] | None,
        due_to: int,
    ) -> None:
        self.cursor = cursor
        self.scanned = False  # whether `scan` has reached the end of the log
        self.passed_known_event = False  # whether the cursor passed an event that the peer may already have
        self._context = context
        self._tx = tx
        self._stream = stream
        # The cache keeps the scan's progress between transactions, and the `positions` that the peer is known to have.
        self._cache = context.cache(PeerCaches)[stream.key]
        self._cache.positions.forget_up_to(cursor)
        if cursor < self._cache.cursor:  # the last advance was not stored, because frames were in flight
            self._cache.rescan(cursor)
        self._cache.cursor = cursor
        self._allowed = allowed
        self._linked = linked  # the sites that the peer is connected to; None if unknown
        self._due_to = min(due_to, context.next_position - 1)  # delays have ended up to this position
        own_no = context.sites.number(tx, context.site)
        peer_may_lack_its_own = cursor < relay_positions.up_to(tx, stream.no)
        self._excluded_authors = (own_no, own_no if peer_may_lack_its_own else stream.no)  # queries take a pair

    @property
    def delayed_authors(self) -> frozenset[bytes]:
        """The authors of events that wait to be offered."""
        return frozenset(self._context.sites.site_of(self._tx, number) for number in self._cache.delayed_authors)

    @property
    def has_due_events(self) -> bool:
        """Whether anything is left to be offered now."""
        return self.cursor < max(self._due_to, self._cache.urgent_to)

    def nothing_due_to(self, unanswered: Iterable[int]) -> int:
        """Return the log position up to which no offer is due, given the positions in the `unanswered` ones."""
        starts = [position - 1 for position in unanswered]
        # Until the peer has listed its connections, any delayed offer may turn out to be urgent.
        if self.has_due_events or (self._linked is None and self._cache.delayed_authors):
            starts.append(self.cursor)
        if not starts:
            return self._context.next_position - 1 if self.scanned else self._cache.scanned_to
        # The peer's own events do not count: it has them, unless it was restored, and then it requests them.
        passed, own_no = min(starts), self._excluded_authors[0]
        for position, site_no in offers.authors_after(self._tx, passed, (own_no, self._stream.no), self._allowed):
            if site_no is not None:
                break
            passed = position
        return passed

    def scan(self) -> bool:
        """Classify new log rows as urgent or delayed. Return False if the scan needs another transaction.

        The cursor skips rows that need no offer, up to the first one that does.
        """
        cache = self._cache
        # Earlier results no longer hold if the filter has changed, or the peer has lost a connection.
        is_outdated = cache.filter != self._allowed.text or not _delays_still_apply(self._linked, cache.linked)
        if cache.scanned_to < self.cursor or is_outdated:
            cache.rescan(self.cursor)
        cache.linked, cache.filter = self._linked, self._allowed.text
        rows_read = self._skip_page()
        if rows_read is None:
            rows_read = self._scan_page()
        self.scanned = rows_read < offers.SCAN_ROWS
        return self.scanned

    def _skip_page(self) -> int | None:
        """Skip a page written only by this node or the peer. Return its row count, or None if it has other rows."""
        cache = self._cache
        if cache.scanned_to == self._context.next_position - 1:
            return 0
        rows = offers.skippable_after(self._tx, cache.scanned_to, self._excluded_authors)
        if rows:
            if cache.scanned_to == self.cursor:  # no earlier event awaits an offer
                self.cursor = cache.cursor = cache.scanned_to + rows
            cache.scanned_to += rows
        return rows

    def _scan_page(self) -> int:
        """Sort a page of the log into delayed and urgent events. Return the number of rows read."""
        cache, linked = self._cache, self._linked_numbers()
        count = 0
        for position, site_no in offers.authors_after(
            self._tx, cache.scanned_to, self._excluded_authors, self._allowed
        ):
            count += 1
            peer_may_have = site_no is not None and position in cache.positions
            if peer_may_have or site_no is None:  # None: the event is excluded or filtered out
                if cache.scanned_to == self.cursor:  # no earlier event awaits an offer
                    self._move_cursor(position, peer_may_have=peer_may_have)
            elif self._should_delay(position, site_no, linked):
                cache.delayed_authors.add(site_no)
            else:
                cache.urgent_to = position
            cache.scanned_to = position
        return count

    def _move_cursor(self, position: int, *, peer_may_have: bool) -> None:
        """Move the cursor to a position. Raises CorruptStateError if one before it is missing without a record."""
        offers.check_removed(self._tx, self.cursor + 1, position - 1)
        self.cursor = self._cache.cursor = position
        self.passed_known_event = self.passed_known_event or peer_may_have

    def take(self, skip: Callable[[int], bool] | None = None) -> tuple[Sequence[int], Sequence[OfferedEvent]]:
        """Advance the cursor and return the next offer's positions and events, in matching order. May be empty.

        Each call reads a bounded part of the log. `skip` selects positions that a catch-up has made needless.
        """
        due_to = max(self._due_to, self._cache.urgent_to)
        found: list[tuple[OfferedEvent, int]] = []
        passed_bytes = 0
        upcoming = offers.relayed_after(self._tx, self.cursor, due_to, self._excluded_authors, self._allowed)
        for examined, (position, event) in enumerate(upcoming, 1):
            self._move_cursor(position, peer_may_have=event is not None)  # None: excluded or filtered out
            if event is not None and position not in self._cache.positions and not (skip and skip(position)):
                passed_bytes += len(event.data)
                short_id = blake3_256(event.data)[:OFFERED_ID_BYTES]
                if not self._cache.has_id(short_id):  # otherwise the peer has offered it to us
                    site = self._context.sites.site_of(self._tx, event.site_no)
                    found.append((OfferedEvent(site, event.hlc, short_id), position))
            # Stop when the offer is full, or this call has read enough. Skipped events add no bytes, so count them.
            if (
                len(found) >= OFFER_EVENTS
                or passed_bytes > offers.SCAN_BYTES
                or (skip and examined >= offers.SKIP_ROWS)
            ):
                break
        else:
            # If nothing is left up to `due_to`, the cursor can pass any removed positions too.
            remaining = offers.relayed_after(self._tx, self.cursor, due_to, self._excluded_authors, self._allowed)
            if next(remaining, None) is None:
                offers.check_removed(self._tx, self.cursor + 1, due_to)  # raises if an event was lost instead
                self.cursor = self._cache.cursor = max(self.cursor, due_to)
        if not self.has_due_events:  # find out which authors' events are still delayed
            self._cache.rescan(self.cursor)
            self.scanned = False
        found.sort()
        return [position for _, position in found], [offered for offered, _ in found]

    def _should_delay(self, position: int, site_no: int, linked: frozenset[int] | None) -> bool:
        """Return whether to delay an offer, because the peer probably gets the event from a site in `linked`."""
        if linked is None or site_no in linked:
            return True
        # The peer's own events (`_stream.no`) are offered at once, because it may have lost them.
        return site_no != self._stream.no and self._comes_from_others(position, linked)

    def _comes_from_others(self, position: int, linked: frozenset[int]) -> bool:
        """Return whether a site connected to the peer is known to have the event, and so will offer it."""
        path = self._stream.path
        return any(position in self._context.cache(PeerCaches)[(number, path)].positions for number in linked)

    def _linked_numbers(self) -> frozenset[int] | None:
        """Return the numbers of the known sites that the peer is connected to, or None if it has not said."""
        if self._linked is None:
            return None
        numbers = (self._context.sites.find(self._tx, site) for site in self._linked)
        return frozenset(number for number in numbers if number is not None)


def _delays_still_apply(now: frozenset[bytes] | None, then: frozenset[bytes] | None) -> bool:
    """Return whether the peer still has all the connections that it had `then`. None stands for every site."""
    return now is None or (then is not None and then <= now)
