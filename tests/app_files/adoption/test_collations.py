"""Stand-ins for an application's own collations."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from support.nodes import loopback
from support.verbs import done
from support.working_copies import agreed, devices, sync

from meshnode import Node, open_database
from meshnode.app_files.sqlite import index_order
from meshnode.errors import MeshError
from meshnode.model.collations import Collation
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

PROFILE = 'collations = { unicase = "casefold" }'
DECKS = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT COLLATE unicase UNIQUE, n)"
TAGS = "CREATE TABLE t (name TEXT COLLATE unicase PRIMARY KEY, n) WITHOUT ROWID"
NAMES = "SELECT name FROM t ORDER BY name"


def unicase(one, other):
    """The application's collation, which differs from the stand-in only in ignoring a leading `~`."""
    one, other = (each.lstrip("~").casefold() for each in (one, other))
    return (one > other) - (one < other)


def add(device, *names):
    device.do("".join(f"INSERT INTO t (name) VALUES ('{name}');" for name in names))


def pair(folder, schema, second=(), **request):
    a, b = devices(folder)
    for device, names in ((a, ["Äpfel", "b", "C"]), (b, second)):
        device.collations = {"unicase": unicase}
        device.do(schema)
        add(device, *names)
    a.adopt(PROFILE)
    b.receive(a)
    b.adopt(PROFILE, **request)
    sync(a, b)
    return a, b


@pytest.mark.parametrize("schema", [DECKS, TAGS])
def test_rows_sync_and_clash_as_the_collation_says(tmp_path, schema):
    a, b = pair(tmp_path, schema)
    add(a, "Straße")
    add(b, "STRASSE")
    b.do("UPDATE t SET name = 'äpfel' WHERE name = 'ÄPFEL'; DELETE FROM t WHERE name = 'c'")
    a.restart()
    assert agreed([a, b], NAMES) == [("b",), ("Straße",), ("äpfel",)]
    b.release()
    assert a.query("PRAGMA integrity_check") == b.query("PRAGMA integrity_check") == [("ok",)]


def test_a_merge_matches_rows_by_the_collation(tmp_path):
    a, b = pair(tmp_path, DECKS, ["c", "äpfel", "d"], existing=Existing.MERGE)
    assert [name.lower() for (name,) in agreed([a, b], NAMES)] == ["b", "c", "d", "äpfel"]


@pytest.mark.parametrize("schema", [DECKS, TAGS])
def test_the_file_pauses_while_the_stand_in_orders_it_differently(tmp_path, schema):
    a, b = pair(tmp_path, schema)
    add(a, "~a")
    add(b, "d")
    before, signed = a.query(NAMES), a.signed()
    sync(a, b, strict=False)
    assert "stand-in 'casefold' for the collation 'unicase'" in a.settle(strict=False)
    assert (a.query(NAMES), a.signed()) == (before, signed)
    a.do("UPDATE t SET name = 'a' WHERE name = '~a'")
    assert len(agreed([a, b], NAMES)) == 5


def test_only_tables_that_the_application_wrote_are_checked_again(tmp_path, monkeypatch):
    a, b = pair(tmp_path, DECKS + "; CREATE TABLE other (id INTEGER PRIMARY KEY)")
    checked = []
    monkeypatch.setattr(index_order, "_fault", lambda _db, table: checked.append(table))
    a.do("INSERT INTO other DEFAULT VALUES")
    sync(a, b)
    assert checked == []
    add(a, "d")
    sync(a, b)
    assert checked == ["t"]


def test_adopt_refuses_a_wrong_stand_in(tmp_path):
    with pytest.raises(MeshError, match="stand-in 'casefold'"):
        pair(tmp_path, DECKS, ["b", "c", "~a"])


async def test_all_that_opens_the_file_has_the_stand_in(tmp_path):
    home, path, profile = tmp_path / "home", tmp_path / "app.db", tmp_path / "app.toml"

    def application(sql):
        with closing(sqlite3.connect(path, isolation_level=None)) as db:
            db.create_collation("unicase", unicase)
            return db.execute(sql).fetchall()

    profile.write_text(PROFILE)
    application(TAGS)
    application("INSERT INTO t (name) VALUES ('a'), ('B'), ('secret')")
    async with Node(home, config=loopback()) as node:
        await node.adopt_file(path, profile=profile)
        await node.forget("t", {"name": "secret"})
        assert await node.query(NAMES) == [{"name": "a"}, {"name": "B"}]
        assert (await node.check()).count == 0
    assert b"secret" not in path.read_bytes()
    with closing(open_database(home)) as db:
        assert db.execute(NAMES).fetchall() == [("a",), ("B",)]
    await asyncio.to_thread(done, home, "backup", str(tmp_path / "backup"))
    with path.open("r+b") as file:
        file.seek(4096 * (application("SELECT rootpage FROM sqlite_master WHERE name = 't'")[0][0] - 1))
        file.write(bytes(4096))
    await asyncio.to_thread(done, home, "check", "--repair")
    await asyncio.to_thread(done, home, "release")
    assert (application(NAMES), application("PRAGMA integrity_check")) == ([("a",), ("B",)], [("ok",)])


def test_unreadable_text_in_another_table_is_an_error_of_the_file():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.create_collation("unicase", lambda one, other: (one > other) - (one < other))
        db.executescript(f"{DECKS}; CREATE TABLE other (name TEXT UNIQUE)")
        db.executemany("INSERT INTO t (name) VALUES (?)", [(f"n{at:03}",) for at in range(100)])
        db.execute("INSERT INTO other VALUES ('a'), (CAST(x'ff' AS TEXT))")
        # So many nulls in a NOT NULL column make the check of `t` go on to the whole file.
        db.executescript(
            "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(replace(sql, ', n)', ', n NOT NULL)'),"
            " 'TEXT UNIQUE', 'TEXT COLLATE unicase UNIQUE'); PRAGMA writable_schema = RESET"
        )
        with pytest.raises(MeshError, match="not UTF-8"):
            index_order.check(db, {"unicase": Collation("casefold")}, skip=["other"])
