"""A file's write replaces the writes that the file showed, and no others."""

from itertools import product
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from support.working_copies import agreed, contested, listed, migrate, sync, with_profile

from meshnode.app_files.adoption.authoring.cells import Source, decide
from meshnode.app_files.adoption.showing import checkout
from meshnode.app_files.adoption.showing.batches import Batch
from meshnode.app_files.adoption.state import base_rows
from meshnode.store.tables.pending_rows import RowId

SCHEMA = "CREATE TABLE t (id TEXT PRIMARY KEY, x, y)"
ROWS = "SELECT * FROM t ORDER BY id"


@pytest.fixture
def pair(tmp_path):
    return with_profile(tmp_path, SCHEMA, None, "INSERT INTO t VALUES ('k', 'first', 'first')")


def test_the_table_drops_only_values_that_are_shown_or_generated():
    ours = set(Source) - {Source.SHOWN}
    for one, other, is_newer in product(ours, set(Source) - {Source.FOUND}, (False, True)):
        outcome = decide(one, other, is_newer=is_newer)
        loser = other if outcome.is_signed else one
        assert outcome.is_conflict is (loser not in (Source.SHOWN, Source.GENERATED))


@pytest.mark.parametrize("write", ["UPDATE t SET x = 'typed'", "DELETE FROM t"])
def test_a_value_that_was_set_back_is_unseen_although_the_file_has_an_equal_one(pair, write):
    a, b = pair
    for value in ("second", "first"):
        a.do(f"UPDATE t SET x = '{value}'")
        a.settle()
    b.receive(a)
    b.do(write)
    (conflict,) = listed(pair)
    assert "first" in str([conflict.ours.value, conflict.theirs.value])


def test_writes_in_turn_raise_no_conflict(pair):
    for at, device in enumerate([*pair, pair[1], *pair]):
        device.do(f"UPDATE t SET x = {at}")
        sync(*pair)
    assert (agreed(pair, ROWS), listed(pair)) == ([("k", 4, "first")], [])


def remove_clocks(workspace):
    for table_no in workspace.tables:
        for key, base in base_rows.page(workspace.tx, table_no, b"", 10):
            base_rows.replace(workspace.tx, RowId(table_no, key), base, replace(base, usual_clock=b"", other_clocks={}))


@pytest.mark.parametrize(("column", "conflicts"), [("y", set()), ("x", {"theirs", "ours"})])
def test_a_base_from_before_clocks_shows_the_writes_with_its_values(pair, column, conflicts):
    a, b = pair
    b.copy.session.run(remove_clocks)
    a.do(f"UPDATE t SET {column} = 'theirs'")
    a.settle()
    b.receive(a)
    b.do("UPDATE t SET x = 'ours'")
    assert contested(pair) == conflicts


def test_a_cell_without_a_clock_does_not_show_a_value_that_waits_for_a_migration(pair):
    a, b = pair
    b.copy.session.run(remove_clocks)
    migrate(a, "ALTER TABLE t ADD extra")
    a.do("UPDATE t SET x = 'newer'")
    sync(a, b)
    b.do("DELETE FROM t")
    (conflict,) = listed(pair)
    assert {"x": "newer"} in (conflict.ours.value, conflict.theirs.value)


def test_an_edit_that_restores_a_row_is_listed_with_it(tmp_path):
    a, b = pair = with_profile(tmp_path, SCHEMA, None, "INSERT INTO t VALUES ('k', 'first', NULL)")
    a.do("DELETE FROM t"), a.settle(), b.receive(a)
    b.do("UPDATE t SET y = 'typed'")
    (conflict,) = listed(pair)
    assert {"x": "first", "y": "typed"} in (conflict.ours.value, conflict.theirs.value)


def test_inserts_of_one_key_conflict_if_an_equal_reference_means_two_rows(tmp_path):
    schema = "CREATE TABLE p (id INTEGER PRIMARY KEY, name); CREATE TABLE t (id TEXT PRIMARY KEY, p REFERENCES p)"
    a, b = pair = with_profile(tmp_path, schema, None, "")
    insert = "INSERT INTO p VALUES (2, '{}'); INSERT INTO t VALUES ('k', 2)"
    a.do(insert.format("a")), a.settle(), b.receive(a)
    b.do(insert.format("b"))
    assert "p" in [each.column for each in listed(pair)]


@pytest.mark.parametrize("key", ["k", "new"], ids=["edited", "inserted"])
@pytest.mark.parametrize("lost", ["lost", "large" * 20_000], ids=["small", "large"])
def test_an_edit_replaces_a_lost_value_that_the_file_still_shows(pair, key, lost):
    a, b = pair
    write = f"INSERT INTO t (id, x) VALUES ('{key}', ?1) ON CONFLICT DO UPDATE SET x = ?1"
    b.query(write, lost)
    b.touch()
    a.time.now_ms += 60_000
    a.query(write, "theirs")
    a.settle()
    b.receive(a)
    with patch.object(checkout, "next_batch", return_value=Batch([], more=False, delayed=True)):
        b.copy.step()
        assert b.query("SELECT x FROM t WHERE id = ?", key) == [(lost,)]
        b.time.now_ms = a.time.now_ms + 60_000
        b.query(write, "again")
        b.settle()
    assert [{each.ours.value, each.theirs.value} for each in listed(pair)] == [{"theirs", "again"}]
