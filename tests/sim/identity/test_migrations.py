"""Histories in which a node reads a user's write together with a migration."""

import asyncio

import pytest

from sim.apps.disruptions import send_bundle
from sim.identity import actions
from sim.identity.histories import apart
from sim.identity.run import play
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow


def test_a_cleared_cell_conflicts_with_a_delete_that_has_arrived_first():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO items (tag, note) VALUES (101, 'Cold')")
        await actions.migrate(mesh, b, None)
        await mesh.execute(b, "UPDATE items SET note = NULL")
        await mesh.execute(a, "DELETE FROM items")
        await asyncio.sleep(0.1)
        await send_bundle(mesh, a, b)
        await actions.sync(mesh, a)
        assert len(await b.node.conflicts()) == 1

    assert play(history, schema=Schema(migrations=(("add", "lists"),))).findings == []
