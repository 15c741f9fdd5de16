"""Run the rounds of one adopted file from the event loop, whenever the file or the store changes.

The follower wakes only for changes that concern its file, and polls only while a commit may still be invisible.

Opening the file makes SQLite parse its whole schema, which costs more than signing a write. But a program may copy or
replace a file that it has closed. So only a file of `node.database` stays open between rounds: while its program has a
connection too, and for a moment after a checkout that nobody waits for.
"""

import asyncio
import logging
import math
import time
import warnings
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from meshnode.api.views.table_warnings import SyncWarning
from meshnode.app_files.adoption.rounds import blob_writes
from meshnode.app_files.adoption.rounds.readings import Readings
from meshnode.app_files.adoption.rounds.working_copy import NOTES_KEPT, Step, WorkingCopy
from meshnode.app_files.adoption.showing.checkout import StoppedError
from meshnode.app_files.adoption.state import moved_ids
from meshnode.app_files.adoption.state.left_behind import developer_warnings
from meshnode.app_files.adoption.state.moved_ids import MovedIds
from meshnode.app_files.adoption.state.session import FileChangedError
from meshnode.app_files.sqlite import app_file, commits
from meshnode.app_files.sqlite.access import Timing
from meshnode.engine.core.context import Context
from meshnode.errors import ClosedError, MeshError
from meshnode.limits import BULK_ROWS, CAPTURE_RETRY_S
from meshnode.model.problems import Problem
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import CLOSED_MESSAGE
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import Wait
from meshnode.util.file_watch import DatabaseWatch, database_stamp
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import BackgroundTasks, describe, log_failure, report_success
from meshnode.util.tasks import call_from_thread, run_together, shielded, start_in_thread

LOG = logging.getLogger("meshnode.node")

# A commit becomes visible some time after the WAL is written, possibly after an fsync, so a write is followed by polls.
_POLLS_S: Final = (0.005, 0.02, 0.08, 0.3, 1.0, 5.0, 15.0, 60.0)
_QUICK_POLLS: Final = 3  # these are left out once the only write has been found
_QUIET_POLLS: Final = 2  # after this many, earlier writes are unlikely to be still on their way
_IDLE_S: Final = 60.0
_SETTLED_S: Final = 5.0  # a store without a write for this long has gone idle
_LINGER_S: Final = 0.5  # after a checkout, since changes come in bursts
_BACKLOG_S: Final = 0.25  # how long a round waits for a peer that has just connected to finish sending
_STREAM_COMMITS: Final = 4  # a round that signs this many has met a loop of commits
_GATHER_S: Final = 0.2  # so the next one lets more gather, because a round costs as much as dozens of commits
_SEARCH_REST_S: Final = 2.0  # the least time between two searches for blobs that were written in place
_SEARCH_REST_FACTOR: Final = 50  # or this many times the last search's duration, so searches use 2% of a core at most
_MAX_REST_S: Final = 0.1
_CLOCK_TICK_S: Final = 0.02  # a timer may fire this early on Windows
_WORK: Final = "syncing a file"


class LoopHost:
    """Lets the thread of an adopted file call a node that runs on an event loop."""

    timing = Timing()

    def __init__(self, runtime: Runtime, caught_up: Callable[[bool], Awaitable[bool]]) -> None:
        self.home = runtime.home.path
        self.phase, self.done, self.total = "", 0, 0
        self._runtime = runtime
        self._caught_up = caught_up
        self._loop = asyncio.get_running_loop()
        self.is_cancelled = False
        self._own_changes = 0

    def store_version(self) -> tuple[int, ...]:
        """Return a value that changes when others change the store in one of the usual ways that concern a file."""
        context = self._runtime.storage.engine.context
        changes = context.file_changes - self._own_changes
        return changes, context.generation, context.policy_generation, context.schema_records_added

    async def run[T](self, work: Callable[[], T]) -> T:
        """Run blocking work on a thread. If the caller is cancelled, the work fails at its next call into the store."""
        self.is_cancelled = False
        running = start_in_thread(work)
        try:
            return await shielded(running)
        except asyncio.CancelledError:
            self.is_cancelled = True
            await asyncio.wait({running})
            raise

    def transact[T](self, job: Callable[[Context, Tx], T]) -> T:
        """Run a job in the store. Count its changes as this file's own, or each round would wake another."""

        def run(context: Context, tx: Tx) -> tuple[T, bool]:
            was_touched = tx.files_touched
            return job(context, tx), tx.files_touched and not was_touched

        self._check_open()
        storage = self._runtime.storage
        position = storage.engine.context.next_position
        result, touched = storage.transact_blocking(run, self._loop)
        self._own_changes += touched
        if storage.engine.context.next_position != position:  # offer the newly signed events to the peers
            call_from_thread(self._loop, lambda: self._runtime.peers.log_grew())
        return result

    def caught_up(self, *, everyone: bool = False) -> bool:
        """Return whether the store has all that one peer has or, with `everyone`, all that every member has."""

        async def caught_up() -> bool:
            return await self._caught_up(everyone)

        return self._call(caught_up)

    def progress(self, phase: str, done: int, total: int | None) -> None:
        """Add `done` units of work to the count, or with a `total` start a new count."""
        self.phase = phase
        if total is None:
            self.done += done
        else:
            self.done, self.total = done, total

    def pause(self, seconds: float) -> None:
        self._call(lambda: asyncio.sleep(seconds))

    def _call[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine on the event loop, and block the file's thread until it ends. Raises ClosedError."""
        self._check_open()
        return asyncio.run_coroutine_threadsafe(work(), self._loop).result()

    def _check_open(self) -> None:
        if self.is_cancelled or self._loop.is_closed():
            raise ClosedError(CLOSED_MESSAGE)


class SharedState:
    """What a file's followers share with the application's handles to it. Adopting it again replaces the follower."""

    def __init__(self) -> None:
        self.written = Counter[str]()  # by table, how many captures and checkouts have changed it
        self.moved_ids: list[MovedIds] = []  # by each checkout that has moved any
        self.block: object | None = None  # identifies the migration block that is running
        self.connections: set[int] = set()  # identifies the program's open connections
        self.may_stay_open = True  # until one of them asks to lock the file for itself
        self.undoing = asyncio.Lock()
        self.warned: set[tuple[str, str, str]] | None = None  # None until the file's own program has opened it


class Follower:
    """One adopted file of an open node."""

    def __init__(self, runtime: Runtime, file_no: int, path: Path, host: LoopHost, shared: SharedState) -> None:
        self.path = path
        self.host = host
        self.copy = WorkingCopy(file_no, path, host)
        self.lock = asyncio.Lock()  # held while the file's thread runs
        self._runtime = runtime
        self._shared = shared
        self.last_step = Step()
        self.is_closing = False  # the node is, so rounds still sign a last save, but leave long work for later
        self._postponing_callers = 0
        self._has_stopped_signing = False
        self._synced_version: tuple[int, ...] | None = None  # the store's version, if the last round left no work
        self._checked_writes = -1  # `_store_writes` when the last thorough round began
        self._closed = False
        self._linger_until = 0.0
        self._backlog_until = math.inf
        self._searched_stamp: object = None  # the file's, when it was last searched for blobs written in place
        self._search_is_due = asyncio.Event()
        self._wake = asyncio.Event()  # makes the background task look for changes
        self._seen_node: object = None  # `_observe_node` when that task last looked
        self._readings = Readings(path, runtime.storage.changed.notify)
        self._faults = 0  # the number of rounds that have raised
        self._must_restart = False  # the last one has, so `copy` only serves those who read its schema and options
        self._is_followed = False  # otherwise nothing would close the file when the node stops

    async def step(self, *, thorough: bool = True) -> Step:
        """Run one round for a caller. An unexpected exception is its result, and the background task tries again.

        A thorough round is not repeated until something has been written to the store.
        """
        before = self.last_step
        try:
            return await self._run_round(thorough=thorough and self._has_unchecked_writes)
        except Exception as error:
            if (step := _failed(error)) != before:
                log_failure(_WORK, error, database=str(self.path))
            return step

    async def latest_step(self) -> Step:
        """Return the result of the last round, or one with `more` if that may have missed a write."""
        if self.last_step.more or self.last_step.problem or await self._readings.have_seen_all_commits(self._wake.set):
            return self.last_step
        return Step(more=True)

    async def _run_round(self, *, thorough: bool, may_linger: bool = False) -> Step:
        """Run one round, and log a new problem.

        Unless it is `thorough`, the round skips the store's side if `store_version` is what it was when a round last
        left no work. That version misses some rare changes. With `may_linger`, a checkout leaves the file open.
        """
        async with self.lock:
            await self._await_short_backlog()
            version = self.host.store_version()
            store_unchanged = version == self._synced_version and not thorough
            self._synced_version = None
            if not store_unchanged:
                self._checked_writes = self._store_writes
            if self._shared.block is not None:
                step = Step.waiting(Wait.MIGRATION)
            else:
                step = Step() if self._closed else await self._step_copy(store_unchanged, may_linger)
            self._synced_version = version if step == Step() else None  # an empty result: no work or problem is left
        if step.problem and step.problem != self.last_step.problem and not step.is_routine:
            log_event(LOG, logging.WARNING, LogEvent.WORK_WAITS, work=f"syncing {self.path}", reason=step.problem)
        if step != self.last_step:  # the status shows it
            self._runtime.storage.changed.notify()
        self.last_step = step
        state = self.copy.session.state
        if self._shared.warned is not None and (state.findings or state.unsynced):
            asyncio.get_running_loop().call_soon(self.warn)  # a filter may make it raise, which must not stop sync
        return step

    async def _step_copy(self, store_unchanged: bool, may_linger: bool) -> Step:
        """Run the round on the file's thread. After an exception, the next one begins as after a restart."""
        copy = self._new_copy() if self._must_restart else self.copy
        copy.is_stopping = lambda: self._postpones_bulk_work or self.host.is_cancelled
        copy.session.check_stop = self._check_stop
        copy.arrivals.is_running = self._runtime.running
        copy.arrivals.has_backlog = self._runtime.peers.is_receiving
        if self._shared.warned is not None and copy is self.copy:  # a file of `node.database`
            copy.session.access.kept.may_keep = partial(self._may_stay_open, may_linger, copy.checkouts)
        try:
            step = await self.host.run(partial(copy.step, store_unchanged=store_unchanged))
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # also a library's panic
            self._must_restart, self.last_step = True, _failed(error)
            self._faults += 1
            self.close_file()
            self._runtime.storage.changed.notify()
            raise
        finally:
            if copy.written:
                self._shared.written.update(copy.written)
                copy.written.clear()
                self._shared.moved_ids += copy.moved_ids
                copy.moved_ids.clear()
                self._runtime.storage.changed.notify()
        if not step.is_error:  # so it has loaded its options
            self.copy, self._must_restart = copy, False
        return step

    def _check_stop(self) -> None:
        """Raise StoppedError between two pages if there is no time or no reason to finish capturing and signing."""
        is_cut_short = self.is_closing and (self.host.is_cancelled or self._ends_with_bulk_write())
        if self._runtime.closed or self._postponing_callers or is_cut_short:
            self._has_stopped_signing = True
            raise StoppedError

    @property
    def _postpones_bulk_work(self) -> bool:
        return self.is_closing or self._postponing_callers > 0

    @contextmanager
    def postpone_bulk_work(self) -> Iterator[None]:
        """Make rounds give up work of more than a page during the block, because the program waits to start."""
        self._postponing_callers += 1
        try:
            yield
        finally:
            self._postponing_callers -= 1
            self._has_stopped_signing = False

    def _ends_with_bulk_write(self) -> bool:
        """Return whether the file's newest commit is known to be too large to send before closing."""
        session = self.copy.session
        if not session.has_boundaries:
            return False
        # The round's snapshot may lack a last save. This may run on the store's writer, so it waits for no lock.
        with suppress(MeshError), app_file.open_file(self.path, busy_s=0) as db, app_file.transaction(db):
            return commits.count_last_writes(db, session.state.captured_to) > BULK_ROWS
        return False

    def _new_copy(self) -> WorkingCopy:
        return WorkingCopy(self.copy.session.file_no, self.path, self.host)

    async def _await_short_backlog(self) -> None:
        """Give a peer that has just connected a moment to finish sending.

        A repair that is made halfway, such as a new id for a row, would conflict with the rest of that peer's work.
        """
        runtime, now = self._runtime, time.monotonic()
        if not runtime.peers.awaits_backlog:
            self._backlog_until = math.inf
        elif self.host.store_version() != self._synced_version:
            self._backlog_until = min(self._backlog_until, now + _BACKLOG_S)
            if (left_s := self._backlog_until - now) > 0:
                await runtime.storage.changed.until_or_timeout(lambda: not runtime.peers.awaits_backlog, left_s)

    def _may_stay_open(self, may_linger: bool, earlier_checkouts: int) -> bool:
        """Return whether the round that is ending leaves the file open."""
        shared, now = self._shared, time.monotonic()
        if not may_linger:
            self._linger_until = 0.0
        elif self.copy.checkouts != earlier_checkouts:
            self._linger_until = now + _LINGER_S
        return self._is_followed and shared.may_stay_open and (bool(shared.connections) or now < self._linger_until)

    def close_file(self) -> None:
        """Close the file now, or at the end of the running round. Any thread may call this."""
        self._linger_until = 0.0
        self.copy.session.access.kept.close()

    async def note_start(self) -> None:
        """Record that the file's program has opened it. The first time, it can hold no id from an earlier start."""
        if self._shared.warned is None:
            file_no = self.copy.session.file_no
            with self.postpone_bulk_work():
                await self._runtime.storage.transact(
                    lambda context, tx: moved_ids.end_at_restart(tx, file_no, context.env.wall_ms())
                )

    def warn(self) -> None:
        """Issue a Python warning for each new finding about the file's tables and rows, now and after every round."""
        self._shared.warned = self._shared.warned or set()
        for each in developer_warnings(self.path, self.copy.session.state):
            if (subject := (each.code, each.table, each.column)) not in self._shared.warned:
                self._shared.warned.add(subject)
                warnings.warn(each.text, SyncWarning, stacklevel=1)

    async def settle(self, deadline: float, *, thorough: bool = True) -> Step:
        """Run rounds until there is nothing left to do, or until a time of `time.monotonic`.

        This waits once for a file that has just been closed to be quiet, but not for an open one.
        """
        step = await self._run_rounds(deadline, thorough=thorough)
        if step.wait is Wait.CLOSE and (left := self._quiet_in_s()) and time.monotonic() + left < deadline:
            await asyncio.sleep(left)
            return await self._run_rounds(deadline, thorough=thorough)
        return step

    async def sign_writes(self) -> None:
        """Run rounds until the file's writes are signed or must wait. A long checkout goes on in the background."""
        deadline = time.monotonic() + FLUSH_S
        while (await self.settle(deadline)).more and not self._is_done_signing:
            pass

    @property
    def _is_done_signing(self) -> bool:
        return self.copy.has_signed_writes or self._has_stopped_signing

    async def note_blob_writes(self) -> None:
        """Give a note to each row whose blob was written in place, if the file has changed since the last search."""
        async with self.lock:
            stamp = database_stamp(self.path)
            if self._closed or self._must_restart or self._shared.block is not None or stamp == self._searched_stamp:
                return
            with suppress(MeshError, FileChangedError):  # a round reports why, and the search follows it
                await self.host.run(partial(blob_writes.note, self.copy.session))
                self._searched_stamp = stamp
            if not self._shared.connections:  # otherwise the program has it open anyway
                self.close_file()

    async def run_between_rounds[T](self, work: Callable[[], T]) -> T:
        """Run blocking work on the file's thread. The next round is thorough."""
        async with self.lock:
            self._synced_version = None
            await self.host.run(self.close_file)
            return await self.host.run(work)

    def _quiet_in_s(self) -> float | None:
        left = self.copy.session.access.quiet_in_s
        return None if left is None else left + _CLOCK_TICK_S

    async def _run_rounds(self, deadline: float, *, thorough: bool) -> Step:
        while (step := await self.step(thorough=thorough)).more and time.monotonic() < deadline:
            if self._postpones_bulk_work and self._is_done_signing:
                break
        return step

    @asynccontextmanager
    async def suspended(self) -> AsyncIterator[None]:
        """Run no rounds during the block, and continue afterwards as after a restart."""
        async with self.lock:
            self.close_file()
            try:
                yield
            finally:
                self.copy = self._new_copy()
                self._synced_version = None

    async def close(self) -> None:
        """Wait for the current round, and run no more."""
        async with self.lock:
            self._closed = True
            self.close_file()

    def start(self) -> BackgroundTasks:
        """Start the file's background tasks."""
        tasks = BackgroundTasks(self._runtime.supervisor, str(self.path))
        tasks.start(_WORK, self._watch)
        tasks.start("searching a file for changed blobs", self._search_for_blob_writes)
        return tasks

    async def _watch(self) -> None:
        """Keep the file and the store in step until cancelled."""
        wake = self._wake
        self._is_followed = True
        try:
            with DatabaseWatch(self.path, wake.set) as watch:
                await run_together(self._follow(watch, wake), self._relay_store_changes(wake))
        finally:
            self._is_followed = False
            self.close_file()

    async def _follow(self, watch: DatabaseWatch, wake: asyncio.Event) -> None:
        """Run a round after every change, and then at growing intervals in case a commit was not visible yet."""
        polls, thorough = 0, True
        is_only_write = False  # the file has been written once since it was last quiet
        was_checkout = False
        while True:
            seen = self._observe(watch)
            signed_before, checkouts_before, grouped_before = self.copy.signed, self.copy.checkouts, self.copy.grouped
            begun = time.monotonic()
            end_reading = self._readings.begin(watch.stamp())
            step = await self._run_round(thorough=thorough, may_linger=True)
            end_reading()
            took_s = time.monotonic() - begun
            if not (step.more or self._must_restart):
                report_success()
            self._search_is_due.set()
            if step.wait is Wait.CLOSE:  # the application must close the file first, which causes no file event
                await asyncio.sleep(self._quiet_in_s() or CAPTURE_RETRY_S)
                continue
            if step.more or step.retry:  # give the application the lock, and the writer its other jobs
                await asyncio.sleep(min(took_s, _MAX_REST_S) if step.more else took_s)
            if step.more:
                continue
            if self.copy.grouped - grouped_before >= _STREAM_COMMITS:
                await asyncio.sleep(_GATHER_S)
            found_the_write = was_checkout or (is_only_write and self.copy.signed != signed_before)
            was_checkout = self.copy.checkouts != checkouts_before  # its own write starts one more round
            if found_the_write and not step.retry and self._observe(watch) == seen:
                polls = max(polls, _QUICK_POLLS)  # no other commit is on its way, so skip the short intervals
            poll_s = self._next_poll_s(watch, step, polls)
            # Many notes are cleared once they are old enough, and a problem may end without any change that is watched.
            is_done = step == Step() and self.copy.session.state.captured_to <= NOTES_KEPT
            wait = partial(self._wait, watch, wake, seen)
            is_idle = is_done and poll_s >= _SETTLED_S
            if await (self._wait_idle(wait, poll_s) if is_idle else wait(min(poll_s, _IDLE_S))):
                is_only_write = polls >= _QUIET_POLLS
                polls = 0
                thorough = False
            else:  # a timeout; after a long one, also look for changes to the store that wake no follower
                polls += 1
                thorough = poll_s >= CAPTURE_RETRY_S and (self._has_unchecked_writes or not is_done)

    async def _search_for_blob_writes(self) -> None:
        """Search the file some time after each round. A note that this adds starts the next round."""
        took_s = 0.0
        while True:
            if not self._search_is_due.is_set():
                report_success()
                await self._search_is_due.wait()
            await asyncio.sleep(max(_SEARCH_REST_S, _SEARCH_REST_FACTOR * took_s))
            self._search_is_due.clear()
            begun = time.monotonic()
            try:
                await self.note_blob_writes()
            except Exception:
                self._search_is_due.set()
                raise
            report_success()
            took_s = time.monotonic() - begun

    def _next_poll_s(self, watch: DatabaseWatch, step: Step, polls: int) -> float:
        if self.copy.session.access.is_alone:  # the application had closed the file, so no commit is on its way
            return CAPTURE_RETRY_S if step.retry else math.inf
        uncertain = watch.has_wal() or step.retry  # in a WAL, a commit can become visible without a file event
        poll_s = _POLLS_S[polls] if polls < (len(_POLLS_S) if uncertain else 1) else math.inf
        if (left_s := self._linger_until - time.monotonic()) > 0 and not self._shared.connections:
            poll_s = min(poll_s, left_s + _CLOCK_TICK_S)  # that round closes the file
        return min(poll_s, CAPTURE_RETRY_S) if uncertain and step != Step() else poll_s

    async def _wait_idle(self, wait: Callable[[float], Awaitable[bool]], poll_s: float) -> bool:
        """Wait for `poll_s` while the store has no write since the last thorough round, so that disks can sleep.

        Opening the file would create its WAL. After a write, time out once the store has settled, or `_IDLE_S` is over.
        """
        begun, writes = time.monotonic(), self._store_writes
        while not await wait(_SETTLED_S):
            before, writes, waited_s = writes, self._store_writes, time.monotonic() - begun
            if waited_s >= poll_s or (self._has_unchecked_writes and (writes == before or waited_s >= _IDLE_S)):
                return False
        return True

    @property
    def _store_writes(self) -> int:
        return self._runtime.storage.engine.context.db.total_changes

    @property
    def _has_unchecked_writes(self) -> bool:
        """Whether anything has been written to the store since the last thorough round began."""
        return self._store_writes != self._checked_writes

    async def _wait(self, watch: DatabaseWatch, wake: asyncio.Event, seen: object, seconds: float) -> bool:
        """Wait until the file or the store differs from `seen`, and return False if neither does in time."""
        end = time.monotonic() + seconds
        while self._observe(watch) == seen:
            if (left := end - time.monotonic()) <= 0:
                return False
            wake.clear()
            timer = asyncio.get_running_loop().call_later(min(left, watch.poll_s), wake.set)
            try:
                await wake.wait()
            finally:
                timer.cancel()
        return True

    def _observe(self, watch: DatabaseWatch) -> object:
        self._seen_node = self._observe_node()
        return watch.stamp(), self._seen_node

    def _observe_node(self) -> object:
        return self.host.store_version(), self._faults, self._readings.requests

    async def _relay_store_changes(self, wake: asyncio.Event) -> None:
        while True:
            await self._runtime.storage.changed.until(
                lambda: not wake.is_set() and self._observe_node() != self._seen_node
            )
            wake.set()


def _failed(error: BaseException) -> Step:
    cause = Problem("task-failed", "syncing it has failed, and will be tried again", detail=describe(error))
    return Step(cause=cause, retry=True, is_error=True)
