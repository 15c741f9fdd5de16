"""What `status` says if no device calls `wait`, which sends all delayed offers."""

import asyncio

import pytest

from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.scenarios import act, play
from sim.apps.schema import TypedSchema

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
