"""Background tasks that are kept alive until done, log their errors, and stop with their owner."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from meshnode.errors import MeshError
from meshnode.util.log_events import LogEvent, log_event

T = TypeVar("T")

logger = logging.getLogger("meshnode.network")


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks, skipping None, and wait until they end. Their exceptions are discarded."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)


class BackgroundTasks:
    def __init__(self) -> None:
        self.stopped = False
        self._tasks: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[None, None, None]) -> None:
        """Start a task, unless `stop` was called."""
        if self.stopped:
            work.close()  # the store may be closed by now
            return
        task = asyncio.get_running_loop().create_task(_logged(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: work.close())  # avoids a "never awaited" warning if cancelled early

    async def stop(self) -> None:
        self.stopped = True
        await cancel_and_wait(*self._tasks)


async def _logged(work: Coroutine[None, None, None]) -> None:
    try:
        await work
    except MeshError as error:
        log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work="network task", reason=str(error))
    except Exception:
        log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work="network task")


async def shielded(work: Awaitable[T]) -> T:
    """Await `work`, and let it continue if the caller is cancelled.

    Unlike `asyncio.shield` from Python 3.14 on, this does not log an exception that nobody waits for any longer.
    """
    task = asyncio.ensure_future(work)
    if not task.done():
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # marks the exception as retrieved
        await asyncio.wait({task})
    return task.result()


async def run_in_thread_shielded(work: Callable[[], T]) -> T:
    """Run `work` in a thread. A cancelled caller still waits for it, so that its resources stay valid."""
    task = asyncio.ensure_future(asyncio.to_thread(work))
    try:
        return await shielded(task)
    except asyncio.CancelledError:
        await asyncio.wait({task})
        raise
