"""One thread owns the writing connection; whoever has work takes turns there, and gets a future for it.

This node's own work waits for at most one job of a peer besides its own kind, and a peer for at most one job of every
other peer and as many of this node's: a queue that one of them fills is its own (profile §13).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from threading import RLock
from typing import Any, Final, Generic, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")
J = TypeVar("J")

OWN: Final = None
"""The lane of this node's own work; any other lane is a peer's site id."""


class Turns(Generic[J]):
    """Jobs that wait: this node's and the peers' alternate, and among the peers it is one job of each in turn."""

    __slots__ = ("_own", "_own_was_last", "_peers")

    def __init__(self) -> None:
        self._own: deque[J] = deque()
        self._peers: dict[bytes, deque[J]] = {}  # in the order in which it is their turn
        self._own_was_last = False

    def __len__(self) -> int:
        return sum(self.waiting())

    def waiting(self) -> tuple[int, int]:
        """How many of this node's jobs wait, and how many of all peers together."""
        return len(self._own), sum(map(len, self._peers.values()))

    def add(self, job: J, lane: bytes | None) -> None:
        """One more, behind those of its lane."""
        if lane is OWN:
            self._own.append(job)
        else:
            self._peers.setdefault(lane, deque()).append(job)

    def withdraw(self, lane: bytes | None) -> None:
        """Take back what was added last to a lane."""
        if lane is OWN:
            self._own.pop()
        elif len(self._peers[lane]) > 1:
            self._peers[lane].pop()
        else:
            del self._peers[lane]

    def peek(self) -> J:
        """What `next` would give."""
        return self._own[0] if self._is_own_turn() else next(iter(self._peers.values()))[0]

    def reset(self) -> None:
        """Whoever had the last turn, the next one may be this node's."""
        self._own_was_last = False

    def next(self) -> J:
        """The job whose turn it is; there has to be one."""
        self._own_was_last = self._is_own_turn()
        if self._own_was_last:
            return self._own.popleft()
        lane = next(iter(self._peers))
        waiting = self._peers.pop(lane)
        job = waiting.popleft()
        if waiting:
            self._peers[lane] = waiting  # behind every other one
        return job

    def _is_own_turn(self) -> bool:
        return bool(self._own) and not (self._own_was_last and self._peers)


@dataclass(frozen=True, slots=True)
class Job:
    """Work and where its answer goes; one that is `joinable` may have its transaction in common with its like."""

    work: Callable[[], Any]
    joinable: bool = False
    future: Future[Any] = field(default_factory=Future)

    def attempt(self) -> Callable[[], None]:
        """Do the work; calling what is returned tells its result, or its error, to whoever waits."""
        try:
            return partial(self.future.set_result, self.work())
        except BaseException as error:  # the future carries whatever the work raised
            return partial(self.future.set_exception, error)

    def run(self) -> None:
        """Do the work, and answer."""
        self.attempt()()


Together = Callable[[Job, Iterable[Job]], None]
"""Runs a joinable job, and as many as it takes of the joinable ones whose turns follow."""


class Writer:
    """Runs jobs one at a time on `executor`, whose thread it has for itself, in the order of their turns."""

    def __init__(self, executor: Executor, together: Together = lambda job, _waiting: job.run()) -> None:
        self._executor = executor
        self._together = together
        self._lock = RLock()  # an executor may run what it is given at once, on this very thread
        self._turns: Turns[Job] = Turns()

    def submit(self, work: Callable[[], T], lane: bytes | None = OWN, *, joinable: bool = False) -> Future[T]:
        """Let `work` run when it is its turn; this node's is next where nothing waits. RuntimeError after shutdown."""
        job = Job(work, joinable)
        with self._lock:
            if lane is OWN and not self._turns:
                self._turns.reset()
            self._turns.add(job, lane)
            try:
                self._executor.submit(self._next)  # one call for each job, whichever it runs
            except RuntimeError:
                self._turns.withdraw(lane)
                raise
        return job.future

    def waiting(self) -> tuple[int, int]:
        """How many of this node's jobs wait for their turn, and how many of all peers together."""
        with self._lock:
            return self._turns.waiting()

    def shutdown(self) -> None:
        """Take no more work, and return when all that waits is done."""
        self._executor.shutdown()

    def _next(self) -> None:
        job = self._take(joining=False)
        if job is None:
            return  # it joined an earlier one
        if job.joinable:
            self._together(job, iter(partial(self._take, joining=True), None))
        else:
            job.run()

    def _take(self, *, joining: bool) -> Job | None:
        with self._lock:
            while self._turns and (not joining or self._turns.peek().joinable):
                job = self._turns.next()
                if job.future.set_running_or_notify_cancel():
                    return job
        return None


class InlineExecutor(Executor):
    """Runs work at once on the caller's thread: for the simulation, and for verbs that need no loop."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Run `fn` now; its result or exception is in the returned future."""
        future: Future[T] = Future()
        try:
            future.set_result(fn(*args, **kwargs))
        except BaseException as error:  # the future carries whatever the work raised
            future.set_exception(error)
        return future


def writer_executor() -> Executor:
    """The executor of a running node: a single thread."""
    return ThreadPoolExecutor(max_workers=1, thread_name_prefix="meshnode-writer")
