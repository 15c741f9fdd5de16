"""Threads that cannot start, or that end, leave no work running and no caller waiting."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from meshnode.errors import ClosedError
from meshnode.util.loop_thread import LoopThread
from meshnode.util.tasks import start_in_thread


async def test_work_for_which_no_thread_starts_does_not_run_later(monkeypatch):
    def start(_thread):
        raise RuntimeError("can't start new thread")

    executor, release, done = ThreadPoolExecutor(2), threading.Event(), []
    asyncio.get_running_loop().set_default_executor(executor)
    first = start_in_thread(release.wait)
    monkeypatch.setattr(threading.Thread, "start", start)
    with pytest.raises(RuntimeError):
        start_in_thread(lambda: done.append("second"))
    monkeypatch.undo()
    release.set()
    await first
    executor.shutdown()
    assert done == []


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_call_ends_when_the_loop_dies():
    async def work():
        asyncio.get_running_loop().call_soon(exit_thread)
        await asyncio.Event().wait()

    def exit_thread():
        raise SystemExit

    loop = LoopThread("dying")
    with pytest.raises(ClosedError):
        loop.call(work)
    with pytest.raises(ClosedError):
        loop.check_open()
    loop.close()
