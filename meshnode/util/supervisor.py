"""The supervisor of background tasks: it logs and lists their failures, and starts them again.

A task is a function that can be run again from its start. Its failure stays listed until it returns, or until it calls
`report_success`, which a loop does whenever it has done all the work that is due. Merely starting again proves nothing.
"""

import asyncio
import logging
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from typing import Any, Final

from msgspec import Struct

from meshnode.errors import MeshError
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import cancel_and_wait

FIRST_RETRY_S = 0.5
LONGEST_RETRY_S = 10.0

type Work = Callable[[], Awaitable[object]]

_ENDS_PROGRAM: Final = (KeyboardInterrupt, SystemExit, GeneratorExit)
_on_success: ContextVar[Callable[[], None]] = ContextVar("on_success", default=lambda: None)

logger = logging.getLogger("meshnode.node")


class Failure(Struct, frozen=True):
    """A background task that has failed, and has not worked since."""

    work: str  # such as "compacting old history"
    database: str  # the path of the adopted file that it is for, if any
    error: str


class Supervisor:
    """Runs tasks on the event loop. Any thread may read their state, and `on_change` is called when it changes."""

    def __init__(self, on_change: Callable[[], None] = lambda: None) -> None:
        self._on_change = on_change
        self._databases: dict[asyncio.Task[Any], str] = {}  # of every task, which this keeps from being collected
        self._failures: dict[asyncio.Task[Any], Failure] = {}

    def failures(self) -> list[Failure]:
        return list(dict.fromkeys(self._failures.copy().values()))

    def followed(self) -> set[str]:
        """Return the paths of the adopted files that have a task."""
        return set(self._databases.copy().values()) - {""}

    def start(self, work: str, run: Work, *, database: str = "") -> asyncio.Task[None]:
        """Call `run` until it returns or the task is cancelled, with growing pauses after exceptions."""
        task = asyncio.create_task(self._supervise(work, run, database), name=work)
        self._databases[task] = database
        task.add_done_callback(self._remove)
        if database:
            self._on_change()
        return task

    async def _supervise(self, work: str, run: Work, database: str) -> None:
        # A strong reference in this frame or context would keep a stopped task's resources, such as a port, in a cycle.
        task: Any = weakref.ref(asyncio.current_task())
        clock = asyncio.get_running_loop().time
        _on_success.set(lambda: self._clear(task()))
        pause_s = 0.0
        while True:
            begun = clock()
            try:
                await run()
                return
            except _ENDS_PROGRAM:
                raise
            except BaseException as error:  # also a library's panic, and the cancellation of something that it awaited
                if task().cancelling():
                    raise
                had_recovered = task() not in self._failures and clock() - begun > LONGEST_RETRY_S
                pause_s = FIRST_RETRY_S if had_recovered or not pause_s else min(2 * pause_s, LONGEST_RETRY_S)
                self._record(task(), Failure(work, database, describe(error)), error)
            await asyncio.sleep(pause_s)  # outside the handler, so that the traceback's memory is free

    def _record(self, task: asyncio.Task[Any], failure: Failure, error: BaseException) -> None:
        if self._failures.get(task) != failure:  # a lasting fault is logged once
            self._failures[task] = failure
            log_failure(failure.work, error, database=failure.database)
            self._on_change()

    def _clear(self, task: asyncio.Task[Any] | None) -> None:
        if task and self._failures.pop(task, None):
            self._on_change()

    def _remove(self, task: asyncio.Task[Any]) -> None:
        self._clear(task)
        if self._databases.pop(task):
            self._on_change()


def report_success() -> None:
    """End the failure of the supervised task that is running, if it has one."""
    _on_success.get()()


def describe(error: BaseException) -> str:
    """Return an error's message, with its type unless it is one of meshnode's."""
    if isinstance(error, BaseExceptionGroup):
        return describe(error.exceptions[0])
    if isinstance(error, MeshError):
        return str(error)
    if isinstance(error, MemoryError):
        return "there is not enough memory"
    return f"{type(error).__name__}: {error}" if str(error) else type(error).__name__


def log_failure(work: str, error: BaseException, *, database: str = "") -> None:
    """Log one of meshnode's errors as a warning, and any other as a fault with its traceback."""
    if isinstance(error, MeshError):
        log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work=work, database=database, reason=str(error))
    else:
        log_event(logger, logging.ERROR, LogEvent.FAULT, trace=error, work=work, database=database)


class BackgroundTasks:
    """The tasks of one owner, which stop together."""

    def __init__(self, supervisor: Supervisor, database: str = "") -> None:
        self.stopped = False
        self._supervisor = supervisor
        self._database = database
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, work: str, run: Work) -> None:
        """Start a supervised task."""
        if not self.stopped:  # otherwise the store may be closed by now
            self._add(self._supervisor.start(work, run, database=self._database))

    def spawn(self, job: Coroutine[Any, Any, None], on_failure: Callable[[], None] = lambda: None) -> None:
        """Run a job that cannot be repeated, such as one for a connection. A failure is logged, and not listed."""
        if self.stopped:
            job.close()
            return
        task = asyncio.create_task(_run_once(job, on_failure))
        task.add_done_callback(lambda _: job.close())  # avoids a "never awaited" warning if cancelled early
        self._add(task)

    async def stop(self) -> None:
        self.stopped = True
        await cancel_and_wait(*self._tasks)

    def _add(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


async def _run_once(job: Coroutine[Any, Any, None], on_failure: Callable[[], None]) -> None:
    try:
        await job
    except Exception as error:
        log_failure("network task", error)
        on_failure()
