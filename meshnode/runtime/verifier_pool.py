"""Signatures are verified off the event loop and off the writer: on a thread, in processes where many events wait.

A process (`runtime.verifier_client`) takes nothing over but work: where it cannot start, dies, hangs or talks nonsense,
a thread does the same with the same result, the log says so, and none is started for some minutes.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from dataclasses import dataclass
from queue import LifoQueue
from typing import Final

from meshnode.engine.core.keyring import Keyring
from meshnode.engine.core.signature_verification import VerificationResult, accept_worker_results, verify_untrusted
from meshnode.limits import BATCH_EVENTS
from meshnode.model.event import signers_untrusted
from meshnode.runtime.verifier_client import VerifierProcess, command
from meshnode.runtime.verifier_worker import VerifyRequest
from meshnode.util.log_events import LogEvent, log_event

MOST_PROCESSES: Final = 2  # the one writer commits no more than two of them verify
AGAIN_S: Final = 300.0  # seconds until another one is started, after one was of no use
MANY_EVENTS: Final = BATCH_EVENTS + 1  # in RUSH_S: worth a process, whose start takes as long as verifying them
RUSH_S: Final = 1.0  # seconds
SOME_EVENTS: Final = 32  # in a batch: worth asking the process that runs
FEW_EVENTS: Final = 4  # verified in place, sooner than a thread would begin
FEW_BYTES: Final = 16 * 1024  # of those: hashing more would hold the event loop up

logger = logging.getLogger("meshnode.storage")


@dataclass(frozen=True, slots=True)
class VerificationContext:
    """What events are verified against."""

    mesh_id: bytes
    keyring: Keyring
    generation: int


def start() -> VerifierProcess | None:
    """The process; None where this program cannot start another Python. OSError where it fails."""
    line = command()
    return None if line is None else VerifierProcess(line)


@dataclass(slots=True)
class _Seat:
    """Room for one process, which one thread at a time asks."""

    process: VerifierProcess | None = None

    @property
    def running(self) -> VerifierProcess | None:
        process = self.process
        return None if process is None or process.ended else process


class VerifierPool:
    """A thread and, in a rush, a process for each core; `verify` is called from one thread."""

    def __init__(
        self,
        start: Callable[[], VerifierProcess | None] = start,
        now: Callable[[], float] = time.monotonic,
        cores: int | None = None,
    ) -> None:
        self._start = start
        self._now = now
        self._rush = 0  # events since `_rush_begun`
        self._rush_begun = self._usable_from = now()
        self._seats = [_Seat() for _ in range(min(cores or os.cpu_count() or 1, MOST_PROCESSES))]
        self._free: LifoQueue[_Seat] = LifoQueue()  # where one process keeps up, no second one is started
        for seat in self._seats:
            self._free.put(seat)
        self._alone = threading.Lock()  # threads that verify side by side only take the GIL from each other
        self._threads: Executor = ThreadPoolExecutor(len(self._seats), thread_name_prefix="meshnode-verifier")

    @property
    def pids(self) -> list[int]:
        """The numbers of the processes that there are."""
        return [process.pid for seat in self._seats if (process := seat.running) is not None]

    def verify(self, events: Sequence[bytes], door: VerificationContext) -> Future[Sequence[VerificationResult]]:
        """Begin; RuntimeError after `close`."""
        if len(events) <= FEW_EVENTS and sum(map(len, events)) <= FEW_BYTES:
            return finished(_here(events, door))
        if self._now() - self._rush_begun > RUSH_S:
            self._rush, self._rush_begun = 0, self._now()
        self._rush += len(events)
        return self._threads.submit(self._verify, events, door)

    def close(self) -> None:
        """Finish what is begun."""
        self._threads.shutdown()
        for seat in self._seats:
            if seat.process is not None:
                seat.process.close()

    def _verify(self, events: Sequence[bytes], door: VerificationContext) -> Sequence[VerificationResult]:
        seat = self._free.get()
        try:
            process = seat.running
            if process is not None and len(events) >= SOME_EVENTS:
                return _there(process, events, door)
            if process is None and self._rush >= MANY_EVENTS and self._now() >= self._usable_from:
                seat.process = self._start()  # the batch at hand does not wait for it
        except OSError as error:
            self._give_up(seat, error)
        finally:
            self._free.put(seat)
        with self._alone:
            return _here(events, door)

    def _give_up(self, seat: _Seat, error: OSError) -> None:
        self._usable_from = self._now() + AGAIN_S
        if seat.process is not None:
            seat.process.close()
        work = "verifying in a process of its own"
        log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work=work, reason=str(error))


def _there(
    process: VerifierProcess, events: Sequence[bytes], door: VerificationContext
) -> Sequence[VerificationResult]:
    keys = [(site, key) for site in signers_untrusted(events) if (key := door.keyring.key_of(site)) is not None]
    opened = process.opened(VerifyRequest(door.mesh_id, keys, list(events)))
    return accept_worker_results(events, opened, mesh_id=door.mesh_id, keyring=door.keyring, generation=door.generation)


def _here(events: Sequence[bytes], door: VerificationContext) -> Sequence[VerificationResult]:
    return verify_untrusted(events, mesh_id=door.mesh_id, keyring=door.keyring, generation=door.generation)


def finished(checked: Sequence[VerificationResult]) -> Future[Sequence[VerificationResult]]:
    """What was found already."""
    done: Future[Sequence[VerificationResult]] = Future()
    done.set_result(checked)
    return done
