"""An event loop on its own thread, with blocking calls from other threads.

Every call ends with its result or error, with ClosedError if the loop closes, or with KeyboardInterrupt, which cancels
it.
"""

import asyncio
import atexit
import concurrent.futures
import os
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any

from meshnode.errors import ClosedError, UsageError
from meshnode.util.tasks import cancel_and_wait
from meshnode.util.workers import Workers

LOOK_S = 0.5  # wait interval; Windows delivers Ctrl-C only between waits
CLOSED = "this node was closed: open its home again to continue"
EXITING = "this node was closed because the program is exiting: register exit handlers after importing meshnode"
EXIT_S = 10.0  # how long interpreter shutdown waits for a node to close
WORKERS = min(32, (os.process_cpu_count() or 1) + 4)  # as in asyncio's own pool


def new_loop() -> asyncio.AbstractEventLoop:
    """Return a standard event loop. The program's policy may supply one that runs only on the thread of its GUI."""
    if sys.platform == "win32":
        return asyncio.ProactorEventLoop()
    return asyncio.SelectorEventLoop()


class _Thread(threading.Thread):
    """A daemon thread, so that the interpreter waits only for `at_exit`."""

    def __init__(self, name: str, run: Callable[[], None], at_exit: Callable[[], None]) -> None:
        super().__init__(target=run, name=name, daemon=True)
        self.at_exit = at_exit


class LoopThread:
    """Runs coroutines until `close`, which runs `on_close` before stopping. Thread-safe."""

    def __init__(self, name: str) -> None:
        self.on_close: Callable[[], Coroutine[Any, Any, None]] | None = None
        self._process = os.getpid()
        self._loop = new_loop()
        self._loop.set_default_executor(Workers(f"{name}-worker", WORKERS))
        self._lock = threading.Lock()
        self._closing = False
        self._closed_text = CLOSED
        self._ended = threading.Event()
        self._thread = _Thread(name, self._run, self._close_at_exit)
        self._thread.start()

    @property
    def is_ending(self) -> bool:
        """Whether endless waits must end. Once the main thread has ended, they would keep the program from exiting."""
        return self._closing or not threading.main_thread().is_alive()

    @property
    def on_loop_thread(self) -> bool:
        return threading.get_ident() == self._thread.ident

    def check_open(self) -> None:
        """Raise ClosedError if the loop is closed or belongs to the parent of a fork."""
        if self._process != os.getpid():
            raise ClosedError(
                f"this node belongs to process {self._process} and cannot be used after a fork: open it after "
                "forking, in one process only"
            )
        if self._closing:
            raise ClosedError(self._closed_text)

    def call[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        return self.wait_for_result(self.begin(work))

    def wait_for_result[T](self, future: Future[T], *, is_endless: bool = False) -> T:
        """Wait for a future from `begin`. Raises UsageError on the loop's thread, where it would deadlock."""
        if self.on_loop_thread:
            future.cancel()
            raise UsageError(
                "a blocking call on the node's own thread would deadlock: use the `deliver` argument of "
                "BlockingNode.open to run callbacks on another thread"
            )
        try:
            # Wait in short steps, so that Ctrl-C can interrupt on every platform.
            while not concurrent.futures.wait([future], timeout=LOOK_S).done:
                if self._ended.is_set() or (is_endless and self.is_ending):
                    future.cancel()
                    break
            return future.result()
        except CancelledError:
            raise ClosedError("this node was closed during the call") from None
        finally:
            future.cancel()  # after KeyboardInterrupt the result is no longer needed

    def begin[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> Future[T]:
        """Schedule a coroutine on the loop. Raises ClosedError if the loop is closed."""
        self.check_open()
        with self._lock:  # ensures that it is scheduled before the loop stops
            if self._closing:
                raise ClosedError(self._closed_text)
            return asyncio.run_coroutine_threadsafe(work(), self._loop)

    def close(self, seconds: float | None = None) -> None:
        """Run `on_close`, cancel the remaining tasks, and wait up to `seconds` for the loop to end.

        Repeated and concurrent calls wait for the same shutdown. A call on the loop's thread does not wait.
        """
        if self._process != os.getpid():
            return  # after a fork, the loop is the parent's and the lock may be held forever
        with self._lock:
            first, self._closing = not self._closing, True
        if first:
            asyncio.run_coroutine_threadsafe(self._finish(), self._loop)
        if self.on_loop_thread:
            return
        end = None if seconds is None else time.monotonic() + seconds
        while not self._ended.wait(LOOK_S) and (end is None or time.monotonic() < end):
            pass

    def _close_at_exit(self) -> None:
        self._closed_text = EXITING
        self.close(EXIT_S)

    async def _finish(self) -> None:
        try:
            if self.on_close is not None:
                await self.on_close()
        finally:
            self._loop.stop()

    def _run(self) -> None:
        try:
            self._run_until_stopped()
            self._loop.run_until_complete(_cancel_other_tasks())
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
            self._loop.run_until_complete(self._loop.shutdown_default_executor())
        finally:
            with self._lock:
                self._closing = True  # a call would never be answered
            self._loop.close()
            self._ended.set()

    def _run_until_stopped(self) -> None:
        while True:
            with suppress(MemoryError):  # in the loop's own code, since a callback's exceptions are only logged
                return self._loop.run_forever()
            time.sleep(LOOK_S)


async def _cancel_other_tasks() -> None:
    await cancel_and_wait(*(asyncio.all_tasks() - {asyncio.current_task()}))


@atexit.register
def _close_all() -> None:
    """Close the loops that are still open. Exit handlers run in reverse order, so the program's own come first."""
    for thread in reversed(threading.enumerate()):
        if isinstance(thread, _Thread):
            thread.at_exit()
