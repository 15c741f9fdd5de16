"""Blocking reads run on the caller's thread."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from support.nodes import PATIENCE_S

from meshnode import BlockingNode, ClosedError
from meshnode.home.directory import Home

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


@pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="needs interval timers")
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
