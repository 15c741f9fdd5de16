"""Track the watermarks sent and received on a connection, as coalesced changes (SSP/1 §14.2, protocol §8). Pure.

Reports travel on the control stream and can arrive before the events that they cover. Each one therefore names the last
frame staged before it (`after`), and the receiver keeps its claims back until that frame is committed.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import islice

from meshnode.limits import IDLE_WATERMARKS_MS, QUIET_WATERMARKS_MS, REPORTED_GROUPS_PER_PEER
from meshnode.model.hlc import Hlc, beyond_skew
from meshnode.wire.frames import ALL_TABLES, After, WatermarkEntry, Watermarks
from meshnode.wire.stream_state import GroupName, PeerWatermark

ENTRIES_PER_MESSAGE = 4096  # the longest names fill about half a frame


class SentWatermarks:
    """The watermarks reported to a peer. Only changes are reported again.

    The first message is sent even if empty, because it signals that the whole backlog is staged. After that, entries
    of authors whose events reach the peer without a relay are *deferred* until writes pause, up to a time limit.
    """

    __slots__ = ("_due_at", "_has_reported", "_latest_at", "_report_all", "_reported")

    def __init__(self) -> None:
        self._reported: dict[GroupName, Hlc] = {}
        self._has_reported = False
        self._report_all = True  # the next report defers nothing
        self._due_at: int | None = None  # when deferred entries are due
        self._latest_at = 0  # the limit for postponing them

    def select_due(
        self, entries: Sequence[WatermarkEntry], direct: Collection[bytes], now_ms: int
    ) -> Sequence[WatermarkEntry]:
        """Return the entries to report now, deferring those that would change with every write (protocol §14.6).

        `direct` has the authors whose events reach the peer without a relay. It hardly needs their watermarks from us,
        so after the first report they wait for a pause in writes.
        """
        has_deferrable = any(entry.site in direct and self._reported.get(entry[:3]) != _hlc(entry) for entry in entries)
        if self._report_all or not has_deferrable:
            self._report_all = False
            self._due_at = None
            return entries
        self.defer(now_ms)
        return [entry for entry in entries if entry.site not in direct]

    def defer(self, now_ms: int) -> None:
        """Schedule a report for the next pause in writes, unless one is scheduled."""
        if self._due_at is None:
            self._due_at = now_ms + IDLE_WATERMARKS_MS
            self._latest_at = now_ms + QUIET_WATERMARKS_MS

    def postpone(self, now_ms: int) -> None:
        """Postpone deferred entries after a write, up to their limit."""
        if self._due_at is not None:
            self._due_at = min(now_ms + IDLE_WATERMARKS_MS, self._latest_at)

    def next_timer(self) -> int | None:
        return self._due_at

    def release_if_due(self, now_ms: int) -> bool:
        """Make the next report include the deferred entries if they are due, and return whether they were.

        A deadline more than one idle period ahead means that the wall clock stepped back, and counts as due.
        """
        if self._due_at is None or now_ms < self._due_at <= now_ms + IDLE_WATERMARKS_MS:
            return False
        self._report_all = True
        self._due_at = None
        return True

    def messages(self, entries: Iterable[WatermarkEntry], epoch: bytes, no: int) -> Iterator[Watermarks]:
        """Yield messages with the changed entries, and record them as reported. The first call always yields one."""
        advanced = []
        for entry in entries:
            group, hlc = entry[:3], _hlc(entry)
            if self._reported.get(group) != hlc:
                self._reported[group] = hlc
                advanced.append(entry)
        is_first = not self._has_reported
        self._has_reported = True
        if is_first and not advanced:
            yield Watermarks(after=After(epoch, no), entries=())
        for start in range(0, len(advanced), ENTRIES_PER_MESSAGE):
            yield Watermarks(after=After(epoch, no), entries=tuple(advanced[start : start + ENTRIES_PER_MESSAGE]))


def _hlc(entry: WatermarkEntry) -> Hlc:
    return Hlc(entry.physical, entry.logical)


class ReceivedWatermarks:
    """The watermarks that a peer reported on this connection, for display and for the store (protocol §6).

    A group's watermark never decreases. A claim takes effect once every frame staged before it is committed here.
    Pending claims are merged under the latest such frame, which can only delay them. A claim beyond the skew bound is
    deferred, not dropped, because the peer will not repeat it on this connection.
    """

    __slots__ = ("_advanced", "_after", "_future", "_waiting", "entries", "has_reported")

    def __init__(self) -> None:
        self.entries: dict[GroupName, PeerWatermark] = {}
        self.has_reported = False  # whether any report arrived
        self._after: After | None = None  # the frame that must be committed before the waiting claims apply
        self._future: dict[GroupName, Hlc] = {}  # beyond the skew bound on arrival
        self._waiting: dict[GroupName, Hlc] = {}  # claims not yet passed to the store
        self._advanced: dict[GroupName, None] = {}  # since the last `drain_advanced`

    def take_untrusted(self, message: Watermarks, now_ms: int) -> int:
        """Record a report. Return how many entries were deferred as beyond the skew bound (SSP/1 §5.1)."""
        self.has_reported = True
        skewed = 0
        if self._after is None or self._after.epoch != message.after.epoch or self._after.no < message.after.no:
            self._after = message.after
        for entry in message.entries:
            group, hlc = entry[:3], Hlc(entry.physical, entry.logical)
            if beyond_skew(hlc.physical, now_ms):
                skewed += 1
                if group in self._future or len(self._future) < REPORTED_GROUPS_PER_PEER:
                    self._future[group] = hlc
            else:
                self._accept(group, hlc, now_ms)
        return skewed

    def time_passed(self, now_ms: int) -> int:
        """Accept deferred claims that are now within the skew bound, and return their number."""
        reached = [group for group, hlc in self._future.items() if not beyond_skew(hlc.physical, now_ms)]
        for group in reached:
            self._accept(group, self._future.pop(group), now_ms)
        return len(reached)

    def drain_advanced(self) -> dict[GroupName, PeerWatermark]:
        """Return a bounded batch of the entries that advanced since the last call."""
        advanced = list(islice(self._advanced, ENTRIES_PER_MESSAGE))
        for group in advanced:
            del self._advanced[group]
        return {group: self.entries[group] for group in advanced}

    def requeue_claims(self) -> None:
        """Queue all claims again after a history request was answered: the store may have ignored them until then."""
        self._waiting |= {group: mark.hlc for group, mark in self.entries.items()}

    def backlog_ends_before(self, epoch: bytes | None, next_no: int) -> bool:
        """Return whether the peer reported the end of its backlog, and it lies before frame `next_no`.

        Any report marks that end. One from another epoch counts as passed, since its frame numbers do not apply.
        """
        return self._after is not None and (self._after.epoch != epoch or self._after.no < next_no)

    def due(self, epoch: bytes, next_no: int) -> tuple[WatermarkEntry, ...]:
        """Remove and return a bounded batch of the claims that apply once the frames before `next_no` are committed."""
        if not self._waiting or self._after is None or self._after.epoch != epoch or self._after.no >= next_no:
            return ()
        groups = list(islice(self._waiting, ENTRIES_PER_MESSAGE))
        return tuple(WatermarkEntry(*group, *self._waiting.pop(group)) for group in groups)

    def _accept(self, group: GroupName, hlc: Hlc, now_ms: int) -> None:
        """Keep a reported watermark if it has advanced, or if its group is new and within the limit."""
        before = self.entries.get(group)
        has_room = len(self.entries) < REPORTED_GROUPS_PER_PEER
        if group[1:] == ALL_TABLES:  # not a group, so there is nothing to display
            if len(self._waiting) < REPORTED_GROUPS_PER_PEER:
                self._waiting[group] = hlc
        elif (before is None and has_room) or (before is not None and before.hlc < hlc):
            self.entries[group] = PeerWatermark(hlc, now_ms)
            self._advanced[group] = None  # for display
            self._waiting[group] = hlc  # for the store
