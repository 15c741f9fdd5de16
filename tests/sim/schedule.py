"""A scheduler for virtual time. Callbacks due at the same time run in the order in which they were scheduled."""

from collections.abc import Callable
from heapq import heappop, heappush

MS = 1_000
SECOND = 1_000_000


class Timer:
    """A scheduled callback."""

    __slots__ = ("what",)

    def __init__(self, what: Callable[[], None] | None) -> None:
        self.what = what

    def cancel(self) -> None:
        """Prevent the callback from running."""
        self.what = None


class Schedule:
    """The event queue of a run."""

    def __init__(self) -> None:
        self.now_us = 0
        self.steps = 0
        self._queue: list[tuple[int, int, bool, Timer]] = []
        self._asked = 0
        self._working = 0

    def after(self, delay_us: float, what: Callable[[], None], *, idle: bool = False) -> Timer:
        """Schedule `what` after `delay_us`. An `idle` timer does not count as pending work."""
        timer = Timer(what)
        self._asked += 1
        if not idle:
            self._working += 1
        heappush(self._queue, (self.now_us + max(int(delay_us), 0), self._asked, idle, timer))
        return timer

    @property
    def quiet(self) -> bool:
        """Whether only idle timers remain."""
        while self._queue and self._queue[0][3].what is None:
            self._drop()
        return self._working == 0

    def next_us(self) -> int | None:
        """Return the time of the next callback, or None."""
        while self._queue and self._queue[0][3].what is None:
            self._drop()
        return self._queue[0][0] if self._queue else None

    def step(self) -> None:
        """Advance to the next callback and run it."""
        at_us, _, idle, timer = heappop(self._queue)
        if not idle:
            self._working -= 1
        self.now_us = max(self.now_us, at_us)
        self.steps += 1
        if timer.what is not None:
            timer.what()

    def _drop(self) -> None:
        _, _, idle, _ = heappop(self._queue)
        if not idle:
            self._working -= 1
