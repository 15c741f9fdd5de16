"""Layout of the mesh diagram, which a template renders as SVG.

Members are ordered by site id, so that each keeps its position between refreshes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.api.states import SYNCING
from meshnode.api.views.common import PeerView, Status
from meshnode.control.web.display.badges import badge_of
from meshnode.control.web.display.texts import count, hue, label, shown
from meshnode.control.web.throughput import Rate

DRAWN: Final = 60  # most members drawn, connected ones first; the table lists the rest

ROOMY: Final = 20  # most members on a ring with full-size labels


@dataclass(frozen=True, slots=True)
class Canvas:
    name: str
    width: int
    height: int
    few: int  # most members drawn as cards on an ellipse; more use a ring
    label: int  # characters of a name on a card
    ring_label: int  # characters of a name on the ring


WIDE: Final = Canvas("wide", 880, 410, few=8, label=16, ring_label=13)
WIDE_RING: Final = Canvas("wide ring", 880, 620, few=0, label=16, ring_label=15)
NARROW: Final = Canvas("narrow", 340, 340, few=6, label=11, ring_label=8)


@dataclass(frozen=True, slots=True)
class Spot:
    x: float
    y: float
    name: str
    detail: str
    kind: str
    hue: int
    turn: float = 0.0  # degrees of the label, on a ring
    anchor: str = "middle"
    label_x: float = 0.0
    above: bool = False  # put the label above, clear of the line


@dataclass(frozen=True, slots=True)
class Edge:
    x1: float
    y1: float
    x2: float
    y2: float
    kind: str
    flow: str  # out, in, both, or empty if idle


@dataclass(frozen=True, slots=True)
class Picture:
    name: str
    width: int
    height: int
    x: float
    y: float
    ring: bool
    roomy: bool  # few enough members for full-size labels
    spots: list[Spot]
    lines: list[Edge]
    left_out: int


def members_of(status: Status) -> list[PeerView]:
    """Return the active peers in diagram order."""
    return sorted((peer for peer in status.peers if not peer.retired), key=lambda peer: peer.site)


def summary_of(status: Status) -> str:
    """Summarize the diagram in one sentence."""
    members = members_of(status)
    if not members:
        return f"{shown(status.name, 40)} is the only device in this mesh."
    linked = [peer for peer in members if peer.linked]
    behind = sum(peer.state == SYNCING for peer in linked)
    more = f"; {behind} still syncing" if behind else ""
    return f"{shown(status.name, 40)} is connected to {len(linked)} of {count(len(members), 'other device')}{more}."


def picture_of(status: Status, rate_of: Callable[[str], Rate], canvas: Canvas) -> Picture:
    """Lay out the diagram: a few members on an ellipse, or more on a ring. `rate_of` takes a short site id."""
    members = members_of(status)
    # If not all members fit, prefer the connected ones.
    drawn = sorted(sorted(members, key=lambda peer: not peer.linked)[:DRAWN], key=lambda peer: peer.site)
    if canvas is WIDE and len(drawn) > WIDE.few:
        canvas = WIDE_RING
    ring = len(drawn) > canvas.few
    x, y = canvas.width / 2, canvas.height / 2
    place = _ring if ring else _ellipse
    spots = [place(canvas, peer, at, len(drawn)) for at, peer in enumerate(drawn)]
    lines = [_line(x, y, spot, rate_of(peer.short)) for spot, peer in zip(spots, drawn, strict=True)]
    return Picture(
        canvas.name,
        canvas.width,
        canvas.height,
        x,
        y,
        ring,
        len(drawn) <= ROOMY,  # whether full-size labels fit
        spots,
        lines,
        len(members) - len(drawn),
    )


def build_diagrams(status: Status, rate_of: Callable[[str], Rate]) -> Sequence[Picture]:
    """Return a wide and a narrow diagram."""
    return [picture_of(status, rate_of, canvas) for canvas in (WIDE, NARROW)]


def _ellipse(canvas: Canvas, peer: PeerView, index: int, total: int) -> Spot:
    """Place one of a few peers on an ellipse around this device, with room for its label and state."""
    # For symmetry, an even number starts on the left and an odd one at the top. A single peer is on the right.
    start_degrees = 180.0 if total % 2 == 0 else -90.0 if total > 1 else 0.0
    angle = math.radians(start_degrees + 360.0 * index / total)
    # The subtracted pixels are margins for the labels.
    x = canvas.width / 2 + (canvas.width / 2 - (110 if canvas is WIDE else 52)) * math.cos(angle)
    y = canvas.height / 2 + (canvas.height / 2 - 76) * math.sin(angle)
    state = badge_of(peer.state)
    return Spot(
        _round(x),
        _round(y),
        label(peer.name or peer.short, canvas.label),
        state.text,
        state.kind,
        hue(peer.site),
        above=math.sin(angle) < -0.3,
    )


def _ring(canvas: Canvas, peer: PeerView, index: int, total: int) -> Spot:
    """Place one of many peers on a circle. Labels point outward, and are flipped on the left to stay upright."""
    degrees = -90.0 + 360.0 * index / total
    radius = min(canvas.width, canvas.height) / 2 - (120 if canvas is WIDE_RING else 58)
    angle = math.radians(degrees)
    left = math.cos(angle) < -1e-9
    state = badge_of(peer.state)
    return Spot(
        _round(canvas.width / 2 + radius * math.cos(angle)),
        _round(canvas.height / 2 + radius * math.sin(angle)),
        label(peer.name or peer.short, canvas.ring_label),
        "",
        state.kind,
        hue(peer.site),
        turn=_round(degrees + 180.0 if left else degrees),
        anchor="end" if left else "start",
        label_x=-13.0 if left else 13.0,
    )


def _line(x: float, y: float, spot: Spot, traffic: Rate) -> Edge:
    """Return the line from this device, at `x` and `y`, to a peer. The shapes at its ends are drawn over it."""
    # Less than one byte per second counts as idle.
    ways = [way for way, number in (("out", traffic.sent), ("in", traffic.received)) if number >= 1.0]
    return Edge(x, y, spot.x, spot.y, spot.kind, "both" if len(ways) == 2 else "".join(ways))


def _round(number: float) -> float:
    return round(number, 1)
