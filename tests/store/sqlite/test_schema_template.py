"""The template that other tests create their databases from is equivalent to the migrations."""

import sqlite3
from contextlib import closing

from support.schema_template import copy_template, migrate_from_template

from meshnode.store.sqlite.database import Database
from meshnode.store.sqlite.migrations import FORMAT, format_of, migrate


def contents(path, create, *, copied=False):
    with closing(Database(path, sqlite=sqlite3)) as database:
        if copied:
            copy_template(database)
        with database.transaction() as tx:
            create(tx)
            assert format_of(tx) == FORMAT
    with closing(sqlite3.connect(path)) as connection:
        objects = connection.execute("SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY name").fetchall()
        return objects, list(connection.iterdump()), connection.execute("PRAGMA journal_mode").fetchall()


def test_the_template_creates_the_same_schema_and_rows_as_the_migrations(tmp_path):
    migrated = contents(tmp_path / "migrated.db", migrate)
    assert contents(tmp_path / "created.db", migrate_from_template) == migrated
    assert contents(tmp_path / "copied.db", lambda _tx: None, copied=True) == migrated
