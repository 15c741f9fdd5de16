"""Compaction and eviction shrink the files and change nothing else."""

import random
import shutil
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest
from support.nodes import TABLE, add_notes, loopback, take

from meshnode import Node
from meshnode.home.directory import Home
from meshnode.mesh.retention import maintenance
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow

KEY = {"id": "r"}
WRITES = 40
VALUE_BYTES = 50_000


def title(number):
    """Return a value that resembles no other, so that it is not stored as a delta."""
    return random.Random(number).randbytes(VALUE_BYTES // 2).hex()


async def overwrite(node):
    await add_notes(node)
    for number in range(WRITES):
        await node.put(TABLE, KEY, {"title": title(number)})


def size(node):
    return maintenance.size_on_disk(node.home.database_path)


def is_small(node):
    """The log and the change feed each held every value."""
    return size(node) < WRITES * VALUE_BYTES / 2


@pytest.fixture
async def node(tmp_path):
    async with Node(tmp_path / "n", config=loopback()) as node:
        await overwrite(node)
        yield node


@pytest.fixture
def application(node):
    with closing(sqlite3.connect(node.home.database_path, isolation_level=None)) as connection:
        yield connection


@pytest.mark.parametrize("encrypt", [False, True])
@pytest.mark.parametrize("command", ["compact", "evict"])
async def test_the_files_shrink(tmp_path, command, encrypt):
    async with Node(Home(tmp_path / "n", encrypt=encrypt), config=loopback()) as node:
        await overwrite(node)
        digest = await node.digest()
        report = await (node.compact() if command == "compact" else node.evict(TABLE, before_ms=wall_ms()))
        assert is_small(node)
        assert report.freed_bytes > report.bytes
        assert report.warnings == []
        assert await node.digest() == digest
        assert (await node.check()).differences == []


async def test_subscribers_resume_or_get_the_current_rows(node):
    await node.compact()
    assert [each.seq for each in await take(node.changes(since=WRITES - 2), 2)] == [WRITES - 1, WRITES]
    (current,) = await take(node.changes(since=0), 1)
    assert current.columns["title"] == title(WRITES - 1)


async def test_an_eviction_that_drops_nothing_keeps_the_change_feed(node):
    await node.evict(TABLE, before_ms=1)
    assert (await take(node.changes(since=0), 1))[0].seq == 1


async def test_a_removal_without_a_tombstone_stays_in_the_change_feed(node):
    await node.put(TABLE, {"id": "secret"}, {"title": "x"})
    await node.forget(TABLE, {"id": "secret"})
    await overwrite(node)
    await node.compact()
    assert (await take(node.changes(since=WRITES + 1), 1))[0].op == "forget"


@pytest.mark.parametrize("command", ["compact", "forget"])
async def test_application_rowids_and_schema_survive(node, application, command):
    tables = {'"no ""key"""': "(v)", "text_key": "(v TEXT PRIMARY KEY)", "indexed_only": "(v UNIQUE)"}
    for name, columns in tables.items():
        application.execute(f"CREATE TABLE {name} {columns}")
        application.execute(f"INSERT INTO {name} (rowid, v) VALUES (7, 'x'), (90, 'y')")
    schema = set(application.execute("SELECT name, sql FROM sqlite_master"))
    await (node.compact() if command == "compact" else node.forget(TABLE, KEY))
    assert is_small(node)
    for name in tables:
        assert application.execute(f"SELECT rowid FROM {name} ORDER BY v").fetchall() == [(7,), (90,)]
    assert set(application.execute("SELECT name, sql FROM sqlite_master")) == schema


async def test_a_nearly_full_disk_gives_a_warning_and_a_second_run_shrinks(node, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1000))
        assert "free disk space" in (await node.compact()).warnings[0]
    assert not is_small(node)
    assert (await node.compact()).events == 0
    assert is_small(node)


async def test_a_long_reader_gives_a_warning(node, application, monkeypatch):
    monkeypatch.setattr(maintenance, "READER_WAIT_MS", 0)
    application.execute("BEGIN")
    application.execute(f"SELECT count(*) FROM {TABLE}").fetchall()
    assert "transaction open" in (await node.compact()).warnings[0]


async def test_a_failed_rewrite_gives_a_warning_and_leaves_no_index(node, application):
    application.create_collation("custom", lambda left, right: 0)
    application.executescript("CREATE TABLE plain (v); CREATE TABLE sorted (v TEXT COLLATE custom UNIQUE)")
    assert "custom" in (await node.compact()).warnings[0]
    assert application.execute("SELECT name FROM sqlite_master WHERE tbl_name = 'plain'").fetchall() == [("plain",)]
    await node.put(TABLE, KEY, {"title": "still writable"})
