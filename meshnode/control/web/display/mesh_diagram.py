"""Layout of the mesh diagram, which a template renders as SVG.

Members are ordered by site id, so that each keeps its position between refreshes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.api.states import OFFLINE, SYNCING
from meshnode.api.views.common import PeerView, Status
from meshnode.control.web.display.badges import badge_of
from meshnode.control.web.display.texts import count, hue, label, rate, shown
from meshnode.control.web.throughput import Rate

DRAWN: Final = 60  # most members drawn, connected ones first; the table lists the rest

ROOMY: Final = 20  # most members on a ring with full-size labels
THIN: Final = 1.5  # line width of an idle connection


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
    width: float
    flow: str  # out, in, both, or empty if idle
    arrow: str  # SVG points of the arrow that shows the dial direction; empty if disconnected
    rates: tuple[str, ...]
    rate_x: float
    rate_y: float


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
        return f"{shown(status.name, 40)} is the only member of this mesh."
    linked = [peer for peer in members if peer.linked]
    behind = sum(peer.state == SYNCING for peer in linked)
    more = f"; {behind} still syncing" if behind else ""
    return f"{shown(status.name, 40)} is connected to {len(linked)} of {count(len(members), 'other member')}{more}."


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
    lines = [_line(x, y, spot, peer, rate_of(peer.short), ring) for spot, peer in zip(spots, drawn, strict=True)]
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
    # The subtracted pixels are margins for the labels. Only the wide layout has room for a peer's detail.
    x = canvas.width / 2 + (canvas.width / 2 - (110 if canvas is WIDE else 52)) * math.cos(angle)
    y = canvas.height / 2 + (canvas.height / 2 - 76) * math.sin(angle)
    state = badge_of(peer.state)
    detail = peer.detail if canvas is WIDE and peer.state in (SYNCING, OFFLINE) else ""
    return Spot(
        _round(x),
        _round(y),
        label(peer.name or peer.short, canvas.label),
        detail or state.text,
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


def _line(x: float, y: float, spot: Spot, peer: PeerView, traffic: Rate, ring: bool) -> Edge:
    """Return the line from this device, at `x` and `y`, to a peer. A crowded `ring` omits arrows and rates."""
    length = math.hypot(spot.x - x, spot.y - y) or 1.0
    dx, dy = (spot.x - x) / length, (spot.y - y) / length
    # The line stops short of the shapes at its two ends.
    start_gap, end_gap = (30.0, 7.0) if ring else (40.0, 27.0)
    # The arrow shows which side opened the connection, if that is known.
    has_arrow = peer.linked and peer.opened_by_us is not None and not ring
    has_traffic = peer.linked and traffic.any
    directions = (("out", "↑", traffic.sent), ("in", "↓", traffic.received))
    # Less than one byte per second counts as idle.
    ways = [way for way, _, number in directions if number >= 1.0]
    rates = [f"{arrow} {rate(number)}" for _, arrow, number in directions if number >= 1.0]
    middle = start_gap + (length - start_gap - end_gap) * 0.55
    side = 1.0 if dx >= 0 else -1.0  # put the rate above the line, or to the right of a steep one
    label_offset = 12.0 + 34.0 * abs(dy)
    return Edge(
        x1=_round(x + dx * start_gap),
        y1=_round(y + dy * start_gap),
        x2=_round(spot.x - dx * end_gap),
        y2=_round(spot.y - dy * end_gap),
        kind=spot.kind,
        width=_thickness(traffic, ring) if has_traffic else THIN,
        flow=("both" if len(ways) == 2 else ways[0]) if has_traffic else "",
        arrow=_arrow(x, y, dx, dy, length - 40.0, peer) if has_arrow else "",
        rates=tuple(rates) if has_traffic and not ring else (),
        rate_x=_round(x + dx * middle + side * dy * label_offset),
        rate_y=_round(y + dy * middle - side * dx * label_offset),
    )


def _thickness(traffic: Rate, ring: bool) -> float:
    """Return a line width that grows logarithmically with traffic, up to 1 MB/s."""
    return _round(THIN + min(math.log10(1 + traffic.sent + traffic.received), 6.0) * (0.25 if ring else 0.5))


def _arrow(x: float, y: float, dx: float, dy: float, at: float, peer: PeerView) -> str:
    """Return the SVG points of an arrowhead that points to the side that was dialed.

    It lies `at` pixels from (`x`, `y`), along the unit vector (`dx`, `dy`) that leads to the peer.
    """
    way = 1.0 if peer.opened_by_us else -1.0
    px, py = x + dx * at, y + dy * at
    tip = (px + dx * 6 * way, py + dy * 6 * way)
    base = (px - dx * 5 * way, py - dy * 5 * way)
    corners = (tip, (base[0] - dy * 5, base[1] + dx * 5), (base[0] + dy * 5, base[1] - dx * 5))
    return " ".join(f"{_round(cx)},{_round(cy)}" for cx, cy in corners)


def _round(number: float) -> float:
    return round(number, 1)
