"""Live queries, indexes and transactions for a program that has only the control API."""

import asyncio
from contextlib import aclosing

import pytest
from support.separate import separate

from meshnode import NotFoundError, UsageError
from meshnode.api.views.apps import RowWrite
from meshnode.control.client import ControlClient


@pytest.fixture
async def client(tmp_path):
    async with separate(tmp_path / "home", control=True) as node:
        for table in "notes", "drafts":
            await node.add_table(table, {"id": "TEXT"}, {"title": "TEXT"})
        yield await ControlClient.connect(node.home)


async def test_a_live_query_shows_a_transaction_over_two_tables_at_once(client):
    sql = "SELECT (SELECT count(*) FROM notes) AS notes, (SELECT count(*) FROM drafts) AS drafts"
    async with aclosing(client.follow_query(sql)) as results, asyncio.timeout(30):
        assert (await anext(results)).rows == [{"notes": 0, "drafts": 0}]
        writes = [RowWrite(table=table, intent="put", key={"id": "a"}) for table in ("notes", "drafts")]
        await client.write_schema("main", writes)
        assert (await anext(results)).rows == [{"notes": 1, "drafts": 1}]
    with pytest.raises(UsageError, match="SELECT"):
        await anext(client.follow_query("DELETE FROM notes"))


async def test_indexes_are_declared_and_checked(client):
    await client.put("notes", {"id": "a"}, {"title": "Rye bread"})
    await client.set_indexes("notes", indexes=[["title"]], search=["title"])
    indexes = "SELECT name FROM sqlite_master WHERE name GLOB 'meshnode_index_*' AND tbl_name = 'notes'"
    assert len((await client.run_query(indexes)).rows) == 1
    await client.set_indexes("notes", indexes=[])
    assert (await client.run_query(indexes)).rows == []
    assert (await client.run_query("SELECT id FROM notes_search('bre*')")).rows == [{"id": "a"}]
    with pytest.raises(UsageError, match="no column 'titel'"):
        await client.set_indexes("notes", indexes=[["titel"]])
    with pytest.raises(NotFoundError):
        await client.set_indexes("missing", indexes=[["title"]])
