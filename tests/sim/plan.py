"""The parameters of a run, derived from its seed and gathered in one printable value."""

from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from meshnode.limits import BATCH_EVENTS, CATCH_UP_BACKLOG, LIVE_BACKLOG, OFFER_WAIT_MS
from sim import accidents
from sim.chance import Chance
from sim.network import Direction, Weather
from sim.schedule import MS, SECOND

HOSTILE: Final = 9  # the hostile member's host number
TROUBLE: Final = (  # kind, probability per run, maximum count per run
    ("crash", 0.5, 4),
    ("die in a transaction", 0.5, 6),
    ("die between effects", 0.4, 4),
    ("refuse writes", 0.3, 4),
    ("set a clock", 0.4, 6),
    ("break a link", 0.6, 12),
    ("cut one way", 0.3, 3),
    ("part the mesh", 0.4, 3),
    ("restore a copy", 0.25, 2),
    ("lose the disk", 0.15, 2),
    ("gain a column", 0.5, 3),
    ("make a table", 0.6, 3),
    ("compact", 0.15, 3),
    ("let a device in", 0.35, 2),
    ("give a role", 0.15, 3),
    ("retire a member", 0.3, 2),
    ("change a scope", 0.15, 3),
)
BUNDLES: Final = ("carry a bundle", 0.15, 3)  # as in TROUBLE, but drawn from its own branch
TAKES_BACK: Final = {"retire a member", "give a role"}
"""Faults that purge events. Superseded values then return, unless compaction or a covering set left them out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The parameters of one run."""

    members: int
    hostile: bool  # whether to add a hostile member
    edges: tuple[Direction, ...]
    weather: dict[Direction, Weather]
    trouble_us: int  # duration of the fault phase
    bursts: int  # number of local write bursts
    job_us: int  # mean time of a job on the writer
    sync_us: int  # mean fsync time
    event_us: int = 0  # extra job time per event
    batch_events: int = BATCH_EVENTS  # events per frame; small values turn a short log into many frames
    live_backlog: int = LIVE_BACKLOG  # backlog length from which new local events are sent live
    catch_up_backlog: int = CATCH_UP_BACKLOG  # backlog length from which current state is sent first
    declines_history: frozenset[int] = frozenset()  # nodes that ask for no history
    offer_wait_ms: int = OFFER_WAIT_MS  # how long a relay waits for the author before offering an event
    trouble: tuple[tuple[str, int], ...]  # fault kinds and their counts (`trouble.Trouble`)
    reports: bool = False  # whether nodes exchange progress reports, which never affect delivery
    accident: str = ""  # a module of `sim.accidents`

    @property
    def compacts(self) -> bool:
        """Whether any node compacts its log."""
        return any(name == "compact" and times for name, times in self.trouble)


def plan_of(seed: int, accident: str = "") -> Plan:
    """Derive the plan for a seed."""
    chance = Chance(seed, "plan")
    members = chance.pick((2, 2, 2, 3, 3, 3, 3, 4, 4, 5))
    edges = _edges(chance, members)
    hostile = chance.hit(0.35)
    if hostile:
        edges += tuple((HOSTILE, number) for number in chance.shuffled(range(1, members + 1))[:2])
    rough = chance.hit(0.5)
    bounds = Chance(seed, "bounds")
    plan = Plan(
        members=members,
        hostile=hostile,
        edges=edges,
        weather={edge: weather_of(chance, rough=rough) for edge in edges},
        trouble_us=chance.between(5, 40) * SECOND,
        bursts=chance.between(10, 25),
        job_us=chance.pick((2 * MS, 10 * MS, 50 * MS)),
        sync_us=chance.pick((1 * MS, 5 * MS, 40 * MS)),
        batch_events=bounds.pick((BATCH_EVENTS, BATCH_EVENTS, 1, 3, 12)),
        live_backlog=bounds.pick((LIVE_BACKLOG, LIVE_BACKLOG, 0, 3, 12)),
        offer_wait_ms=bounds.pick((OFFER_WAIT_MS, OFFER_WAIT_MS, 50, 500, 3_000)),
        trouble=(*_trouble(chance), *_bundles(Chance(seed, "bundles"))),
        accident=accident,
    )
    return accidents.load(accident).adapt(plan) if accident else plan


def _trouble(chance: Chance) -> tuple[tuple[str, int], ...]:
    trouble = {name: chance.between(1, most) for name, often, most in TROUBLE if chance.hit(often)}
    if not TAKES_BACK.isdisjoint(trouble):
        trouble.pop("compact", None)
    return tuple(trouble.items())


def _bundles(chance: Chance) -> tuple[tuple[str, int], ...]:
    name, often, most = BUNDLES
    return ((name, chance.between(1, most)),) if chance.hit(often) else ()


def _edges(chance: Chance, members: int) -> tuple[Direction, ...]:
    """Choose a line, star, ring or full mesh topology."""
    numbers = chance.shuffled(range(1, members + 1))
    line = list(pairwise(numbers))
    kind = chance.pick(("line", "star", "ring", "full", "full"))
    if kind == "star":
        return tuple((numbers[0], other) for other in numbers[1:])
    if kind == "ring" and members > 2:
        return (*line, (numbers[-1], numbers[0]))
    if kind == "full":
        return tuple((one, other) for at, one in enumerate(numbers) for other in numbers[at + 1 :])
    return tuple(line)


def weather_of(chance: Chance, *, rough: bool) -> Weather:
    """Choose network conditions. Rough ones are lossy and may be slow."""
    return Weather(
        latency_us=chance.pick((200, 5 * MS, 60 * MS)),
        jitter_us=chance.pick((100, 5 * MS, 100 * MS)),
        loss=chance.pick((0.05, 0.2, 0.4)) if rough else 0.0,
        bytes_per_ms=chance.pick((20, 1_000, 10_000)) if rough else 10_000,
    )
