"""The supervisor: what it lists, when it starts a task again, and when a failure ends."""

import asyncio
import gc
import logging
import weakref

import pytest
from support.waiting import eventually

from meshnode.errors import StoreError
from meshnode.util import supervisor as supervision
from meshnode.util.supervisor import BackgroundTasks, Failure, Supervisor, report_success
from meshnode.util.tasks import cancel_and_wait


class Panic(BaseException):
    """As a library written in Rust raises."""


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(supervision, "FIRST_RETRY_S", 0.001)
    monkeypatch.setattr(supervision, "LONGEST_RETRY_S", 0.004)


@pytest.mark.parametrize(
    ("error", "text", "level"),
    [
        (KeyError("x"), "KeyError: 'x'", logging.ERROR),
        (MemoryError(), "there is not enough memory", logging.ERROR),
        (StoreError("the disk is full"), "the disk is full", logging.WARNING),
        (asyncio.CancelledError(), "CancelledError", logging.ERROR),
        (Panic(), "Panic", logging.ERROR),
    ],
)
async def test_lasting_fault_is_listed_and_logged_once_until_the_task_works(error, text, level, caplog):
    attempts, seen = [], []
    supervisor = Supervisor(lambda: seen.append(supervisor.failures()))

    async def run():
        attempts.append(None)
        await asyncio.sleep(0.002)
        if len(attempts) < 5:
            raise error
        report_success()
        await asyncio.Event().wait()

    task = supervisor.start("counting", run, database="notes.db")
    await eventually(lambda: len(seen) == 3)
    assert seen == [[], [Failure("counting", "notes.db", text)], []]
    assert len(attempts) == 5
    assert [record.levelno for record in caplog.records] == [level]
    assert supervisor.followed() == {"notes.db"}
    await cancel_and_wait(task)
    assert supervisor.followed() == set()


async def test_task_that_returns_has_worked():
    supervisor, errors = Supervisor(), [OSError("no")]

    async def run():
        if errors:
            raise errors.pop()

    await supervisor.start("saving", run)
    assert not errors
    assert supervisor.failures() == []


async def test_task_that_fails_while_it_is_cancelled_is_not_started_again():
    supervisor, started = Supervisor(), []

    async def run():
        started.append(None)
        try:
            await asyncio.Event().wait()
        finally:
            raise OSError("cannot close")

    task = supervisor.start("listening", run)
    await eventually(lambda: started)
    await cancel_and_wait(task)
    assert len(started) == 1
    assert supervisor.failures() == []


async def test_a_stopped_task_releases_what_it_held_without_a_collection():
    class Resource:
        async def serve(self):
            await asyncio.Event().wait()

    resource = Resource()
    held, tasks = weakref.ref(resource), BackgroundTasks(Supervisor())
    tasks.start("serving", resource.serve)
    del resource
    gc.disable()
    try:
        await asyncio.sleep(0)
        await tasks.stop()
        await asyncio.sleep(0)
        assert held() is None
    finally:
        gc.enable()
