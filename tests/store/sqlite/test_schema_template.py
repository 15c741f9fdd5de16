"""The template that other tests create their databases from is equivalent to the migrations."""

import sqlite3
from contextlib import closing

from support.schema_template import migrate_from_template

from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.sqlite.migrations import FORMAT, format_of, migrate


def contents(create):
    with closing(sqlite3.connect(":memory:")) as connection:
        create(tx := Tx(connection, no_fault))
        assert format_of(tx) == FORMAT
        objects = connection.execute("SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY name").fetchall()
        return objects, list(connection.iterdump())


def test_the_template_creates_the_same_schema_and_rows_as_the_migrations():
    assert contents(migrate_from_template) == contents(migrate)
