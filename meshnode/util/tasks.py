"""Helpers for asyncio: tasks that end with their caller, change notification, and a resettable timer."""

import asyncio
import contextvars
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from math import inf
from typing import Any


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks, skipping None, and wait until they end. Their exceptions are discarded."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)


@asynccontextmanager
async def racing[T, U](
    one: Awaitable[T], other: Awaitable[U]
) -> AsyncIterator[tuple[asyncio.Future[T], asyncio.Future[U]]]:
    """Run both, enter the block as soon as one has ended, and cancel the other on leaving it."""
    futures = asyncio.ensure_future(one), asyncio.ensure_future(other)
    try:
        await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
        yield futures
    finally:
        await cancel_and_wait(*futures)


async def run_together(*stages: Coroutine[Any, Any, None]) -> None:
    """Run the stages of a pipeline until one raises. Unlike a TaskGroup, this raises that exception itself."""
    tasks = [asyncio.create_task(each) for each in stages]
    try:
        await asyncio.gather(*tasks)
    finally:
        await cancel_and_wait(*tasks)


def start_tracked[T](work: Coroutine[Any, Any, T], running: set[asyncio.Task[T]]) -> asyncio.Task[T]:
    """Start a task and keep it in `running` until it ends, because the event loop holds only a weak reference."""
    task = asyncio.create_task(work)
    running.add(task)
    task.add_done_callback(running.discard)
    return task


async def shielded[T](work: Awaitable[T]) -> T:
    """Await `work`, and let it continue if the caller is cancelled.

    Unlike `asyncio.shield`, this does not log an exception that nobody waits for any longer.
    """
    task = asyncio.ensure_future(work)
    if not task.done():
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # marks the exception as retrieved
        await asyncio.wait({task})
    return task.result()


def call_from_thread(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object) -> None:
    """Have a loop call a function soon, unless the loop is closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *arguments)


def start_in_thread[T](work: Callable[[], T]) -> asyncio.Future[T]:
    """Start `work` on one of the loop's threads, or raise and never run it.

    An executor that lacks the memory for another thread raises, but would still run the work once a thread is free.
    """
    submitting, has_failed = threading.RLock(), False

    def run() -> Any:
        with submitting:
            if has_failed:
                return None
        return work()

    with submitting:
        try:
            return asyncio.get_running_loop().run_in_executor(None, contextvars.copy_context().run, run)
        except RuntimeError:
            has_failed = True
            raise


def start_in_daemon_thread[T](work: Callable[[], T], name: str) -> Future[T]:
    """Start a call that may hang. In an executor, it would hold up other work and delay the process's exit."""
    result: Future[T] = Future()
    result.set_running_or_notify_cancel()  # a waiter that gives up must not cancel it for the others

    def run() -> None:
        try:
            result.set_result(work())
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return result


async def run_in_thread_shielded[T](work: Callable[[], T]) -> T:
    """Run `work` in a thread. A cancelled caller still waits for it, so that its resources stay valid."""
    task = start_in_thread(work)
    try:
        return await shielded(task)
    except asyncio.CancelledError:
        await asyncio.wait({task})
        raise


class ChangeNotifier:
    """Notifications are not counted. A waiter calls `listen`, checks the state, then waits, so it misses none."""

    def __init__(self) -> None:
        self._event: asyncio.Event | None = None
        self._conditions: dict[asyncio.Future[None], Callable[[], bool]] = {}

    def notify(self) -> None:
        """Wake all listeners, and the callers of `until` whose condition holds."""
        event, self._event = self._event, None
        if event is not None:
            event.set()
        for waiter, condition in self._conditions.items():
            if not waiter.done():
                try:
                    if condition():
                        waiter.set_result(None)
                except Exception as error:
                    waiter.set_exception(error)

    def listen(self) -> asyncio.Event:
        """Return an event that the next `notify` sets. Call this before checking the state."""
        self._event = self._event or asyncio.Event()
        return self._event

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until a cheap condition holds. `notify` tests it, which costs far less than waking the task."""
        while not condition():
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._conditions[waiter] = condition
            try:
                await waiter
            finally:
                del self._conditions[waiter]

    async def until_or_timeout(self, condition: Callable[[], bool], seconds: float | None) -> None:
        """Wait like `until`, but for at most `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.until(condition)

    async def poll[T](
        self, read: Callable[[], Awaitable[T]], is_done: Callable[[T], object], timeout_s: float, every_s: float = inf
    ) -> T:
        """Read after each notification, and at least `every_s`. Return the result that is done, or else the last."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        while True:
            changed, result = self.listen(), await read()
            if is_done(result) or clock() >= deadline:
                return result
            await self.wait(changed, min(deadline - clock(), every_s))

    @staticmethod
    async def wait(event: asyncio.Event, seconds: float | None) -> None:
        """Wait up to `seconds` for an event, such as one from `listen`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await event.wait()


def change_of(read: Callable[[], object]) -> Callable[[], bool]:
    """Return a condition for `ChangeNotifier.until` that holds when a cheap value differs from its present one."""
    seen = read()
    return lambda: read() != seen


class EarliestTimer:
    """Calls `action` at the earliest time that was set, or up to `tolerance_s` later.

    A later time does not replace an earlier one, because a needless call is cheaper than rescheduling every time.
    `action` must therefore check what is due, and set the timer again.
    """

    def __init__(self, action: Callable[[], None], tolerance_s: float = 0.0) -> None:
        self._action = action
        self._tolerance_s = tolerance_s
        self._handle: asyncio.TimerHandle | None = None

    def set(self, at: float) -> None:
        """Call the action by this time of the event loop."""
        if self._handle is None or self._handle.when() > at + self._tolerance_s:
            self.cancel()
            self._handle = asyncio.get_running_loop().call_at(at, self._fire)

    def cancel(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _fire(self) -> None:
        self._handle = None
        self._action()
