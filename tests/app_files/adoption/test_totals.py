"""SQLite says which columns of the synced tables are written by triggers."""

import sqlite3
from contextlib import closing

import pytest

from meshnode.app_files.sqlite import schema, totals
from meshnode.model.profiles import Profile
from meshnode.model.schema_records import Firing

TABLES = """
CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT, size INTEGER AS (length(body)));
CREATE TABLE counts (name TEXT PRIMARY KEY, label, "Count" INTEGER);
CREATE TABLE staging (n);
CREATE VIEW tally AS SELECT 1 AS n;
"""
RAISE = "UPDATE OR IGNORE Counts SET count = count + 1"


def described(*triggers):
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(TABLES)
        for at, (event, body) in enumerate(triggers):
            db.execute(f"CREATE TRIGGER t{at} {event} BEGIN {body}; END")
        tables, _ = schema.describe(db, ["notes", "counts"], Profile())
        for _ in range(2):  # the second time, sqlite3 has the statements in its cache
            examined = totals.with_totals(db, tables)
        return examined


def found(*triggers):
    return {f"{table.name}.{name}" for table in described(*triggers) for name in table.totals}


def firing(*triggers):
    return {table.name: table.firing for table in described(*triggers) if table.firing}


@pytest.mark.parametrize(
    "event",
    ["AFTER INSERT ON notes", "BEFORE DELETE ON notes", "UPDATE OF body ON notes", "INSTEAD OF UPDATE ON tally"],
)
def test_an_update_makes_only_its_own_columns_totals(event):
    assert found((event, RAISE)) == {"counts.Count"}


@pytest.mark.parametrize(
    "body",
    [
        "REPLACE INTO counts (count, name) SELECT count + 1, name FROM counts",
        "INSERT INTO counts VALUES ('n', 'x', 1) ON CONFLICT (name) DO UPDATE SET count = count + 1",
        "DELETE FROM counts; INSERT INTO counts SELECT 'n', 'x', count(*) FROM notes",
    ],
)
def test_an_insert_writes_every_column(body):
    assert found(("AFTER INSERT ON notes", body)) == {"counts.Count", "counts.label"}


@pytest.mark.parametrize(
    "step",
    [
        "SET label = datetime('now') WHERE name = new.name",
        "SET label = now_in_app() WHERE NEW.rowid == counts.rowid",
        'SET count = old.count + 1 WHERE ("name" IS old.name) AND count = old.count',
    ],
)
def test_a_trigger_that_stamps_its_own_row_lets_the_node_write(step):
    assert firing(("AFTER UPDATE ON counts", f"UPDATE counts {step}")) == {}


@pytest.mark.parametrize(
    "step",
    [
        "SET count = count + 1 WHERE name = new.label",
        "SET count = count + 1 WHERE name = new.name OR name = 'all'",
        "SET count = length(new.label) WHERE name = new.name",
        "SET count = (SELECT count(*) FROM notes) WHERE name = new.name",
    ],
)
def test_one_that_computes_a_value_or_writes_another_row_does_not(step):
    found = firing(("AFTER UPDATE OF label ON counts", f"UPDATE counts {step}"))
    assert found == {"counts": Firing(("counts",), on_update=("label",))}


def test_a_trigger_that_only_reads_or_deletes_keeps_no_total():
    body = "INSERT INTO staging SELECT count FROM counts; DELETE FROM counts; SELECT 'UPDATE counts SET count = 1'"
    assert found(("AFTER INSERT ON notes", body)) == set()


def test_the_columns_that_a_step_sets_are_totals_if_a_trigger_needs_the_applications_function():
    first = ("AFTER INSERT ON notes", "INSERT INTO staging VALUES (1)")
    second = ("AFTER INSERT ON staging", "UPDATE counts SET count = weigh(new.n)")
    assert found(first, second) == {"counts.Count"}
