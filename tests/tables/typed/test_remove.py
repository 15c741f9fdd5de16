"""Removing a table from one device, and adding it again."""

from pathlib import Path

import pytest
from support.nodes import TABLE, add_notes
from support.table_mesh import devices, mismatches, run_sql, shows

from meshnode import NotFoundError

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("dropped", [False, True])
async def test_removed_table_blocks_no_peer_and_comes_back_with_its_rows(tmp_path: Path, dropped: bool) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await a.put(TABLE, {"id": "1"}, {"title": "before"})
        await mesh.sync()
        assert (await b.remove_table(TABLE)).warnings == []
        if dropped:
            await run_sql(b, "DROP TABLE notes")
        await a.put(TABLE, {"id": "2"}, {"title": "meanwhile"})
        await mesh.sync()
        assert (await b.tables(), (await b.status()).held, (await b.show_table(TABLE)).removed) == ([], 0, True)
        assert "b has removed it" in (await mismatches(a, "table"))[0].message
        assert "this device has removed it" in (await mismatches(b, "table"))[0].message
        assert (await b.check()).differences == []
        await add_notes(b)
        await shows(b, {"1": {"title": "before"}, "2": {"title": "meanwhile"}})
        await mismatches(a)
        await a.remove_table(TABLE)
        await b.remove_table(TABLE)
        await mesh.sync()
        await mismatches(a)


async def test_unsent_writes_are_reported_and_sent_when_the_table_is_back(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await mesh.sync()
        await b.set_online(False)
        await b.put(TABLE, {"id": "1"}, {"title": "unsent"})
        (warning,) = (await b.remove_table(TABLE)).warnings
        assert warning.startswith("a has not confirmed all changes to table 'notes'")
        await mesh.sync()
        await b.add_table(TABLE, {}, {})
        await shows(a, {"1": {"title": "unsent"}})


@pytest.mark.parametrize("table_class", ["shared", "raw", "private"])
async def test_table_gets_its_class_back(tmp_path: Path, table_class: str) -> None:
    async with devices(tmp_path) as mesh:
        a = await mesh.start("a")
        await a.add_table("t", {"id": "TEXT"}, {}, table_class=table_class)
        await a.remove_table("t")
        with pytest.raises(NotFoundError, match="not registered"):
            await a.remove_table("t")
        with pytest.raises(NotFoundError, match="was removed"):
            await a.classify("t", "private")
        assert (await a.add_table("t", {}, {})).table_class == table_class
        assert not (await a.show_table("t")).removed


async def test_table_can_be_copied_under_a_new_name(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await a.add_table("old", {"id": "TEXT"}, {"title": "TEXT"})
        await a.put("old", {"id": "1"}, {"title": "milk"})
        await mesh.sync()
        for node in (a, b):
            await node.remove_table("old")
        await run_sql(a, "ALTER TABLE old RENAME TO notes")
        await a.add_table(TABLE, {}, {})
        late = await mesh.start("late")
        for node in (a, b, late):
            await shows(node, {"1": {"title": "milk"}})
            await mismatches(node)
            assert [each.table for each in await node.tables()] == [TABLE]
