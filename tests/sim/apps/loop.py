"""An event loop in virtual time, with executors whose jobs run one at a time and in an order that a seed decides."""

import asyncio
import itertools
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any

from sim.chance import Chance

TICK_S = 1e-6  # the time that one iteration of the loop takes, so that a loop which polls the clock ends


class Abandoned(BaseException):
    """The run is over, and a thread that still waits for the loop must end."""


class _OrderedTask(asyncio.Task[Any]):
    """Hashes by its number and not by its address, so that a set of tasks has the same order in every run."""

    def __init__(self, number: int, *args: Any, **kwargs: Any) -> None:
        self._number = number
        super().__init__(*args, **kwargs)

    def __hash__(self) -> int:
        return self._number


class Loop(asyncio.BaseEventLoop):
    """Has no selector and no sockets. When nothing is ready, it jumps to the next timer."""

    def __init__(self, chance: Chance, job_s: float) -> None:
        super().__init__()
        self.now_s = 0.0
        self.after_thread: Callable[[], None] = lambda: None  # called whenever a thread has had its turn
        self._selector = self
        self._clock_resolution = TICK_S
        self._chance, self._job_s = chance, job_s
        self._threads: list[_Thread] = []
        numbers = itertools.count(1)
        self.set_task_factory(lambda loop, work, **options: _OrderedTask(next(numbers), work, loop=loop, **options))

    def time(self) -> float:
        return self.now_s

    def select(self, timeout: float | None) -> list[Any]:
        """Stand in for the selector."""
        if timeout is None:
            raise RuntimeError("every task waits, and no timer is set")
        self.now_s += max(timeout, TICK_S)
        return []

    def _process_events(self, _events: list[Any]) -> None:
        pass

    def _write_to_self(self) -> None:
        pass

    def start_job(self, job: Callable[[], None]) -> None:
        """Call `job` after a random delay, which stands for its duration."""
        self.call_later(self._chance.spread(self._job_s), job)

    def run_in_executor(self, executor: Executor | None, function: Callable[..., Any], *args: Any) -> Any:
        """Give the jobs of the default executor a thread, because they may block on the loop."""
        if executor is not None:
            return super().run_in_executor(executor, function, *args)
        future: Future[Any] = Future()
        self.start_job(lambda: self._idle_thread().resume(partial(_complete, future, partial(function, *args))))
        return asyncio.wrap_future(future, loop=self)

    def _idle_thread(self) -> _Thread:
        if all(thread.job for thread in self._threads):
            self._threads.append(_Thread(self))
        return next(thread for thread in self._threads if not thread.job)

    def close(self) -> None:
        for thread in self._threads:
            thread.abandon()
        super().close()


class _Thread(threading.Thread):
    """Runs only while the loop's thread waits in `resume`."""

    def __init__(self, loop: Loop) -> None:
        super().__init__(daemon=True)
        self.job: Callable[[], None] | None = None
        self._loop = loop
        self._abandoned = False
        self._own_turn, self._loop_turn = threading.Lock(), threading.Lock()
        self._own_turn.acquire()
        self._loop_turn.acquire()
        self.start()

    def run(self) -> None:
        self._own_turn.acquire()
        while not self._abandoned:
            assert self.job is not None
            self.job()
            self.job = None
            if not self._abandoned:
                self._yield()

    def resume(self, job: Callable[[], None] | None = None) -> None:
        """Start a job, or continue the current one, until it ends or blocks."""
        self.job = job or self.job
        self._own_turn.release()
        self._loop_turn.acquire()
        self._loop.after_thread()

    def block_on(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Let the loop run until it has finished `work`."""
        if not self._abandoned:
            task = self._loop.create_task(work)
            task.add_done_callback(lambda _: self.resume())
            self._yield()
        if self._abandoned:
            work.close()
            raise Abandoned
        return task

    def abandon(self) -> None:
        self._abandoned = True
        self._own_turn.release()
        self.join()

    def _yield(self) -> None:
        self._loop_turn.release()
        self._own_turn.acquire()


def run_coroutine_threadsafe(work: Coroutine[Any, Any, Any], _loop: Loop) -> Future[Any]:
    """Replace asyncio's function. This one returns only once the result is there."""
    thread = threading.current_thread()
    assert isinstance(thread, _Thread)
    future: Future[Any] = Future()
    _complete(future, thread.block_on(work).result)
    return future


def wait_for_futures(futures: list[Future[Any]]) -> None:
    """Replace `concurrent.futures.wait`."""
    thread = threading.current_thread()
    assert isinstance(thread, _Thread)

    async def wait() -> None:
        await asyncio.gather(*map(asyncio.wrap_future, futures), return_exceptions=True)

    thread.block_on(wait())


class SerialExecutor(Executor):
    """Replaces a thread pool whose jobs never wait for the loop. They run on the loop, in order."""

    def __init__(self, loop: Loop, *_args: Any, **_options: Any) -> None:
        self._loop = loop
        self._jobs: deque[Callable[[], None]] = deque()
        self._closed = False

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if self._closed:
            raise RuntimeError("cannot schedule new futures after shutdown")
        future: Future[Any] = Future()
        self._jobs.append(partial(_complete, future, partial(function, *args, **kwargs)))
        self._loop.start_job(self._run_next)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._closed = True
        while self._jobs:
            self._run_next()

    def _run_next(self) -> None:
        if self._jobs:
            self._jobs.popleft()()


def _complete(future: Future[Any], work: Callable[[], Any]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            result = work()
        except BaseException as error:  # the future carries whatever the work raised
            future.set_exception(error)
        else:
            future.set_result(result)
