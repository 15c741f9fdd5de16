"""Bundles of a node that has adopted an application's file."""

import pytest
from support.cookbook import column, execute, kitchen

pytestmark = pytest.mark.slow


async def test_a_bundle_has_the_write_that_was_committed_just_before_it(tmp_path):
    async with kitchen(tmp_path) as k:
        await k.mesh.partition()
        for number in range(5):
            execute(k.paths[0], f"INSERT INTO tags VALUES (NULL, 'tag {number}', 'green')")
            [_ async for _ in k.desk.export_events(tmp_path / "one-way.bundle", force=True)]
            [_ async for _ in k.lap.import_events(tmp_path / "one-way.bundle")]
            await k.lap.run_query("SELECT 1")  # checks the rows out
            assert f"tag {number}" in column(k.paths[1], "SELECT name FROM tags")
