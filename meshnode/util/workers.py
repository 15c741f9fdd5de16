"""A thread pool that still works after the main thread has ended.

The standard pools refuse work from then on, although the program's other threads and exit handlers may yet save.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue
from typing import Any, override


class Workers(ThreadPoolExecutor):
    """Runs jobs on up to `limit` daemon threads, until `shutdown`. asyncio takes no other base as a loop's default."""

    def __init__(self, name: str, limit: int) -> None:
        self._name, self._limit = name, limit
        self._jobs = SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None]()  # None ends a thread
        self._started: list[threading.Thread] = []
        self._unfinished = 0
        self._lock = threading.Lock()
        self._is_shut_down = self._cancels = False

    @override
    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future = Future[T]()
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if len(self._started) <= min(self._unfinished, self._limit - 1):
                self._start_thread()
            self._unfinished += 1
            self._jobs.put((future, partial(function, *args, **kwargs)))
        return future

    @override
    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        with self._lock:
            self._is_shut_down = True
            self._cancels |= cancel_futures
        for _ in self._started:
            self._jobs.put(None)
        for thread in self._started if wait else ():
            thread.join()

    def _start_thread(self) -> None:
        thread = threading.Thread(target=self._work, name=f"{self._name}_{len(self._started)}", daemon=True)
        thread.start()
        self._started.append(thread)

    def _work(self) -> None:
        while job := self._jobs.get():
            self._run(*job)
            del job  # an idle thread must not keep a large result alive
            with self._lock:
                self._unfinished -= 1

    def _run(self, future: Future[Any], function: Callable[[], Any]) -> None:
        if self._cancels:
            future.cancel()
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except BaseException as error:
                future.set_exception(error)
                del future, function  # the error's traceback would form a cycle with them
