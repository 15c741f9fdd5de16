"""An SQL write to a table that the node stores is refused, because it would never be sent."""

import sqlite3
from contextlib import closing

import pytest
from support.attached import Item, attached, serving_node
from support.command import meshnode
from support.damage import execute

from meshnode import BlockingNode, Home, Node, open_database, restore
from meshnode.store.tables import write_guards

pytestmark = pytest.mark.slow

LOCAL = {"listen": "127.0.0.1", "mdns_enabled": False, "freeze": False}
WRITES = (
    "INSERT INTO notes VALUES ('gas', '80')",
    "INSERT OR IGNORE INTO notes VALUES ('gas', '80')",
    "REPLACE INTO notes VALUES ('rent', '950')",
    "UPDATE notes SET v = '950'",
    "DELETE FROM notes",
)


def fill(node):
    node.add_table("notes", {"id": "TEXT"}, {"v": "TEXT"})
    node.put("notes", {"id": "rent"}, {"v": "900"})


def check_refused(home):
    with closing(open_database(home)) as db:
        for statement in WRITES:
            with pytest.raises(db.IntegrityError, match="would not sync"):
                db.execute(statement)
        assert [tuple(row) for row in db.execute("SELECT id, v FROM notes")] == [("rent", "900")]


@pytest.mark.parametrize("in_own_file", [False, True])
def test_writes_are_refused_while_the_node_runs_and_afterwards(tmp_path, in_own_file):
    home = tmp_path / "home"
    with BlockingNode.open(home, database=tmp_path / "app.db" if in_own_file else None, **LOCAL) as node:
        fill(node)
        check_refused(home)
    check_refused(home)
    execute(node.home.database_path, "CREATE TABLE own (n); INSERT INTO own VALUES (1); VACUUM")


@pytest.mark.needs("sqlcipher3")
def test_writes_to_an_encrypted_database_are_refused(tmp_path):
    with BlockingNode.open(Home(tmp_path, encrypt=True), **LOCAL) as node:
        fill(node)
        check_refused(tmp_path)


def test_a_home_from_before_the_guards_gets_them(tmp_path):
    with BlockingNode.open(tmp_path, **LOCAL) as node:
        fill(node)
    with closing(sqlite3.connect(node.home.database_path, isolation_level=None)) as db:
        write_guards.remove_all(db)
    BlockingNode.open(tmp_path, **LOCAL).close()
    check_refused(tmp_path)


def test_the_guards_survive_migrations_and_a_backup(tmp_path):
    home = tmp_path / "home"
    with BlockingNode.open(home, **LOCAL) as node:
        fill(node)
    rebuild = "CREATE TABLE new (id TEXT PRIMARY KEY, v TEXT); INSERT INTO new SELECT * FROM notes"
    execute(node.home.database_path, f"{rebuild}; ALTER TABLE notes RENAME TO old; ALTER TABLE new RENAME TO notes")
    with BlockingNode.open(home, **LOCAL) as node:
        check_refused(home)
        execute(node.home.database_path, "DELETE FROM old; ALTER TABLE notes ADD x; ALTER TABLE notes DROP x")
        node.backup(tmp_path / "backup")
    restore(tmp_path / "backup", tmp_path / "restored")
    check_refused(tmp_path / "restored")


async def test_a_rebuild_restores_the_guards_without_a_complaint(tmp_path):
    async with Node.open(tmp_path, **LOCAL) as node:
        await node.add_table("notes", {"id": "TEXT"}, {"v": "TEXT"})
        await node.put("notes", {"id": "rent"}, {"v": "900"})
    execute(node.home.database_path, "DROP TABLE meshnode_notices")
    repaired = await meshnode("check", "--repair", home=tmp_path)
    assert "rebuilt" in repaired.err
    assert "trigger" not in repaired.err
    check_refused(tmp_path)


def test_a_removed_table_can_be_written_until_it_is_added_again(tmp_path):
    with BlockingNode.open(tmp_path, **LOCAL) as node:
        fill(node)
        node.remove_table("notes")
        execute(node.home.database_path, "INSERT INTO notes VALUES ('gas', '80'); DELETE FROM notes WHERE id = 'gas'")
        node.add_table("notes", {}, {})
        check_refused(tmp_path)


async def test_adopting_the_nodes_database_makes_its_writes_sync(tmp_path):
    async with Node.open(tmp_path / "home", database=tmp_path / "app.db", **LOCAL) as node:
        await node.add_table("notes", {"id": "TEXT"}, {"v": "TEXT"})
        await node.adopt()
        execute(tmp_path / "app.db", "INSERT INTO notes VALUES ('gas', '80')")
        assert await node.table("notes").get("gas") == {"id": "gas", "v": "80"}


async def test_writes_to_an_attached_copy_are_refused(tmp_path):
    async with serving_node(tmp_path / "desk") as node, attached(tmp_path, node.home.path) as app:
        items = await app.table("items", Item).create(key="id")
        await items.upsert(Item("a"))
        with pytest.raises(sqlite3.IntegrityError, match="would not sync"):
            execute(tmp_path / "notes.db", "UPDATE items SET number = 1")
