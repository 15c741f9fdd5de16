"""Waiting commits share a transaction of the store, and each stays a changeset of its own, whatever fails."""

import itertools
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing

import pytest
from support.own_database import held_back, signed, sql, until

from meshnode import BlockingNode, StoreError
from meshnode.features.adoption.authoring import signing
from meshnode.features.adoption.rounds import commit_groups, working_copy
from meshnode.features.adoption.rounds.follower import LoopHost
from meshnode.features.app_files import app_file

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE IF NOT EXISTS seats (id TEXT PRIMARY KEY NOT NULL, guest TEXT UNIQUE)"
COMMITS = [
    ["INSERT INTO seats VALUES ('a', 'Ann')", "INSERT INTO seats VALUES ('b', 'Bo')"],
    ["UPDATE seats SET guest = 'Al' WHERE id = 'a'"],
    ["REPLACE INTO seats VALUES ('c', 'Bo')"],  # removes b without a note
    ["UPDATE seats SET guest = 'Amy' WHERE id = 'a'", "DELETE FROM seats WHERE id = 'c'"],
]
HISTORY = {"a": ["update", "update", "insert"], "b": ["delete", "insert"], "c": ["delete", "insert"]}
ROWS_WRITTEN = [2, 2, 1, 2]  # newest first


def open_seats(node, file):
    db = node.database(file)
    with db.migration():
        sql(db, SCHEMA)
    return db


def assert_signed_once(node):
    assert {key: [each.action for each in node.history("seats", {"id": key}).entries] for key in HISTORY} == HISTORY
    assert [each.count for each in node.activity("seats").transactions] == ROWS_WRITTEN
    assert not node.check().differences


def test_a_backlog_takes_few_transactions_and_keeps_its_steps(desk, tmp_path, monkeypatch):
    db, jobs, transact = open_seats(desk, tmp_path / "a.db"), [], LoopHost.transact
    monkeypatch.setattr(commit_groups, "_has_signed_just_now", lambda _: False)  # depends on the machine's speed
    with held_back(desk, db), closing(db.connect()) as connection:
        for number in range(100):
            with connection:
                connection.execute("INSERT INTO seats VALUES (?, ?)", [number, number])
        monkeypatch.setattr(LoopHost, "transact", lambda self, job: jobs.append(job) or transact(self, job))
    signed(db)
    assert len(jobs) < 20
    for left in 99, 98, 97:
        db.undo()
        assert sql(db, "SELECT count(*) FROM seats") == [(left,)]


def test_a_failure_at_any_statement_of_a_group_loses_and_repeats_nothing(desk, tmp_path, monkeypatch):
    db = open_seats(desk, tmp_path / "a.db")
    follower, store = db.connection_class.file.follower, db.connection_class.file.storage.engine.context.db
    sign_group, attempts, notes = commit_groups.sign_group, itertools.count(), set()

    def fail_one_statement_later(session, *arguments):
        statements = iter(range(next(attempts), -1, -1))

        def fault(_sql):
            notes.add(follower.copy.session.state.note)  # the application removes the boundaries up to this one
            if next(statements, None) == 0:
                raise StoreError("the disk has failed")

        def in_one_transaction(work, run=session.in_one_transaction):
            def faulty(inside):
                inside.run(lambda workspace: setattr(workspace.tx, "_fault", fault))
                return work(inside)

            return run(faulty)

        with monkeypatch.context() as patch:
            patch.setattr(type(session), "in_one_transaction", staticmethod(in_one_transaction))
            return sign_group(session, *arguments)

    monkeypatch.setattr(commit_groups, "_has_signed_just_now", lambda _: False)
    with held_back(desk, db):
        for commit in COMMITS:
            sql(db, *commit)
        before, changes = follower.copy.session.state.note, store.total_changes
        monkeypatch.setattr(commit_groups, "sign_group", fail_one_statement_later)
        while follower.copy.step().is_error:
            assert follower.copy.session.state.note == before
    assert next(attempts) > 50
    assert notes == {before}
    assert store.total_changes > changes
    monkeypatch.undo()
    assert {key: [each.action for each in desk.history("seats", {"id": key}).entries] for key in HISTORY} == HISTORY
    steps = []
    while db.can_undo:
        db.undo()
        steps.append(sql(db, "SELECT guest FROM seats ORDER BY id"))
    assert steps == [[("Al",), ("Bo",)], [("Al",), ("Bo",)], [("Ann",), ("Bo",)], []]


@pytest.mark.parametrize(("reader", "blamed"), [("noted_rows", "a.db"), ("sign", "meshnode.db")])
def test_an_error_in_a_group_names_the_database_that_has_it(desk, tmp_path, monkeypatch, reader, blamed):
    def fail(*_arguments, **_options):
        raise sqlite3.OperationalError("disk I/O error")

    db = open_seats(desk, tmp_path / "a.db")
    with held_back(desk, db), monkeypatch.context() as patch:
        sql(db, *COMMITS[0])
        patch.setattr(app_file if reader == "noted_rows" else signing, reader, fail)
        assert blamed in db.connection_class.file.follower.copy.step().problem


KILLED = f"""
import os, sys
from contextlib import closing
from meshnode import BlockingNode
from meshnode.features.adoption.rounds import commit_groups, follower

commit_groups.GROUP_COMMITS = 2
node = BlockingNode.open(sys.argv[1], enabled=False).__enter__()
db, moments = node.database(sys.argv[2]), iter(range(int(sys.argv[3])))
with db.migration(), closing(db.connect()) as connection:
    connection.execute({SCHEMA!r})
file, transact = db.connection_class.file, follower.LoopHost.transact

def moment():
    if next(moments, None) is None:
        os._exit(9)

def dying(self, job):
    result = transact(self, lambda *arguments: (job(*arguments), moment())[0])  # just before the store's commit
    moment()
    return result

node.run(lambda _: file.follower.lock.acquire())
for commit in {COMMITS!r}:
    with closing(db.connect()) as connection, connection:
        for statement in commit:
            connection.execute(statement)
follower.LoopHost.transact = dying
file.follower.copy.step(store_unchanged=True)
os._exit(0)
"""


def test_a_kill_around_each_commit_of_the_store_loses_and_repeats_nothing(tmp_path):
    for moment in itertools.count():
        home, file = tmp_path / f"home-{moment}", tmp_path / f"{moment}.db"
        status = subprocess.run([sys.executable, "-c", KILLED, home, file, str(moment)], check=False).returncode
        assert status in (0, 9)
        with BlockingNode.open(home, enabled=False) as node:
            signed(open_seats(node, file))
            assert_signed_once(node)
        if status == 0:
            break
    assert moment >= 4


def test_a_wait_ends_with_the_earlier_commits_while_later_ones_continue(mesh, desk, tmp_path, monkeypatch):
    lap = mesh.add("lap")
    here, there = open_seats(desk, tmp_path / "a.db"), open_seats(lap, tmp_path / "b.db")
    mesh.wait_synced()
    numbers, stop, sign_group = itertools.count(), threading.Event(), commit_groups.sign_group

    def write():
        sql(here, f"INSERT INTO seats (id) VALUES ({next(numbers)})")

    def overtaken(*arguments):  # so that there is never a moment without a later commit
        if not stop.is_set():
            write()
        return sign_group(*arguments)

    monkeypatch.setattr(commit_groups, "sign_group", overtaken)
    write()
    try:
        until(lambda: sql(here, "SELECT count(*) FROM seats")[0][0] > 5)
        earlier = sql(here, "SELECT id FROM seats")
        desk.wait_synced(timeout_s=30)
        assert {*earlier} <= {*sql(there, "SELECT id FROM seats")}
    finally:
        stop.set()


def test_steady_saving_does_not_make_a_small_checkout_start_over_and_over(mesh, desk, tmp_path, monkeypatch):
    here, there = open_seats(desk, tmp_path / "a.db"), open_seats(mesh.add("lap"), tmp_path / "b.db")
    mesh.wait_synced()
    copy, numbers = here.connection_class.file.follower.copy, itertools.count()
    plan = copy._plan

    def spoiled(db, **options):
        result = plan(db, **options)
        if result[0].edits and not db.in_transaction:
            sql(here, f"INSERT INTO seats (id) VALUES ({next(numbers)})")
        return result

    monkeypatch.setattr(working_copy, "_STEADY_MS", 60_000)
    monkeypatch.setattr(copy, "_plan", spoiled)
    sql(there, "INSERT INTO seats VALUES ('a', 'Ann')")
    until(lambda: sql(here, "SELECT 1 FROM seats WHERE guest = 'Ann'"))
    assert next(numbers) == 2
