"""A different file at a known path neither overwrites the mesh's rows nor loses its own without a question."""

import sqlite3
from contextlib import closing

import pytest
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.adoption.status import file_views, lasting_problems
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE t (id {} PRIMARY KEY, v)"
ROWS = "INSERT INTO t VALUES (1, 'one'), (2, 'two')"
VALUES = "SELECT v FROM t ORDER BY 1"

keys = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])


def save_by_rename(device, script):
    device.time.now_ms += 1000
    with closing(sqlite3.connect(saved := device.path.with_suffix(".new"))) as db:
        db.executescript(script)
    saved.replace(device.path)


def assert_asks(a, b, values):
    """Check that the second device asks what its file is, and that both files are as they were."""
    before = a.query(VALUES)
    sync(a, b, strict=False)
    assert "may not be the file that synced before" in b.settle(strict=False)
    assert (a.query(VALUES), b.query(VALUES)) == (before, [(each,) for each in values])


@keys
def test_a_new_file_after_release_does_not_overwrite_rows(key, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key), ROWS)
    b.release()
    save_by_rename(b, SCHEMA.format(key) + "; INSERT INTO t VALUES (1, 'unrelated')")
    b.adopt()
    assert_asks(a, b, ["unrelated"])
    b.adopt(existing="replace")
    assert agreed([a, b], VALUES) == [("one",), ("two",)]


@keys
def test_the_released_file_is_recognized_even_if_every_row_has_changed(key, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key), ROWS)
    b.release()
    b.do("UPDATE t SET v = upper(v)")
    b.adopt()
    assert agreed([a, b], VALUES) == [("ONE",), ("TWO",)]


@pytest.mark.parametrize("then", ["", "VACUUM"], ids=["recognized", "unidentified"])
def test_a_row_that_changed_elsewhere_during_a_release_is_not_duplicated(then, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format("INTEGER"))
    a.do(ROWS)
    sync(a, b)
    b.release()
    b.do(then)
    a.do("UPDATE t SET v = 'newer' WHERE id = 1")
    a.settle()
    b.receive(a)
    b.adopt()
    assert agreed([a, b], VALUES) == [("newer",), ("two",)]


def test_a_database_that_was_restored_into_the_released_file_is_not_taken_for_it(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format("INTEGER"), ROWS)
    b.release()
    with closing(sqlite3.connect(":memory:")) as other, b.app() as db:
        other.executescript(SCHEMA.format("INTEGER") + "; INSERT INTO t VALUES (1, 'unrelated')")
        other.backup(db)
    b.adopt()
    assert_asks(a, b, ["unrelated"])


def test_releasing_a_paused_file_does_not_make_it_a_copy(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format("INTEGER"), ROWS)
    save_by_rename(b, SCHEMA.format("INTEGER") + "; INSERT INTO t VALUES (1, 'unrelated')")
    b.release(strict=False)
    b.adopt()
    assert_asks(a, b, ["unrelated"])


@keys
@pytest.mark.parametrize("born", ["before adoption", "after adoption"])
@pytest.mark.parametrize("schema", ["its own", "as adopted"])
def test_a_save_by_rename_pauses_until_the_user_says_that_it_has_edits(key, born, schema, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key), ROWS * (born == "before adoption"))
    a.do(ROWS * (born == "after adoption"))
    sync(a, b)
    ((as_adopted,),) = b.query("SELECT sql FROM sqlite_master WHERE name = 't'")
    definition = as_adopted if schema == "as adopted" else SCHEMA.format(key)
    save_by_rename(b, definition + "; INSERT INTO t VALUES (1, 'edited'), (2, 'two'), (3, 'added')")
    assert_asks(a, b, ["added", "edited", "two"])
    b.adopt(existing=Existing.EDITED)
    may_be_other_row = key == "INTEGER" and born == "after adoption"
    assert agreed([a, b], VALUES) == [("added",), ("edited",), *[("one",)] * may_be_other_row, ("two",)]
    assert b.choices()  # the replaced value, or the row that the file lacked


def test_adding_a_table_does_not_answer_the_question(tmp_path):
    schema = SCHEMA.format("TEXT") + "; CREATE TABLE other (id TEXT PRIMARY KEY)"
    a, b = adopted(tmp_path, schema, ROWS, tables=["t"])
    save_by_rename(b, schema + "; INSERT INTO t VALUES (1, 'edited')")
    b.settle(strict=False)
    b.adopt(tables=["other"])
    assert_asks(a, b, ["edited"])


def test_an_edited_dump_that_keeps_the_triggers_is_scanned(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format("TEXT"), ROWS)
    with b.app() as db:
        dump = "".join(db.iterdump())
    save_by_rename(b, dump.replace("'one'", "'edited'"))
    assert agreed([a, b], VALUES) == [("edited",), ("two",)]


def test_a_file_with_another_root_pauses(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format("TEXT"), "INSERT INTO t VALUES ('0a1b2c3d4e', 'root')")
    save_by_rename(b, SCHEMA.format("TEXT") + "; INSERT INTO t VALUES ('9f8e7d6c5b', 'root')")
    assert_asks(a, b, ["root"])


@keys
def test_a_backup_needs_no_question_even_after_release(key, tmp_path):
    a, b = devices(tmp_path)
    for device in (a, b):
        device.do(f"{SCHEMA.format(key)}; {ROWS}")
    backup = b.back_up()
    a.adopt(), b.adopt()
    a.do("UPDATE t SET v = 'newer' WHERE id = 1; DELETE FROM t WHERE id = 2")
    sync(a, b)
    b.release()
    b.put_back(backup)
    b.adopt()
    assert agreed([a, b], VALUES) == [("newer",)]


def test_putting_the_right_file_back_ends_the_question(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format("INTEGER"), ROWS)
    b.do("INSERT INTO t (v) VALUES ('later')")
    sync(a, b)
    right = b.back_up()
    save_by_rename(b, SCHEMA.format("INTEGER") + "; INSERT INTO t VALUES (1, 'unrelated')")
    assert_asks(a, b, ["unrelated"])
    b.put_back(right)
    b.do("UPDATE t SET v = 'edited' WHERE v = 'later'")
    assert agreed([a, b], VALUES) == [("edited",), ("one",), ("two",)]


@pytest.mark.parametrize("script", ["PRAGMA user_version = 0", "CREATE TABLE other (id TEXT PRIMARY KEY)"])
def test_a_file_without_its_synced_tables_has_a_problem_until_they_return(script, tmp_path):
    _, b = adopted(tmp_path, SCHEMA.format("TEXT") + "; CREATE TABLE other (id TEXT PRIMARY KEY)", ROWS)
    save_by_rename(b, script)
    assert "lacks the synced rows of 't'" in b.settle(strict=False)
    with closing(sqlite3.connect(b.path)) as db:
        db.execute(SCHEMA.format("TEXT"))
    b.settle()
    assert b.query(VALUES) == [("one",), ("two",)]


def test_a_file_that_lacks_one_table_is_incomplete_and_keeps_syncing(tmp_path):
    other = "CREATE TABLE other (id TEXT PRIMARY KEY)"
    a, b = adopted(tmp_path, f"{SCHEMA.format('TEXT')}; {other}", ROWS)
    save_by_rename(b, other)
    b.settle(strict=False)
    b.do("INSERT INTO other VALUES ('new')")
    sync(a, b, strict=False)
    assert a.query("SELECT id FROM other") == [("new",)]
    assert [view.own_state for view in b._read(file_views, b.path.parent)] == ["incomplete"]
    assert b._read(lasting_problems, b.path.parent)
