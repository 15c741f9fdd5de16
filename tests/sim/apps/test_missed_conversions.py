"""A reader's migration converts a row that the writers hide during theirs."""

import asyncio

import pytest

from sim.apps.scenarios import TEXT_KEYS, act, play

pytestmark = pytest.mark.slow


def test_every_device_shows_the_unconverted_value_with_a_conflict():
    async def script(mesh):
        a, b, reader = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, price) VALUES ('k', 'v1', 1000), ('l', 'v2', 2000)")
        await act(mesh, reader, "sync", "cut", "migrate")
        await act(mesh, b, "cut")
        await mesh.execute(b, "UPDATE t0 SET u = 'x' WHERE id = 'l'")
        await asyncio.sleep(1)
        await mesh.execute(a, "UPDATE t0 SET u = 'x' WHERE id = 'k'")
        await mesh.connect([a, b])
        await asyncio.sleep(10)
        for device in (a, b):
            assert [row["id"] for row in mesh.rows(device)["t0"]] == ["l"]
            await act(mesh, device, "migrate")
        await mesh.execute(b, "UPDATE t0 SET u = 'y'")
        await act(mesh, a, "sync")
        for device in mesh.members:
            assert {row["id"]: row["price"] for row in mesh.rows(device)["t0"]} == {"k": 1000, "l": 2001}
            assert [(each.key, each.column) for each in await device.node.conflicts()] == [({"id": "k"}, "price")]

    assert play(script, "reader", "migrations", devices=3, schema=TEXT_KEYS).findings == []
