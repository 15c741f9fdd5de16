"""Run one seed, or many in parallel."""

import multiprocessing
import os
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, as_completed
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice
from pathlib import Path
from unittest.mock import patch

from meshnode.codec import cose
from meshnode.engine.delivery import catch_up, staging
from meshnode.sync import send_window
from sim.checkers import CHECKERS
from sim.plan import Plan, plan_of
from sim.tables import memory_folder
from sim.watch import Checker, Violation
from sim.world import World

TRACEBACK = 4  # traceback entries shown
AT_ONCE = 5  # seeds per worker task


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one seed."""

    seed: int
    checker: str = ""  # the checker that failed
    failure: str = ""
    where: str = ""  # traceback of an unexpected error
    steps: int = 0
    events: int = 0
    happened: Counter[str] = field(default_factory=Counter)
    accident: str = ""

    @property
    def text(self) -> str:
        """The failure and the command that reproduces it."""
        flag = f" --accident {self.accident}" if self.accident else ""
        return f"seed {self.seed}: {self.failure}\n{self.where}    python tests/sim --seed {self.seed}{flag} --trace"


@contextmanager
def remembered_signatures() -> Iterator[None]:
    """Cache signature checks, since every node verifies the same events."""
    computed = cose.verify
    cose.verify = lru_cache(maxsize=None)(computed)  # type: ignore[attr-defined]
    try:
        yield
    finally:
        cose.verify = computed  # type: ignore[attr-defined]


@contextmanager
def bounds_of(plan: Plan) -> Iterator[None]:
    """Lower the limits that a short run would never reach to the plan's values."""
    with (
        patch.object(staging, "LIVE_BACKLOG", plan.live_backlog),
        patch.object(catch_up, "CATCH_UP_BACKLOG", plan.catch_up_backlog),
        patch.object(catch_up, "GATHER_ROWS", 3),
        patch.object(send_window, "OFFER_WAIT_MS", plan.offer_wait_ms),
    ):
        yield


def run_seed(
    seed: int,
    tell: Callable[[str], None] | None = None,
    *,
    accident: str = "",
    checkers: Sequence[type[Checker]] = CHECKERS,
) -> Outcome:
    """Run the simulation for one seed."""
    plan = plan_of(seed, accident)
    with (
        memory_folder() as folder,
        remembered_signatures(),
        bounds_of(plan),
        closing(World(seed, Path(folder), tell, checkers, plan)) as world,
    ):
        checker = failure = where = ""
        try:
            world.run()
        except Violation as violation:
            checker, failure = violation.checker, str(violation)
            if violation.__cause__ is not None:
                where = "".join(traceback.format_exception(violation.__cause__)[-TRACEBACK:])
        except Exception as error:  # report a crashing checker with its seed too
            checker, failure = "Errors", f"Errors: {type(error).__name__}: {error}"
            where = "".join(traceback.format_exception(error)[-TRACEBACK:])
        events = len(world.watch.books.events)
        return Outcome(seed, checker, failure, where, world.schedule.steps, events, world.happened, accident)


def run_seeds(seeds: Iterable[int], accident: str = "") -> Iterator[Outcome]:
    """Run seeds on all cores, yielding outcomes in completion order."""
    workers = os.cpu_count() or 1
    left = iter(seeds)
    with ProcessPoolExecutor(workers, multiprocessing.get_context("spawn")) as pool:
        running: set[Future[list[Outcome]]] = set()
        while True:
            while len(running) < 2 * workers:
                chunk = list(islice(left, AT_ONCE))
                if not chunk:
                    break
                running.add(pool.submit(_run_chunk, chunk, accident))
            if not running:
                return
            done = next(as_completed(running))
            running.discard(done)
            yield from done.result()


def _run_chunk(seeds: list[int], accident: str) -> list[Outcome]:
    return [run_seed(seed, accident=accident) for seed in seeds]
