"""A program starts without waiting for bulk work that its last run has left."""

import sqlite3
from contextlib import closing

import pytest
from support.own_database import sql, until

from meshnode import BlockingNode
from meshnode.app_files.adoption.rounds.follower import Follower

pytestmark = pytest.mark.slow

ROWS = 3000
IMPORT = f"""WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
    INSERT INTO notes (body) SELECT i FROM n"""
CREATE = "CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, body TEXT)"


def open_node(folder):
    return BlockingNode.open(folder / "home", enabled=False)


def start(node, folder, version=1, statement=CREATE, setup=None):
    db = node.database(folder / "notes.db", setup=setup)
    with db.migration(version=version):
        sql(db, statement)
    return db


def write_while_stopped(folder, statement, setup=None):
    with open_node(folder) as node:
        start(node, folder, setup=setup)
    with closing(sqlite3.connect(folder / "notes.db")) as db, db:
        db.execute(statement)


def signed_events(db):
    return db.connection_class.file.follower.copy.signed


@pytest.mark.parametrize("setup", [None, lambda _db: None])
def test_a_program_reads_and_writes_before_an_import_is_signed(tmp_path, monkeypatch, setup):
    write_while_stopped(tmp_path, IMPORT, setup)
    check_stop, has_started, timeouts = Follower._check_stop, [], []

    def stall_until_started(follower):
        try:
            until(lambda: check_stop(follower) or has_started)
        except AssertionError as error:  # the round would swallow it
            timeouts.append(error)
            has_started.append(False)

    monkeypatch.setattr(Follower, "_check_stop", stall_until_started)
    with open_node(tmp_path) as node:
        db = start(node, tmp_path, setup=setup)
        assert db.query("SELECT count(*) AS n FROM notes") == [{"n": ROWS}]
        sql(db, "INSERT INTO notes (body) VALUES ('last')")
        assert (timeouts, signed_events(db)) == ([], 0)
        has_started.append(True)
        until(lambda: signed_events(db) == ROWS + 1)
        db.undo()
        assert db.query("SELECT count(*) AS n FROM notes") == [{"n": ROWS}]


@pytest.mark.parametrize("version", [1, 2])
def test_a_block_that_changes_the_file_still_signs_everything(tmp_path, version):
    write_while_stopped(tmp_path, IMPORT)
    with open_node(tmp_path) as node:
        db = start(node, tmp_path, version, "ALTER TABLE notes ADD done INTEGER")
        assert signed_events(db) == ROWS
