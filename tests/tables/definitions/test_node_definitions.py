"""Tables reach other nodes over connections and in bundles (protocol §21)."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.nodes import COLUMNS, KEY, PATIENCE_S, TABLE, add_notes, loopback, note, until
from support.verbs import done

from meshnode import Node
from meshnode.mesh.pairing.invite_join import join

pytestmark = pytest.mark.slow


@asynccontextmanager
async def joined(inviter: Node, home: Path, via: Node | None = None, **settings: Any) -> AsyncIterator[Node]:
    await join(home, (await inviter.invite()).invite, name=home.name)
    config = loopback((await (via or inviter).status()).port or 0, name=home.name)
    async with Node(home, config=replace(config, **settings)) as node:
        yield node


@pytest.fixture
async def a(tmp_path: Path) -> AsyncIterator[Node]:
    async with Node(tmp_path / "a", config=loopback(name="a")) as node:
        await add_notes(node)
        await node.import_rows(TABLE, [note(1, "Milk")])
        yield node


def sql(home: Path, statement: str) -> list[Any]:
    with closing(sqlite3.connect(home / "meshnode.db", isolation_level=None, timeout=PATIENCE_S)) as db:
        return db.execute(statement).fetchall()


async def names(node: Node) -> list[str]:
    return [each.table for each in await node.tables()]


async def test_a_device_that_joins_has_the_table_once_wait_returns(a: Node, tmp_path: Path) -> None:
    async with joined(a, tmp_path / "b") as b:
        await b.wait_synced(timeout_s=PATIENCE_S)
        assert await b.query("SELECT title FROM notes") == [{"title": "Milk"}]
        await b.add_table(TABLE, KEY, COLUMNS)
        await b.add_table("app.empty", KEY, {})
        await b.wait_synced(timeout_s=PATIENCE_S)
        assert await names(a) == ["app.empty", TABLE]
        assert [each.kind for each in await a.notices()] == ["joined"]


async def test_a_column_added_in_sql_reaches_the_other_device(a: Node, tmp_path: Path) -> None:
    async with joined(a, tmp_path / "b") as b:
        await b.wait_synced(timeout_s=PATIENCE_S)
        sql(a.home.path, "ALTER TABLE notes ADD COLUMN due TEXT")
        await a.wait_synced(timeout_s=PATIENCE_S)
        assert await b.query("SELECT due FROM notes") == [{"due": None}]


async def test_the_setting_turns_creation_off_but_not_relaying(a: Node, tmp_path: Path) -> None:
    async with joined(a, tmp_path / "b", auto_create_tables=False) as b, joined(a, tmp_path / "c", via=b) as c:
        await until(c, lambda: has_notes(c))
        assert await names(b) == []
        await b.set_config({"auto_create_tables": True})
        await b.until("SELECT 1 FROM sqlite_master WHERE name = 'notes'", timeout_s=PATIENCE_S)


async def has_notes(node: Node) -> bool:
    return await names(node) == [TABLE]


async def test_a_private_table_stays_unknown_until_it_is_shared(a: Node, tmp_path: Path) -> None:
    await a.add_table("diary", KEY, {}, table_class="private")
    async with joined(a, tmp_path / "b") as b:
        await a.wait_synced(timeout_s=PATIENCE_S)
        assert sql(b.home.path, "SELECT DISTINCT name FROM meshnode_schema_records WHERE name NOT NULL") == [(TABLE,)]
        await a.classify("diary", "shared")
        await b.until("SELECT 1 FROM sqlite_master WHERE name = 'diary'", timeout_s=PATIENCE_S)


@pytest.fixture
async def stopped(a: Node, tmp_path: Path) -> tuple[Path, Path]:
    """Return two paired homes that have never connected. The first has a table from before definitions."""
    await join(tmp_path / "b", (await a.invite()).invite, name="b")
    await a.close()
    sql(a.home.path, "DELETE FROM meshnode_schema_records")
    return a.home.path, tmp_path / "b"


def test_a_bundle_brings_the_table_to_a_stopped_node(stopped: tuple[Path, Path], tmp_path: Path) -> None:
    a, b = stopped
    done(a, "table", "add", "diary", "--key", "id:TEXT", "--class", "private")
    done(a, "export-events", str(tmp_path / "bundle"), "--for", "b")
    done(b, "import-events", str(tmp_path / "bundle"))
    assert sql(b, "SELECT title FROM notes") == [("Milk",)]
    assert b"diary" not in (tmp_path / "bundle").read_bytes()
    done(b, "check")


async def test_a_rebuild_drops_only_the_damaged_definition(a: Node) -> None:
    await a.add_table("other", KEY, {})
    await a.close()
    home = a.home.path
    intact = sql(home, "SELECT record FROM meshnode_schema_records WHERE name IS NOT 'notes'")
    sql(home, "UPDATE meshnode_schema_records SET record = x'00' WHERE name = 'notes'")
    async with Node(home, config=loopback()) as node:
        await node.import_rows(TABLE, [note(2)])
        assert (await node.check()).differences
    intact += sql(home, "SELECT record FROM meshnode_schema_records WHERE name = 'pauses'")  # signed with that write
    await asyncio.to_thread(done, home, "check", "--repair")
    assert sql(home, "SELECT record FROM meshnode_schema_records") == intact
    async with Node(home, config=loopback()) as node:
        assert not (await node.check()).differences
    names = sql(home, "SELECT name FROM meshnode_schema_records ORDER BY 1")
    assert names == [(None,), (TABLE,), ("other",), ("pauses",)]
