"""Histories in which a device's home and file are set back without its node's knowledge."""

import asyncio
import shutil

import pytest

from meshnode.engine.core import own_pauses
from sim.apps.actions import send_bundle
from sim.apps.scenarios import TEXT_KEYS, act, play

pytestmark = pytest.mark.slow


async def fork(mesh, *, slow_clock=False):
    """Cut all connections. Then let the first device lose 'v2', which only the second has, and write 'v3' and 'v4'."""
    a, b, *_ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
    await act(mesh, a, "sync")
    for device in mesh.members[2:]:
        mesh.cut(device)
    await a.stop()
    snapshot = shutil.copytree(a.folder, mesh.folder / "snapshot")
    await a.start()
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await asyncio.sleep(70)  # longer than the dial backoff
    assert mesh.rows(b)["t0"][0]["a"] == "v2"
    mesh.cut(a)
    await a.stop()
    shutil.rmtree(a.folder)
    shutil.copytree(snapshot, a.folder)
    if slow_clock:
        mesh.sandbox.clock_errors_ms[a.home] = -600_000
        await a.start()
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES ('other')")
        await a.flush()
        mesh.sandbox.clock_errors_ms[a.home] = 0
    for value in ("v3", "v4"):
        await mesh.execute(a, f"UPDATE t0 SET a = '{value}'")
        await a.start()
        await a.flush()


async def listed_values(device):
    return [{each.ours.value, each.theirs.value} for each in await device.node.conflicts()]


@pytest.mark.parametrize("slow_clock", [False, True])
def test_a_hidden_value_survives_compaction_on_both_devices(slow_clock):
    async def script(mesh):
        a, b = mesh.members
        await fork(mesh, slow_clock=slow_clock)
        await send_bundle(mesh, a, b)
        for device in (a, b):
            await device.node.compact("t0")
        await act(mesh, a, "sync")
        assert await listed_values(b) == [{"v2", "v4"}]

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("route", ["bundle", "relay"])
def test_compaction_waits_for_the_author_of_a_value_that_lies_in_no_pause(monkeypatch, route):
    monkeypatch.setattr(own_pauses, "note_signed", lambda *_: None)

    async def script(mesh):
        a, b, c = mesh.members
        await fork(mesh)
        if route == "relay":
            await send_bundle(mesh, a, c)
        await send_bundle(mesh, c if route == "relay" else a, b)
        (warning,) = (await b.node.compact("t0")).warnings
        assert "until 'a'" in warning
        assert "meshnode retire" in warning
        await act(mesh, a, "sync")
        assert await listed_values(b) == [{"v2", "v4"}]
        report = await b.node.compact("t0")
        assert report.events
        assert not report.warnings

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("end", ["bundles", "relay", "retirement"])
def test_compaction_does_not_need_a_connection_with_the_author(end):
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "sync")
        for device in mesh.members:
            mesh.cut(device)
        for statement in ("INSERT INTO t0 (id) VALUES ('k')", "UPDATE t0 SET a = 'v1'", "UPDATE t0 SET a = 'v2'"):
            await mesh.execute(c, statement)
            await c.flush()
        await send_bundle(mesh, c, a)
        assert (await a.node.compact("t0")).events == 0
        if end == "bundles":
            await send_bundle(mesh, a, c)
            await send_bundle(mesh, c, a)
        elif end == "relay":
            for devices in [(a, b), (b, c)]:
                await mesh.connect(devices)
            await asyncio.sleep(150)  # for the dial backoff, and the delay of offers
        else:
            await act(mesh, a, "retire")
        report = await a.node.compact("t0")
        assert report.events
        assert not report.warnings

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("compactor", [0, 1], ids=["author", "peer"])
def test_waiting_before_compaction_keeps_a_value_that_lies_in_no_pause(monkeypatch, compactor):
    monkeypatch.setattr(own_pauses, "note_signed", lambda *_: None)

    async def script(mesh):
        a, b, c = mesh.members
        await fork(mesh)
        for devices in [(a, c), (b, c)]:
            await mesh.connect(devices)
        node = mesh.members[compactor].node
        assert (await node.wait(timeout_s=300)).complete
        await node.compact("t0")
        await act(mesh, a, "sync")
        assert await listed_values(b) == [{"v2", "v4"}]

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("route", ["ac cb ba ab ba", "ac ca ac cb bc ca ac ca"], ids=["direct", "through the relay"])
def test_bundles_return_lost_events_after_a_third_device_has_relayed_the_new_ones(route):
    async def script(mesh):
        devices = dict(zip("abc", mesh.members, strict=True))
        await fork(mesh)
        for sender, recipient in route.split():
            bundle = mesh.folder / "bundle"
            async for _ in devices[sender].node.export_events(bundle, peer=recipient, force=True):
                pass
            async for _ in devices[recipient].node.import_events(bundle):
                pass
        assert await listed_values(devices["a"]) == [{"v2", "v4"}]

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []
