"""Waiting commits share a transaction of the store, and each stays a changeset of its own, whatever fails."""

import itertools
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from random import Random

import pytest
from support.own_database import held_back, signed, sql, until

from meshnode import BlockingNode, StoreError
from meshnode.app_files.adoption.authoring import signing
from meshnode.app_files.adoption.rounds import actions, commit_groups
from meshnode.app_files.adoption.rounds.follower import LoopHost
from meshnode.app_files.sqlite import app_file, commits

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE IF NOT EXISTS seats (id TEXT PRIMARY KEY NOT NULL, guest TEXT UNIQUE)"
COMMITS = [
    ["INSERT INTO seats VALUES ('a', 'Ann')", "INSERT INTO seats VALUES ('b', 'Bo')"],
    ["UPDATE seats SET guest = 'Al' WHERE id = 'a'"],
    ["REPLACE INTO seats VALUES ('c', 'Bo')"],  # removes b without a note
    ["UPDATE seats SET guest = 'Amy' WHERE id = 'a'", "DELETE FROM seats WHERE id = 'c'"],
]
SEPARATE = [["INSERT INTO seats VALUES ('d', 'Di')"], ["INSERT INTO seats VALUES ('e', 'Ed'), ('f', 'Flo')"]]
HISTORY = {"a": ["update", "update", "insert"], "b": ["delete", "insert"], "c": ["delete", "insert"]}
HISTORY |= {key: ["insert"] for key in "def"}
ROWS_WRITTEN = [2, 1, 2, 2, 1, 2]  # newest first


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
    monkeypatch.setattr(
        commit_groups, "_count_signable_now", lambda parts, _: len(parts)
    )  # depends on the machine's speed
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
    for group in COMMITS, SEPARATE:
        with monkeypatch.context() as patch:
            sign_despite_failures(desk, db, group, patch)
    assert {key: [each.action for each in desk.history("seats", {"id": key}).entries] for key in HISTORY} == HISTORY
    steps = []
    while db.can_undo:
        db.undo()
        steps.append(" ".join(guest for (guest,) in sql(db, "SELECT guest FROM seats ORDER BY id")))
    assert steps == ["Amy Di", "Amy", "Al Bo", "Al Bo", "Ann Bo", ""]


def sign_despite_failures(desk, db, group, monkeypatch):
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

    monkeypatch.setattr(commit_groups, "_count_signable_now", lambda parts, _: len(parts))
    with held_back(desk, db):
        for commit in group:
            sql(db, *commit)
        before, changes = follower.copy.session.state.note, store.total_changes
        monkeypatch.setattr(commit_groups, "sign_group", fail_one_statement_later)
        while follower.copy.step().is_error:
            assert follower.copy.session.state.note == before
    assert next(attempts) > 30
    assert notes == {before}
    assert store.total_changes > changes


TREE = "CREATE TABLE items (id INTEGER PRIMARY KEY, parent INTEGER REFERENCES items, name TEXT UNIQUE, size INTEGER)"


def random_commits(seed):
    """Yield backlogs whose commits mostly write rows of their own, but now and then replace, move or delete others."""
    random, ids = Random(seed), itertools.count(100)
    for _ in range(6):
        unwritten = random.sample(range(40), 40)

        def statement(unwritten=unwritten):
            old, new = unwritten.pop(), next(ids)
            usual = [
                f"INSERT INTO items VALUES ({new}, {new - 1 if new % 3 else old}, 'n{new}', 0)",
                f"UPDATE items SET size = {new} WHERE id = {old}",
                f"UPDATE items SET name = 'n{new}' WHERE id = {old}",
            ]
            rare = [
                f"REPLACE INTO items VALUES ({new}, NULL, 'n{random.choice([old, new - 1, new - 2])}', 1)",
                f"UPDATE items SET size = size WHERE id = {old}",
                f"UPDATE items SET size = -{new} WHERE id = {new - 2}",
                f"UPDATE items SET id = {new} WHERE id = {old}",
                f"DELETE FROM items WHERE id = {old}",
            ]
            return random.choice(rare if random.random() < 0.12 else usual)

        yield [[statement() for _ in range(random.randint(1, 2))] for _ in range(6)]


@pytest.mark.parametrize("seed", range(3))
def test_commits_that_are_signed_together_end_as_if_signed_in_turn(mesh, desk, tmp_path, monkeypatch, seed):
    lap, sign_commits, outcomes = mesh.add("lap"), signing.sign_commits, []

    def recorded(*arguments):
        outcomes.append(sign_commits(*arguments))
        return outcomes[-1]

    def play(name):
        """Return what each undo step has written, and the rows that the other device ends with."""
        here, there = (node.database(tmp_path / f"{name}-{n}.db", name=name) for n, node in enumerate([desk, lap]))
        for db in here, there:
            with db.migration():
                sql(db, TREE)
        sql(here, *(f"INSERT INTO items VALUES ({n}, NULL, 'n{n}', 0)" for n in range(40)))
        for backlog in random_commits(seed):
            signed(here)
            with held_back(desk, here):
                for commit in backlog:
                    sql(here, "PRAGMA foreign_keys = OFF", *commit)
        mesh.wait_synced()
        assert not desk.check().differences
        transactions = desk.activity(f"{name}.items", limit=100).transactions
        steps = len(here.connection_class.file.follower.copy.undo_stack._undo)
        return [each.count for each in transactions], steps, *(sql(db, "SELECT * FROM items") for db in (here, there))

    monkeypatch.setattr(signing, "sign_commits", recorded)
    together = play("together")
    assert any(outcomes)
    monkeypatch.setattr(commits, "rows_of_separate_parts", lambda *_: ())
    assert together == play("in_turn")


def test_a_commit_that_replaces_another_row_is_not_signed_together(desk, tmp_path):
    db = open_seats(desk, tmp_path / "a.db")
    with held_back(desk, db):
        for statement in "INSERT INTO seats VALUES ('a', 'Ann')", "REPLACE INTO seats VALUES ('b', 'Ann')":
            sql(db, statement)
    signed(db)
    assert [each.action for each in desk.history("seats", {"id": "a"}).entries] == ["delete", "insert"]
    db.undo()
    assert sql(db, "SELECT * FROM seats") == [("a", "Ann")]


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
from meshnode.app_files.adoption.rounds import commit_groups, follower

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
for commit in {COMMITS + SEPARATE!r}:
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
    assert moment >= 6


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

    monkeypatch.setattr(actions, "_STEADY_MS", 60_000)
    monkeypatch.setattr(copy, "_plan", spoiled)
    sql(there, "INSERT INTO seats VALUES ('a', 'Ann')")
    until(lambda: sql(here, "SELECT 1 FROM seats WHERE guest = 'Ann'"))
    assert next(numbers) == 2
