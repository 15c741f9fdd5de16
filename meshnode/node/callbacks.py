"""Delivering a blocking node's callbacks, one at a time, on a thread that the application chooses."""

from __future__ import annotations

import asyncio
import logging
import queue
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor
from contextlib import suppress
from typing import Any, Generic, TypeAlias, TypeVar

from meshnode.errors import MeshError
from meshnode.util.log_events import LogEvent, log_event

T = TypeVar("T")

logger = logging.getLogger("meshnode.callbacks")

Call: TypeAlias = Callable[[], object]
Deliver: TypeAlias = Callable[[Call], object] | Executor
"""Schedules callbacks on the application's thread: an executor, or a function such as `CallQueue.put`."""


class CallQueue:
    """A queue for running callbacks on a particular thread, such as a GUI's.

    Pass `deliver=calls.put` to the node and call `run` regularly on that thread.
    With Tk: `def poll(): calls.run(); root.after(20, poll)`.
    """

    def __init__(self) -> None:
        self._calls: queue.SimpleQueue[Call] = queue.SimpleQueue()

    def put(self, call: Call) -> None:
        """Queue a call. Thread-safe."""
        self._calls.put(call)

    def run(self, most: int = 100) -> int:
        """Run up to `most` queued calls and return how many ran. Their exceptions propagate."""
        for count in range(most):
            try:
                call = self._calls.get_nowait()
            except queue.Empty:
                return count
            call()
        return most


class Subscription(Generic[T]):
    """A registered callback. The next item is fetched only after it returns, so a slow one builds no backlog."""

    def __init__(
        self, deliver: Callable[[Call], object], callback: Callable[[T], object], failed: Callable[[MeshError], object]
    ) -> None:
        self.error: MeshError | None = None
        """The error that ended the subscription, such as a missing table, or None."""
        self._deliver = deliver
        self._callback = callback
        self._failed = failed
        self._cancelled = False
        self._task: asyncio.Task[Any] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def cancel(self) -> None:
        """Stop the callbacks. If called from another thread than theirs, one that is just starting may still run."""
        self._cancelled = True
        if self._loop is not None and self._task is not None:
            with suppress(RuntimeError):  # the loop was closed
                self._loop.call_soon_threadsafe(self._task.cancel)

    async def run(self, items: AsyncIterator[T]) -> None:
        """Deliver items until they end or the subscription is cancelled. The node runs this on its event loop."""
        self._loop, self._task = asyncio.get_running_loop(), asyncio.current_task()
        if self._cancelled:
            return
        try:
            async for item in items:
                if self._cancelled:
                    return
                await self._dispatch(self._loop, lambda item=item: self._callback(item))  # type: ignore[misc]
        except MeshError as error:
            self.error = error
            await self._dispatch(self._loop, lambda error=error: self._failed(error))  # type: ignore[misc]
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, work="a subscription", trace=True)
        finally:
            with suppress(AttributeError):  # only generators have `aclose`
                await items.aclose()  # type: ignore[attr-defined]

    async def _dispatch(self, loop: asyncio.AbstractEventLoop, call: Callable[[], object]) -> None:
        """Run a call on the application's thread, and wait until it has returned."""
        done = asyncio.Event()

        def run() -> None:
            try:
                if not self._cancelled:
                    call()
            finally:
                with suppress(RuntimeError):  # the loop was closed
                    loop.call_soon_threadsafe(done.set)

        try:
            self._deliver(run)
        except Exception:  # the GUI has exited or the executor was shut down
            log_event(logger, logging.WARNING, LogEvent.FAULT, work="delivering a callback", trace=True)
            self._cancelled = True
            return
        await done.wait()


def make_dispatcher(deliver: Deliver) -> Callable[[Call], object]:
    """Return `deliver` as a function. Exceptions that an executor would swallow are logged."""
    if not isinstance(deliver, Executor):
        return deliver
    return lambda call: deliver.submit(_logged, call)


def log_failure(error: MeshError) -> None:
    log_event(logger, logging.ERROR, LogEvent.FAULT, work=f"a subscription ended: {error}")


def _logged(call: Call) -> None:
    try:
        call()
    except Exception:
        log_event(logger, logging.ERROR, LogEvent.FAULT, work="an application callback", trace=True)
