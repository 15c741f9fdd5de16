"""A node that is open only for a moment does its upkeep when it closes."""

import asyncio

import msgspec
import pytest
from support.blobs import LARGE, data
from support.nodes import TABLE, add_notes, loopback, note

from meshnode import Home, Node
from meshnode.mesh.retention import history_limit, maintenance, upkeep
from meshnode.model.policy import DAY_MS
from meshnode.node.local import open_local
from meshnode.runtime import storage

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_background_work(monkeypatch):
    monkeypatch.setattr(history_limit, "POLL_S", 3600)
    monkeypatch.setattr(maintenance, "SCHEMA_POLL_S", 3600)
    monkeypatch.setattr(upkeep, "LEAST_S", 60)


def open_node(folder):
    return Node(folder, config=msgspec.structs.replace(loopback(), history_days=7))


async def overwrite_a_year_ago(folder, monkeypatch):
    async with open_node(folder) as node:
        await add_notes(node)
        for version in range(5):
            await node.import_rows(TABLE, [note(1, f"version {version}")])
        await node.add_attachment(data(LARGE))
    later = storage.wall_ms() + 365 * DAY_MS
    monkeypatch.setattr(upkeep, "wall_ms", lambda: later)


async def events_and_blobs(folder):
    async with open_local(Home.load(folder), writing=False) as node:
        blobs = await node.storage.read(lambda tx: tx.execute("SELECT count(*) FROM meshnode_blobs").fetchone()[0])
        return (await node.status()).events, blobs


async def test_old_history_and_unused_attachments_go(tmp_path, monkeypatch):
    await overwrite_a_year_ago(tmp_path, monkeypatch)
    assert await events_and_blobs(tmp_path) == (5, 1)
    async with open_node(tmp_path):
        pass
    assert await events_and_blobs(tmp_path) == (1, 0)


async def test_a_long_pass_gets_more_time_at_each_close_until_it_ends(tmp_path, monkeypatch):
    await overwrite_a_year_ago(tmp_path, monkeypatch)
    compact_table, closes = maintenance.compact_table, 0

    async def slowly(*arguments, **options):
        await asyncio.sleep(0.1)
        return await compact_table(*arguments, **options)

    monkeypatch.setattr(maintenance, "compact_table", slowly)
    monkeypatch.setattr(upkeep, "LEAST_S", 0.03)
    while (await events_and_blobs(tmp_path))[0] > 1:
        async with open_node(tmp_path):
            closes += 1
        assert closes < 12
    assert closes >= 3
