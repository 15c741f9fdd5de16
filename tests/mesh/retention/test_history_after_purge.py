"""Reverting a retired device's writes restores the values they replaced, or warns that it cannot."""

import asyncio
import json

import pytest
from support.nodes import PATIENCE_S, TABLE, add_notes, linked, until
from support.table_mesh import Devices
from support.verbs import call, done
from support.waiting import moment

from meshnode.engine.members import purge
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

KEY = {"id": "r"}


class Star(Devices):
    """Devices with the test table that dial only the authority, `a`."""

    async def start(self, name):
        node = await super().start(name, dials=["a"])
        await add_notes(node)
        if name != "a":
            await linked(self.nodes["a"], node)
        return node

    async def write(self, name, title):
        await self.nodes[name].put(TABLE, KEY, {"title": title})
        await self.all_show(title)
        assert (await self.nodes["a"].wait(timeout_s=PATIENCE_S, live_only=True)).complete

    async def all_show(self, title):
        for node in self.nodes.values():

            async def shows(node=node):
                row = await node.get(TABLE, KEY)
                return (row and row.columns["title"]) == title

            await until(node, shows)

    async def theft(self, *witnesses):
        """`a` writes "good", the witnesses go offline, `lost` writes "bad". Return `a` and a time in between."""
        for name in ("a", "lost", *witnesses):
            await self.start(name)
        await self.write("a", "good")
        for name in witnesses:
            await self.stop(name)
        cutoff = await moment()
        await self.write("lost", "bad")
        await self.stop("lost")
        return self.nodes["a"], cutoff


@pytest.fixture
async def devices(tmp_path):
    devices = Star(tmp_path)
    yield devices
    await devices.stop()


async def notices(node, kind="history-incomplete"):
    return [each.sample for each in await node.notices() if each.kind == kind]


async def drop_history(node, how):
    if how == "compact":
        report = await node.compact()
    else:
        report = await node.evict(TABLE, before_ms=await moment(), everything=how == "evict all")
    assert report.events


@pytest.mark.parametrize("how", ["compact", "evict", "evict all"])
async def test_own_event_returns_from_a_peer_that_was_offline(devices, how):
    a, cutoff = await devices.theft("b")
    await drop_history(a, how)
    record = await a.retire("lost", at_ms=cutoff)
    assert "Unless another device has kept them" in record.warnings[0]
    await devices.all_show(None)
    await devices.stop("a")
    a = await devices.start("a")
    await devices.start("b")
    await devices.all_show("good")
    assert "from 1 device" in (await notices(a))[0]
    assert (await a.check()).differences == []


async def test_retiring_warns_if_a_member_compacted_the_replaced_value_before_sending_it():
    async with LocalMesh("a", "b", "lost") as mesh:
        a, b, lost = mesh
        await add_notes(a, b, lost)
        await mesh.wait_synced()
        await mesh.partition(a)
        await b.put(TABLE, KEY, {"title": "good"})
        await mesh.wait_synced()
        cutoff = await moment()
        await lost.put(TABLE, KEY, {"title": "bad"})
        await mesh.wait_synced()
        await drop_history(b, "compact")
        await mesh.partition(a, b)
        await mesh.wait_synced()
        (warning,) = (await a.retire("lost", at_ms=cutoff)).warnings
        assert "a device dropped changes" in warning
        await until(a, lambda: notices(a))


async def test_a_long_purge_requests_history_over_an_open_connection(devices, monkeypatch):
    monkeypatch.setattr(purge, "STEPS_AT_ONCE", 0)
    a, cutoff = await devices.theft("b")
    await devices.start("b")
    await devices.all_show("bad")
    await drop_history(a, "compact")
    await a.retire("lost", at_ms=cutoff)
    await devices.all_show("good")


async def test_a_device_that_joined_through_a_compacted_peer_recovers(devices):
    a, cutoff = await devices.theft("b")
    await drop_history(a, "compact")
    joiner = await devices.start("joiner")
    await devices.all_show("bad")
    await a.retire("lost", at_ms=cutoff)
    await devices.all_show(None)
    assert "joined later" in (await notices(joiner))[0]
    await devices.start("b")
    await devices.all_show("good")


async def test_request_sync_does_not_replace_the_request_for_history(devices):
    a, cutoff = await devices.theft("b")
    await drop_history(a, "compact")
    await a.retire("lost", at_ms=cutoff)
    before = {each.id for each in (await a.sync_state("b"))[0].asked}
    await a.request_sync("b", table=TABLE)
    assert before
    assert before < {each.id for each in (await a.sync_state("b"))[0].asked}


async def test_a_winner_kept_below_the_horizon_is_restored_without_peers(devices):
    a = await devices.start("a")
    await devices.start("lost")
    await devices.write("a", "good")
    cutoff = await moment()
    await a.evict(TABLE, before_ms=cutoff)
    await devices.write("lost", "bad")
    await a.retire("lost", at_ms=cutoff)
    await devices.all_show("good")


async def test_a_purge_keeps_evicted_cells_that_rehydration_did_not_bring_back(devices):
    a, _ = await devices.theft()
    await drop_history(a, "evict all")
    await a.rehydrate(TABLE)
    await a.retire("lost")
    assert (await a.get(TABLE, KEY)).columns["title"] == "bad"


async def test_complete_history_needs_no_warning_or_request(devices):
    a, cutoff = await devices.theft("b")
    preview = await a.preview_retirement("lost", at_ms=cutoff)
    assert (preview.events, preview.tables, preview.warnings) == (1, [TABLE], [])
    await a.retire("lost", at_ms=cutoff)
    await devices.all_show("good")
    assert await notices(a) == []
    assert (await a.sync_state("b"))[0].asked == []


async def test_retire_warns_before_it_asks_for_confirmation(devices):
    a, cutoff = await devices.theft()
    await drop_history(a, "compact")
    assert (await a.preview_retirement("lost")).warnings == []
    await devices.stop()
    result = await asyncio.to_thread(call, devices.folder / "a", "retire", "lost", "--at", str(cutoff))
    assert "compacted). No other device remains" in result.err
    assert "nothing was done" in result.err


async def test_evict_all_names_only_the_members_that_lack_events(devices):
    a, _ = await devices.theft("b")
    arguments = ("evict", TABLE, "--before", str(await moment()), "--all", "--output", "json")
    await devices.stop()
    result = await asyncio.to_thread(done, devices.folder / "a", *arguments)
    report = json.loads(result.out)
    assert report["lacking"] == ["b"]
    assert report["warnings"][0] in result.err
    a = await devices.start("a")
    assert await notices(a, "evicted-unconfirmed") == report["warnings"]


async def test_evict_all_is_quiet_about_confirmed_events(devices):
    a, cutoff = await devices.theft("b")
    report = await a.evict(TABLE, before_ms=cutoff, everything=True)
    assert (report.events, report.lacking, report.warnings) == (1, [], [])
