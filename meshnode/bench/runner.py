"""Runs the scenarios in order, each in its own folder, and takes medians over the rounds."""

import asyncio
import os
import platform
import sqlite3
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from meshnode import __version__
from meshnode.bench.attachment import attachment_transfer
from meshnode.bench.ceilings import SHARE, Baseline, Signatures, measure_ceilings
from meshnode.bench.embedded import live_embedded
from meshnode.bench.goodput import goodput
from meshnode.bench.many_peers import fan_out, idle
from meshnode.bench.own_database import own_database
from meshnode.bench.plan import BenchPlan
from meshnode.bench.rates import apply, author
from meshnode.bench.reads import reads
from meshnode.bench.results import Figure, Figures, Machine, median_result
from meshnode.bench.row_operations import row_operations
from meshnode.bench.two_nodes import catch_up, compare_transports, live, pair, start
from meshnode.errors import UsageError
from meshnode.home.config import Config
from meshnode.home.iroh_settings import require_extra
from meshnode.model.transports import TRANSPORT_IROH
from meshnode.runtime.storage import wall_ms

SCENARIOS: Final = (
    "ceilings",
    "goodput",
    "author",
    "apply",
    "reads",
    "start",
    "catch-up",
    "live",
    "attachment",
    "fan-out",
    "idle",
    "growth",
    "iroh",
    "database",
    "rows",
)
# `iroh` needs an extra, and may ask the router to map a port. `database` and `rows` take longer than the rest.
_ONLY_IF_NAMED: Final = frozenset({"iroh", "database", "rows"})
_PAIR_SCENARIOS: Final = frozenset({"start", "catch-up", "live", "growth"})

ProgressCallback = Callable[[str], None]
"""Receives a progress message."""


def machine() -> Machine:
    return Machine(
        cores=os.cpu_count() or 1,
        platform=f"{platform.system()} {platform.machine()}",
        python=platform.python_version(),
        sqlite=sqlite3.sqlite_version,
        meshnode=__version__,
        load=round(os.getloadavg()[0], 2) if hasattr(os, "getloadavg") else 0.0,
    )


def select_scenarios(only: Collection[str]) -> frozenset[str]:
    """Return the named scenarios, or the default ones if none is named. Raises UsageError for an unknown name."""
    if unknown := sorted(set(only) - set(SCENARIOS)):
        raise UsageError(f"unknown scenario {unknown[0]!r}: choose {', '.join(SCENARIOS[:-1])} or {SCENARIOS[-1]}")
    # Fail before any scenario runs if the iroh package is missing.
    if "iroh" in only:
        require_extra(Config(transports=[TRANSPORT_IROH]))
    return frozenset(only) or frozenset(SCENARIOS) - _ONLY_IF_NAMED


async def measure(plan: BenchPlan, only: Collection[str], folder: Path, on_progress: ProgressCallback) -> Figures:
    """Run the scenarios, with temporary files in the existing `folder`. Raises MeshError if one fails."""
    return await _Run(plan, select_scenarios(only), folder, on_progress).all()


@dataclass(slots=True)
class _Run:
    """One benchmark run of the `wanted` scenarios. `verifying` samples the raw signature verification rate.

    The *pair* scenarios share two node processes: `a` writes and `b` receives. Among them, `growth` measures how the
    catch-up rate changes with the size of the log.
    """

    plan: BenchPlan
    wanted: frozenset[str]
    folder: Path
    on_progress: ProgressCallback
    verifying: Baseline = field(default_factory=lambda: Baseline(Signatures(wall_ms()).verify))
    begun: float = field(default_factory=time.perf_counter)

    async def all(self) -> Figures:
        plan, figures = self.plan, Figures(machine=machine(), rounds=self.plan.rounds)
        standalone: dict[str, Callable[[Path], Awaitable[Figure]]] = {
            "ceilings": self._ceilings,
            "goodput": lambda _folder: goodput(plan.stream_s),
            "author": lambda folder: author(folder / "author", plan.author_s),
            "apply": lambda folder: apply(folder / "apply", plan.apply_s, plan.apply_events),
            "live": lambda folder: live_embedded(folder, plan.live_writes),
            "attachment": lambda folder: attachment_transfer(folder, plan.attachment_bytes, plan.stream_s),
            "fan-out": lambda folder: fan_out(folder, plan.fan_out_peers, plan.fan_out_events),
            "iroh": lambda folder: compare_transports(folder, plan),
            "database": lambda folder: own_database(folder, plan),
            "rows": lambda folder: row_operations(folder, plan),
            "idle": lambda folder: idle(folder, plan.idle_peers, plan.idle_s),
        }
        for name in SCENARIOS:
            if name in standalone and name in self.wanted:
                rounds = []
                for number in range(plan.rounds):
                    async with self._round_folder(name, number) as folder:
                        rounds.append(await standalone[name](folder))
                figures = replace(figures, **{name.replace("-", "_"): median_result(rounds)})
            elif name == "reads" and name in self.wanted:  # its rounds share one table, which is slow to build
                async with self._round_folder(name, 0) as folder:
                    figures = replace(figures, reads=await asyncio.to_thread(reads, folder, plan))
            elif name == "start" and self.wanted & _PAIR_SCENARIOS:  # these share two nodes, so they run together
                figures = await self._pairs(figures)
        if figures.ceilings is not None:  # this rate stands for the whole run, so it is sampled after every round
            ceilings = replace(figures.ceilings, verify_per_s=self.verifying.per_s)
            figures = replace(figures, ceilings=ceilings)
        return replace(figures, seconds=time.perf_counter() - self.begun)

    async def _ceilings(self, folder: Path) -> Figure:
        return measure_ceilings(folder, self.plan.ceiling_s, wall_ms())

    async def _pairs(self, found: Figures) -> Figures:
        """Measure startup, latency and catch-up on a fresh pair in each round, then the long catch-up."""
        plan = self.plan
        only_long_catch_up = self.wanted & _PAIR_SCENARIOS == {"growth"} and plan.growth_events > 0
        rounds = [] if only_long_catch_up else [await self._pair_round(number) for number in range(plan.rounds)]
        for name in ("start", "live_control", "catch_up"):
            if values := [each[name] for each in rounds if name in each]:
                found = replace(found, **{name: median_result(values)})
        if "growth" not in self.wanted:
            return found
        if not plan.growth_events:  # the quick plan takes the curve from the ordinary catch-up
            return replace(found, growth=rounds[-1]["growth"])
        async with self._round_folder("growth", 0) as folder, pair(folder) as both:
            await both.b.start()
            run, growth = await catch_up(both, plan.growth_events, float("inf"), plan.ceiling_s)
        return replace(found, growth=growth, growth_run=run)

    async def _pair_round(self, number: int) -> dict[str, Any]:
        """Return the round's results, by their names in `Figures`."""
        plan, result = self.plan, dict[str, Any]()
        names = ", ".join(name for name in SCENARIOS if name in self.wanted & _PAIR_SCENARIOS)
        async with self._round_folder(names, number) as folder, pair(folder) as both:
            # `pair` starts only `a`. The `start` scenario starts `b` itself, in order to time it.
            if "start" in self.wanted:
                result["start"] = median_result([await start(both) for _ in range(plan.starts)])
            else:
                await both.b.start()
            if "live" in self.wanted:
                result["live_control"] = await live(both, plan.live_writes)
            if self.wanted & {"catch-up", "growth"}:
                found = await catch_up(both, plan.catch_up_events, plan.load_s, plan.ceiling_s)
                result["catch_up"], result["growth"] = found
        return result

    @asynccontextmanager
    async def _round_folder(self, name: str, number: int) -> AsyncIterator[Path]:
        """Announce a round and yield its temporary folder. Afterwards, sample the verification rate."""
        await asyncio.sleep(0)  # allow cancellation between rounds
        which = f", round {number + 1} of {self.plan.rounds}" if self.plan.rounds > 1 else ""
        self.on_progress(f"{time.perf_counter() - self.begun:6.1f} s  {name}{which}")
        with tempfile.TemporaryDirectory(dir=self.folder, ignore_cleanup_errors=True) as folder:
            yield Path(folder)
        self.verifying.sample(SHARE * self.plan.ceiling_s)
