"""An index that makes text of floats has other entries under SQLite 3.53 than before, so the node must not write it."""

import sqlite3
from contextlib import closing

import pytest
from support.working_copies import adopted, agreed, devices, migrate, sync

from meshnode.recovery.integrity.check_adopted import file_damage
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

PLACES = """CREATE TABLE places (id TEXT PRIMARY KEY, name TEXT, lat REAL, n INTEGER, seen DATETIME, data JSON,
    twice AS (lat * 2), shown TEXT AS (twice), label AS (name || n), tag AS (name || twice))"""
OTHER = "CREATE TABLE other (id TEXT PRIMARY KEY)"
POSITION = "CREATE INDEX position ON places (name || lat)"
LONG = 51.507350900000013 / 3
ROWS = "SELECT id, lat FROM places NOT INDEXED ORDER BY id"


def adopt(folder, schema, **request):
    (a,) = devices(folder, 1)
    a.do(schema)
    return a.adopt(**request)


@pytest.mark.parametrize(
    "index",
    [
        "(name || ',' || lat)",
        '("LAT"||name DESC)',
        "(CAST(lat AS VARCHAR(20)))",
        "(CAST(lat AS BLOB))",
        "(printf('%s', lat))",
        "(quote(lat))",
        "(json_array(n, lat))",
        "(length(coalesce(lat, 0)))",
        "((n / 3.0) || '')",
        "(CASE WHEN n > 0 AND name <> '' THEN lat ELSE 0 END || name)",
        "(name) WHERE lat NOT LIKE '5%'",
        "(name) WHERE name <> lat * 2",
        "(shown)",
        "(n, tag)",
        "(upper(twice))",
    ],
)
def test_the_table_stays_local(index, tmp_path):
    proposal = adopt(tmp_path, f"{OTHER}; {PLACES}; CREATE INDEX position ON places {index}")
    assert "its index 'position' makes text of a floating-point number" in proposal.state.local["places"]


def test_ordinary_indexes_are_accepted_without_a_warning(tmp_path):
    indexes = [
        "(lower(name), lat)",
        "(lat * 2, round(lat, 1), CAST(lat AS INTEGER), twice)",
        "(name || n, label)",
        "(lat) WHERE lat > 0.5 AND lower(name) LIKE 'a%' AND name = 'lat'",
        "(date(lat), substr(seen, 1, 10))",
        "(lower(json_extract(data, '$.name')))",
        "(CASE WHEN lat > 0 THEN 'north' ELSE 'south' END || name)",
    ]
    created = "".join(f"; CREATE INDEX i{at} ON places {each}" for at, each in enumerate(indexes))
    proposal = adopt(tmp_path, PLACES + created)
    assert (proposal.state.local, proposal.warnings) == ({}, [])


def test_a_table_that_is_added_later_stays_local(tmp_path):
    a, _ = adopted(tmp_path, OTHER)
    migrate(a, f"{PLACES}; {POSITION}")
    assert "'position'" in a.copy.session.state.local["places"]


def test_an_index_that_only_may_get_floats_has_a_warning(tmp_path):
    proposal = adopt(
        tmp_path,
        """CREATE TABLE t (id TEXT PRIMARY KEY, price DECIMAL); CREATE INDEX priced ON t (price || id);
        CREATE TABLE log (price REAL); CREATE INDEX logged ON log (quote(price));
        CREATE TRIGGER added AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.price); END""",
    )
    assert [each.split("'")[1] for each in proposal.warnings] == ["priced", "logged"]


def indexed_later(folder):
    a, b = adopted(folder, PLACES)
    for device in (a, b):
        migrate(device, POSITION)
    return a, b


def test_a_table_that_syncs_already_keeps_out_only_rows_with_long_floats(tmp_path):
    a, b = indexed_later(tmp_path)
    a.do(f"INSERT INTO places (id, name, lat) VALUES ('long', 'x', {LONG}), ('short', 'y', 51.5)")
    sync(a, b)
    assert b.query(ROWS) == [("short", 51.5)]
    assert "'position'" in str(b.conflicts())
    a.do(f"UPDATE places SET lat = {LONG} WHERE id = 'short'")
    sync(a, b)
    assert b.query(ROWS) == [("short", 51.5)]
    migrate(b, "DROP INDEX position", 2)
    migrate(a, "DROP INDEX position", 2)
    assert agreed([a, b], ROWS) == [("long", LONG), ("short", LONG)]
    assert not b.conflicts()


@pytest.mark.parametrize("stopped", [False, True])
def test_dropping_an_index_that_only_this_device_has_lets_the_rows_in(stopped, tmp_path):
    a, b = adopted(tmp_path, PLACES, "INSERT INTO places (id, name, lat) VALUES ('edited', 'x', 1.5)")
    b.do(POSITION)
    sync(a, b)
    a.do(f"UPDATE places SET lat = {LONG}; INSERT INTO places (id, name, lat) VALUES ('new', 'x', {LONG})")
    sync(a, b)
    assert (b.query(ROWS), len(b.conflicts())) == ([("edited", 1.5)], 2)
    b.do("DROP INDEX position")
    if stopped:
        b.restart()
    assert agreed([a, b], ROWS) == [("edited", LONG), ("new", LONG)]
    assert not b.conflicts()


def test_an_index_that_has_long_floats_in_the_node_s_form_is_written(tmp_path):
    a, b = indexed_later(tmp_path)
    for device in (a, b):
        device.do(f"INSERT INTO places (id, name, lat) VALUES ('{device.number}', 'x', {LONG})")
    assert agreed([a, b], ROWS) == [("1", LONG), ("2", LONG)]
    a.do("DELETE FROM places")
    assert agreed([a, b], ROWS) == []


def write_with_another_sqlite(device):
    """Give the index entries with other digits than this SQLite's."""
    with closing(sqlite3.connect(device.path, isolation_level=None)) as db:
        db.executescript("DROP INDEX position; CREATE INDEX position ON places (name || lat || '1')")
        db.execute("PRAGMA writable_schema = ON")
        db.execute("UPDATE sqlite_master SET sql = ? WHERE name = 'position'", (POSITION,))
    assert device.query("PRAGMA integrity_check") != [("ok",)]


def test_the_entries_of_another_sqlite_are_left_alone(tmp_path):
    a, b = indexed_later(tmp_path)
    b.do(f"INSERT INTO places (id, name, lat) VALUES ('b', 'x', {LONG})")
    write_with_another_sqlite(b)
    assert file_damage(b.path) == ""
    a.do(f"INSERT INTO places (id, name, lat) VALUES ('a', 'x', {LONG})")
    sync(a, b)
    assert (b.query(ROWS), len(a.query(ROWS))) == ([("b", LONG)], 2)
    a.do("DELETE FROM places WHERE id = 'b'")
    sync(a, b, strict=False)
    assert "'position'" in b.settle(strict=False)
    assert b.query(ROWS) == [("b", LONG)]


def test_an_application_s_own_database_is_not_hindered(tmp_path):
    with BlockingLocalMesh("a", "b") as mesh:
        connections = []
        for number, node in enumerate(mesh):
            db = node.database(tmp_path / f"{number}.db")
            connections.append(db.connect())
            with db.migration(version=1):
                connections[-1].executescript(f"{PLACES}; {POSITION}")
        with connections[0] as first:
            first.execute("INSERT INTO places (id, name, lat) VALUES ('a', 'x', ?)", (LONG,))
        mesh.wait_synced()
        assert connections[1].execute(ROWS).fetchall() == [("a", LONG)]
