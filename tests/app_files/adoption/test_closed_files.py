"""A file that is used only while the application has it closed: by its profile, or after an exclusive lock."""

import asyncio
import sqlite3
from contextlib import aclosing, closing
from functools import partial
from types import SimpleNamespace

import pytest
from support.nodes import PATIENCE_S, loopback
from support.working_copies import adopted, agreed, devices, sync

from meshnode import Node
from meshnode.app_files.adoption import status
from meshnode.app_files.adoption.rounds.follower import LoopHost
from meshnode.app_files.sqlite import access, app_file
from meshnode.app_files.sqlite.access import EXCLUSIVE_S, IN_USE, Timing
from meshnode.errors import BusyError
from meshnode.store.tables.adopted_files import Wait

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE card (id INTEGER PRIMARY KEY, front TEXT)"
FRONTS = "SELECT front FROM card ORDER BY 1"
WHEN_CLOSED = 'access = "when-closed"'


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(access, "time", clock)
    return clock


@pytest.fixture
def no_busy_timeout(monkeypatch):
    monkeypatch.setattr(app_file.open_file.__wrapped__, "__defaults__", (0,))


def add(front):
    return f"INSERT INTO card (front) VALUES ('{front}')"


def journal_modes(*members):
    return [device.query("PRAGMA journal_mode")[0][0] for device in members]


def test_changes_wait_for_an_application_that_has_the_file_open_without_a_lock(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, profile=WHEN_CLOSED)
    with b.app() as window:
        window.execute(add("b"))
        a.do(add("a"))
        sync(a, b)
        assert (a.query(FRONTS), b.query(FRONTS)) == ([("a",)], [("b",)])
        (view,) = b.bench.read(partial(status.file_views, home=b.home))
        assert (view.waits_for, view.pending) == ("close", 1)
    assert agreed([a, b], FRONTS) == [("a",), ("b",)]
    assert b.bench.read(partial(status.file_views, home=b.home))[0].waits_for == ""


def test_neither_a_restart_nor_a_report_reads_an_open_file(tmp_path, monkeypatch):
    (a,) = adopted(tmp_path, SCHEMA, count=1, profile=WHEN_CLOSED)
    with a.app(), monkeypatch.context() as patch:
        for read in ("transaction", "schema_version"):
            patch.delattr(app_file, read)
        a.restart()
        assert a.settle() == IN_USE
        assert a.bench.read(partial(status.unfinished_work, home=a.home)) == {str(a.path): IN_USE}
        assert a.bench.read(partial(status.lasting_problems, home=a.home)) == {}
        assert a.bench.read(partial(status.schema_gaps, home=a.home)) == []
    assert a.bench.read(partial(status.unfinished_work, home=a.home)) == {}


def test_a_closed_file_must_be_quiet_but_the_nodes_own_writes_do_not_count(tmp_path, clock):
    a, b = adopted(tmp_path, SCHEMA, profile=WHEN_CLOSED)
    b.timing = Timing(quiet_s=1, lease_s=0)
    b.restart()
    assert b.settle() == ""
    a.do(add("a"))
    a.settle()
    b.receive(a)
    for _ in range(3):
        b.do(add("b"))
        assert b.settle() == IN_USE
        clock.now += 0.6
    assert b.copy.step().wait is Wait.CLOSE
    clock.now += 0.6
    assert [b.copy.step().problem for _ in range(2)] == ["", ""]
    assert len(b.query(FRONTS)) == 4


def test_the_journal_mode_is_the_applications_until_release(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, add("a"), profile=WHEN_CLOSED)
    b.do("PRAGMA journal_mode = WAL")
    for device in (a, b):
        device.do("ALTER TABLE card ADD COLUMN back")
    sync(a, b)
    assert journal_modes(a, b) == ["delete", "wal"]
    a.release(), b.release()
    assert journal_modes(a, b) == ["delete", "wal"]


def test_a_profile_that_arrives_later_gives_the_journal_mode_back_once_the_file_is_closed(tmp_path):
    a, b = devices(tmp_path)
    a.do(f"{SCHEMA}; {add('a')}"), b.do(SCHEMA)
    a.adopt(WHEN_CLOSED), b.adopt()
    with b.app():
        sync(a, b)
        assert (journal_modes(b), b.query(FRONTS)) == (["wal"], [])
    assert agreed([a, b], FRONTS) == [("a",)]
    assert journal_modes(a, b) == ["delete", "delete"]
    a.adopt('access = "live"')
    sync(a, b)
    assert journal_modes(a, b) == ["wal", "wal"]
    b.release()
    assert journal_modes(b) == ["delete"]


@pytest.mark.usefixtures("no_busy_timeout")
def test_an_exclusive_lock_makes_the_node_wait_for_quiet_without_a_profile_for_a_while(tmp_path, clock):
    (a,) = devices(tmp_path, 1)
    a.timing = Timing(quiet_s=1, lease_s=0)
    a.do(SCHEMA)
    a.adopt()
    with a.app() as db:
        db.executescript(f"PRAGMA locking_mode = EXCLUSIVE; {add('one')}")
        assert a.copy.step().wait is Wait.LOCK
        clock.now += 2 * EXCLUSIVE_S
        assert a.settle() == IN_USE
    assert a.settle() == IN_USE
    clock.now += 1
    assert a.settle() == ""
    a.do(add("two"))
    assert a.settle() == IN_USE
    clock.now += EXCLUSIVE_S
    a.do(add("three"))
    assert (a.settle(), len(a.signed())) == ("", 3)


@pytest.mark.usefixtures("no_busy_timeout")
@pytest.mark.parametrize("journal_mode", ["WAL", "DELETE"])
def test_a_long_transaction_leaves_an_application_live(tmp_path, journal_mode):
    a, b = adopted(tmp_path, SCHEMA)
    a.do(add("a"))
    a.settle()
    b.receive(a)
    with b.app() as db:
        db.executescript(f"PRAGMA journal_mode = {journal_mode}; BEGIN EXCLUSIVE; {add('b')}")
        assert b.copy.step().wait is Wait.LOCK
        db.execute("COMMIT")
        assert agreed([a, b], FRONTS) == [("a",), ("b",)]


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(LoopHost, "timing", Timing(quiet_s=0.05, lease_s=0))
    monkeypatch.setattr("meshnode.app_files.adoption.rounds.follower.CAPTURE_RETRY_S", 0.05)
    (tmp_path / "app.toml").write_text(WHEN_CLOSED)
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.execute("CREATE TABLE card (front TEXT PRIMARY KEY, back)")
    async with Node(tmp_path / "home", config=loopback()) as node:
        view = await node.adopt_file(tmp_path / "app.db", profile=str(tmp_path / "app.toml"))
        assert not view.waiting
        assert "switch to WAL mode" not in view.changes
        yield node


async def test_operations_report_an_open_file_and_finish_once_it_is_closed(node, tmp_path):
    path = tmp_path / "app.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as window:
        window.execute(add("typed"))
        assert (await node.adopt_file(path)).waiting == IN_USE
        await node.put("card", {"front": "put"}, {"back": 1})
        result = await node.wait(timeout_s=0)
        assert (result.complete, result.waits_for) == (False, {str(path): "close"})
        with pytest.raises(BusyError, match="has closed it"):
            await node.release_file()
        assert window.execute(FRONTS).fetchall() == [("typed",)]
    await node.release_file()
    with closing(sqlite3.connect(path)) as db:
        assert db.execute(FRONTS).fetchall() == [("put",), ("typed",)]


async def test_a_live_query_does_not_keep_the_file_open(node):
    async with asyncio.timeout(PATIENCE_S), aclosing(node.live(FRONTS)) as results:
        assert await anext(results) == []
        await node.put("card", {"front": "put"}, {"back": 1})
        assert await anext(results) == [{"front": "put"}]
