"""An attached app sees an adopted table with integer ids without its tokens."""

import pytest
from support.attached import attached, serving_node
from support.cookbook import execute
from support.nodes import PATIENCE_S

SCHEMA = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, parent_id INTEGER REFERENCES t)"


@pytest.fixture
async def node(tmp_path):
    execute(tmp_path / "app.db", SCHEMA, "INSERT INTO t VALUES (1, 'a', NULL), (2, 'b', 1)")
    async with serving_node(tmp_path / "desk") as node:
        await node.adopt_file(tmp_path / "app.db", whole=False)
        yield node


async def test_an_app_reads_and_writes_an_adopted_table(node, tmp_path):
    async with attached(tmp_path, node.home.path, "main") as app:
        assert await app.query("SELECT * FROM t WHERE id = 2") == [{"id": 2, "name": "b", "parent_id": 1}]
        await app.table("t").patch(1, name="edited")
        await app.table("t").delete(2)
        await app.table("t").upsert({"id": 3, "name": "new"})
        assert await app.query("SELECT name FROM t ORDER BY id") == [{"name": "edited"}, {"name": "new"}]
        assert [row.columns["name"] for row in await node.rows("t")] == ["edited", "new"]
        execute(tmp_path / "app.db", "UPDATE t SET name = 'file' WHERE id = 1")
        assert await app.until("SELECT id FROM t WHERE name = 'file'", timeout_s=PATIENCE_S) == [{"id": 1}]


async def test_a_deleted_row_does_not_hide_a_live_one_with_its_id(node, tmp_path):
    await node.table("t").delete(2)
    await node.put("t", {"id": 2}, {"name": "new"})
    assert await node.query("SELECT count(*) AS n FROM meshnode_rows") == [{"n": 3}]
    async with attached(tmp_path, node.home.path, "main") as app:
        assert await app.query("SELECT name FROM t ORDER BY id") == [{"name": "a"}, {"name": "new"}]
