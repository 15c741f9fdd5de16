"""`node.transaction()` writes several rows and tables atomically."""

import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.attached import attached, serving_node

from meshnode import Where
from meshnode.errors import NotFoundError, UsageError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.node.local import LocalNode, open_local
from meshnode.runtime.bootstrap import create_mesh
from meshnode.tables.typed.transaction import Transaction


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    home = Home(tmp_path / "n", Config())
    home.prepare()
    await create_mesh(home, name="desk")
    async with open_local(Home.load(home.path), writing=True) as node:
        await node.add_table("a", {"id": "TEXT"}, {"n": "INTEGER"})
        await node.add_table("s.b", {"id": "TEXT"}, {"n": "INTEGER"})
        yield node


async def events(node: LocalNode) -> int:
    return (await node.status()).events


async def test_rows_of_several_tables_are_written_together(node: LocalNode) -> None:
    await node.put("a", {"id": "old"}, {"n": 0})
    async with node.transaction() as rows:
        rows.put("a", {"id": "x"}, {"n": 1})
        rows.put("s.b", {"id": "y"}, {"n": 2})
        rows.remove("a", {"id": "old"})
        rows.put("a", {"id": "x"}, {"n": 3})
        assert await events(node) == 1
        with pytest.raises(UsageError, match="when the block ends"):
            _ = rows.receipt
    assert (rows.receipt.table, rows.receipt.events, len(rows.receipt.event_ids)) == ("a, s.b", 4, 4)
    assert [row.flat() for row in await node.rows("a")] == [{"id": "x", "n": 3}]
    assert [row.flat() for row in await node.rows("s.b")] == [{"id": "y", "n": 2}]


async def write(node: LocalNode, *asked: tuple[str, str, dict[str, Any] | None]) -> Transaction:
    async with node.transaction() as rows:
        for table, name, columns in asked:
            if columns is None:
                rows.remove(table, {"id": name})
            else:
                rows.put(table, {"id": name}, columns)
    return rows


async def test_an_error_in_the_block_writes_nothing(node: LocalNode) -> None:
    transactions = []

    async def block() -> None:
        async with node.transaction() as rows:
            transactions.append(rows)
            rows.put("a", {"id": "x"}, {"n": 1})
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await block()
    assert await events(node) == 0
    with pytest.raises(UsageError, match="nothing was written: an error ended it"):
        _ = transactions[0].receipt
    with pytest.raises(UsageError, match="has ended"):
        transactions[0].put("a", {"id": "x"}, {"n": 1})


async def test_an_invalid_write_aborts_the_transaction(node: LocalNode) -> None:
    with pytest.raises(NotFoundError):
        await write(node, ("a", "x", {"n": 1}), ("s.b", "none", None))
    with pytest.raises(UsageError, match="no column"):
        await write(node, ("s.b", "y", {"n": 1}), ("a", "x", {"unknown": 1}))
    with pytest.raises(UsageError, match="invalid table name"):
        await write(node, ("s.b", "y", {"n": 1}), ("a.b.c", "x", {}))
    assert await events(node) == 0


async def test_a_constraint_violation_aborts_the_transaction(node: LocalNode) -> None:
    with closing(sqlite3.connect(node.storage.file.path, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE c (id TEXT PRIMARY KEY, n NOT NULL)")
    await node.add_table("c", {}, {})
    with pytest.raises(UsageError, match="does not allow"):
        await write(node, ("a", "x", {"n": 1}), ("c", "x", {"n": None}))
    assert (await events(node), await node.rows("a")) == (0, [])


async def test_an_empty_transaction(node: LocalNode) -> None:
    receipt = (await write(node)).receipt
    assert (receipt.table, receipt.events, receipt.event_ids) == ("", 0, [])
    assert await events(node) == 0


async def check_delete_where(node) -> None:
    table = node.table("a")
    await table.upsert(*({"id": str(n), "n": n} for n in range(5)))
    async with node.transaction() as rows:
        rows.delete(table, "0")
        rows.delete_where(table, Where("n < 3"))
        rows.delete_where(table, Where("n < 4"))
        rows.upsert(table, {"id": "1", "n": 1})
        with pytest.raises(UsageError, match="call it before them"):
            rows.delete_where(table, {})
    assert rows.receipt.events == 5

    async def patch_a_deleted_row() -> None:
        async with node.transaction() as rows:
            rows.delete_where(table, {})
            rows.patch(table, "4", n=0)

    with pytest.raises(NotFoundError):
        await patch_a_deleted_row()
    assert [row["n"] async for row in table.rows()] == [1, 4]


async def test_delete_where_combines_with_other_writes(node: LocalNode) -> None:
    await check_delete_where(node)


async def test_delete_where_in_the_transaction_of_an_attached_app(tmp_path: Path) -> None:
    async with serving_node(tmp_path / "home"), attached(tmp_path, tmp_path / "home") as app:
        await app.add_table("a", {"id": "TEXT"}, {"n": "INTEGER"})
        await check_delete_where(app)
