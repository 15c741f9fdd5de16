"""What the log requires and allows, on plain files that the tests merge by hand."""

import sqlite3
from contextlib import closing
from copy import deepcopy

import pytest

from sim.identity import checks, rates
from sim.identity.cells import DELETED, Cell, File, Parent, columns_in
from sim.identity.log import Intent, Log
from sim.identity.schema import Schema

MILK = "INSERT INTO lists (id, tag, note) VALUES (1, 101, 'milk')"
COPY = "INSERT INTO lists (id, tag, note) VALUES (2, 101, 'milk')"
CHILD = "INSERT INTO items (id, tag, list) VALUES (1, 102, 1)"
OAT, SOY = (f"UPDATE lists SET note = '{note}' WHERE id = 1" for note in ("oat", "soy"))
CLEAR, DELETE = "UPDATE lists SET note = NULL", "DELETE FROM lists WHERE id = 1"


def file(*statements):
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(";".join([Schema().sql, *statements]))
        return File(db)


def write(log, device, seen, statement, **intent):
    """Log a statement on a file that has had the statements `seen`."""
    log.record_transaction(device, file(*seen), file(*seen, statement), Intent(**intent))


def failed(log, shown, offered=()):
    log.see(shown)
    findings = {
        "lost": checks.nothing_is_lost(log, shown, offered),
        "unwritten": checks.values_were_written(log, shown),
        "returned": checks.nothing_returns(log, shown, offered),
    }
    return {name for name, texts in findings.items() if list(texts)}


def note(value):
    return Cell(101, "note", value)


@pytest.fixture
def log():
    log = Log()
    write(log, "a", [], MILK)
    log.record_sync("ab")
    return log


def test_the_loser_of_two_edits_must_be_listed_under_its_own_row(log):
    write(log, "a", [MILK], OAT)
    write(log, "b", [MILK], SOY)
    assert failed(log, file(MILK, SOY)) == {"lost"}
    assert failed(log, file(MILK, SOY), {Cell(999, "note", "oat")}) == {"lost"}
    assert failed(log, file(MILK, SOY), {note("oat")}) == set()


def test_a_value_that_its_overwriter_saw_need_not_be_listed(log):
    write(log, "a", [MILK], OAT)
    write(log, "b", [MILK, OAT], SOY)
    assert failed(log, file(MILK, SOY)) == set()
    assert failed(log, file(MILK, OAT)) == {"lost", "returned"}


def test_a_null_needs_a_write_like_any_value(log):
    assert failed(log, file(MILK, CLEAR)) == {"lost", "unwritten"}
    write(log, "b", [MILK], CLEAR)
    assert failed(log, file(MILK, CLEAR)) == set()
    assert failed(log, file(MILK)) == {"lost", "returned"}


def test_a_deleted_row_is_shown_only_while_its_delete_is_listed(log):
    write(log, "b", [MILK], DELETE)
    assert failed(log, file()) == set()
    assert failed(log, file(MILK)) == {"returned"}
    assert failed(log, file(MILK), {Cell(101, column, DELETED) for column in columns_in("lists")}) == set()


def test_a_reference_follows_its_parent_and_not_its_id(log):
    write(log, "a", [MILK], CHILD)
    write(log, "b", [], "INSERT INTO lists (id, tag) VALUES (1, 103)")
    renumbered = [MILK, CHILD, "UPDATE lists SET id = 2", "INSERT INTO lists (id, tag) VALUES (1, 103)"]
    assert failed(log, file(*renumbered)) == {"lost", "unwritten"}
    assert failed(log, file(*renumbered, "UPDATE items SET list = 2")) == set()


def test_a_rewriting_save_may_clear_a_concurrent_reference_but_not_a_later_one(log):
    cleared = file(MILK, OAT, CHILD, "UPDATE items SET list = NULL")
    write(log, "a", [MILK], OAT, rewritten={101})
    later = deepcopy(log)
    write(log, "b", [MILK], CHILD)
    assert failed(log, cleared) == set()
    later.record_sync("ab")
    write(later, "b", [MILK, OAT], CHILD)
    assert failed(later, cleared) == {"lost", "unwritten"}


def test_a_write_under_a_stale_id_replaces_nothing(log):
    write(log, "b", [MILK], OAT, unseen={101})
    assert failed(log, file(MILK, OAT)) == {"lost"}
    assert failed(log, file(MILK, OAT), {note("milk")}) == set()


def test_each_copy_of_a_doubled_row_must_be_deleted_for_itself(log):
    assert failed(log, file(MILK, COPY)) == set()
    assert rates.doubled_rows(log) == 1
    write(log, "a", [MILK, COPY], DELETE)
    assert failed(log, file(COPY)) == set()
    write(log, "a", [COPY], "DELETE FROM lists")
    assert failed(log, file(COPY)) == {"returned"}


def test_a_lost_disk_excuses_only_unsynced_writes_that_no_file_shows(log):
    write(log, "b", [MILK], OAT)
    log.record_lost_disk("b", [file(MILK, OAT)])
    assert failed(log, file(MILK)) == {"lost", "returned"}
    log.record_lost_disk("b", [file(MILK)])
    assert failed(log, file(MILK)) == failed(log, file(MILK, OAT)) == set()
    log.record_lost_disk("a", [])
    assert failed(log, file()) == {"lost"}


def test_a_device_that_has_yet_to_pair_replaces_only_its_own_writes(log):
    write(log, "c", [], MILK)
    write(log, "c", [MILK], DELETE)
    assert failed(log, file(MILK)) == set()


def test_a_transaction_can_write_to_both_copies_of_a_row(log):
    write(log, "a", [MILK], f"{OAT}; {COPY}; UPDATE lists SET note = 'soy' WHERE id = 2")
    assert failed(log, file(MILK, OAT, COPY, "UPDATE lists SET note = 'soy' WHERE id = 2")) == set()


def test_a_reference_may_be_null_only_if_its_parent_has_a_second_copy(log):
    write(log, "a", [MILK], CHILD)
    cleared = file(MILK, CHILD, "UPDATE items SET list = NULL")
    assert failed(log, cleared) == {"lost", "unwritten"}
    write(log, "c", [], COPY)
    assert failed(log, cleared) == set()


def test_a_reference_under_a_stale_id_is_required_until_its_user_deletes_the_row(log):
    other = "INSERT INTO lists (id, tag) VALUES (2, 103)"
    write(log, "a", [MILK], other)
    write(log, "a", [MILK, other], CHILD, meant=[Cell(102, "list", Parent(103))])
    assert failed(log, file(MILK, other, CHILD)) == {"lost"}
    write(log, "a", [MILK, other, CHILD], "DELETE FROM items")
    assert failed(log, file(MILK, other)) == set()
