"""Delivering a node's callbacks, one at a time, on a thread that the application chooses."""

import asyncio
import inspect
import logging
import queue
import sys
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from typing import Any, Final

from meshnode.errors import ClosedError, MeshError, UsageError
from meshnode.model.formatting import quoted
from meshnode.util.log_events import LogEvent, has_handler, log_event
from meshnode.util.tasks import start_tracked

logger = logging.getLogger("meshnode.callbacks")

type Call = Callable[[], object]
type Deliver = Callable[[Call], object] | Executor
"""Schedules callbacks on the application's thread: an executor, or a function such as `CallQueue.put`."""
type ErrorCallback = Callable[[MeshError], object]
"""Called with the error that ended a subscription."""

_RUNNING: Final[set[asyncio.Task[None]]] = set()  # an event loop holds only weak references to its tasks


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


class Subscription[T]:
    """A registered callback. The next item is fetched only after it returns, so a slow one builds no backlog.

    A callback that raises stays registered. Its exception is logged, or printed if the program has not set up logging.
    """

    def __init__(
        self, deliver: Callable[[Call], object], callback: Callable[[T], object], failed: ErrorCallback | None
    ) -> None:
        self.error: MeshError | None = None
        """The error that ended the subscription, such as a missing table, or None."""
        self._deliver = deliver
        self._callback = checked(callback)
        self._failed = failed or _report_end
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
        except Exception as error:  # as from a `misfit` handler
            report_error(error, "a subscription")
        finally:
            with suppress(AttributeError):  # only generators have `aclose`
                await items.aclose()  # type: ignore[attr-defined]

    async def _dispatch(self, loop: asyncio.AbstractEventLoop, call: Callable[[], object]) -> None:
        """Run a call on the application's thread, and wait until it has returned."""
        done, started = asyncio.Event(), False

        def run() -> None:
            nonlocal started
            started = True
            try:
                if not self._cancelled:
                    call()
            finally:
                with suppress(RuntimeError):  # the loop was closed
                    loop.call_soon_threadsafe(done.set)

        try:
            self._deliver(run)
        except Exception as error:
            if not started:  # the GUI has exited or the executor was shut down
                log_event(logger, logging.WARNING, LogEvent.FAULT, work="delivering a callback", trace=True)
                self._cancelled = True
                return
            report_error(error, "an application callback")  # `deliver` has run it at once
        await done.wait()


def checked[T](callback: Callable[[T], object]) -> Callable[[T], object]:
    """Return an application's callback. Raises UsageError unless it is a plain callable."""
    if not callable(callback):
        raise UsageError(
            f"the callback must be callable, not {quoted(str(callback))}; check the order of the arguments"
        )
    if inspect.iscoroutinefunction(callback):
        raise UsageError("the callback must not be `async`, because nothing would await it; use `async for`")
    return callback


def make_dispatcher(deliver: Deliver) -> Callable[[Call], object]:
    """Return `deliver` as a function. An exception that would stay unseen in a future is reported."""
    schedule = deliver.submit if isinstance(deliver, Executor) else deliver

    def dispatch(call: Call) -> None:
        if isinstance(future := schedule(call), Future):
            future.add_done_callback(_report_failed)

    return dispatch


def subscribe_on_loop[T](
    items: AsyncIterator[T], callback: Callable[[T], object], failed: ErrorCallback | None
) -> Subscription[T]:
    """Call `callback` for each item, on the running event loop."""
    subscription = Subscription(lambda call: call(), callback, failed)
    start_tracked(subscription.run(items), _RUNNING).set_name("meshnode-subscription")
    return subscription


def _report_end(error: MeshError) -> None:
    if not isinstance(error, ClosedError):  # closing the node is the usual way for a subscription to end
        report_error(error, f"a subscription ended: {error}")


def _report_failed(future: Future[object]) -> None:
    if not future.cancelled() and (error := future.exception()) is not None:
        report_error(error, "an application callback")


def report_error(error: BaseException, work: str) -> None:
    """Log an error or, if no handler would get it, treat it as an uncaught exception, which Python prints."""
    log_event(logger, logging.ERROR, LogEvent.FAULT, work=work, trace=error)
    if not (logger.isEnabledFor(logging.ERROR) and has_handler(logger)):
        sys.excepthook(type(error), error, error.__traceback__)
