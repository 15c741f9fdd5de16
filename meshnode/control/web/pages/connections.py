"""The Connections page, which opens the Advanced tab: this device's details, its traffic and a diagram of the mesh.

The diagram orders members by site id, so that each keeps its position between refreshes.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from meshnode.api.states import SYNCING
from meshnode.api.views.common import PeerView, Status
from meshnode.control.web.display.badges import State, badge_of
from meshnode.control.web.display.texts import hue, label, shown
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Fragment, Page, Query, Web
from meshnode.control.web.throughput import Rate
from meshnode.model.formatting import pluralize

_LABEL_HEIGHT: Final = 76


@dataclass(frozen=True, slots=True)
class Canvas:
    name: str
    width: int
    height: int
    margin: int  # pixels left free for the labels at each side
    most: int  # members drawn; the table beside the diagram lists all
    label: int  # characters of a name


WIDE: Final = Canvas("wide", 880, 410, margin=110, most=8, label=16)
NARROW: Final = Canvas("narrow", 340, 340, margin=52, most=6, label=11)


@dataclass(frozen=True, slots=True)
class Spot:
    """A member, at the end of a line from the centre."""

    x: float
    y: float
    name: str
    state: State
    hue: int
    above: bool  # put the label above, clear of the line
    flows: tuple[str, ...]  # the directions that have traffic: out and in


@dataclass(frozen=True, slots=True)
class Picture:
    canvas: Canvas
    spots: list[Spot]
    left_out: int


def members_of(status: Status) -> list[PeerView]:
    return sorted((peer for peer in status.peers if not peer.retired), key=lambda peer: peer.site)


def summary_of(status: Status) -> str:
    members = members_of(status)
    if not members:
        return f"{shown(status.name, 40)} is the only device in this mesh."
    linked = [peer for peer in members if peer.linked]
    behind = sum(peer.state == SYNCING for peer in linked)
    more = f"; {behind} still syncing" if behind else ""
    return f"{shown(status.name, 40)} is connected to {len(linked)} of {pluralize(len(members), 'other device')}{more}."


def picture_of(status: Status, rate_of: Callable[[str], Rate], canvas: Canvas) -> Picture:
    """Lay out the members on an ellipse around this device. `rate_of` takes a short site id."""
    members = members_of(status)
    # If not all members fit, prefer the connected ones.
    drawn = sorted(sorted(members, key=lambda peer: not peer.linked)[: canvas.most], key=lambda peer: peer.site)
    # For symmetry, an even number starts on the left and an odd one at the top.
    start = math.pi if len(drawn) % 2 == 0 else -math.pi / 2
    spots = [
        _spot(canvas, peer, start + math.tau * at / len(drawn), rate_of(peer.short)) for at, peer in enumerate(drawn)
    ]
    return Picture(canvas, spots, len(members) - len(drawn))


def _spot(canvas: Canvas, peer: PeerView, angle: float, traffic: Rate) -> Spot:
    return Spot(
        x=round(canvas.width / 2 + (canvas.width / 2 - canvas.margin) * math.cos(angle), 1),
        y=round(canvas.height / 2 + (canvas.height / 2 - _LABEL_HEIGHT) * math.sin(angle), 1),
        name=label(peer.name or peer.short, canvas.label),
        state=badge_of(peer.state),
        hue=hue(peer.site),
        above=math.sin(angle) < -0.3,
        # Less than one byte per second counts as idle.
        flows=tuple(way for way, number in (("out", traffic.sent), ("in", traffic.received)) if number >= 1.0),
    )


async def _connections(web: Web, _query: Query) -> Context:
    status, throughput = await web.reads.status(), await web.reads.throughput()
    return {
        "status": status,
        "summary": summary_of(status),
        "pictures": [picture_of(status, throughput.of, canvas) for canvas in (WIDE, NARROW)],
        "peers": [(peer, throughput.of(peer.short)) for peer in members_of(status)],
    }


PAGE: Final = Page(
    ADVANCED,
    "Connections",
    "v",
    fragments=(Fragment("connections", frozenset({RefreshTrigger.TICK}), _connections),),
    tab="Advanced",
)
