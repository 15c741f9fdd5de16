"""Track when, by its own clock, a peer received this node's events (protocol §8, `ack.hlc`).

An ack carries the peer's HLC from just after it committed the frame. A peer event above that HLC was written with
knowledge of the frame's events. A peer event at or below it was written before the commit, which proves concurrency
only if the frame was the first that could have delivered our event to any node.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from meshnode.model.hlc import Hlc

# Kinds of range.
ORDERED: Final = 0  # one frame sent in log order; ORDERED and MERGED ranges are contiguous
MERGED: Final = 1  # several ORDERED ranges, with the HLC of the latest ack
LIVE: Final = 2  # one frame sent ahead of the backlog (protocol §18, §25)
RESENT: Final = 3  # a resent event
SENT: Final = 4  # sent before the stream restarted; delivery is unknown


class AckRange(NamedTuple):
    """The peer had our events at log positions `first` to `last` by `hlc`, which is None if unknown."""

    first: int
    last: int
    hlc: Hlc | None
    kind: int


def acked_by(ranges: Sequence[AckRange], position: int) -> Hlc | None:
    """Return the earliest peer HLC by which the event at `position` is known to have arrived, or None."""
    clocks = [each.hlc for each in ranges if each.hlc is not None and each.first <= position <= each.last]
    return min(clocks, default=None)


def first_acked(ranges: Sequence[AckRange], position: int) -> Hlc | None:
    """Return the ack HLC of the first frame that could have delivered the event, or None if it is unknown."""
    covering = [each for each in ranges if each.first <= position <= each.last]
    if not covering or any(each.hlc is None for each in covering):  # a frame with an unknown ack may be the first
        return None
    first = min(covering, key=lambda each: each.hlc or Hlc(0, 0))
    # A merged range has a later frame's ack, and a resent event may have arrived before.
    return first.hlc if first.kind in (ORDERED, LIVE) else None


def was_sent(ranges: Sequence[AckRange], position: int) -> bool:
    return any(each.first <= position <= each.last for each in ranges)


def prune_ranges(ranges: Sequence[AckRange], limit: int) -> list[AckRange]:
    """Reduce to at most `limit` ranges by merging older in-order ranges under their latest ack.

    Older live and resent ranges lose their HLC but stay marked as sent, so that a later frame is not mistaken for the
    first delivery.
    """
    if len(ranges) <= limit:
        return list(ranges)
    sent = [each for each in ranges if each.kind == SENT]  # from before a stream restart; always kept
    ordered = sorted(each for each in ranges if each.kind in (ORDERED, MERGED))
    out_of_order = sorted(each for each in ranges if each.kind in (LIVE, RESENT))
    recent = max(limit // 4, 1)  # each of the four parts of the result gets a quarter
    if pruned := out_of_order[:-recent]:
        summary = AckRange(pruned[0].first, max(each.last for each in pruned), hlc=None, kind=LIVE)
        out_of_order = [summary, *out_of_order[-recent:]]
    merged = _merge_contiguous(ordered[:-recent])
    return [*sent, *merged[-(limit // 4) :], *ordered[-recent:], *out_of_order]


def _merge_contiguous(ranges: Sequence[AckRange]) -> list[AckRange]:
    """Merge neighbouring ranges under their latest ack. Those whose ack is unknown merge only with each other."""
    merged: list[AckRange] = []
    for current in ranges:
        before = merged[-1] if merged else None
        if before is not None and (before.hlc is None) is (current.hlc is None):
            hlc = None if before.hlc is None or current.hlc is None else max(before.hlc, current.hlc)
            merged[-1] = AckRange(before.first, current.last, hlc, MERGED)
        else:
            merged.append(current)
    return merged
