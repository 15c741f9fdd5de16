"""Migrations and empty files, between running nodes."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support.nodes import PATIENCE_S, free_port, linked, loopback, until
from support.verbs import call, done

from meshnode import Node, join
from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

SHOP = "CREATE TABLE t (id INTEGER PRIMARY KEY, price);"
ROWS = "INSERT INTO t VALUES (1, 5), (2, 6);"
CENTS = "BEGIN IMMEDIATE; UPDATE t SET price = price * 100; PRAGMA user_version = 1; COMMIT"


def do(path, script):
    with closing(sqlite3.connect(path, timeout=PATIENCE_S, isolation_level=None)) as db:
        db.executescript(script)


def query(path, sql):
    with closing(sqlite3.connect(path, timeout=PATIENCE_S)) as db:
        return db.execute(sql).fetchall()


async def synced(*nodes):
    for node in (*nodes, *nodes):
        assert (await node.wait(timeout_s=PATIENCE_S)).complete


@asynccontextmanager
async def pair(folder, first, second, *, second_can_sync=True):
    """Yield two linked nodes and their adopted files, which these scripts have made."""
    port, files = free_port(), (folder / "a.db", folder / "b.db")
    async with Node(folder / "a", config=loopback(port=port, name="desk")) as a:
        await join(folder / "b", (await a.invite()).invite, name="laptop")
        async with Node(folder / "b", config=loopback(port, name="laptop")) as b:
            await linked(b, a)
            for node, file, script in zip((a, b), files, (first, second), strict=True):
                do(file, script)
                await node.adopt_file(file, whole=False)
                if node is a or second_can_sync:
                    await synced(a)
            yield a, b, *files


async def test_a_version_difference_is_named_and_an_old_edit_can_be_chosen(tmp_path):
    async with pair(tmp_path, SHOP + ROWS, SHOP) as (a, b, desk, laptop):
        await synced(b)
        do(desk, CENTS)
        await synced(a, b)
        assert "desk has version 1 and this file has 0" in (await b.wait(timeout_s=PATIENCE_S)).versions[0]
        assert (await b.check()).differences == []
        do(laptop, "UPDATE t SET price = 7 WHERE id = 1")
        await synced(b, a)
        (conflict,) = [each for each in await a.conflicts() if each.detail]
        assert (conflict.ours.value, conflict.theirs.value, conflict.shown) == (500, 7, "ours")
        await a.resolve_conflict(conflict.id, prefer="laptop")
        assert query(desk, "SELECT price FROM t ORDER BY id") == [(7,), (600,)]


async def test_an_empty_file_gets_the_tables_with_their_constraints_and_later_ones_too(tmp_path):
    schema = """
        CREATE TABLE "a ""b"" c" (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, note DEFAULT 'it''s); DROP');
        CREATE TABLE child (id TEXT PRIMARY KEY, parent REFERENCES "a ""b"" c" ON DELETE CASCADE, size DEFAULT -1.5);
        INSERT INTO "a ""b"" c" (name) VALUES ('007'); INSERT INTO child (id, parent) VALUES ('x', 1);
    """
    async with pair(tmp_path, schema, "VACUUM") as (a, b, desk, laptop):
        await synced(b)
        do(laptop, """INSERT INTO "a ""b"" c" (name) VALUES ('second')""")
        with pytest.raises(sqlite3.IntegrityError, match="UNIQUE"):
            do(laptop, """INSERT INTO "a ""b"" c" (name) VALUES ('007')""")
        do(desk, "CREATE TABLE later (id TEXT PRIMARY KEY); INSERT INTO later VALUES ('y')")
        await synced(a, b)
        for sql in ('SELECT * FROM "a ""b"" c"', "SELECT * FROM child", "SELECT * FROM later"):
            assert query(laptop, sql) == query(desk, sql) != []
        assert query(laptop, "SELECT on_delete FROM pragma_foreign_key_list('child')") == [("CASCADE",)]
        assert (await a.status()).mismatches == []


async def test_an_empty_file_waits_for_its_application_if_the_others_have_a_version(tmp_path):
    version = "PRAGMA user_version = 3;"
    async with pair(tmp_path, SHOP + ROWS + version, "VACUUM", second_can_sync=False) as (a, b, _, laptop):

        async def desk_knows():
            return "is paused on laptop" in str((await a.wait(timeout_s=0)).behind)

        await until(a, desk_knows)
        assert "run the application once" in (await b.wait(timeout_s=0.5)).reason
        do(laptop, SHOP + version)
        await synced(b, a)
        assert query(laptop, "SELECT * FROM t") == [(1, 5), (2, 6)]


async def test_another_devices_new_table_is_not_created_in_the_applications_file(tmp_path):
    async with pair(tmp_path, SHOP, SHOP) as (a, b, desk, laptop):
        later = "CREATE TABLE later (id INTEGER PRIMARY KEY, name);"
        do(desk, later + "INSERT INTO later (name) VALUES ('x')")
        await synced(a, b)
        do(laptop, later)
        await synced(b)
        assert query(laptop, "SELECT name FROM later") == [("x",)]


async def test_the_answers_about_migrations_are_flags_of_adopt(tmp_path):
    home, file = tmp_path / "home", tmp_path / "app.db"
    do(
        file,
        SHOP + "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200) INSERT INTO t SELECT i, i FROM n",
    )
    async with Node(home, config=loopback()) as node:
        with pytest.raises(UsageError, match="delete or restore"):
            await node.adopt_file(file, missing="keep")
        await node.adopt_file(file, whole=False)
    do(file, "DROP TABLE t;" + SHOP)
    assert "--missing restore" in (await asyncio.to_thread(done, home, "adopt", str(file), "--output", "json")).out
    flags = ("--missing", "restore", "--no-version-check", "--output", "json")
    assert "can apply twice" in (await asyncio.to_thread(done, home, "adopt", str(file), *flags)).out
    assert query(file, "SELECT count(*) FROM t") == [(200,)]
    assert "both columns" in (await asyncio.to_thread(call, home, "adopt", str(file), "--rename", "t.price=id")).err


async def test_a_put_to_a_dropped_column_warns(tmp_path):
    home, file = tmp_path / "home", tmp_path / "shop.db"
    do(file, f"{SHOP} {ROWS} ALTER TABLE t ADD name")
    async with Node(home, config=loopback()) as node:
        await node.adopt_file(file, whole=False)
        do(file, "BEGIN IMMEDIATE; ALTER TABLE t DROP price; PRAGMA user_version = 1; COMMIT")
        (warning,) = (await node.put("t", {"id": 1}, {"price": 7, "name": "a"})).warnings
        assert "no longer has column 'price' of table 't'" in warning
        assert (await node.put("t", {"id": 1}, {"price": 8}, base={"price": 7})).warnings == [warning]
        assert (await node.put("t", {"id": 2}, {"name": "b"})).warnings == []
    assert query(file, "SELECT name FROM t") == [("a",), ("b",)]
    assert warning in (await asyncio.to_thread(done, home, "put", "t", "id=1", "price=9")).err


@pytest.mark.parametrize(("old", "new"), [("id", "name"), ("name", "id"), ("name", "code")])
async def test_a_table_syncs_again_once_both_files_have_its_new_primary_key(old, new, tmp_path):
    create = "CREATE TABLE {} (id INTEGER, name TEXT, code TEXT, age, PRIMARY KEY ({}));".format
    rebuild = (
        f"BEGIN IMMEDIATE; {create('u', new)} INSERT INTO u SELECT * FROM t; DROP TABLE t; ALTER TABLE u RENAME TO t;"
    )
    rows = "INSERT INTO t VALUES (1, 'Rex', 'r', 3);"
    async with pair(tmp_path, create("t", old) + rows, create("t", old)) as (a, b, desk, laptop):
        await synced(b)
        do(desk, f"{rebuild} INSERT INTO t VALUES (2, 'Cleo', 'c', 4); COMMIT")
        do(laptop, "INSERT INTO t VALUES (3, 'Fido', 'f', 5)")
        for node in (a, b, a):
            await node.wait(timeout_s=0.3)  # the table may be reported as not syncing
        do(laptop, f"{rebuild} COMMIT")
        await synced(b, a)
        for node, file in ((a, desk), (b, laptop)):
            assert query(file, "SELECT name FROM t ORDER BY id") == [("Rex",), ("Cleo",), ("Fido",)]
            assert not any("--own-numbers" in each.sample for each in await node.notices())
