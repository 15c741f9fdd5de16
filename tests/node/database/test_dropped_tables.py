"""DROP TABLE outside a migration block never cascades."""

import sqlite3
from contextlib import closing

import pytest
from support.own_database import ENTRIES, LEGS, insert, memos, sql

pytestmark = pytest.mark.slow

REBUILD = """CREATE TABLE copy (id INTEGER PRIMARY KEY, memo TEXT); INSERT INTO copy SELECT * FROM entries;
/* the old one */ drop table if exists main."Entries"; ALTER TABLE copy RENAME TO entries"""


@pytest.fixture
def db(desk, tmp_path):
    db = desk.database(tmp_path / "a.db")
    sql(db, "BEGIN IMMEDIATE", ENTRIES, LEGS, insert("Bus"), "INSERT INTO legs (entry) SELECT id FROM entries")
    return db


def test_a_rebuild_in_a_transaction_is_refused_while_there_are_children(db):
    with pytest.raises(sqlite3.IntegrityError, match="rows of 'legs'"):
        sql(db, "BEGIN IMMEDIATE", "PRAGMA foreign_keys = OFF", *REBUILD.split(";"))
    with closing(db.connect()) as connection, pytest.raises(sqlite3.IntegrityError, match="rows of 'legs'"):
        connection.executescript(f"BEGIN IMMEDIATE; {REBUILD}; COMMIT")
    assert sql(db, "SELECT count(*) FROM legs") == [(1,)]
    sql(db, "DELETE FROM legs", *REBUILD.split(";"))
    assert memos(db) == ["Bus"]


def test_a_rebuild_outside_a_transaction_keeps_the_children(db):
    trigger = "CREATE TRIGGER noted AFTER DELETE ON legs BEGIN SELECT ';'; SELECT 2; END"
    with closing(db.connect()) as connection:
        connection.executescript(f"{REBUILD}; {trigger}; -- done")
        assert connection.execute("SELECT count(*) FROM legs").fetchall() == [(1,)]
        connection.execute("DELETE FROM entries")
        assert connection.in_transaction
        assert connection.execute("SELECT count(*) FROM legs").fetchall() == [(0,)]
