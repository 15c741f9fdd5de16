"""An unexpected exception in any background task shows in the status, and sync resumes.

The tasks are found in the event loop, so a new one is covered, and one that runs outside the supervisor fails the test.
"""

import asyncio
import sqlite3
from contextlib import closing
from functools import partial

import pytest
from support import waiting

from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.app_files.whole_files.follower import Follower
from meshnode.control.web.live import Hub
from meshnode.testing import LocalMesh
from meshnode.util import supervisor

eventually = partial(waiting.eventually, seconds=12)
LARGE_BYTES = 1_100_000
SCHEMA = "CREATE TABLE doc (id INTEGER PRIMARY KEY, body BLOB)"


def write(connection, sql, *values):
    with closing(connection), connection:
        connection.execute(sql, values)


def failures(mesh):
    return [each for node in mesh for each in node.storage.supervisor.failures()]


async def open_file(node, folder):
    db = await node.database(folder / "own.db")
    async with db.migration():
        await asyncio.to_thread(write, db.connect(), SCHEMA)
    return db


@pytest.fixture
async def devices(tmp_path):
    """Two devices, with a file of each kind and a sync folder."""
    (tmp_path / "shared").mkdir()
    async with LocalMesh("desk", "lap", sync_folder=str(tmp_path / "shared")) as mesh:
        files = []
        for number, node in enumerate(mesh):
            (folder := tmp_path / str(number)).mkdir()
            files.append(await open_file(node, folder))
            if not number:
                write(sqlite3.connect(folder / "whole.db"), SCHEMA)
            await node.adopt_file(folder / "whole.db", whole=True, schema="whole")
            await mesh.wait_synced()
        yield mesh, files


async def send_blob(files):
    """Write a large value, and wait for it on the other device. This avoids `wait`, which would do the tasks' work."""
    body = bytes(LARGE_BYTES + len(await files[0].query("SELECT id FROM doc")))
    await asyncio.to_thread(write, files[0].connect(), "INSERT INTO doc (body) VALUES (?)", body)
    await eventually(lambda: files[1].query("SELECT 1 FROM doc WHERE body = ?", [body]))


async def check_sync(mesh, files, folder):
    write(sqlite3.connect(folder / "0/whole.db"), "INSERT INTO doc (body) VALUES ('whole')")

    def whole_rows():
        with closing(sqlite3.connect(folder / "1/whole.db")) as db:
            return db.execute("SELECT * FROM doc").fetchall()

    await send_blob(files)
    await mesh.wait_synced(timeout_s=15)
    assert whole_rows()
    await eventually(lambda: not failures(mesh))


def calls_of(task):
    """Return the names of the coroutines that a task is in, outermost first."""
    names, coroutine = [], task.get_coro()
    while hasattr(coroutine, "cr_await"):
        names.append(coroutine.__qualname__)
        coroutine = coroutine.cr_await
    return names


def kind_of(task):
    calls = calls_of(task)
    return (task.get_name(), calls[1]) if calls[:1] == ["Supervisor._supervise"] and calls[1:] else tuple(calls[:1])


def callbacks_of(future):
    """Leave out the callback with which `gather` maintains asyncio's call graph."""
    return [each for each, _ in future._callbacks or () if "_discard_awaited_by" not in repr(each)]


def idle_waiters(kind):
    """Return what the tasks of a kind wait for, if that is a timer or a notification, and no work in progress."""
    found = []
    for task in asyncio.all_tasks():
        waiter = task._fut_waiter
        is_plain = waiter is not None and not isinstance(waiter, asyncio.Task) and len(callbacks_of(waiter)) == 1
        if is_plain and kind_of(task) == kind and not calls_of(task)[-1].startswith("Storage."):
            found.append(waiter)
    return found


async def lasting_kinds():
    """Return the kinds of the tasks that stay, as opposed to the jobs that come and go."""
    before = asyncio.all_tasks() - {asyncio.current_task()}
    await asyncio.sleep(1.5)
    return sorted({kind_of(task) for task in before if not task.done()})


async def raise_in(kind, mesh, caplog):
    """Raise an exception in a task. Return the failures that it causes, and end their pauses."""
    text = f"planted in {'.'.join(kind)}"
    waiter, *_ = await eventually(lambda: idle_waiters(kind))
    waiter.set_exception(LookupError(text))
    await eventually(lambda: text in caplog.text)
    shown = [each for each in failures(mesh) if text in each.error]
    if shown:
        statuses = [await anext(node.follow_status()) for node in mesh]
        problems = [each for status in statuses if status.state == "needs attention" for each in status.problems]
        assert any(each.code == "task-failed" and text in each.detail for each in problems), kind
    for failure in shown:
        for pause in idle_waiters((failure.work, "sleep")):
            pause.set_result(None)
    return shown


@pytest.mark.slow
async def test_exception_in_each_task_is_shown_and_sync_resumes(devices, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(supervisor, "FIRST_RETRY_S", 3600)
    monkeypatch.setattr(supervisor, "LONGEST_RETRY_S", 3600)
    mesh, files = devices
    desk, _ = mesh
    await mesh.partition(desk)
    async with Hub(desk, asyncio.Event()).watching():
        kinds = await lasting_kinds()
        assert len(kinds) > 25
        for kind in kinds:
            assert await raise_in(kind, mesh, caplog), kind
        await mesh.heal()
        await check_sync(mesh, files, tmp_path)


@pytest.mark.slow
async def test_exception_in_each_task_of_a_connection_is_logged_and_sync_resumes(devices, tmp_path, caplog):
    mesh, files = devices
    desk, _ = mesh
    await check_sync(mesh, files, tmp_path)
    connected = await lasting_kinds()
    await mesh.partition(desk)
    kinds = sorted(set(connected).difference(await lasting_kinds()))
    await mesh.heal()
    assert len(kinds) > 3

    async def has_task(kind):
        await send_blob(files)  # this opens the connection's streams, unless the sync folder is faster
        await asyncio.sleep(0.1)
        return idle_waiters(kind)

    for kind in kinds:
        await eventually(partial(has_task, kind))
        await raise_in(kind, mesh, caplog)
    await check_sync(mesh, files, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "method"), [(WorkingCopy, "_capture_snapshot"), (Follower, "_publish")], ids=["rows", "whole"]
)
async def test_lasting_fault_in_a_round_stays_visible_until_it_ends(owner, method, devices, tmp_path, monkeypatch):
    mesh, files = devices
    desk, _ = mesh
    failed_on, shown = [], []

    def fail(self, *_):
        failed_on.append(self)
        raise MemoryError

    monkeypatch.setattr(supervisor, "LONGEST_RETRY_S", 0.1)
    with monkeypatch.context() as patch:
        patch.setattr(owner, method, fail)
        syncing = asyncio.create_task(check_sync(mesh, files, tmp_path))
        await eventually(lambda: failures([desk]))
        await eventually(lambda: shown.append(failures([desk])) or len(failed_on) > 3)
    assert all(shown)
    assert {each.database for found in shown for each in found} <= desk.storage.supervisor.followed()
    if owner is WorkingCopy:
        assert len(set(failed_on)) == len(failed_on)  # none is used again
    await syncing
