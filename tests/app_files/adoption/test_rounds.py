"""A round does only the work that the file and the store give it, and an API write waits only for its own tables."""

import sqlite3
from contextlib import closing
from copy import copy, deepcopy

import pytest
from msgspec.structs import replace
from support.nodes import loopback
from support.working_copies import Killed, adopted, agreed

from meshnode.app_files.adoption.authoring import row_changes
from meshnode.app_files.adoption.rounds.working_copy import Step, WorkingCopy
from meshnode.app_files.adoption.showing import checkout
from meshnode.app_files.adoption.state import base_rows
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.schema.registry import TableSpec
from meshnode.home.directory import Home
from meshnode.node.local import open_local
from meshnode.node.node import Node
from meshnode.store.tables import pending_rows

TABLES = "CREATE TABLE t (id INTEGER PRIMARY KEY, a); CREATE TABLE u (id TEXT PRIMARY KEY, a)"
WRITES = "INSERT INTO t (a) VALUES ('x'); INSERT INTO u VALUES ('k', 'y')"
ROWS = "SELECT a FROM t UNION ALL SELECT a FROM u"


def test_a_small_write_takes_one_transaction_and_a_poll_none(tmp_path):
    a, b = adopted(tmp_path, TABLES)
    context = a.bench.engine.context
    a.do(WRITES)
    before = context.commits
    assert a.copy.step(store_unchanged=True) == a.copy.step(store_unchanged=True) == Step()
    assert context.commits == before + 1
    b.receive(a), b.settle()
    assert b.query(ROWS) == [("x",), ("y",)]


@pytest.mark.parametrize("fuse", [0, 1], ids=["before the commit", "after the commit"])
def test_a_small_write_is_signed_once_despite_a_crash(fuse, tmp_path):
    a, b = adopted(tmp_path, TABLES)
    a.do(WRITES)
    a.fuse = fuse
    with pytest.raises(Killed):
        a.copy.step(store_unchanged=True)
    a.restart()
    assert agreed([a, b], ROWS) == [("x",), ("y",)]
    assert len(a.signed()) == 2


def test_a_migration_is_noticed_although_the_store_is_unchanged(tmp_path):
    a, b = adopted(tmp_path, TABLES)
    for device in (a, b):
        device.do("ALTER TABLE u ADD COLUMN c")
    a.do("INSERT INTO u VALUES ('k', 'y', 'z')")
    assert a.copy.step(store_unchanged=True).more
    assert agreed([a, b], "SELECT c FROM u") == [("z",)]


def test_only_changes_to_a_files_tables_count_as_news_for_it(tmp_path):
    (a,) = adopted(tmp_path, TABLES, count=1)
    engine = a.bench.engine
    engine.register_table(TableSpec("other", "plain", {"id": "TEXT"}, {"a": "TEXT"}))
    before = engine.context.file_changes
    engine.write([LocalChange("other", "plain", {"id": "k"}, {"a": "x"})])
    assert engine.context.file_changes == before
    engine.write([LocalChange("main", "u", {"id": "k"}, {"a": "x"})])
    assert engine.context.file_changes == before + 1


async def test_a_put_runs_rounds_only_for_a_table_that_a_file_may_have(tmp_path, monkeypatch):
    rounds, step = [], WorkingCopy.step
    monkeypatch.setattr(WorkingCopy, "step", lambda copy, **options: rounds.append(copy) or step(copy, **options))
    async with Node(tmp_path / "n", config=loopback()):
        pass
    with closing(sqlite3.connect(tmp_path / "app.db", isolation_level=None)) as app:
        app.executescript(TABLES)
        async with open_local(Home(tmp_path / "n"), writing=True) as node:  # nothing follows the file in the background
            await node.add_table("plain", {"id": "TEXT"}, {"a": "TEXT"})
            await node.adopt_file(tmp_path / "app.db", whole=False, schema="app")
            rounds.clear()
            await node.put("plain", {"id": "k"}, {"a": "x"})
            assert rounds == []

            app.execute("INSERT INTO u VALUES ('k', 'earlier')")
            await node.put("app.u", {"id": "k"}, {"a": "later"})
            assert app.execute("SELECT a FROM u").fetchall() == [("later",)]

            app.execute("CREATE TABLE new (id TEXT PRIMARY KEY, a)")
            await node.put("app.new", {"id": "k"}, {"a": "x"})
            assert app.execute("SELECT a FROM new").fetchall() == [("x",)]


FAMILY = """
CREATE TABLE team (id INTEGER PRIMARY KEY, name UNIQUE, colour DEFAULT 'red');
CREATE TABLE person (id TEXT PRIMARY KEY, team REFERENCES team, boss REFERENCES person, note)
"""
MEMBERS = """
INSERT INTO team VALUES (1, 'a', NULL), (2, NULL, 'blue');
INSERT INTO person VALUES ('p', 1, NULL, NULL), ('q', 2, 'p', 1.0), ('r', NULL, 'r', '')
"""


@pytest.mark.parametrize(
    ("rows", "writes", "events"),
    [(MEMBERS, "", 5), ("", MEMBERS, 5), (MEMBERS, "UPDATE team SET colour = 'green'; UPDATE person SET note = 1", 10)],
    ids=["adopted", "inserted", "edited"],
)
def test_own_rows_skip_a_checkout_that_would_change_nothing(rows, writes, events, tmp_path, monkeypatch):
    planned, take = [], checkout.next_batch
    monkeypatch.setattr(checkout, "next_batch", lambda *args: planned.append(take(*args)) or planned[-1])
    (a,) = adopted(tmp_path, FAMILY, rows, count=1)
    a.do(writes)
    a.settle()
    assert (len(a.signed()), sum(len(each.rows) for each in planned)) == (events, 0)

    def bases():
        stored = a.bench.sql("SELECT row FROM meshnode_base ORDER BY table_no, key")
        found = a.bench.read(lambda tx: [base_rows.read(tx, row) for (row,) in stored])
        return [replace(row, parents=sorted(row.parents)) for row in found]

    before = bases()
    a.transact(lambda _, tx: [pending_rows.add_table(tx, no) for no in tx.adopted])
    a.settle()
    assert (sum(len(each.rows) for each in planned), bases()) == (5, before)


def test_an_edit_does_not_skip_the_checkout_of_a_peers_edit_to_its_row(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a, b)", "INSERT INTO t VALUES ('k', 0, 0)")
    b.do("UPDATE t SET b = 0.0"), b.settle()
    a.receive(b)
    a.do("UPDATE t SET a = 1"), a.settle()
    assert a.query("SELECT a, typeof(b) FROM t") == [(1, "real")]


@pytest.mark.parametrize("is_adopted", [True, False], ids=["adopted", "inserted"])
def test_the_shortcut_for_new_rows_decides_like_the_general_path(is_adopted, tmp_path, monkeypatch):
    unusual = """; PRAGMA foreign_keys = OFF;
    INSERT INTO person VALUES ('dangling', 9, 'nobody', x'00'), ('infinite', 1, NULL, 9e999),
        ('not UTF-8', 1, NULL, CAST(x'ff' AS TEXT)), ('large', 1, NULL, zeroblob(2000000))
    """
    decide, shortcut, taken = row_changes.decide, row_changes._try_simple_insert, []

    def decide_both_ways(change, unsigned, find_parent):
        general = copy(change)
        general.decision = deepcopy(change.decision)
        monkeypatch.setattr(row_changes, "_try_simple_insert", lambda *args: taken.append(shortcut(*args)) or taken[-1])
        outcome = decide(change, unsigned, find_parent)
        monkeypatch.setattr(row_changes, "_try_simple_insert", lambda *_: False)
        assert outcome == decide(general, unsigned, find_parent)
        return outcome

    monkeypatch.setattr(row_changes, "decide", decide_both_ways)
    (a,) = adopted(tmp_path, FAMILY, MEMBERS + unusual if is_adopted else "", count=1)
    a.do("" if is_adopted else MEMBERS + unusual)
    a.settle()
    assert (taken.count(True), taken.count(False)) == (6, 3)


def test_empty_tables_are_adopted_without_transactions_of_their_own(tmp_path):
    def commits(tables):
        (folder := tmp_path / str(tables)).mkdir()
        (a,) = adopted(folder, "".join(f"CREATE TABLE t{n} (id INTEGER PRIMARY KEY);" for n in range(tables)), count=1)
        return a.bench.engine.context.commits

    assert commits(8) == commits(1)
