"""Blocking reads run on the caller's thread."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from support.embedded import in_a_fork
from support.nodes import PATIENCE_S

from meshnode import BlockingNode, ClosedError
from meshnode.home.directory import Home
from meshnode.recovery.integrity.repair_service import _rebuild

pytestmark = pytest.mark.slow

ENDLESS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT count(*) FROM n"


@dataclass
class Note:
    id: str
    n: int = 0


@pytest.fixture
def node(tmp_path, request):
    home = Home(tmp_path / "home", encrypt=getattr(request, "param", False))
    with BlockingNode.open(home, listen="127.0.0.1", port=0, mdns_enabled=False) as node:
        node.table("notes", Note).create(key="id").upsert(Note("a"))
        yield node


@pytest.mark.parametrize("node", [False, True], ids=["plain", "encrypted"], indirect=True)
def test_reads_do_not_need_the_nodes_thread(node):
    notes, busy = node.table("notes", Note), threading.Event()
    node._loop._loop.call_soon_threadsafe(busy.wait, PATIENCE_S)
    node._loop.begin = None  # any call to the loop would fail
    found = notes.get("a"), list(notes.rows()), notes.count(), node.query("SELECT * FROM notes", row=Note)
    busy.set()
    del node._loop.begin
    assert found == (Note("a"), [Note("a")], 1, [Note("a")])


def test_each_of_many_threads_reads_its_own_writes(node):
    def work(key):
        notes = node.table("notes", Note)
        for n in range(10):
            notes.upsert(Note(key, n))
            assert notes.get(key) == Note(key, n)
            assert node.query("SELECT n FROM notes WHERE id = ?", [key]) == [{"n": n}]

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(work, "stuvwxyz"))


def test_a_thread_with_its_own_event_loop_can_read(node):
    async def read():
        return node.table("notes", Note).get("a")

    assert asyncio.run(read()) == Note("a")


def test_a_forked_child_cannot_use_the_parents_connections(node):
    notes = node.table("notes", Note)
    begun = notes.rows()
    for read in (lambda: notes.get("a"), notes.count, lambda: node.query("SELECT 1"), lambda: next(begun)):
        assert notes.get("a") == Note("a")
        assert in_a_fork(read).startswith("this node belongs to process")


def test_threads_that_read_while_the_node_closes_get_rows_or_closed_error(node, tmp_path):
    notes, reading = node.table("notes", Note), threading.Barrier(5)

    def read():
        reading.wait(PATIENCE_S)
        while True:
            assert [notes.get("a")] == list(notes.rows()) == node.query("SELECT * FROM notes", row=Note) == [Note("a")]

    with ThreadPoolExecutor(4) as threads:
        running = [threads.submit(read) for _ in range(4)]
        reading.wait(PATIENCE_S)
        node.close()
        assert [type(each.exception(PATIENCE_S)) for each in running] == [ClosedError] * 4
    assert not (tmp_path / "home" / "meshnode.db-wal").exists()


def test_reads_and_subscribers_move_to_a_rebuilt_database(node):
    async def rebuild(inner):
        async with inner._suspended():
            await _rebuild(inner.home, inner.home.site_key(), "", lambda _: None)

    notes = node.table("notes", Note)
    with node.live("SELECT id FROM notes") as live, notes.changes() as changes, ThreadPoolExecutor(1) as thread:
        notes.upsert(Note("a", 1))
        assert (next(live), next(changes).row, notes.get("a")) == ([{"id": "a"}], Note("a", 1), Note("a", 1))
        node.run(rebuild)
        notes.upsert(Note("b"))
        assert list(notes.rows()) == [Note("a", 1), Note("b")]
        told = thread.submit(lambda: (next(live), next(changes).row, next(changes).row))
        try:
            assert told.result(PATIENCE_S) == ([{"id": "a"}, {"id": "b"}], Note("a", 1), Note("b"))
        finally:
            node.close()  # ends a wait


def test_closing_ends_a_running_query_and_closes_its_connection(node, tmp_path):
    pool = node._node.storage.pool
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(node.query, ENDLESS)
        while not pool._loans:
            assert not running.done()
        node.close()
        with pytest.raises(ClosedError):
            running.result(PATIENCE_S)
    assert not (tmp_path / "home" / "meshnode.db-wal").exists()  # the last connection removes it


@pytest.mark.needs("posix")
@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
def test_a_signal_handlers_exception_ends_a_running_query(node, error):
    def handler(*_):
        raise error

    before = signal.signal(signal.SIGVTALRM, handler)
    try:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.05)
        with pytest.raises(error):
            node.query(ENDLESS)
    finally:
        signal.signal(signal.SIGVTALRM, before)
    assert node.table("notes").count() == 1
