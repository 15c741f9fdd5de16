"""One live change takes few transactions, rounds and turns of the event loop, on both devices together."""

import asyncio
from collections import Counter
from contextlib import closing

import pytest
from support.own_database import ENTRIES, insert, memos, sql
from support.waiting import eventually

from meshnode import Node
from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.runtime.storage import Storage
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

CHANGES = 3
COUNTED_S = 0.9  # covers the work that follows a change
GAP_S = 2.1  # a watermark report is then due, and shares the next change's transaction


@pytest.fixture(autouse=True)
def no_periodic_work(monkeypatch):
    for name in (
        "retention.maintenance.SCHEMA_POLL_S",
        "retention.history_limit.POLL_S",
        "discovery.peer_discovery.POLL_S",
    ):
        monkeypatch.setattr(f"meshnode.mesh.{name}", 600)
    monkeypatch.setattr(Node, "watch_settings", lambda _node: asyncio.Event().wait())


async def fewest_steps(mesh, change, monkeypatch):
    """Return the lowest count of each kind of step. A busy machine adds to that of some changes."""
    counts, runs = Counter(), []

    def count(kind, owner, name):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args, **options: counts.update([kind]) or original(*args, **options))

    def transactions():
        return sum(node.storage.engine.context.commits for node in mesh)

    count("rounds", WorkingCopy, "step")
    count("reads", Storage, "read")
    count("turns", asyncio.get_running_loop(), "_run_once")
    await mesh.wait_synced()
    await asyncio.sleep(COUNTED_S)
    for number in range(CHANGES):
        await asyncio.sleep(GAP_S - COUNTED_S)
        counts.clear()
        counts["transactions"] -= transactions()
        await change(str(number))
        await asyncio.sleep(COUNTED_S)
        counts["transactions"] += transactions()
        runs.append(counts.copy())
    return {kind: min(run[kind] for run in runs) for kind in ("transactions", "rounds", "reads", "turns")}


async def test_a_change_to_a_typed_table(monkeypatch):
    async with LocalMesh() as mesh:
        desk, lap = mesh
        for node in mesh:
            await node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        steps = await fewest_steps(mesh, lambda title: desk.put("notes", {"id": "a"}, {"title": title}), monkeypatch)
        assert await lap.query("SELECT title FROM notes") == [{"title": str(CHANGES - 1)}]
    assert steps["transactions"] == 3  # write and stage; apply; settle the ack
    assert steps["reads"] == 0
    assert steps["turns"] <= 32


async def test_a_change_to_a_database(tmp_path, monkeypatch):
    async def change(memo):
        with connection:
            connection.execute("UPDATE entries SET memo = ?", [memo])

    async with LocalMesh() as mesh:
        here, there = [await node.database(tmp_path / f"{number}.db") for number, node in enumerate(mesh)]
        for db in here, there:
            async with db.migration():
                sql(db, ENTRIES)
        sql(here, insert("first"))
        with closing(here.connect()) as connection, closing(there.connect()):
            steps = await fewest_steps(mesh, change, monkeypatch)
        assert memos(there) == [str(CHANGES - 1)]
    assert steps["transactions"] == 7  # sign; stage; apply; settle the ack; prepare, plan and confirm the checkout
    assert steps["rounds"] <= 5  # two do the work, and three look for a commit that was not visible yet
    assert steps["reads"] == 0
    assert steps["turns"] <= 64


async def test_a_file_that_is_current_is_checked_without_a_transaction(tmp_path):
    async with LocalMesh("a") as mesh:
        (node,) = mesh
        db = await node.database(tmp_path / "app.db")
        async with db.migration():
            sql(db, ENTRIES)

        async def needs_no_transaction():
            before = node.storage.engine.context.commits
            await node.activity()
            return node.storage.engine.context.commits == before

        await eventually(needs_no_transaction)
        sql(db, insert("first"))
        assert len((await node.activity()).transactions) == 1
