"""A member's statements can create a table that the user has accepted, and do nothing else."""

import sqlite3
from contextlib import closing

import pytest

from meshnode.app_files.sqlite import app_file, peer_sql
from meshnode.model.schema_records import SchemaObject

TABLE = SchemaObject("field_1", "CREATE TABLE field_1 (id INTEGER PRIMARY KEY AUTOINCREMENT, value UNIQUE)")
TRIGGER = "CREATE TRIGGER x AFTER UPDATE OF value ON field_1"


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript("CREATE TABLE books (id); CREATE TABLE logins (secret); CREATE VIEW v AS SELECT * FROM logins")
        yield db


def create(db, *objects, table="field_1"):
    peer_sql.create(db, table, objects, ["field_*"], peer_sql.private_names(db, ["books"]))


def assert_refused(db, *objects, **table):
    before = app_file.read_catalog(db)
    with pytest.raises(peer_sql.RefusedError):
        create(db, *objects, **table)
    assert app_file.read_catalog(db) == before


@pytest.mark.parametrize(
    "sql",
    [
        "DROP TABLE books",
        "CREATE TABLE other (x)",
        "CREATE TABLE temp.field_1 (x)",
        "CREATE TABLE IF NOT EXISTS books (x)",
        "CREATE TABLE field_1 (x); DROP TABLE books",
        "CREATE TABLE field_1 AS SELECT * FROM books",
        "CREATE TABLE field_1 AS VALUES (1)",
        "CREATE VIRTUAL TABLE field_1 USING fts5 (x)",
        "CREATE VIEW field_1 AS SELECT 1",
        "CREATE TABLE field_1 (x\0)",
        "CREATE TABLE ",
    ],
)
def test_a_table_must_be_plain(db, sql):
    assert_refused(db, SchemaObject("field_1", sql))


def test_names_are_held_to_the_patterns(db):
    assert_refused(db, SchemaObject("other", "CREATE TABLE other (x)"), table="other")
    assert_refused(db, TABLE, SchemaObject("meshnode_x", "CREATE INDEX meshnode_x ON field_1 (value)"))


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE x (y)",
        "CREATE UNIQUE INDEX x ON books (id)",
        "CREATE INDEX y ON field_1 (value)",
        "CREATE INDEX IF NOT EXISTS x ON absent (value)",
        "CREATE VIEW IF NOT EXISTS books AS SELECT 1",
        "CREATE VIEW x AS SELECT * FROM 'logins'",
        "CREATE TRIGGER x BEFORE INSERT ON books BEGIN SELECT RAISE(IGNORE); END",
        f"{TRIGGER} BEGIN SELECT 1; UPDATE OR IGNORE [Books] SET id = 1; END",
        f"{TRIGGER} BEGIN REPLACE INTO /* field_1 */ books VALUES (1); END",
        f"{TRIGGER} BEGIN \ufeffDELETE FROM books; END",
        f"{TRIGGER} WHEN (SELECT 1 FROM begin with) BEGIN DELETE FROM books; END",
        f"{TRIGGER} BEGIN DELETE FROM meshnode_notes; END",
        f"{TRIGGER} BEGIN INSERT INTO field_1 (value) SELECT secret FROM v; END",
        f"{TRIGGER} BEGIN INSERT INTO field_1 (value) SELECT file FROM pragma_database_list; END",
        f"{TRIGGER} BEGIN UPDATE",
    ],
)
def test_other_objects_stay_within_the_accepted_tables(db, sql):
    assert_refused(db, TABLE, SchemaObject("x", sql))


def test_a_trigger_may_read_synced_tables_and_write_accepted_ones(db):
    body = "INSERT INTO Field_2 SELECT id FROM books WHERE 1 ON CONFLICT (id) DO UPDATE SET id = 1"
    objects = (TABLE, SchemaObject("x", f"{TRIGGER} BEGIN {body}; END"))
    create(db, *objects)
    assert peer_sql.read_objects(db, ["field_1"]) == {"field_1": objects}
