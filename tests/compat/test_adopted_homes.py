"""Homes whose store is inside the application's file upgrade without loss."""

import asyncio
from contextlib import closing

import pytest
from support.adopted_homes import conflicts, sync
from support.command import run_code
from support.damage import execute, overwrite, pages_of
from support.nodes import free_port
from support.verbs import call, done

from compat.builds import OLDEST_RELEASE, TIMEOUT_S, sql
from compat.generate import APP_ROWS, APP_SCHEMA, OLD_ADOPTIONS
from meshnode import BusyError, Node, backup, open_database, restore
from meshnode.home.directory import Home
from meshnode.node.read_only import open_read_only

pytestmark = pytest.mark.slow

EXPECTED = {
    "items": [("edited", "old", None), ("kept", "old", 0), ("new", "new", 0)],
    "pairs": [(1, "edited", "new")],
    "numbered": [(1, "new"), (3, "new")],
    "notes": [("added",)],
}


def content(path):
    return {table: sql(path, f"SELECT * FROM {table} ORDER BY 1") for table in EXPECTED}


@pytest.fixture
def desk(unpack, tmp_path, request):
    unpack(f"adopted-{getattr(request, 'param', OLDEST_RELEASE)}")
    for name in ("desk", "laptop"):  # other tests may be using those ports now
        execute(tmp_path / name / "app.db", "DELETE FROM meshnode_addresses")
    return tmp_path / "desk"


def assert_upgraded(home, expected=EXPECTED):
    done(home, "table", "class", "notes", "shared")  # opens the home for writing
    assert content(home / "app.db") == content(home / "meshnode.db") == expected
    assert sql(home / "app.db", "SELECT * FROM drafts") == [("local",)]
    own = sql(home / "app.db", "SELECT name FROM sqlite_master WHERE type = 'table' AND name LIKE 'meshnode%'")
    assert (sorted(own), conflicts(home)) == ([("meshnode_notes",), ("meshnode_position",)], [])
    done(home, "check")


@pytest.mark.parametrize("desk", OLD_ADOPTIONS, indirect=True)
def test_unsigned_writes_and_added_tables_survive_the_upgrade(desk):
    assert "not signed yet" in call(desk, "check").out
    assert_upgraded(desk)
    done(desk, "put", "notes", "id=put")
    execute(desk / "app.db", "DELETE FROM numbered WHERE id = 3")
    assert_upgraded(desk, EXPECTED | {"notes": [("added",), ("put",)], "numbered": [(1, "new")]})


async def test_a_read_during_the_move_of_the_store_is_told_to_try_again(desk):
    before = Home.load(desk)
    await asyncio.to_thread(assert_upgraded, desk)
    with pytest.raises(BusyError, match="try again"):
        async with open_read_only(before) as node:
            await node.status()


@pytest.mark.parametrize("scanning", [False, True])
def test_the_unsigned_writes_of_two_devices_arrive(desk, scanning):
    laptop = desk.with_name("laptop")
    ours, theirs = desk / "app.db", laptop / "app.db"
    if scanning:  # the release was killed before it had compared this row
        execute(ours, "INSERT INTO items VALUES ('found', '', 0); DELETE FROM meshnode_captured WHERE k0 = 'found'")
        execute(ours, "UPDATE meshnode_adopted SET looked = x''")
    execute(theirs, "UPDATE items SET label = 'theirs'; DELETE FROM items WHERE id = 'deleted'")
    sync(desk, laptop)
    items = [("edited", "theirs", None), *[("found", "", 0)] * scanning, ("kept", "theirs", 0), ("new", "new", 0)]
    assert content(ours) == content(theirs) == EXPECTED | {"items": items}


KILLED = """
import asyncio, os, pkgutil, sys
from meshnode import Home
from meshnode.node.local import open_local
owner, name = sys.argv[2].rsplit(".", 1)
owner = pkgutil.resolve_name(owner)
step = getattr(owner, name)
setattr(owner, name, lambda *arguments, **options: (step(*arguments, **options), os._exit(9)))
asyncio.run(open_local(Home(sys.argv[1]), writing=True).__aenter__())
"""


@pytest.mark.parametrize(
    "step",
    [
        "app_files.adoption.adopting.store_move.create_private",
        "store.sqlite.migrations.migrate",
        "app_files.adoption.adopting.store_move._record_file",
        "app_files.adoption.adopting.store_move._build_store",
        "home.directory.Home.change_setting",
        "app_files.adoption.adopting.store_move.remove_old_store",
        "app_files.adoption.rounds.preparation.Preparation._install",
        "app_files.adoption.rounds.reading.FileReader._match",
        "app_files.adoption.rounds.reading.FileReader.capture",
    ],
)
def test_a_kill_after_any_step_of_the_move_loses_nothing(desk, step):
    assert asyncio.run(run_code(KILLED, str(desk), f"meshnode.{step}")).code == 9
    execute(desk / "app.db", "UPDATE numbered SET label = 'old' WHERE id = 1; DELETE FROM numbered WHERE id = 3")
    assert_upgraded(desk, EXPECTED | {"numbered": [(1, "old")]})


def test_an_unsigned_update_is_signed_if_the_rows_events_have_left_the_log(desk):
    execute(desk / "app.db", "DELETE FROM meshnode_log")
    done(desk, "put", "notes", "id=added")
    signed = done(desk, "events", "--table", "pairs", "--output", "json").json
    assert (len(signed), content(desk / "meshnode.db")["pairs"]) == (2, EXPECTED["pairs"])


def test_the_move_leaves_another_database_in_the_home_alone(desk):
    execute(desk / "meshnode.db", "CREATE TABLE mine AS SELECT 1")
    done(desk, "put", "notes", "id=added")
    assert (sql(desk / "meshnode.db", "SELECT * FROM mine"), content(desk / "store.db")) == ([(1,)], EXPECTED)


def test_a_backup_from_before_the_upgrade_is_restored_after_it(desk, tmp_path):
    backup(tmp_path / "backup", desk)
    done(desk, "put", "notes", "id=later")
    restore(tmp_path / "backup", desk, force=True)
    assert_upgraded(desk)


@pytest.mark.parametrize("table", ["sqlite_autoindex_pairs_1", "items", "meshnode_log"])
def test_a_damaged_file_is_repaired_with_its_unsigned_writes(desk, table):
    app, expected = desk / "app.db", EXPECTED
    if table == "items":  # its unsigned insert and update are on that page
        expected = EXPECTED | {"items": [("edited", "old", 0), ("kept", "old", 0)]}
    overwrite(app, pages_of(app, table, "leaf")[0])
    assert "rebuilt" in call(desk, "check", "--repair").err
    sync(desk, desk.with_name("laptop"))
    assert content(app) == content(desk / "../laptop/app.db") == expected
    done(desk, "check")


async def test_an_embedding_program_keeps_opening_its_database(desk):
    options = {"database": desk / "app.db", "listen": "127.0.0.1", "port": free_port(), "mdns_enabled": False}
    for key in ("first", "second"):
        async with Node.open(desk, **options) as node:
            assert await node.adopt("items") == ["items"]
            with closing(open_database(desk)) as connection, connection:
                connection.execute("INSERT INTO items VALUES (?, '', 0)", (key,))
            await node.put("notes", {"id": key}, {})
        assert content(desk / "app.db") == content(desk / "meshnode.db")
    assert len(content(desk / "app.db")["items"]) == 5


async def test_live_queries_and_subscribers_continue_when_an_embedded_node_adopts(tmp_path):
    home, app = tmp_path / "home", tmp_path / "app.db"
    execute(app, APP_SCHEMA + APP_ROWS)
    options = {"database": app, "listen": "127.0.0.1", "port": free_port(), "mdns_enabled": False}
    async with asyncio.timeout(TIMEOUT_S), Node.open(home, **options) as node:
        await node.add_table("notes", {"id": "TEXT"}, {})
        live = node.live("SELECT (SELECT count(*) FROM notes) AS notes, count(*) AS items FROM items")
        changes = node.changes(since=await node.seq(), table="notes")
        assert await anext(live) == [{"notes": 0, "items": 3}]
        await node.put("notes", {"id": "before"}, {})
        assert (await anext(changes)).key == {"id": "before"}
        await node.adopt("items")
        execute(app, "DELETE FROM items")
        await node.put("notes", {"id": "after"}, {})
        assert (await anext(changes)).key == {"id": "after"}
        while await anext(live) != [{"notes": 2, "items": 0}]:
            pass
        await live.aclose()
        await changes.aclose()
    async with Node.open(home, **options) as node:
        assert (await node.query("SELECT * FROM drafts"), (await node.check()).count) == ([{"text": "local"}], 0)
