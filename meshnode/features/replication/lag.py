"""Compute lag per author and table by comparing local and peer-reported watermarks (SSP/1 §14.2).

No I/O. The comparison fails closed: a peer that reported no watermark for a group counts as lacking all of it.

`applied` has this node's watermarks, and `reported` those that a peer sent. `wants` says whether the peer replicates a
table, and `accepts` whether this node does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from heapq import nsmallest
from typing import Final, NamedTuple

import msgspec

from meshnode.api.views.common import GroupView, LaggingView, table_text
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.site import site_text
from meshnode.store.delivery.backlog import Allows
from meshnode.store.log.stalled_groups import HOLE, StalledGroup
from meshnode.wire.stream_state import GroupName, PeerWatermark

GROUPS_SHOWN: Final = 100  # the largest gaps; for a peer, half behind and half ahead
BEHIND: Final = "behind"
AHEAD: Final = "ahead"
MISSING: Final = "missing"  # a peer reported newer events that this node lacks

_Names = Callable[[bytes], str]


class GroupDifference(NamedTuple):
    """One group in which a peer and this node differ."""

    group: GroupName
    side: str  # whether the peer is BEHIND or AHEAD
    applied: Hlc | None
    reported: PeerWatermark | None

    @property
    def gap_ms(self) -> int | None:
        """The difference in physical time, or None if either side has no watermark."""
        if self.applied is None or self.reported is None:
            return None
        return abs(self.applied.physical - self.reported.hlc.physical)


class PeerGroups(msgspec.Struct, frozen=True):
    """The groups in which a peer is behind or ahead of this node."""

    behind: int = 0
    ahead: int = 0
    told_ms: int | None = None  # time of its last watermark report
    shown: tuple[GroupView, ...] = ()


def peer_groups(
    applied: Mapping[GroupName, Hlc],
    reported: Mapping[GroupName, PeerWatermark],
    wants: Allows,
    accepts: Allows,
    name_of: _Names,
) -> PeerGroups:
    """Compare a peer's watermarks (`reported`) with ours (`applied`), in the tables that each side replicates."""
    behind, ahead = [], []
    for group in applied.keys() | reported.keys():
        ours, mark = applied.get(group), reported.get(group)
        if ours is not None and (mark is None or mark.hlc < ours) and wants(*group[1:]):
            behind.append(GroupDifference(group, BEHIND, ours, mark))
        elif mark is not None and (ours is None or ours < mark.hlc) and accepts(*group[1:]):
            ahead.append(GroupDifference(group, AHEAD, ours, mark))
    largest = [each for side in (behind, ahead) for each in nsmallest(GROUPS_SHOWN // 2, side, _by_largest_gap)]
    return PeerGroups(
        behind=len(behind),
        ahead=len(ahead),
        told_ms=max((each.told_ms for each in reported.values()), default=None),
        shown=tuple(_group_view(each, name_of) for each in sorted(largest, key=_by_largest_gap)),
    )


def lagging_views(
    stalled: Iterable[StalledGroup],
    applied: Mapping[GroupName, Hlc],
    reported: Mapping[bytes, Mapping[GroupName, PeerWatermark]],
    accepts: Allows,
    name_of: _Names,
) -> list[LaggingView]:
    """List the groups that are stalled locally or behind a peer's watermark, largest gap first.

    A table that this node does not replicate in full is never reported as missing events, or as having a HOLE before
    events that have arrived.
    """
    views = {
        each.group: _lagging_view(each, name_of) for each in stalled if each.reason != HOLE or accepts(*each.group[1:])
    }
    # For each other group that a peer has more of: the highest reported watermark, and the peer that sent it.
    highest: dict[GroupName, tuple[Hlc, bytes]] = {}
    for peer, marks in reported.items():
        for group, mark in marks.items():
            if mark.hlc > applied.get(group, ZERO) and group not in views and accepts(*group[1:]):
                highest[group] = max(highest.get(group, (ZERO, b"")), (mark.hlc, peer))
    for group, (known, peer) in highest.items():
        lagging = StalledGroup(group, applied.get(group, ZERO), known, MISSING)
        views[group] = _lagging_view(lagging, name_of, told_by=name_of(peer))
    return sorted(views.values(), key=lambda view: (*_largest_first(view.gap_ms), view.table, view.site))


def _by_largest_gap(difference: GroupDifference) -> tuple[int, int, GroupName]:
    return (*_largest_first(difference.gap_ms), difference.group)


def _largest_first(gap_ms: int | None) -> tuple[int, int]:
    """Return a sort key. None means that one side has nothing at all, which counts as the largest gap."""
    return (0, 0) if gap_ms is None else (1, -gap_ms)


def _group_view(difference: GroupDifference, name_of: _Names) -> GroupView:
    site, schema, table = difference.group
    reported = difference.reported
    return GroupView(
        site=site_text(site),
        name=name_of(site),
        table=table_text(schema, table),
        side=difference.side,
        applied=None if difference.applied is None else (*difference.applied,),
        told=None if reported is None else (*reported.hlc,),
        gap_ms=difference.gap_ms,
        told_ms=None if reported is None else reported.told_ms,
    )


def _lagging_view(lagging: StalledGroup, name_of: _Names, told_by: str = "") -> LaggingView:
    """Describe a group that is behind here. `told_by` names the peer whose watermark shows that, if any."""
    site, schema, table = lagging.group
    has_no_events = lagging.applied == ZERO
    return LaggingView(
        site=site_text(site),
        name=name_of(site),
        table=table_text(schema, table),
        reason=lagging.reason,
        applied=None if has_no_events else (*lagging.applied,),
        known=(*lagging.known,),
        gap_ms=None if has_no_events else max(lagging.known.physical - lagging.applied.physical, 0),
        events=lagging.events,
        told_by=told_by,
    )
