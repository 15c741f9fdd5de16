"""The `history_days` setting, on a node whose clock the test moves."""

import asyncio
import random
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from support.blobs import LARGE, Note, data, notes
from support.nodes import PATIENCE_S, TABLE, add_notes, loopback, note

from meshnode import Node
from meshnode.admin.doctor import database
from meshnode.errors import ConfigError
from meshnode.mesh.retention import history_limit, maintenance, sweep
from meshnode.model.policy import DAY_MS
from meshnode.runtime import storage

pytestmark = pytest.mark.slow

ROWS = 20


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(ms=storage.wall_ms())
    monkeypatch.setattr(storage, "wall_ms", lambda: clock.ms)
    monkeypatch.setattr(history_limit, "wall_ms", lambda: clock.ms)
    monkeypatch.setattr(history_limit, "POLL_S", 3600)
    return clock


def open_node(folder: Path, days: int) -> Node:
    return Node(folder, config=msgspec.structs.replace(loopback(), history_days=days))


async def write_days(node, clock, days, rows=ROWS, padding=0):
    """Overwrite every row once a day. Return a time shortly after each day's writes."""
    times = []
    for day in days:
        clock.ms += DAY_MS
        noise = random.Random(day).randbytes(padding // 2).hex()  # differs each day, so that no delta is stored
        await node.import_rows(TABLE, [note(number, f"day {day}{noise}") for number in range(rows)])
        times.append(clock.ms + 1000)
    return times


async def compact(node, clock):
    return await history_limit.compact_if_due(node.storage, node._mesh, clock.ms)


async def test_past_rows_stay_exact_within_the_period_and_warn_before_it(tmp_path, clock):
    async with open_node(tmp_path, 3) as node:
        await add_notes(node)
        times = await write_days(node, clock, range(8))
        clock.ms += DAY_MS // 2
        before = await node.digest()
        assert await compact(node, clock)
        assert (await node.status()).events == 4 * ROWS  # three days, and the values that the period began with
        assert await node.digest() == before
        (page,) = [each async for each in node.find_rows(TABLE, at_ms=clock.ms - 3 * DAY_MS)]
        assert ({row.columns["title"] for row in page.rows}, page.warnings, page.uncertain) == ({"day 4"}, [], [])
        (page,) = [each async for each in node.find_rows(TABLE, at_ms=times[2])]
        assert "compacted" in page.warnings[0]
        await node.revert(TABLE, to_ms=times[2])
        assert await node.digest() == before
        assert not (await node.check()).differences


async def test_a_steady_load_levels_off_and_the_first_pass_returns_the_space(tmp_path, clock):
    async def size():
        return await node.storage.read(lambda tx: tx.execute("PRAGMA page_count").fetchone()[0])

    async with open_node(tmp_path, 2) as node:
        await add_notes(node)
        await write_days(node, clock, range(20), padding=2000)
        unbounded, sizes = await size(), []
        for day in range(20, 40):
            await write_days(node, clock, [day], padding=2000)
            assert await compact(node, clock)
            sizes.append(await size())
        assert sizes[0] < unbounded / 2
        assert max(sizes[10:]) <= 1.05 * max(sizes[:10])


async def test_replaced_large_values_return_their_space_although_every_event_stays(tmp_path, clock):
    async with open_node(tmp_path, 1) as node:
        (table,) = await notes(node)
        for key in "xyz":
            await table.upsert(Note(key, "kept", data(key)))
            await table.patch(key, data=None)
        clock.ms += 3 * DAY_MS
        assert await compact(node, clock)
        status = await node.status()
        assert (status.events, status.blobs.stored) == (6, 0)
        assert maintenance.size_on_disk(node.storage.file.path) < LARGE


async def test_a_pass_runs_only_when_it_is_due(tmp_path, clock):
    async with open_node(tmp_path, 0) as node:
        await add_notes(node)
        await write_days(node, clock, range(12))
        assert not await compact(node, clock)  # the default keeps everything
        await node.set_config({"history_days": 30})
        assert not await compact(node, clock)  # nothing is that old
        await node.set_config({"history_days": 8})
        assert [await compact(node, clock), await compact(node, clock)] == [True, False]
    async with open_node(tmp_path, 8) as node:
        assert not await compact(node, clock)
        clock.ms += DAY_MS
        assert await compact(node, clock)


async def test_turning_the_setting_off_stops_a_running_pass(tmp_path, clock, monkeypatch):
    async with open_node(tmp_path, 1) as node:
        await add_notes(node)
        await write_days(node, clock, range(5))
        monkeypatch.setattr(sweep, "SCAN_ROWS", 1)
        monkeypatch.setattr(sweep, "BATCH_EVENTS", 1)
        running = asyncio.create_task(compact(node, clock))
        await asyncio.sleep(0)
        await node.set_config({"history_days": 0})
        assert not await running
        assert (await node.status()).events == 5 * ROWS


async def test_doctor_suggests_the_setting_and_the_node_then_compacts_by_itself(tmp_path, clock, monkeypatch):
    monkeypatch.setattr(history_limit, "POLL_S", 0.01)
    monkeypatch.setattr(database, "HISTORY_EVENTS", 100)
    async with open_node(tmp_path, 0) as node:
        await add_notes(node)
        await write_days(node, clock, range(9))
        assert (await node.doctor(["database"])).verdict == "pass"
        await write_days(node, clock, [9])
        (finding,) = (await node.doctor(["database"])).findings
        assert "200 changes for 20 rows" in finding.found
        assert "history_days" in finding.todo
        clock.ms += 2 * DAY_MS
        await node.set_config({"history_days": 1})
        assert (await node.doctor(["database"])).verdict == "pass"
        async with asyncio.timeout(PATIENCE_S):
            while (await node.status()).events > ROWS:  # noqa: ASYNC110  # compaction signals no change
                await asyncio.sleep(0.01)
        with pytest.raises(ConfigError, match="from 0 to 36500"):
            await node.set_config({"history_days": -1})
