"""A database that was created separately never adds its own root rows to the mesh unasked."""

import sqlite3
from contextlib import closing
from itertools import count

import pytest
from support.working_copies import Killed, adopted, agreed, devices, sync

from meshnode.app_files.adoption.first_contact import replacing
from meshnode.app_files.adoption.showing import batches
from meshnode.app_files.adoption.state import bindings
from meshnode.store.tables import adopted_files

pytestmark = pytest.mark.slow

BOOK = """CREATE TABLE ledger (uid TEXT PRIMARY KEY NOT NULL); CREATE TABLE posting (uid TEXT PRIMARY KEY, cents);
INSERT INTO ledger VALUES ('{0}{0}{0}{0}-0001');"""
BORN = """CREATE TABLE about (id INTEGER PRIMARY KEY, born INTEGER NOT NULL);
CREATE TABLE card (id INTEGER PRIMARY KEY, about REFERENCES about, front UNIQUE);
INSERT INTO about VALUES (1, 170000000{0});"""
TREE = """CREATE TABLE folder (uid TEXT PRIMARY KEY, parent_uid TEXT, name);
INSERT INTO folder VALUES ('r{0}', NULL, 'All'), ('c{0}', 'r{0}', 'Inbox');"""
SEEDS = """CREATE TABLE list (uid TEXT PRIMARY KEY, name, made);
INSERT INTO list VALUES ('{0}{0}{0}{0}-0001', 'Today', '2030-01-0{0} 10:00'), ('{0}{0}{0}{0}-0002', 'Later', NULL);"""


def created_separately(folder, schema, first="", second=""):
    """Return a device that has adopted its database, and one that has its own and has caught up."""
    a, b = devices(folder)
    a.do(schema.format(1) + first)
    b.do(schema.format(2) + second)
    a.adopt()
    b.receive(a)
    return a, b


def contents(device):
    tables = device.query("SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB '[ms]*_*' ORDER BY 1")
    return {name: sorted(device.query(f"SELECT * FROM {name}"), key=repr) for (name,) in tables}


def backups(device):
    return sorted((device.home / "before-adopt").iterdir())


@pytest.mark.parametrize("schema", [BOOK, BORN, TREE, SEEDS], ids=["random key", "same id", "tree", "seed rows"])
def test_a_new_file_pauses_and_then_takes_the_rows_of_the_mesh(schema, tmp_path):
    a, b = created_separately(tmp_path, schema)
    first, own = contents(a), contents(b)
    b.adopt()
    sync(a, b, strict=False)
    assert "--existing replace" in b.settle(strict=False)
    assert (contents(a), contents(b)) == (first, own)

    b.adopt(existing="replace")
    sync(a, b)
    assert (contents(a), contents(b), b.signed(), b.conflicts()) == (first, first, [], [])


def test_a_replaced_file_syncs_its_later_writes(tmp_path):
    a, b = created_separately(
        tmp_path, BORN, "INSERT INTO card VALUES (1, 1, 'go')", "INSERT INTO card VALUES (5, 1, 'go')"
    )
    b.adopt(existing="replace")
    b.do("UPDATE card SET front = 'went'; INSERT INTO card (about, front) VALUES (1, 'new')")
    assert agreed([a, b], "SELECT born, front FROM card JOIN about ON about.id = about ORDER BY 2") == [
        (1700000001, "new"),
        (1700000001, "went"),
    ]


def test_rows_that_were_written_while_the_file_waited_are_in_the_backup(tmp_path):
    a, b = devices(tmp_path)
    a.do(BOOK.format(1)), b.do(BOOK.format(2))
    b.adopt(existing="replace")
    b.do("INSERT INTO posting VALUES ('typed meanwhile', 1)")
    assert "until another device syncs 'ledger', 'posting'" in b.settle(strict=False)
    assert len(b.query("SELECT * FROM ledger, posting")) == 1

    a.adopt()
    b.receive(a)
    sync(a, b)
    assert (contents(b), b.signed()) == (contents(a), [])
    with closing(sqlite3.connect(backups(b)[-1])) as backup:
        assert backup.execute("SELECT uid FROM posting").fetchall() == [("typed meanwhile",)]
    assert b.bench.sql("SELECT count(*) FROM meshnode_notices WHERE kind = 'replaced'") == [(1,)]


def test_a_table_that_no_other_device_syncs_is_not_emptied(tmp_path):
    settings = "CREATE TABLE settings (name TEXT PRIMARY KEY); INSERT INTO settings VALUES ('own')"
    a, b = created_separately(tmp_path, BOOK, second=settings)
    b.adopt(existing="replace")
    assert "--local settings" in b.settle(strict=False)
    b.adopt(local=["settings"])
    assert agreed([a, b], "SELECT * FROM ledger") == [("1111-0001",)]
    assert b.query("SELECT * FROM settings") == [("own",)]


def test_a_store_from_before_the_replacement_does_not_repeat_it(tmp_path):
    a, b = devices(tmp_path)
    a.do(BOOK.format(1)), b.do(BOOK.format(2))
    b.adopt(existing="replace")
    (waiting,) = b.bench.read(adopted_files.read_all)
    a.adopt()
    b.receive(a)
    sync(a, b)
    b.do("INSERT INTO posting VALUES ('later', 1)")

    def restore(_, tx):
        adopted_files.save_state(tx, waiting.no, waiting.state)
        bindings.set_scan(tx, waiting.no, bindings.Scan.MATCH)

    b.transact(restore)
    b.restart()
    assert agreed([a, b], "SELECT uid FROM posting") == [("later",)]


def test_replace_has_no_effect_on_a_file_that_syncs(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY)", "INSERT INTO t VALUES ('x')")
    b.adopt(existing="replace")
    for device in (a, b):
        device.do("CREATE TABLE later (id TEXT PRIMARY KEY)")
    b.do("INSERT INTO later VALUES ('kept'); INSERT INTO t VALUES ('y')")
    assert agreed([a, b], "SELECT * FROM t, later ORDER BY 1") == [("x", "kept"), ("y", "kept")]


def test_the_file_has_one_root_after_every_batch(tmp_path, monkeypatch):
    for module in (batches, replacing):
        monkeypatch.setattr(module, "BATCH_ROWS", 2)
    cards = "INSERT INTO card VALUES " + ", ".join(f"({n}, 1, '{{0}}{n}')" for n in range(1, 8))
    a, b = created_separately(tmp_path, BORN, cards.format("a"), cards.format("b"))
    monkeypatch.setattr(b, "settle", lambda **_: None)
    b.adopt(existing="replace")
    while b.copy.step().more:
        assert len(b.query("SELECT * FROM about")) == 1
    assert (contents(b), b.conflicts(everything=True)) == (contents(a), [])


def test_a_kill_during_replacement_signs_nothing(tmp_path):
    for moment in count():
        (folder := tmp_path / str(moment)).mkdir()
        a, b = created_separately(
            folder, BORN, "INSERT INTO card VALUES (1, 1, 'a')", "INSERT INTO card VALUES (1, 1, 'b')"
        )
        b.adopt()
        b.fuse = moment
        try:
            b.adopt(existing="replace")
            break
        except Killed:
            b.restart()
            b.adopt(existing="replace")
        sync(a, b)
        assert (contents(b), b.signed()) == (contents(a), [])
    assert moment > 10


def test_a_merge_does_not_add_a_second_root(tmp_path):
    a, b = created_separately(
        tmp_path, BOOK, "INSERT INTO posting VALUES ('a', 1)", "INSERT INTO posting VALUES ('b', 2)"
    )
    b.adopt(existing="merge")
    assert ("--local ledger" in b.settle(strict=False), b.signed()) == (True, [])

    b.adopt(local=["ledger"])
    assert agreed([a, b], "SELECT uid FROM posting ORDER BY 1") == [("a",), ("b",)]
    assert [each.query("SELECT * FROM ledger") for each in (a, b)] == [[("1111-0001",)], [("2222-0001",)]]


def test_a_merge_keeps_one_root_where_both_have_the_same_id(tmp_path):
    a, b = created_separately(tmp_path, "CREATE TABLE about (id INTEGER PRIMARY KEY, born); " + BORN.split("\n")[-1])
    b.adopt(existing="merge")
    assert agreed([a, b], "SELECT * FROM about") == [(1, 1700000001)]
    assert b.choices() == [("born", 1700000002), ("born", 1700000001)]


def test_a_merge_does_not_guess_that_two_parents_are_one(tmp_path):
    a, b = created_separately(tmp_path, BORN)
    b.adopt(existing="merge")
    assert ("one root row in table 'about'" in b.settle(strict=False), b.signed()) == (True, [])

    b.do("INSERT INTO about VALUES (2, 0)")
    b.adopt()
    assert agreed([a, b], "SELECT born FROM about ORDER BY 1") == [(0,), (1700000001,), (1700000002,)]


def test_separately_written_rows_are_added_without_a_question(tmp_path):
    notes = """CREATE TABLE note (uid TEXT PRIMARY KEY, body);
    INSERT INTO note VALUES ('{0}{0}{0}{0}-0001', 'one of {0}'), ('{0}{0}{0}{0}-0002', 'two of {0}');"""
    a, b = created_separately(tmp_path, notes)
    b.adopt()
    assert agreed([a, b], "SELECT count(*) FROM note") == [(4,)]


def test_a_copy_with_the_same_root_needs_no_question(tmp_path):
    a, b = created_separately(tmp_path, BOOK.format(1), "", "INSERT INTO posting VALUES ('b', 2)")
    b.adopt()
    assert agreed([a, b], "SELECT count(*) FROM ledger, posting") == [(1,)]
