"""A conflict offers its ancestor, and takes a value of the caller's own, through the command line too."""

from contextlib import AsyncExitStack

import pytest
from support.command import meshnode

from meshnode.errors import UsageError
from meshnode.node.control_socket import serve_control
from meshnode.review.conflicts import conflict_queries
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

KEY = {"id": "n1"}


async def collide(mesh, ancestor):
    desk, lap = mesh
    await desk.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
    await desk.put("notes", KEY, {"title": "older"})
    await desk.put("notes", KEY, {"title": ancestor})
    await mesh.wait_synced()
    await mesh.partition(lap)
    await desk.put("notes", KEY, {"title": "Oat milk"})
    await lap.put("notes", KEY, {"title": "Two milks"})
    await mesh.heal()
    await mesh.wait_synced()
    (conflict,) = await desk.conflicts()
    return conflict


async def test_null_resolves_a_conflict_through_the_control_api():
    async with LocalMesh("desk", "lap") as mesh, AsyncExitStack() as stack:
        desk, lap = mesh
        await stack.enter_async_context(serve_control(desk, desk.home, desk.home.config))
        conflict, home = await collide(mesh, "Milk"), desk.home.path
        (listed,) = (await meshnode("conflicts", "--output", "json", home=home)).json
        assert (listed["ancestor"]["value"], listed["ancestor"]["name"]) == ("Milk", "desk")
        for wrong in ({}, {"prefer": "lap", "value": None}, {"value": [1]}):
            with pytest.raises(UsageError, match=r"either|not a column value"):
                await desk.resolve_conflict(conflict.id, **wrong)
        resolve = ("conflicts", "resolve", conflict.id, "--output", "json", "--value")
        assert "double quotes" in (await meshnode(*resolve, "Milk", home=home)).err
        receipt = (await meshnode(*resolve, "null", home=home)).json
        assert (receipt["status"], receipt["preferred"], receipt["shown"]) == ("resolved", None, "neither")
        await mesh.wait_synced()
        assert ((await lap.get("notes", KEY)).columns, await lap.conflicts()) == ({"title": None}, [])


async def test_an_ancestor_beyond_the_size_budget_is_left_out(monkeypatch):
    monkeypatch.setattr(conflict_queries, "CONFLICT_LIST_BYTES", 1000)
    async with LocalMesh("desk", "lap") as mesh:
        conflict = await collide(mesh, "x" * (conflict_queries.CONFLICT_VALUE_BYTES + 1000))
        assert (conflict.ancestor.left_out, conflict.ancestor.value, conflict.ours.value) == (True, None, "Oat milk")
