"""When `wait` ends, and what `status` says without it, since it sends all delayed offers."""

import asyncio

import pytest

from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table, TypedSchema

pytestmark = pytest.mark.slow


def test_syncing_ends_soon_after_a_new_device_replaces_a_retired_one():
    async def script(mesh):
        a, b, former, new = mesh.devices
        await mesh.tasks.write(former, inserts=1)
        await act(mesh, a, "sync")
        site = (await former.node.status()).site
        await former.stop()
        await a.node.retire(site)
        mesh.members.remove(former)
        mesh.devices.remove(former)
        await mesh.join(new)
        await asyncio.sleep(12)
        for device in (a, b, new):
            assert len(await mesh.tasks.shown(device)) == 1
            assert (await device.node.status()).summary == "Up to date."

    assert play(script, "typed", "tasks", "late_join", devices=4, schema=TypedSchema()).findings == []


def test_syncing_ends_soon_after_two_devices_receive_a_third_ones_large_value():
    async def script(mesh):
        await asyncio.sleep(200)  # until the offers from pairing are answered
        text = mesh.history.issue("v1".ljust(PAYLOAD_BYTES + 1, "."))
        await mesh.write(mesh.members[0], lambda _: [("INSERT INTO t0 (a) VALUES (?)", (text,))])
        await asyncio.sleep(6)
        for device in mesh.members:
            assert [row["a"] for row in mesh.rows(device)["t0"]] == [text]
            assert (await device.node.status()).summary == "Up to date; the table 'total' of app.db cannot sync."

    assert play(script, devices=3).findings == []


def test_wait_ends_only_once_every_file_has_the_changes_that_an_upgrade_has_released():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, b, "sync", "cut")
        await mesh.execute(b, "DELETE FROM t0")
        await act(mesh, a, "migrate")
        await act(mesh, c, "migrate")
        await act(mesh, b, "sync")
        await asyncio.sleep(5)
        await act(mesh, b, "migrate", "sync")

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("derive", "t0")])
    assert play(script, "database", "migrations", devices=3, schema=schema, job_s=0.0002, latency_s=0.04).findings == []
