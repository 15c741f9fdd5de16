"""The `setup` of `node.database` applies to every connection, and the file waits while it is missing."""

import sqlite3
import struct
from contextlib import closing

import pytest
from support.own_database import ENTRIES, insert, memos, sql, sync_status, until, warned

from meshnode import SyncWarning, UsageError

pytestmark = pytest.mark.slow

INDEXED = (
    ENTRIES,
    "CREATE TABLE words (word TEXT)",
    "CREATE TRIGGER added AFTER INSERT ON entries BEGIN INSERT INTO words VALUES (shout(new.memo)); END",
)
WORDS = "SELECT word FROM words ORDER BY 1"


def define(connection):
    connection.create_function("shout", 1, str.upper, deterministic=True)
    connection.create_collation("loose", lambda a, b: (a.lower() > b.lower()) - (a.lower() < b.lower()))


def start(node, *schema, setup=define):
    db = node.database(node.home.path / "a.db", local=["words"], setup=setup)
    with db.migration():
        sql(db, "BEGIN IMMEDIATE", *schema)
    return db


def test_triggers_indexes_checks_and_generated_columns_work_for_other_devices_changes(mesh, desk):
    tags = (
        "CREATE TABLE tags (id INTEGER PRIMARY KEY, name TEXT COLLATE loose CHECK (shout(name) <> 'NO'),"
        " loud TEXT AS (shout(name)) STORED)"
    )
    schema = (*INDEXED, tags, "CREATE INDEX by_name ON tags (name)", "CREATE INDEX by_loud ON tags (shout(name))")
    lap = mesh.add("lap")
    here, there = start(desk, *schema), start(lap, *schema)
    sql(here, insert("Tea"), "INSERT INTO tags (name) VALUES ('été')")
    mesh.wait_synced()
    assert sql(there, WORDS) == [("TEA",)]
    query = "SELECT loud FROM tags WHERE name = 'ÉTÉ' AND shout(name) = loud"
    assert there.query(query) == lap.query(query) == [{"loud": "ÉTÉ"}]
    with there.live(query) as results:
        assert next(results) == [{"loud": "ÉTÉ"}]
    assert sql(there, "PRAGMA integrity_check") == [("ok",)]
    assert warned(lap) == []
    assert not lap.check().differences


@pytest.mark.parametrize(
    "schema",
    [
        ["CREATE TABLE tags (id INTEGER PRIMARY KEY, name TEXT UNIQUE COLLATE loose)"],
        ["CREATE TABLE tags (name TEXT PRIMARY KEY COLLATE loose, mark DEFAULT (random()))"],
        ["CREATE TABLE tags (id INTEGER PRIMARY KEY, name TEXT)", "CREATE UNIQUE INDEX one ON tags (shout(name))"],
    ],
)
def test_devices_agree_on_rows_that_clash_only_under_the_applications_code(mesh, desk, schema):
    lap = mesh.add("lap")
    here, there = start(desk, *schema), start(lap, *schema)
    mesh.wait_synced()
    lap.set_online(False)
    sql(here, "INSERT INTO tags (name) VALUES ('Été'), ('ete')")
    sql(there, "INSERT INTO tags (name) VALUES ('éTÉ')")
    lap.set_online(True)
    mesh.wait_synced()
    names = "SELECT name FROM tags ORDER BY name"
    assert sql(here, names) == sql(there, names) == [("ete",), ("Été",)]
    assert len(lap.conflicts()) == 1
    sql(there, "REPLACE INTO tags (name) VALUES ('ETE')")
    mesh.wait_synced()
    assert sql(here, names) == sql(there, names) == [("ETE",), ("Été",)]


def test_a_merged_row_that_fails_the_applications_check_is_not_shown(mesh, desk):
    pairs = "CREATE TABLE pairs (id INTEGER PRIMARY KEY, a TEXT, b TEXT, CHECK (shout(a) <> shout(b)))"
    lap = mesh.add("lap")
    here, there = start(desk, pairs), start(lap, pairs)
    sql(here, "INSERT INTO pairs (a, b) VALUES ('x', 'y')")
    mesh.wait_synced()
    lap.set_online(False)
    sql(here, "UPDATE pairs SET a = 'z'")
    sql(there, "UPDATE pairs SET b = 'Z'")
    lap.set_online(True)
    mesh.wait_synced()
    assert sql(here, "PRAGMA integrity_check") == sql(there, "PRAGMA integrity_check") == [("ok",)]
    assert desk.conflicts() or lap.conflicts()


@pytest.mark.needs("sqlite_vec", "SQLite extensions")
def test_triggers_keep_a_vector_index(mesh, desk):
    import sqlite_vec

    def load(connection):
        connection.enable_load_extension(True)
        sqlite_vec.load(connection)
        connection.enable_load_extension(False)

    def vector(*values):
        return f"x'{struct.pack('2f', *values).hex()}'"

    schema = (
        "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT, embedding BLOB CHECK (vec_length(embedding) = 2))",
        "CREATE VIRTUAL TABLE near USING vec0(embedding float[2], text text)",
        "CREATE TRIGGER added AFTER INSERT ON notes BEGIN"
        " INSERT INTO near (rowid, embedding, text) VALUES (new.id, new.embedding, new.text); END",
        "CREATE TRIGGER edited AFTER UPDATE ON notes BEGIN"
        " UPDATE near SET embedding = new.embedding WHERE rowid = new.id; END",
        "CREATE TRIGGER removed AFTER DELETE ON notes BEGIN DELETE FROM near WHERE rowid = old.id; END",
    )
    nearest = f"SELECT text FROM near WHERE embedding MATCH {vector(0, 0)} AND k = 5 ORDER BY distance"
    lap = mesh.add("lap")
    here, there = start(desk, *schema, setup=load), start(lap, *schema, setup=load)
    add = "INSERT INTO notes (text, embedding) VALUES"
    sql(here, f"{add} ('plum', {vector(1, 0)}), ('fig', {vector(2, 0)})")
    sql(there, f"{add} ('pear', {vector(3, 0)})")
    mesh.wait_synced()
    assert sql(here, nearest) == sql(there, nearest) == [("plum",), ("fig",), ("pear",)]
    sql(
        there,
        f"UPDATE notes SET embedding = {vector(9, 0)} WHERE text = 'plum'",
        "DELETE FROM notes WHERE text = 'fig'",
    )
    mesh.wait_synced()
    assert here.query(nearest) == there.query(nearest) == [{"text": "pear"}, {"text": "plum"}]
    assert [file.tables for file in lap.adopted_files()] == [["notes"]]
    assert warned(lap) == []


def test_a_temporary_trigger_keeps_an_index_in_an_attached_file(mesh, desk):
    def attach(connection):
        path = connection.execute("PRAGMA database_list").fetchone()[2]
        connection.execute("ATTACH ? AS 'the index'", (f"{path}.index",))
        connection.execute("CREATE TABLE IF NOT EXISTS 'the index'.words (word TEXT)")
        connection.execute(
            "CREATE TEMP TRIGGER added AFTER INSERT ON entries BEGIN INSERT INTO words VALUES (new.memo); END"
        )

    nodes = desk, mesh.add("lap")
    for node in nodes:
        start(node, ENTRIES)
    here, there = (start(node, setup=attach) for node in nodes)
    sql(here, insert("Tea"))
    mesh.wait_synced()
    assert sql(here, WORDS) == sql(there, WORDS) == [("Tea",)]


def test_changes_wait_until_the_program_has_passed_its_setup_again(mesh, desk):
    lap = mesh.add("lap")
    here, path = start(desk, *INDEXED), start(lap, *INDEXED).path
    lap = mesh.restart(lap)
    sql(here, insert("Tea"))
    until(lambda: lap.adopted_files()[0].pending)
    (problem,) = sync_status(lap).problems
    assert (problem.code, problem.data["cause"]) == ("database-paused", "awaits-setup")
    with closing(sqlite3.connect(path)) as plain:
        assert plain.execute("SELECT * FROM entries").fetchall() == []
    assert sql(start(lap), WORDS) == [("TEA",)]
    assert sync_status(lap).problems == []

    lap = mesh.restart(lap)  # as a release that no longer has one
    with pytest.warns(SyncWarning, match="no such function: shout"):
        start(lap, setup=None)
    assert sync_status(lap).problems == []


def test_a_trigger_that_cannot_run_is_a_warning_until_setup_defines_its_function(desk):
    db = start(desk, *INDEXED[:2], setup=None)
    # The other trigger writes only a synced table, so its result arrives with the row.
    synced = "CREATE TRIGGER loud AFTER UPDATE ON entries BEGIN UPDATE entries SET memo = shout(memo) WHERE 0; END"
    with pytest.warns(SyncWarning, match="no such function: shout"), db.migration():
        sql(db, INDEXED[2].replace("AFTER", "BEFORE"), synced)
    assert warned(desk) == [("skipped-trigger", "entries")]
    start(desk)
    assert warned(desk) == []


def test_settings_reach_the_applications_connections_and_not_the_nodes(mesh, desk):
    def configure(connection):
        connection.row_factory = lambda cursor, row: dict(zip([c[0] for c in cursor.description], row, strict=True))
        connection.text_factory = bytes
        connection.isolation_level = "DEFERRED"
        connection.execute("PRAGMA foreign_keys = ON")
        connection.execute("PRAGMA count_changes = ON")
        connection.execute("PRAGMA journal_mode = TRUNCATE")
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        connection.set_authorizer(lambda action, *_: sqlite3.SQLITE_DENY * (action == sqlite3.SQLITE_DELETE))

    lap = mesh.add("lap")
    here, _ = start(desk, ENTRIES), start(lap, ENTRIES)
    there = start(lap, setup=configure)
    sql(here, insert("Tea"), insert("Bus"))
    sql(there, insert("Jam"))
    mesh.wait_synced()
    sql(here, "DELETE FROM entries WHERE memo = 'Bus'")
    mesh.wait_synced()
    assert memos(here) == ["Jam", "Tea"]
    assert sql(there, "SELECT memo FROM entries ORDER BY 1") == [{"memo": b"Jam"}, {"memo": b"Tea"}]
    assert there.query("SELECT max(memo) AS memo FROM entries") == [{"memo": "Tea"}]
    assert sql(there, "PRAGMA journal_mode") == [{"journal_mode": b"wal"}]
    (tea,) = there.query("SELECT * FROM entries WHERE memo = 'Tea'")
    there.save("entries", {"memo": "Rum"}, base=tea)
    mesh.wait_synced()
    assert (memos(here), lap.conflicts()) == (["Jam", "Rum"], [])
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        sql(there, "DELETE FROM entries")


def test_an_error_in_setup_is_raised_at_first_and_pauses_the_file_later(mesh, desk):
    is_broken = True

    def fragile(connection):
        if is_broken:
            raise LookupError("no model")
        define(connection)

    lap = mesh.add("lap")
    here = start(desk, *INDEXED)
    with pytest.raises(LookupError):
        start(lap, setup=fragile)
    assert lap.adopted_files() == []
    is_broken = False
    there = start(lap, *INDEXED, setup=fragile)
    mesh.wait_synced()
    is_broken = True
    with pytest.raises(LookupError):
        there.connect()
    sql(here, insert("Tea"))
    until(lambda: any("no model" in each.detail for each in sync_status(lap).problems))
    is_broken = False
    mesh.wait_synced()
    assert sql(there, WORDS) == [("TEA",)]


def test_a_row_for_which_a_triggers_function_fails_is_a_conflict(mesh, desk):
    lap = mesh.add("lap")
    here = start(desk, *INDEXED)
    there = start(lap, *INDEXED, setup=lambda connection: connection.create_function("shout", 1, int))
    sql(here, insert("Tea"), insert("7"))
    until(lambda: lap.conflicts() and memos(there))
    assert (memos(there), sql(there, WORDS), len(lap.conflicts())) == (["7"], [("7",)], 1)


def test_a_small_id_block_keeps_ids_within_32_bits(mesh, desk):
    files = [node.database(node.home.path / "a.db", id_block=16) for node in (desk, mesh.add("lap"))]
    for db in files:
        sql(db, ENTRIES)
    desk.database(files[0].path)  # omitting it changes nothing
    for turn in range(4):
        sql(files[turn % 2], insert("Tea"))
        mesh.wait_synced()
    ((count, largest),) = sql(files[0], "SELECT count(*), max(id) FROM entries")
    assert count == 4
    assert largest < 3 * 16 * 256


@pytest.mark.parametrize("wrong", [{"id_block": 15}, {"id_block": "1024"}, {"id_block": 2**21}, {"setup": "vec0"}])
def test_invalid_arguments_are_refused_before_the_file_is_created(desk, tmp_path, wrong):
    with pytest.raises(UsageError, match=next(iter(wrong))):
        desk.database(tmp_path / "a.db", **wrong)
    assert not (tmp_path / "a.db").exists()
