"""Bundles between whole nodes."""

import shutil

import pytest
from support.cookbook import column, execute, kitchen
from support.lan_mesh import make_homes
from support.nodes import loopback

from meshnode import Node

pytestmark = pytest.mark.slow


async def carry(sender, receiver, folder):
    [_ async for _ in sender.export_events(folder / "x.bundle", force=True)]
    return [view async for view in receiver.import_events(folder / "x.bundle")][-1]


async def test_a_bundle_has_the_write_that_was_committed_just_before_it(tmp_path):
    async with kitchen(tmp_path) as k:
        await k.mesh.partition()
        for number in range(5):
            execute(k.paths[0], f"INSERT INTO tags VALUES (NULL, 'tag {number}', 'green')")
            await carry(k.desk, k.lap, tmp_path)
            await k.lap.run_query("SELECT 1")  # checks the rows out
            assert f"tag {number}" in column(k.paths[1], "SELECT name FROM tags")


@pytest.mark.parametrize("then", ["nothing", "the same bundle", "a later bundle"])
async def test_after_a_gap_an_edit_waits_for_the_insert_by_its_own_author(tmp_path, then):
    async def shown(node):
        return [tuple(row.values()) for row in await node.query("SELECT id, title, body FROM items ORDER BY id")]

    home, peer_home = await make_homes(tmp_path, 2)
    async with Node(home, config=loopback()) as desk:
        async with Node(peer_home, config=loopback()) as lap:
            for node in (desk, lap):
                await node.add_table("items", key={"id": "TEXT"}, columns={"title": "TEXT", "body": "TEXT"})
        shutil.copytree(peer_home, tmp_path / "copy")
        await desk.put("items", {"id": "a"}, {"title": "Milk"})
        await desk.put("items", {"id": "d"}, {"title": "Oil"})
        async with Node(peer_home, config=loopback()) as lap:
            await carry(desk, lap, tmp_path)
            await carry(lap, desk, tmp_path)
        shutil.copytree(tmp_path / "copy", peer_home, dirs_exist_ok=True)
        await desk.put("items", {"id": "a"}, {"body": "two litres"})
        await desk.put("items", {"id": "b"}, {"title": "Tea"})
        await desk.put("items", {"id": "c"}, {"title": "Jam", "body": "plum"})
        async with Node(peer_home, config=loopback()) as lap:
            assert (await carry(desk, lap, tmp_path)).gap
            if then == "the same bundle":
                [_ async for _ in lap.import_events(tmp_path / "x.bundle")]
            elif then == "a later bundle":
                await desk.put("items", {"id": "d"}, {"body": "olive"})
                await carry(desk, lap, tmp_path)
            assert await shown(lap) == [("c", "Jam", "plum")]
            await carry(lap, desk, tmp_path)
            await carry(desk, lap, tmp_path)
            await lap.wait(timeout_s=0)
            assert await shown(lap) == await shown(desk)
