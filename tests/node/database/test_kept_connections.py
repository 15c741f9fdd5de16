"""The node keeps an application's own file open between rounds, but never once the application may move it."""

import gc
import shutil
import sqlite3
import time
from contextlib import closing

import pytest
from support.own_database import insert, ledger, memos, signed, sql, until

from meshnode.app_files.adoption.rounds import follower
from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.app_files.sqlite import app_file, checkout_schema

pytestmark = pytest.mark.slow


@pytest.fixture
def pair(mesh, desk, tmp_path):
    here, there = ledger(desk, tmp_path / "a.db"), ledger(mesh.add("lap"), tmp_path / "b.db")
    mesh.wait_synced()
    return here, there


def count_calls(monkeypatch, owner, name):
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **options: calls.append(args) or function(*args, **options))
    return calls


def is_closed(db):
    return not db.path.with_name(f"{db.path.name}-wal").exists()


def test_changes_in_both_directions_reuse_the_connections_and_their_schemas(mesh, pair, monkeypatch):
    here, there = pair

    def exchange(number):
        sql(here, insert(f"here {number}"))
        sql(there, insert(f"there {number}"))
        until(lambda: len(memos(here)) == len(memos(there)) == 2 * number)

    with closing(here.connect()), closing(there.connect()):
        exchange(1)
        mesh.wait_synced()
        loads, opened = count_calls(monkeypatch, checkout_schema, "load"), count_calls(monkeypatch, app_file, "connect")
        for number in range(2, 6):
            exchange(number)
        assert (loads, opened) == ([], [])


def test_a_kept_connection_follows_a_new_trigger(mesh, pair):
    here, there = pair
    with closing(there.connect()):
        sql(here, insert("before"))
        mesh.wait_synced()
        sql(
            there,
            "CREATE VIRTUAL TABLE words USING fts5(memo)",
            "CREATE TRIGGER indexed AFTER INSERT ON entries BEGIN INSERT INTO words VALUES (new.memo); END",
        )
        sql(here, insert("after"))
        mesh.wait_synced()
        assert sql(there, "SELECT memo FROM words") == [("after",)]
        sql(there, insert("own"))
        mesh.wait_synced()
    assert memos(here) == memos(there) == ["after", "before", "own"]


def test_children_follow_a_new_key_before_the_triggers_run_after_the_tables_were_bound_again(mesh, desk, tmp_path):
    here, there = (
        node.database(tmp_path / name, local=["moved"]) for node, name in ((desk, "a"), (mesh.add("lap"), "b"))
    )
    for db in here, there:
        sql(
            db,
            "CREATE TABLE feeds (url TEXT PRIMARY KEY)",
            "CREATE TABLE posts (id TEXT PRIMARY KEY, feed TEXT REFERENCES feeds ON UPDATE CASCADE)",
            "CREATE TABLE moved (post TEXT)",
            "CREATE TRIGGER on_move AFTER UPDATE OF url ON feeds"
            " BEGIN INSERT INTO moved SELECT id FROM posts WHERE feed = new.url; END",
        )
    mesh.wait_synced()
    with closing(there.connect()):
        sql(here, "INSERT INTO feeds VALUES ('old')", "INSERT INTO posts VALUES ('plums', 'old')")
        mesh.wait_synced()
        there.connection_class.file.follower.copy._preparation._prepared = None  # as when a member's options arrive
        sql(here, "PRAGMA foreign_keys = ON", "UPDATE feeds SET url = 'new'")
        mesh.wait_synced()
    assert sql(there, "SELECT post FROM moved") == sql(here, "SELECT post FROM moved") == [("plums",)]


@pytest.mark.parametrize("is_dropped", [False, True])
def test_the_file_can_be_copied_once_the_application_has_no_connection(mesh, pair, tmp_path, is_dropped):
    here, there = pair
    connection = there.connect()
    sql(here, insert("Rent"))
    mesh.wait_synced()
    if is_dropped:
        del connection
        gc.collect()
    else:
        connection.close()
    until(lambda: is_closed(there))
    with closing(sqlite3.connect(shutil.copy(there.path, tmp_path / "copy.db"))) as copy:
        assert copy.execute("SELECT memo FROM entries").fetchall() == [("Rent",)]


def test_a_file_that_only_receives_is_closed_after_a_moment_or_a_wait(mesh, pair, monkeypatch):
    here, there = pair
    copy = there.connection_class.file.follower.copy
    for memo, linger_s in ("Rent", 0.5), ("Tea", 3600):
        monkeypatch.setattr(follower, "_LINGER_S", linger_s)
        before = copy.checkouts
        sql(here, insert(memo))
        until(lambda before=before: copy.checkouts > before)
        if linger_s > 1:
            mesh.wait_synced()
        until(lambda: is_closed(there))


def test_the_application_can_still_lock_its_file(desk, tmp_path):
    db = ledger(desk, tmp_path / "a.db")
    signed(db)
    with closing(db.connect()) as connection:
        sql(db, insert("Bus"))
        signed(db)
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        with connection:
            connection.execute(insert("Rent"))
    assert memos(db) == ["Bus", "Rent"]


def test_rounds_end_while_a_connection_that_has_written_stays_open(desk, tmp_path, monkeypatch):
    db, rounds = ledger(desk, tmp_path / "a.db"), count_calls(monkeypatch, WorkingCopy, "step")
    monkeypatch.setattr(follower, "_POLLS_S", [0.001] * len(follower._POLLS_S))
    monkeypatch.setattr(follower, "CAPTURE_RETRY_S", 0.01)
    monkeypatch.setattr(follower, "_SETTLED_S", 0.01)

    def is_quiet():
        before = len(rounds)
        time.sleep(0.5)
        return len(rounds) == before

    with closing(db.connect()) as connection:
        with connection:
            connection.execute(insert("Rent"))
        until(lambda: db.can_undo and is_quiet())
        with closing(sqlite3.connect(db.path)) as other, other:
            other.execute(insert("Tea"))
        until(lambda: len(desk.activity("entries").transactions) == 2)
