"""Signature verification on threads, and in worker processes during bursts.

Workers are only an optimization. If one fails to start, dies, hangs or sends an invalid response, a thread verifies the
batch instead, a warning is logged, and no worker is started for a few minutes.
"""

import logging
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, Future
from contextlib import suppress
from pathlib import Path
from queue import Empty, LifoQueue
from typing import Final

import msgspec

import meshnode
from meshnode.engine.core.signature_verification import VerificationResult, accept_worker_results, verify_untrusted
from meshnode.engine.core.writer_state import Snapshot
from meshnode.limits import BATCH_EVENTS
from meshnode.model.event import Event, signers_untrusted
from meshnode.runtime.verifier_worker import HEAD_BYTES, VerifyRequest, decode_results, encode
from meshnode.util.child_processes import NO_WINDOW
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.workers import Workers

MOST_PROCESSES: Final = 2  # two are enough to saturate the writer
AGAIN_S: Final = 300.0  # delay before starting a worker after a failure
MANY_EVENTS: Final = BATCH_EVENTS + 1  # events within BURST_S that justify a worker's startup time
BURST_S: Final = 1.0
SOME_EVENTS: Final = 32  # the smallest batch worth sending to a running worker
FEW_EVENTS: Final = 4  # verified inline, which is faster than a thread handoff
FEW_BYTES: Final = 16 * 1024  # size limit for inline verification, which blocks the event loop

logger = logging.getLogger("meshnode.storage")
ANSWER_S: Final = 30.0  # timeout for a hung process; a batch normally takes 50 ms
IDLE_S: Final = 10.0  # an idle process is stopped after this long
POLL_S: Final = 1.0  # how often both timeouts are checked

_RESPONSE_FACTOR: Final = 4  # limits response size by request size: keys appear twice, floats at full width
_START: Final = "import sys; sys.path[:] = sys.argv[1:]; from meshnode.runtime.verifier_worker import main; main()"
_INHERITED_ENV: Final = ("LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "SYSTEMROOT")  # Python may need these to start


def start() -> VerifierProcess | None:
    """Start a worker, or return None if this program cannot have one. Raises OSError on failure."""
    line = command()
    return None if line is None else VerifierProcess(line)


class _Slot(msgspec.Struct):
    """Holds one worker, used by one thread at a time."""

    process: VerifierProcess | None = None

    @property
    def running(self) -> VerifierProcess | None:
        """The worker, or None if none was started or it has ended, as an idle one does."""
        process = self.process
        return None if process is None or process.ended else process


class VerifierPool:
    """Verifies batches on up to `MOST_PROCESSES` cores. Call `verify` from one thread only."""

    def __init__(
        self,
        start: Callable[[], VerifierProcess | None] = start,
        now: Callable[[], float] = time.monotonic,
        cores: int | None = None,
    ) -> None:
        self._start = start
        self._now = now
        self._burst = 0  # events since `_burst_start`
        self._burst_start = self._usable_from = now()
        self._slots = [_Slot() for _ in range(min(cores or os.cpu_count() or 1, MOST_PROCESSES))]
        self._free: LifoQueue[_Slot] = LifoQueue()  # LIFO, so that no second worker starts while one keeps up
        for slot in self._slots:
            self._free.put(slot)
        self._local_lock = threading.Lock()  # parallel threads would only contend for the GIL
        self._threads: Executor = Workers("meshnode-verifier", len(self._slots))

    @property
    def pids(self) -> list[int]:
        return [process.pid for slot in self._slots if (process := slot.running) is not None]

    def verify(self, events: Sequence[bytes], snapshot: Snapshot) -> Future[Sequence[VerificationResult]]:
        """Start verifying a batch. Raises RuntimeError after `close`."""
        if len(events) <= FEW_EVENTS and sum(map(len, events)) <= FEW_BYTES:
            return finished(verify_untrusted(events, snapshot))  # faster than a handoff to a thread
        if self._now() - self._burst_start > BURST_S:
            self._burst, self._burst_start = 0, self._now()
        self._burst += len(events)  # many events within BURST_S start a worker
        return self._threads.submit(self._verify, events, snapshot)

    def expect(self, events: int) -> None:
        """Start the workers for a backlog that a peer has announced, so that they load while it prepares to send."""
        if events >= MANY_EVENTS * len(self._slots):
            with suppress(RuntimeError):  # already closed
                self._threads.submit(self._start_all)

    def close(self) -> None:
        self._threads.shutdown()
        for slot in self._slots:
            if slot.process is not None:
                slot.process.close()

    def _verify(self, events: Sequence[bytes], snapshot: Snapshot) -> Sequence[VerificationResult]:
        """Verify a batch in a running worker, or else on this thread. A burst starts a worker for later batches."""
        slot = self._free.get()
        try:
            process = slot.running
            if process is not None and len(events) >= SOME_EVENTS:  # a smaller batch is not worth the round trip
                return _verify_in_worker(process, events, snapshot)
            if self._burst >= MANY_EVENTS:
                self._start_worker(slot)  # the current batch does not wait for the worker
        except OSError as error:
            self._give_up(slot, error)
        finally:
            self._free.put(slot)
        with self._local_lock:
            return verify_untrusted(events, snapshot)

    def _start_all(self) -> None:
        """Start the workers of all free slots. Taking the slots keeps other threads from using them meanwhile."""
        slots = []
        with suppress(Empty):
            while True:
                slots.append(self._free.get_nowait())
        try:
            for slot in slots:
                self._start_worker(slot)
        finally:
            for slot in reversed(slots):
                self._free.put(slot)

    def _start_worker(self, slot: _Slot) -> None:
        """Start a worker in a slot that has none, unless one failed recently."""
        if slot.running is None and self._now() >= self._usable_from:
            try:
                slot.process = self._start()
            except OSError as error:
                self._give_up(slot, error)

    def _give_up(self, slot: _Slot, error: OSError) -> None:
        self._usable_from = self._now() + AGAIN_S
        if slot.process is not None:
            slot.process.close()
        work = "verifying signatures in a worker process"
        log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work=work, reason=str(error))


def _verify_in_worker(
    process: VerifierProcess, events: Sequence[bytes], snapshot: Snapshot
) -> Sequence[VerificationResult]:
    """Verify a batch in a worker, which is sent the keys of the known signers. Raises OSError if the worker fails."""
    keys = [(site, key) for site in signers_untrusted(events) if (key := snapshot.membership.key_of(site)) is not None]
    verified = process.verify(VerifyRequest(snapshot.mesh_id, keys, list(events)))
    return accept_worker_results(events, verified, snapshot)


def finished(checked: Sequence[VerificationResult]) -> Future[Sequence[VerificationResult]]:
    done: Future[Sequence[VerificationResult]] = Future()
    done.set_result(checked)
    return done


class VerifierProcess:
    """A worker process. It must be discarded after `verify` raises OSError."""

    def __init__(self, command: Sequence[str], *, answer_s: float = ANSWER_S, idle_s: float = IDLE_S) -> None:
        """Start the process, or raise OSError. It is killed if busy for `answer_s`, or unused for `idle_s`."""
        self.ended = False
        self._answer_s, self._idle_s = answer_s, idle_s
        self._last_active = time.monotonic()  # the last request or response
        self._busy = False
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        self._process = subprocess.Popen(  # noqa: S603 - this Python, and no shell
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={name: os.environ[name] for name in _INHERITED_ENV if name in os.environ},
            # Keep Ctrl-C from reaching the worker; the node stops it. A new session would also do that, but Linux
            # autogroups would then give it a full CPU share regardless of its niceness.
            process_group=0,
            creationflags=NO_WINDOW | getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._requests, self._answers = self._process.stdin, self._process.stdout
        threading.Thread(target=self._watch, name="meshnode-verifier-watch", daemon=True).start()

    @property
    def pid(self) -> int:
        return self._process.pid

    def verify(self, request: VerifyRequest) -> list[Event | None]:
        """Verify a batch, returning None for each invalid event. Raises OSError if the worker fails or hangs."""
        encoded = encode(request)
        self._restart_timeout(busy=True)
        try:
            self._requests.write(encoded)
            self._requests.flush()
            length = int.from_bytes(self._answers.read(HEAD_BYTES))
            return decode_results(request, self._answers.read(min(length, _RESPONSE_FACTOR * len(encoded))))
        except ValueError, msgspec.DecodeError:  # a closed pipe raises ValueError too
            raise OSError("the worker exited or sent an invalid response") from None
        finally:
            self._restart_timeout(busy=False)

    def close(self) -> None:
        with self._lock:
            self._kill()

    def _restart_timeout(self, *, busy: bool) -> None:
        with self._lock:
            self._last_active = time.monotonic()
            self._busy = busy

    def _watch(self) -> None:
        """Stop a hung or idle process. Polling is cheaper than waking this thread for every batch."""
        while not self._stopped.wait(min(POLL_S, self._answer_s, self._idle_s)):
            with self._lock:
                if time.monotonic() - self._last_active > (self._answer_s if self._busy else self._idle_s):
                    self._kill()

    def _kill(self) -> None:
        if self.ended:
            return
        self.ended = True
        self._stopped.set()
        self._process.kill()  # it has no state, and would see no EOF while a fork holds the pipe
        with suppress(OSError):
            self._requests.close()
        self._process.wait()
        self._answers.close()


def command(start: str = _START) -> list[str] | None:
    """Return the command line for a worker that runs `start`, or None if this is not a regular Python interpreter."""
    # In a frozen or embedding program, `sys.executable` would start the application again.
    if getattr(sys, "frozen", False) or not Path(sys.executable or "").stem.lower().startswith("python"):
        return None
    # An editable install is not on sys.path, and relative entries depend on the working directory.
    package_parent = str(Path(meshnode.__file__ or "").parent.parent)
    return [
        sys.executable,
        "-I",
        "-S",
        "-c",
        start,
        package_parent,
        *(path for path in sys.path if os.path.isabs(path)),
    ]
