"""The node's database behind a writer thread and a reader thread, so that the event loop never waits for disk."""

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent import futures
from concurrent.futures import Executor, Future
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from meshnode.engine.core.environment import Environment
from meshnode.errors import ClosedError, DamagedError, NoRoomError, UsageError
from meshnode.home.database_file import DatabaseFile
from meshnode.home.format_upgrade import in_current_format
from meshnode.limits import JOIN_S
from meshnode.model.notice_kinds import DISK_FULL, DISK_FULL_TEXT
from meshnode.model.site import SiteKey, short_text
from meshnode.runtime.meter import Meter
from meshnode.runtime.notice_log import NoticeLog
from meshnode.runtime.reader_pool import Loan, ReaderPool
from meshnode.store.log.notices import StoredNotice
from meshnode.store.sqlite.connection import is_disk_full
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.sqlite.migrations import check_readable
from meshnode.store.sqlite.reader import Reader
from meshnode.store.sqlite.writer import OWN, Job, Writer, writer_executor
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import Supervisor, log_failure
from meshnode.util.tasks import ChangeNotifier, call_from_thread, cancel_and_wait
from meshnode.util.workers import Workers

if TYPE_CHECKING:
    from meshnode.engine.core.context import Context
    from meshnode.engine.core.signature_verification import VerificationResult
    from meshnode.engine.core.writer_state import Snapshot
    from meshnode.runtime.engine import Engine
    from meshnode.runtime.verifier_pool import VerifierPool


REVIEW_S = 60  # how often waiting rows are reviewed while nothing arrives, to see if they have waited too long
_UPDATING_ROWS: Final = "applying a schema or membership change to rows"
CLOSED_MESSAGE = "this node is closed; open it again to use it"

logger = logging.getLogger("meshnode.storage")
FEW_CHANGES: Final = 8  # larger commits are skipped, so that readers do not slow a busy writer
FEW_READERS: Final = 4  # queries run per commit, for the same reason


def wall_ms() -> int:
    return time.time_ns() // 1_000_000


def environment(file: DatabaseFile) -> Environment:
    """Return the production environment, with the real clock and randomness."""
    from meshnode.home.manifest_file import ManifestFile  # readers do not load libsodium

    manifests = ManifestFile(file.manifest, encrypted=file.key is not None) if file.manifest else None
    return Environment(wall_ms=wall_ms, random_bytes=secrets.token_bytes, sqlite=file.sqlite, manifests=manifests)


def _verifiers() -> VerifierPool:
    from meshnode.runtime.verifier_pool import VerifierPool  # read-only commands do not need it

    return VerifierPool()


class Storage:
    """Runs reads on one thread and writes on another. `changed` is notified after every write."""

    def __init__(self, file: DatabaseFile, engine: Engine | None, meter: Meter | None = None) -> None:
        """Without an `engine`, the storage is read-only and has no writer or verifiers."""
        self.file = file
        self.meter = meter or Meter(time.monotonic)
        self.changed = ChangeNotifier()
        self.supervisor = Supervisor(self.changed.notify)
        self.ahead = ReadAhead()
        self._closing = False
        self._full_since_ms = 0
        self._updating_rows = False  # a schema or membership change is being applied to rows
        self._review: asyncio.TimerHandle | None = None
        self._retry: asyncio.Task[None] | None = None  # of a step that has failed to update rows
        self._notices = NoticeLog(time.monotonic)
        self._engine = engine
        self._reader = self.open_reader()
        self._readers: Executor = Workers("meshnode-reader", 1)
        self.pool = ReaderPool(self.open_reader)  # for slow reads, and for those on an application's thread
        self._verifiers = _verifiers() if engine is not None else None
        self._writer: Writer | None = Writer(writer_executor(), self._run_group) if engine is not None else None

    @classmethod
    def open(
        cls,
        file: DatabaseFile,
        key: SiteKey | None,
        writes_paused: Callable[[], bool] = lambda: False,
        *,
        is_embedded: bool = False,
    ) -> Storage:
        """Open a node's database, read-only if `key` is None. Raises StoreError if it is unusable."""
        if not file.path.exists():
            raise DamagedError(
                f"the database {file.path} is missing: if it was moved, set `database` in config.toml to its path; "
                "otherwise run `meshnode check --repair`, or `meshnode restore FILE`"
            )
        if key is None:
            storage = cls(in_current_format(file), None)
            try:
                with storage._reader.snapshot() as tx:
                    check_readable(tx)
            except BaseException:
                storage._close()
                raise
            return storage
        from meshnode.runtime.engine import Engine  # read-only commands do not need it

        file.refuse_foreign()
        meter = Meter(time.monotonic)
        database = file.writer(meter.timing)
        try:
            env = replace(environment(file), writes_paused=writes_paused, is_embedded=is_embedded)
            return cls(file, Engine.open(database, env, key), meter)
        except BaseException:
            database.close()
            raise

    @property
    def engine(self) -> Engine:
        """The apply engine. Raises UsageError if the storage is read-only."""
        if self._engine is None:
            raise UsageError("the node was opened for reading only")
        return self._engine

    @property
    def is_read_only(self) -> bool:
        return self._engine is None

    def open_reader(self) -> Reader:
        """Open a read-only connection. That of a stopped node creates no files, so it works on read-only media."""
        return self.file.reader(immutable=self._engine is None and self.file.is_immutable)

    async def read[T](self, query: Callable[[Tx], T], *, slow: bool = False) -> T:
        """Run one query over one snapshot. If that shows a schema change by an application, let the writer apply it.

        A `slow` query gets a thread of its own, so that it does not hold up other reads. Cancelling interrupts it.
        """

        def versioned(tx: Tx) -> tuple[T, int]:
            return query(tx), tx.execute("PRAGMA schema_version").fetchone()[0]

        def run() -> tuple[T, int]:
            with self._reader.snapshot() as tx:
                return versioned(tx)

        loan = Loan()
        self.meter.reads += 1  # the number of reads in progress
        try:
            if slow:
                result, version = await asyncio.to_thread(self.pool.run, versioned, loan)
            else:
                result, version = await asyncio.wrap_future(_submitted(lambda: self._readers.submit(run)))
        except asyncio.CancelledError:
            self.pool.stop(loan)
            raise
        finally:
            self.meter.reads -= 1
        if self._engine is not None and self._writer is not None:
            self._follow_schema(self._engine, self._writer, version)
        return result

    def knows_schema(self, version: int | None) -> bool:
        """Return whether a reader's schema version needs nothing from the writer. Any thread may call this."""
        return self._engine is None or version == self._engine.context.schema.version

    def last_change(self) -> int | None:
        """Return the end of the change feed, or None if read-only, since another process may be writing."""
        return None if self._engine is None else self._engine.context.last_change

    async def read_isolated[T](self, query: Callable[[Tx], T]) -> T:
        """Run a long query over one snapshot, on its own thread and a new connection."""
        if self._closing:
            raise ClosedError(CLOSED_MESSAGE)

        def run() -> T:
            with closing(self.open_reader()) as reader, reader.snapshot() as tx:
                return query(tx)

        return await asyncio.to_thread(run)

    def verify(self, events: Sequence[bytes], snapshot: Snapshot) -> Future[Sequence[VerificationResult]]:
        verifiers = self._verifiers
        assert verifiers is not None
        return _submitted(lambda: verifiers.verify(events, snapshot))

    def expect_events(self, count: int) -> None:
        """Prepare to verify a backlog that a peer has announced."""
        if self._verifiers is not None:
            self._verifiers.expect(count)

    async def write[T](self, job: Callable[[Engine], T], lane: bytes | None = OWN) -> T:
        """Run a job on the writer thread. Its commits are on disk when this returns.

        `lane` is the site of the peer that the job serves. Peers take turns with each other and with local work.
        """
        return await self.submit(job, lane)

    async def transact[T](self, job: Callable[[Context, Tx], T], lane: bytes | None = OWN) -> T:
        """Run a job like `write`, inside one transaction."""
        return await self.submit(lambda engine: engine.context.transact(lambda tx: job(engine.context, tx)), lane)

    def submit[T](
        self, job: Callable[[Engine], T], lane: bytes | None = OWN, *, joinable: bool = False
    ) -> asyncio.Future[T]:
        """Queue a job for the writer thread, fixing its order at once. A `joinable` job may share a commit.

        `lane` is the peer that the job serves, or OWN for a local job; lanes take turns. Cancelling the future does not
        stop the job or the change notification.
        """
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[T] = loop.create_future()
        try:
            queued = self._queue(job, lane, joinable=joinable)
        except ClosedError as error:
            answer.set_exception(error)
        else:
            queued.add_done_callback(lambda _: call_from_thread(loop, self._finish_job, queued, answer))
        return answer

    def transact_blocking[T](self, job: Callable[[Context, Tx], T], loop: asyncio.AbstractEventLoop) -> T:
        """Run a local job like `transact`, from another thread than that of the node's `loop`."""
        queued = self._queue(lambda engine: engine.context.transact(partial(job, engine.context)), OWN)
        futures.wait([queued])
        call_from_thread(loop, self._finish_job, queued, None)
        return queued.result()[0]

    def _queue[T](
        self, job: Callable[[Engine], T], lane: bytes | None, *, joinable: bool = False
    ) -> Future[tuple[T, list[StoredNotice]]]:
        _ = self.engine  # raises if the storage is read-only
        assert self._writer is not None
        queued_at = self.meter.now()
        # A peer's joinable job only stages frames, so any events in its commit count as local ones.
        source = OWN if joinable else lane
        try:
            return self._writer.submit(lambda: self._run(self.engine, job, source, queued_at), lane, joinable=joinable)
        except RuntimeError:  # the writer has shut down
            raise ClosedError(CLOSED_MESSAGE) from None

    def _run[T](
        self, engine: Engine, job: Callable[[Engine], T], source: bytes | None, queued_at: float
    ) -> tuple[T, list[StoredNotice]]:
        context = engine.context
        started = self.meter.now()
        self.meter.waits.observe(started - queued_at)
        last_change = context.last_change
        result = job(engine)
        self._measure(engine, source, self.meter.now() - started)
        # After a small commit, run waiting subscribers' queries here, which saves them a trip to the reader thread.
        self.ahead.serve(context.db, context.last_change - last_change)
        notices = context.outcomes.drain_notices()
        self.meter.record_notices(notices)
        return result, notices

    def _run_group(self, first: Job, waiting: Iterable[Job]) -> None:
        """Run a job, and let waiting ones share its commit for up to `JOIN_S`."""

        def until_deadline() -> Iterator[Job]:
            end = self.meter.now() + JOIN_S
            for job in waiting:
                yield job
                if self.meter.now() > end:
                    return

        self.engine.run_group(first, until_deadline())

    def _finish_job[T](self, done: Future[tuple[T, list[StoredNotice]]], answer: asyncio.Future[T] | None) -> None:
        """Wake subscribers after a job, and pass its result to a caller that awaits it. Runs on the event loop."""
        if (error := done.exception()) is not None:
            if answer is not None and not answer.cancelled():
                answer.set_exception(error)
            if isinstance(error, NoRoomError) and not self.full_since_ms() and is_disk_full(self.file.path):
                self._full_since_ms = wall_ms()
                log_event(logger, logging.WARNING, LogEvent.NOTICE, kind=DISK_FULL, count=1, text=DISK_FULL_TEXT)
                self.changed.notify()
            return
        result, notices = done.result()
        self.changed.notify()  # first, so that subscribers do not wait while a received frame is acknowledged
        if answer is not None and not answer.cancelled():
            answer.set_result(result)
        assert self._writer is not None
        self._follow_schema(self.engine, self._writer)  # the job may have left rows to update
        self._notices.log(notices)

    def _measure(self, engine: Engine, lane: bytes | None, seconds: float) -> None:
        verdicts = engine.context.outcomes.drain_verdict_counts()
        self.meter.record_verdicts(verdicts, seconds)
        if verdicts:
            name = "own" if lane is OWN else short_text(lane)
            log_event(
                logger, logging.DEBUG, LogEvent.BATCH_COMMITTED, lane=name, events=verdicts.total(), seconds=seconds
            )

    def full_since_ms(self) -> int:
        """Return when a write first failed on a disk that is still full, or else 0."""
        if self._full_since_ms and not is_disk_full(self.file.path):
            self._full_since_ms = 0
        return self._full_since_ms

    def jobs_waiting(self) -> tuple[int, int]:
        """Return the number of queued local jobs and of queued jobs for all peers."""
        return (0, 0) if self._writer is None else self._writer.waiting()

    @property
    def is_free(self) -> bool:
        """Whether a local job submitted now would be the next to run."""
        return not self._updating_rows and not any(self.jobs_waiting())  # `_follow_schema` requeues itself

    def _follow_schema(self, engine: Engine, writer: Writer, version: int | None = None) -> None:
        """Apply a schema or membership change to the rows, in steps between other jobs.

        `version` is the schema version that a reader saw; an idle writer does not check it.
        """
        schema_changed = version is not None and version != engine.context.schema.version
        self._schedule_review()
        if self._updating_rows or not (schema_changed or engine.context.pending.any):
            return
        self._updating_rows = True
        loop = asyncio.get_running_loop()

        def run() -> None:
            if self._closing:
                return  # resumed at the next start
            more, succeeded = False, True
            try:
                more = self.engine.follow_schema()
            except Exception as error:
                succeeded = False
                log_failure(_UPDATING_ROWS, error)
            with suppress(RuntimeError):  # the node was closed meanwhile
                if more:
                    writer.submit(run)
                loop.call_soon_threadsafe(self._on_schema_step, more, succeeded)

        with suppress(RuntimeError):
            writer.submit(run)

    def _on_schema_step(self, more: bool, succeeded: bool) -> None:
        """Record on the event loop whether row updates continue, and wake subscribers to the rows that changed."""
        self._updating_rows = more
        if succeeded:
            self.changed.notify()
        elif not self._closing and (self._retry is None or self._retry.done()):
            # Once one step has succeeded, the end of its job starts the rest.
            self._retry = self.supervisor.start(
                _UPDATING_ROWS, lambda: self.write(lambda engine: engine.follow_schema())
            )
        self._schedule_review()

    def _schedule_review(self) -> None:
        """Have the waiting rows looked at after a while, if there are any. An idle node otherwise sets no timer."""

        def review() -> None:
            self._review = None
            if not self._closing and self._writer is not None:
                self.engine.context.pending.waiting_rows = True
                self._follow_schema(self.engine, self._writer)

        if self._review is None and self.engine.context.pending.has_waiting_rows:
            self._review = asyncio.get_running_loop().call_later(REVIEW_S, review)

    async def relocate(self, move: Callable[[], DatabaseFile], new_key: SiteKey | None = None) -> None:
        """Continue in the file that `move` copies the database to. Subscribers and queued jobs carry on there.

        `new_key` is that of the site to which `move` gives the database.
        """

        def reopen(engine: Engine) -> None:
            engine.close()
            key = engine.context.key
            try:
                self.file = move()
                key = new_key or key
            finally:
                self.pool.reset()
                # If the move has failed, this reopens the original file.
                env = replace(engine.context.env, manifests=environment(self.file).manifests)
                self._engine = engine.open(self.file.writer(self.meter.timing), env, key)

        def reopen_reader() -> None:
            self._reader.close()
            self._reader = self.file.reader()

        assert self._writer is not None
        await asyncio.wrap_future(self._writer.submit(lambda: reopen(self.engine)))
        await asyncio.wrap_future(self._readers.submit(reopen_reader))

    async def close(self) -> None:
        """Finish queued jobs and close both connections."""
        self._closing = True
        await cancel_and_wait(self._retry)
        await asyncio.to_thread(self._close)

    def _close(self) -> None:
        self._closing = True
        self.pool.close()
        self._readers.shutdown()
        if self._verifiers is not None:
            self._verifiers.close()
        self._reader.close()
        if self._writer is not None and self._engine is not None:
            self._writer.shutdown()
            self._engine.close()


def _submitted[T](submit: Callable[[], Future[T]]) -> Future[T]:
    try:
        return submit()
    except RuntimeError as error:
        if "shutdown" not in str(error):  # there is no memory for a new thread
            raise
        raise ClosedError(CLOSED_MESSAGE) from error


class WaitingQuery[T](msgspec.Struct, eq=False):
    query: Callable[[Tx], T]
    found: T | None = None


class ReadAhead:
    """Queries registered by the event loop and run by the writer thread.

    This saves a live write the round trip through the event loop and the reader thread. It is only an optimization: a
    subscriber that finds no result runs the query itself, and sees any error then.
    """

    def __init__(self) -> None:
        self._waiting: tuple[WaitingQuery[Any], ...] = ()  # replaced, never mutated, so no lock is needed

    @contextmanager
    def register[T](self, query: Callable[[Tx], T]) -> Iterator[WaitingQuery[T]]:
        """Register a query that the writer may run once while the block is active."""
        waiting = WaitingQuery(query)
        self._waiting += (waiting,)
        try:
            yield waiting
        finally:
            self._waiting = tuple(each for each in self._waiting if each is not waiting)

    def serve(self, database: Database, changes: int) -> None:
        """Run waiting queries after a commit of `changes` changes. Never raises, because the write succeeded."""
        if not 0 < changes <= FEW_CHANGES:  # reading a large commit would hold up the writer
            return
        for waiting in self._waiting[:FEW_READERS]:
            if waiting.found is None:  # otherwise its subscriber has yet to take an earlier result
                with suppress(Exception), database.snapshot() as tx:
                    waiting.found = waiting.query(tx)
