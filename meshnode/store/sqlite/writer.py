"""The writer thread, which owns the write connection, and its fair job queue (protocol §8.11).

Local jobs alternate with peer jobs, and peers are served round-robin. The next local job waits for at most one peer
job. A peer's next job waits for at most one job per other peer and as many local jobs, so a flood delays only its own
lane.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future
from functools import partial
from threading import RLock
from typing import Any, Final

import msgspec

from meshnode.util.workers import Workers

OWN: Final = None
"""The lane for local jobs. Every other lane is a peer's site id."""


class Turns[J]:
    """A queue that alternates between local and peer jobs, and rotates among peers."""

    __slots__ = ("_own", "_own_was_last", "_peers")

    def __init__(self) -> None:
        self._own: deque[J] = deque()
        self._peers: dict[bytes, deque[J]] = {}  # in round-robin order
        self._own_was_last = False

    def __len__(self) -> int:
        return sum(self.waiting())

    def waiting(self) -> tuple[int, int]:
        """Return the number of queued local jobs and peer jobs."""
        return len(self._own), sum(map(len, self._peers.values()))

    def add(self, job: J, lane: bytes | None) -> None:
        if lane is OWN:
            self._own.append(job)
        else:
            self._peers.setdefault(lane, deque()).append(job)

    def withdraw(self, lane: bytes | None) -> None:
        """Remove the newest job of a lane: OWN for local jobs, or a peer's site. An emptied peer lane is dropped."""
        if lane is OWN:
            self._own.pop()
        elif len(self._peers[lane]) > 1:
            self._peers[lane].pop()
        else:
            del self._peers[lane]

    def peek(self) -> J:
        return self._own[0] if self._is_own_turn() else next(iter(self._peers.values()))[0]

    def reset(self) -> None:
        """Give the next turn to the local lane."""
        self._own_was_last = False

    def next(self) -> J:
        """Remove and return the next job. The queue must not be empty."""
        self._own_was_last = self._is_own_turn()
        if self._own_was_last:
            return self._own.popleft()
        lane = next(iter(self._peers))
        waiting = self._peers.pop(lane)
        job = waiting.popleft()
        if waiting:
            self._peers[lane] = waiting  # move the lane to the back
        return job

    def _is_own_turn(self) -> bool:
        """Return whether a local job is next. Local jobs alternate with those of peers."""
        return bool(self._own) and not (self._own_was_last and self._peers)


class Job(msgspec.Struct, frozen=True):
    """A unit of work and its future. Consecutive `joinable` jobs may share a transaction."""

    work: Callable[[], Any]
    joinable: bool = False
    future: Future[Any] = msgspec.field(default_factory=Future)

    def attempt(self) -> Callable[[], None]:
        """Run the work and return a callback that completes the future with its result or error."""
        try:
            return partial(self.future.set_result, self.work())
        except BaseException as error:  # the future carries whatever the work raised
            return partial(self.future.set_exception, error)

    def run(self) -> None:
        complete = self.attempt()
        complete()


GroupCommit = Callable[[Job, Iterable[Job]], None]
"""A group commit: runs a joinable job with any number of the joinable jobs that follow it."""


class Writer:
    """Runs jobs one at a time, in fair order, on a dedicated `executor`."""

    def __init__(self, executor: Executor, commit_group: GroupCommit = lambda job, _waiting: job.run()) -> None:
        self._executor = executor
        self._commit_group = commit_group
        self._lock = RLock()  # reentrant, because an inline executor runs jobs on the submitting thread
        self._turns: Turns[Job] = Turns()

    def submit[T](self, work: Callable[[], T], lane: bytes | None = OWN, *, joinable: bool = False) -> Future[T]:
        """Queue `work`. A local job that finds the queue empty runs next. Raises RuntimeError after shutdown."""
        job = Job(work, joinable)
        with self._lock:
            if lane is OWN and not self._turns:
                self._turns.reset()
            self._turns.add(job, lane)
            try:
                self._executor.submit(self._run_next)  # one call per job, though not necessarily for this job
            except RuntimeError:
                # The executor has shut down, so the job would never run.
                self._turns.withdraw(lane)
                raise
        return job.future

    def waiting(self) -> tuple[int, int]:
        """Return the number of queued local jobs and peer jobs."""
        with self._lock:
            return self._turns.waiting()

    def shutdown(self) -> None:
        """Stop accepting jobs and wait for the queued ones to finish."""
        self._executor.shutdown()

    def _run_next(self) -> None:
        """Run the next job. If it is `joinable`, the joinable jobs right behind it may share its commit."""
        job = self._take(joining=False)
        if job is None:
            return  # the job was cancelled or ran in an earlier group commit
        taken = [job]

        def joining() -> Iterator[Job]:
            while (other := self._take(joining=True)) is not None:
                taken.append(other)
                yield other

        try:
            if job.joinable:
                self._commit_group(job, joining())
            else:
                job.run()
        except BaseException as error:  # outside any job's work; their callers must not wait forever
            for each in taken:
                if not each.future.done():
                    each.future.set_exception(error)

    def _take(self, *, joining: bool) -> Job | None:
        """Start the next job that is not cancelled. With `joining`, take it only if it can share a commit."""
        with self._lock:
            while self._turns and (not joining or self._turns.peek().joinable):
                job = self._turns.next()
                if job.future.set_running_or_notify_cancel():
                    return job
        return None


def writer_executor() -> Executor:
    return Workers("meshnode-writer", 1)
