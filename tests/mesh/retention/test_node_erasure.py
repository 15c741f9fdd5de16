"""A node finishes a due erasure at its next start, or once readers have gone."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.nodes import TABLE, add_notes, loopback, note, until

from meshnode import Node
from meshnode.errors import BusyError, StoreError
from meshnode.home.directory import Home
from meshnode.mesh.retention.erasure import ERASURE_DUE
from meshnode.node.local import LocalNode, open_local

KEY = {"id": "n000001"}


async def filled(node: Node) -> None:
    await add_notes(node)
    await node.import_rows(TABLE, [note(number) for number in range(30)])
    await node.put(TABLE, KEY, {"title": "SECRET " * 1000})


def found(home: Home) -> list[str]:
    """Return the database files that contain the text."""
    files = [each for each in home.path.iterdir() if each.name.startswith(home.database_path.name)]
    assert home.database_path in files
    return [each.name for each in files if b"SECRET" in each.read_bytes()]


async def told(node: LocalNode) -> bool:
    return ERASURE_DUE in {notice.kind for notice in (await node.status()).notices}


def no_disk(point: str) -> None:
    if point == "VACUUM":
        raise sqlite3.OperationalError("database or disk is full")


async def left_due(home: Path) -> Home:
    """Create a stopped home with a forgotten row whose erasure is still pending."""
    async with Node(home, config=loopback()) as node:
        await filled(node)
        database = node.storage.engine.context.db
        database._connection.execute("PRAGMA secure_delete = OFF")
        database._fault = no_disk
        with pytest.raises(StoreError, match="disk is full"):
            await node.forget(TABLE, KEY)
        assert await told(node)
        assert found(node.home)
        return node.home


async def test_the_next_start_finishes_the_erasure(tmp_path: Path) -> None:
    home = await left_due(tmp_path / "n")
    assert found(home)
    async with Node(home.path, config=loopback()) as node:

        async def erased() -> bool:
            return not found(home) and not await told(node)

        await until(node, erased)
        assert len(await node.rows(TABLE)) == 29


async def test_an_offline_write_command_finishes_the_erasure(tmp_path: Path) -> None:
    home = await left_due(tmp_path / "n")
    async with open_local(home, writing=True) as local:
        assert not await told(local)
        assert not found(home)


async def test_a_running_node_finishes_the_erasure_after_readers_close(tmp_path: Path) -> None:
    async with Node(tmp_path / "n", config=loopback()) as node:
        await filled(node)
        node.storage.engine.context.db._connection.execute("PRAGMA busy_timeout = 50")
        with closing(sqlite3.connect(node.home.database_path, isolation_level=None)) as reader:
            reader.execute("BEGIN")
            reader.execute(f"SELECT count(*) FROM {TABLE}").fetchone()
            with pytest.raises(BusyError):
                await node.forget(TABLE, KEY)
            assert await told(node)
            assert found(node.home)
            await node.put(TABLE, {"id": "meanwhile"}, {"title": "goes on"})

        async def erased() -> bool:
            return not found(node.home) and not await told(node)

        await until(node, erased)
        assert await node.get(TABLE, KEY) is None
        assert (await node.get(TABLE, {"id": "meanwhile"})) is not None
