"""Misusing the embedding API raises a MeshError that explains the problem and the fix."""

import asyncio
import math
import sqlite3
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from support.nodes import free_port
from support.seeded import random_bytes

from meshnode import BlockingNode, Node
from meshnode.errors import ClosedError, ConfigError, RowError, StoreError, UsageError
from meshnode.node.open_options import Settings
from meshnode.tables.typed.where import Where


@dataclass
class Note:
    id: str
    n: int = 0


def alone() -> Settings:
    """Return settings that keep all traffic on loopback."""
    return {"listen": "127.0.0.1", "port": free_port(), "mdns_enabled": False}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[BlockingNode]:
    with BlockingNode.open(tmp_path / "n", **alone()) as node:
        node.add_table("t", {"id": "TEXT"}, {"n": "INTEGER"})
        yield node


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "columns", "told"),
    [
        ({"id": "a"}, {"n": datetime(2026, 1, 1)}, "column 'n': a value of type datetime"),  # noqa: DTZ001
        ({"id": "a"}, {"n": math.nan}, "column 'n': NaN cannot be stored"),
        ({"id": "a"}, {"n": math.inf}, "column 'n': infinity"),
        ({"id": "a"}, {"n": object()}, "column 'n': a value of type object"),
        ({"id": "a"}, {"n": [1]}, "column 'n': an array is not a column value: write it as text"),
        ({"id": "a"}, {"n": 2**63}, "column 'n': .* does not fit a signed 64-bit integer"),
        ({"id": "a"}, {"m": 1}, "table 't' has no column 'm'"),
        ({}, {"n": 1}, "table 't': expected exactly the key columns id TEXT"),
    ],
)
def test_an_invalid_value_names_its_column(
    node: BlockingNode, key: dict[str, Any], columns: dict[str, Any], told: str
) -> None:
    with pytest.raises(UsageError, match=told):
        node.put("t", key, columns)


@dataclass
class Measure:
    at: float
    good: bool = True


def test_create_rejects_an_invalid_key_type(node: BlockingNode) -> None:
    for field, kind in (("at", "float"), ("good", "bool")):
        with pytest.raises(RowError, match=f"column '{field}' of table 'm': a {kind} cannot be a key; use str"):
            node.table("m", Measure).create(key=field)
    assert [table.table for table in node.tables()] == ["t"]


def test_arguments_of_the_wrong_type_are_rejected(node: BlockingNode, tmp_path: Path) -> None:
    nothing: Any = None
    with pytest.raises(UsageError, match="invalid table name None"):
        node.put(nothing, {"id": "a"}, {})
    with pytest.raises(UsageError, match="invalid table name None"):
        node.table(nothing)
    with pytest.raises(UsageError, match=r"SQL string, as in Where\(.*, not None"):
        Where(nothing)
    number: Any = "7"
    for changes in (lambda: node.changes(since=number), lambda: node.table("t").changes(since=number)):
        with pytest.raises(UsageError, match="`since` must be"):
            next(changes())
    five: Any = 5
    for given in ({"home": five}, {"home": tmp_path / "m", "database": five}, {"home": tmp_path / "m", "invite": five}):
        with pytest.raises(UsageError, match="not 5"):
            BlockingNode.open(**given, **alone())


CALLS: dict[str, Callable[[Node], Awaitable[object]]] = {
    "status": lambda node: node.status(),
    "config": lambda node: node.config(),
    "doctor": lambda node: node.doctor(),
    "invite": lambda node: node.invite(),
    "nearby": lambda node: node.nearby_open(),
    "online": lambda node: node.set_online(False),
    "query": lambda node: node.query("SELECT 1"),
    "until": lambda node: node.until("SELECT 1"),
    "seq": lambda node: node.seq(),
    "metrics": lambda node: node.metrics(),
    "check": lambda node: node.check(),
    "count": lambda node: node.table("t").count(),
    "put": lambda node: node.put("t", {"id": "a"}, {}),
}


async def test_use_before_open_after_close_or_from_another_loop_raises(tmp_path: Path) -> None:
    node = Node.open(tmp_path / "n", **alone())
    told: dict[str, dict[str, str]] = {"before": {}, "elsewhere": {}, "after": {}}

    async def ask_all(when: str) -> None:
        for name, call in CALLS.items():
            with pytest.raises(UsageError) as raised:
                await call(node)
            told[when][name] = str(raised.value)

    await ask_all("before")
    async with node:
        await node.add_table("t", {"id": "TEXT"}, {})
        other = threading.Thread(target=lambda: asyncio.run(ask_all("elsewhere")))
        other.start()
        await asyncio.to_thread(other.join)
        assert (await node.status()).online
    await ask_all("after")
    assert set(told["before"].values()) == {"enter the node first: `async with Node.open(…) as node:`"}
    assert {text[:42] for text in told["elsewhere"].values()} == {"this node belongs to another event loop: c"}
    del told["after"]["until"]  # `until` would wait for a change that never comes
    assert set(told["after"].values()) == {"this node is closed; open it again to use it"}
    assert {len(each) for each in told.values()} == {len(CALLS), len(CALLS) - 1}


def test_a_closed_blocking_node_raises_instead_of_returning_nothing(tmp_path: Path) -> None:
    with BlockingNode.open(tmp_path / "n", **alone()) as node:
        notes = node.table("notes", Note).create(key="id")
        notes.upsert(*[Note(f"{number:04}") for number in range(1000)])
        rows = notes.rows()
        next(rows)
        waiting = node.changes()
    for ask in (notes.rows, notes.changes, node.changes, lambda: node.live("SELECT 1"), node.__enter__):
        with pytest.raises(ClosedError, match="this node was closed"):
            ask()
    with pytest.raises(ClosedError, match="this node was closed"):
        list(rows)  # closed partway through iteration
    assert list(waiting) == []  # subscriptions end when the node closes


async def refused(error: type[Exception], told: str, home: Path, **given: Any) -> None:
    with pytest.raises(error, match=told):
        async with Node.open(home, **given, **alone()):
            pass


async def test_an_unusable_database_is_rejected_before_the_home_is_created(tmp_path: Path) -> None:
    text, noise, home = tmp_path / "text.db", tmp_path / "noise.db", tmp_path / "n"
    text.write_text("no database " * 1000)
    noise.write_bytes(random_bytes(8192))  # looks like an encrypted database
    for each in (text, noise):
        await refused(StoreError, "not a SQLite database.*`database`", home, database=each)
    await refused(StoreError, "folder .*absent.* does not exist", home, database=tmp_path / "absent" / "app.db")
    await refused(StoreError, "not a regular file", home, database=tmp_path)
    assert not (home / "config.toml").exists()
    async with Node.open(home, database=tmp_path / "app.db", **alone()):
        await refused(StoreError, "belongs to a node: open that node", tmp_path / "m", database=tmp_path / "app.db")


async def test_a_home_that_is_not_a_folder_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "app.db"
    file.touch()
    await refused(ConfigError, "app.db is not a folder", file)
    await refused(ConfigError, "is not a folder", file / "below")


async def test_a_newer_database_format_is_rejected(tmp_path: Path) -> None:
    async with Node.open(tmp_path / "n", **alone()):
        pass
    with closing(sqlite3.connect(tmp_path / "n" / "meshnode.db")) as connection:
        connection.execute("UPDATE meshnode_meta SET value = 999 WHERE name = 'format'")
        connection.commit()
    await refused(StoreError, "written by a newer meshnode .*: upgrade meshnode", tmp_path / "n")
