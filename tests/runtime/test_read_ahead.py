"""The fast path of a live write: its frame shares its transaction, and the writer reads ahead for subscribers."""

import asyncio
import gc
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import MagicMock

import pytest
from support.nodes import PATIENCE_S, TABLE, add_notes, changes_until, ids, loopback, note, take

from meshnode import Node, join
from meshnode.engine.delivery import outbox, session_setup
from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.runtime import storage
from meshnode.runtime.storage import FEW_CHANGES, FEW_READERS
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.queries import last_change
from meshnode.sync.effects import Advance, RolledBack

pytestmark = pytest.mark.slow


@asynccontextmanager
async def writer_held(node: Node) -> AsyncIterator[None]:
    """Block the writer, so that jobs submitted in the context are queued."""
    there, go = threading.Event(), threading.Event()
    holding = node.storage.submit(lambda _engine: (there.set(), go.wait(PATIENCE_S)))
    await asyncio.to_thread(there.wait, PATIENCE_S)
    try:
        yield
        await asyncio.sleep(0)
    finally:
        go.set()
        await holding


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[tuple[Node, Node]]:
    async with Node(tmp_path / "a", config=loopback()) as a:
        await join(tmp_path / "b", (await a.invite()).invite, name="b")
        async with Node(tmp_path / "b", config=loopback()) as b:
            await add_notes(a, b)
            assert (await a.wait(timeout_s=PATIENCE_S)).complete
            yield a, b


async def test_a_write_and_its_frame_have_one_commit(pair: tuple[Node, Node]) -> None:
    a, b = pair
    statements: list[str] = []
    a.storage.engine.context.db._fault = statements.append
    for number in range(10):  # a connection with a running job stages its frame later
        await a.wait(timeout_s=PATIENCE_S, live_only=True)
        async with writer_held(a):
            written = asyncio.create_task(a.put(TABLE, {"id": f"n{number}"}, {}))
        await written
        await changes_until(b, f"n{number}")
        transactions = "\n".join(statements).split("COMMIT")
        if any("INTO meshnode_log " in each and "INTO meshnode_staged" in each for each in transactions):
            return
    pytest.fail("each frame had a transaction of its own")


async def test_writes_of_cancelled_callers_are_sent_immediately(pair: tuple[Node, Node]) -> None:
    a, _ = pair
    grew = asyncio.Event()
    async with writer_held(a):
        a.storage.submit(lambda _engine: None)
        written = asyncio.create_task(a.put(TABLE, {"id": "n"}, {}))
        await asyncio.sleep(0)
        written.cancel()
        a._network.log_grew = grew.set  # type: ignore[method-assign]
    await asyncio.wait_for(grew.wait(), PATIENCE_S)
    assert await a.get(TABLE, {"id": "n"}) is not None


@pytest.mark.parametrize(("join_s", "commits"), [(3600.0, 1), (-1.0, 5)])
async def test_group_commit_is_bounded_in_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, join_s: float, commits: int
) -> None:
    monkeypatch.setattr(storage, "JOIN_S", join_s)
    async with Node(tmp_path, config=loopback()) as node:
        await add_notes(node)
        statements: list[str] = []
        node.storage.engine.context.db._fault = statements.append
        async with writer_held(node):
            written = asyncio.gather(*(node.put(TABLE, {"id": f"n{number}"}, {}) for number in range(10)))
        assert [receipt.seq for receipt in await written] == list(range(1, 11))
    assert sum("INTO meshnode_log " in each for each in "\n".join(statements).split("COMMIT")) == commits


async def test_read_ahead_runs_once_after_small_commits_and_never_fails_the_writer(tmp_path: Path) -> None:
    def broken(tx: Tx) -> None:
        tx.execute("SELECT * FROM absent")

    async with Node(tmp_path, config=loopback()) as node:
        await add_notes(node)
        with node.storage.ahead.register(broken), node.storage.ahead.register(last_change) as waiting:
            await node.import_rows(TABLE, [note(number) for number in range(FEW_CHANGES + 1)])
            assert waiting.found is None
            receipt = await node.put(TABLE, {"id": "one"}, {})
            await node.put(TABLE, {"id": "two"}, {})
        assert waiting.found == receipt.seq


async def test_every_subscriber_gets_each_change_exactly_once(tmp_path: Path) -> None:
    sizes = [1, 1, FEW_CHANGES + 1, 1, FEW_CHANGES, 1] * 10
    rows = [note(number) for number in range(sum(sizes))]
    async with Node(tmp_path, config=loopback()) as node:
        await add_notes(node)
        told = asyncio.gather(*(take(node.changes(since=0), len(rows)) for _ in range(FEW_READERS + 2)))
        for at, size in enumerate(sizes):
            await node.import_rows(TABLE, rows[sum(sizes[:at]) :][:size])
        for changes in await told:
            assert ids(changes) == [row.key["id"] for row in rows]


async def test_a_write_that_fails_after_its_caller_was_cancelled_logs_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with Node(tmp_path, config=loopback()) as node, writer_held(node):
        written = asyncio.gather(*(node.put("absent", {"id": "n"}, {}) for _ in range(3)))
        await asyncio.sleep(0)
        written.cancel()
        with pytest.raises(asyncio.CancelledError):
            await written
    del written
    gc.collect()
    assert "absent" not in caplog.text


async def test_a_reconnected_node_is_not_synced_until_it_has_the_backlog(pair: tuple[Node, Node]) -> None:
    """Neither watermarks from before the disconnect nor live events, which arrive first, count as synced."""
    a, b = pair
    await b.wait_synced(timeout_s=PATIENCE_S)
    await b.set_online(False)
    await a.import_rows(TABLE, [note(number) for number in range(3000)])
    await b.set_online(True)
    await b.wait_synced(timeout_s=PATIENCE_S)
    assert (await b.status()).events == 3000


async def test_staging_does_not_overtake_earlier_jobs_of_its_connection(monkeypatch) -> None:
    """A restored node must request its own history first, which suppresses its watermarks (SSP/1 §14.2)."""
    session, jobs = MagicMock(**{"next_timer.return_value": None}), MagicMock()
    monkeypatch.setattr(session_setup, "request_own_history", jobs.request_own_history)
    monkeypatch.setattr(outbox, "advance", jobs.advance)

    def submit(job, _lane, **_options):
        return asyncio.sleep(0, job(MagicMock()))  # runs jobs in the order of submission

    session.log_grew.return_value = [RolledBack(None, everything=False), Advance(bytes(8), (), 0, 1, False, True)]
    driver = SessionDriver(MagicMock(), session, MagicMock(write=submit, submit=submit), MagicMock(), lambda: 0)
    driver.log_grew()
    await driver.stopped()
    assert [name for name, _, _ in jobs.method_calls] == ["request_own_history", "advance"]
