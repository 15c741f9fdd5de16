"""Accidents that a device must recover from, added on top of a seed's ordinary faults.

Each module of this package defines one `ACCIDENT`. Run it with `python tests/sim --accident MODULE`.
"""

import importlib
import pkgutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sim.plan import Plan
    from sim.watch import Checker
    from sim.world import World

NAMES = tuple(module.name for module in pkgutil.iter_modules(__path__))


@dataclass(frozen=True, kw_only=True)
class PlantedFault:
    """A bug patched into the production code, and the checker and seed that must catch it."""

    patch: Callable[[], AbstractContextManager[object]]
    checker: str
    seed: int


@dataclass(frozen=True, kw_only=True)
class Accident:
    """One kind of accident, with its own checkers and planted faults."""

    schedule: Callable[[World], None]  # called once, after the nodes have started
    expected: frozenset[str]  # keys of `World.happened` that the fixed seeds must produce
    faults: Mapping[str, PlantedFault]
    checkers: tuple[type[Checker], ...] = ()  # run in addition to the standard ones
    seeds: Sequence[int] = range(1, 11)  # those that the test suite runs
    adapt: Callable[[Plan], Plan] = lambda plan: plan


def load(name: str) -> Accident:
    """Return the accident that the module `name` defines."""
    return importlib.import_module(f"{__name__}.{name}").ACCIDENT
