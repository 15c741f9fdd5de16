"""Describe how far this node and its peers are behind (SSP/1 §14.2), and how their tables differ.

A group's *gap* is the time between the watermarks of two devices.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import Final

from meshnode.api.states import UP_TO_DATE, is_delivered, lag_reason
from meshnode.api.views.common import CatchUpView, GroupView, LaggingView, PeerView, Status
from meshnode.api.views.schema import MismatchView
from meshnode.cli.output import printable
from meshnode.model.formatting import pluralize

_OWN_LINES: Final = 5  # lagging groups shown; JSON output lists the rest
_SPANS: Final = ((86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms"))


def peer_lines(peers: Iterable[PeerView]) -> Iterator[str]:
    """Yield the source of each relayed report, and the largest gaps of the peers that are not up to date."""
    for peer in peers:
        # `told_ms` is when the peer last reported its watermarks. `via` names the member that relayed its report.
        age = "" if peer.linked or peer.told_ms is None else f" (as of {ago(peer.told_ms)})"
        if peer.via and peer.reported_ms is not None:
            reported = UP_TO_DATE if is_delivered(peer) else "not in sync"
            yield f"{_label(peer)}: {reported}, reported through {printable(peer.via)} {ago(peer.reported_ms)}"
        # Watermarks trail acknowledgements even in a healthy mesh, so a gap alone is not reported.
        if peer.groups_behind and peer.behind:
            largest = _largest_gap(peer, "behind", "no progress reported")
            yield f"{_label(peer)}: behind, {pluralize(peer.groups_behind, 'gap')}{largest}{age}"
        if peer.groups_ahead and peer.state != UP_TO_DATE:
            largest = _largest_gap(peer, "ahead", "nothing applied here")
            yield f"{_label(peer)}: ahead of this device, {pluralize(peer.groups_ahead, 'gap')}{largest}{age}"


def own_lines(status: Status) -> Iterator[str]:
    """Yield a line for each running catch-up, then for the first groups in which this node is behind, and why."""
    yield from map(_catch_up_line, status.catching_up)
    for view in status.lagging[:_OWN_LINES]:
        gap = "nothing applied" if view.gap_ms is None else f"{span(view.gap_ms)} behind"
        yield f"this device: {_group(view)}: {gap}, {printable(lag_reason(view))}"
    more = len(status.lagging[_OWN_LINES:]) + status.lagging_more  # the status itself lists a limited number
    if more:
        yield f"this device: {pluralize(more, 'more gap')}, `--output json` lists them"


def span(ms: int) -> str:
    """Format a duration in the largest unit that fits."""
    for length, unit in _SPANS:
        if ms >= length:
            return f"{ms // length} {unit}"
    return "less than 1 ms"


def _catch_up_line(view: CatchUpView) -> str:
    """Describe a catch-up, in which a peer sends the current rows (the phase `state`) and then their history."""
    if view.phase == "state":
        phases = (
            f"current rows {view.percent}% ({view.done:,} of {pluralize(view.total, 'change')}), history not started"
        )
    else:
        phases = f"current rows complete, history {view.percent}%"
    return f"catching up from {printable(view.name)}: {phases}{'' if view.linked else '; not connected'}"


def _largest_gap(peer: PeerView, side: str, nothing: str) -> str:
    """Describe the largest gap in which the peer is `behind` or `ahead`. `nothing` is shown if its size is unknown."""
    # `peer.groups` lists only the largest gaps: unknown sizes first, then in descending order.
    group = next((each for each in peer.groups if each.side == side), None)
    if group is None:
        return ""
    by = f", {nothing}" if group.gap_ms is None else f", {span(group.gap_ms)}"
    return f", largest: {_group(group)}{by}"


def _group(view: GroupView | LaggingView) -> str:
    return printable(f"{view.table} from {view.name or view.site[:8]}")


def _label(peer: PeerView) -> str:
    return printable(peer.name or peer.short)


def ago(at_ms: int) -> str:
    return f"{span(max(time.time_ns() // 1_000_000 - at_ms, 0))} ago"


def mismatch_lines(mismatches: Iterable[MismatchView], omitted: int = 0) -> Iterator[str]:
    """Yield each mismatch and, if this device can follow it, its advice."""
    for mismatch in mismatches:
        yield printable(f"mismatch in {mismatch.message}")
        if not mismatch.fix_elsewhere:
            yield printable(f"  to fix: {mismatch.advice}")
    if omitted:
        yield f"and {omitted} more: `meshnode table show TABLE` lists the mismatches of one table"
