"""Histories in which devices fold the starter rows that they have inserted while apart."""

import asyncio

import pytest

from meshnode.engine.members.membership import add_records
from meshnode.store.log import schema_records
from sim.apps.actions import send_bundle
from sim.apps.scenarios import act, play

pytestmark = pytest.mark.slow


async def send_definitions(device, other):
    """Deliver the records that precede a device's events, as a connection does that is cut after them."""
    records = await device.node._runtime.storage.read(schema_records.raw_records)
    await other.node._runtime.storage.transact(lambda context, tx: add_records(context, tx, records, peer=None))


def test_a_row_is_not_renumbered_while_another_devices_fold_of_it_is_on_the_way():
    async def script(mesh):
        a, b, c = mesh.devices
        await act(mesh, a, "sync", "cut", "migrate")
        await mesh.join(c, 1)  # like a's file, c's gives the new starter rows the id 4
        await act(mesh, b, "migrate")
        await asyncio.sleep(3)
        mesh.cut(b)
        async for _ in a.node.export_events(mesh.folder / "older rows"):
            pass
        await send_bundle(mesh, a, b)
        await b.flush()
        await send_definitions(b, c)
        async for _ in c.node.import_events(mesh.folder / "older rows"):
            pass
        await c.flush()

    assert play(script, "migrations", "late_join", "database", "starter_rows", devices=3).findings == []
