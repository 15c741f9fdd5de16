"""An application edits a row in its open file, after the node has received another device's cascading delete."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from support.cookbook import ROWS, SCHEMA, column, execute
from support.nodes import until

from meshnode.testing import LocalMesh

BREAD = (
    "SELECT servings || ' ' || ifnull(name, '') FROM recipes r LEFT JOIN ingredients ON recipe_id = r.id WHERE r.id = 1"
)


@pytest.mark.slow
async def test_the_row_comes_back_only_together_with_its_children(tmp_path):
    paths = [tmp_path / "desk.db", tmp_path / "lap.db"]
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        for node, path, rows in zip(mesh, paths, (ROWS, ""), strict=True):
            execute(path, SCHEMA, rows)
            await node.adopt_file(path, whole=False)
            await mesh.wait_synced()

        async def has_delete():
            return await lap.get("ingredients", {"id": 2}) is None

        with closing(sqlite3.connect(paths[1], timeout=30)) as db, db:
            db.execute("BEGIN IMMEDIATE")
            await asyncio.to_thread(execute, paths[0], "DELETE FROM recipes WHERE id = 1")
            await until(lap, has_delete)
            db.execute("UPDATE recipes SET servings = 10 WHERE id = 1")
        await mesh.wait_synced()
        assert [column(path, BREAD) for path in paths] == [[], []]
        (conflict,) = await desk.conflicts()
        await desk.settle_conflicts([conflict.id], choice="keep")
        await mesh.wait_synced()
        assert [column(path, BREAD) for path in paths] == [["10 flour", "10 yeast"]] * 2
