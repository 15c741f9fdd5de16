"""A migration adds a column with a default. Every file ends with the values that one database would have."""

from itertools import permutations

import pytest
from support.working_copies import adopted, agreed, devices, migrate, open_conflicts, sync

from meshnode.app_files.adoption.capturing.capture import Capture
from meshnode.app_files.adoption.migrations.migration import Migration

pytestmark = pytest.mark.slow

KEYS = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
OLD = "CREATE TABLE t (id {key} PRIMARY KEY, title)"
NEW = "CREATE TABLE t (id {key} PRIMARY KEY, title, extra DEFAULT 1)"
ADD = "ALTER TABLE t ADD extra DEFAULT 1"
REBUILD = f"ALTER TABLE t RENAME TO o; {NEW}; INSERT INTO t (id, title) SELECT * FROM o; DROP TABLE o"
FIRST_ROW = "INSERT INTO t (id, title) VALUES (1, 'one')"
EXTRAS = "SELECT extra FROM t ORDER BY id"


# A sync as the first step would add nothing, because the devices start in sync.
@pytest.mark.parametrize("order", ["".join(each) for each in permutations("iabs") if each[0] != "s"])
@pytest.mark.parametrize(
    ("key", "change"), [("TEXT", ADD), ("TEXT", REBUILD), ("INTEGER", ADD)], ids=["add", "rebuild", "numbered"]
)
def test_a_row_gets_the_default_in_any_order_of_insert_migration_and_sync(key, change, order, tmp_path):
    a, b = adopted(tmp_path, OLD.format(key=key), FIRST_ROW)
    steps = {
        "i": lambda: a.do("INSERT INTO t (id, title) VALUES (2, 'two')"),
        "a": lambda: migrate(a, change.format(key=key)),
        "b": lambda: migrate(b, change.format(key=key)),
        "s": lambda: sync(a, b),
    }
    for step in order:
        steps[step]()
    assert (agreed([a, b], EXTRAS), open_conflicts(a, b), b.signed()) == ([(1,), (1,)], [], [])


@KEYS
@pytest.mark.parametrize("versioned", [True, False])
@pytest.mark.parametrize("synced", [True, False])
def test_an_inserted_null_is_not_replaced_by_the_default(key, versioned, synced, tmp_path):
    a, b = adopted(tmp_path, OLD.format(key=key), FIRST_ROW)
    migrate(a, ADD, int(versioned))
    a.do("INSERT INTO t VALUES (2, 'two', NULL)")
    if synced:
        sync(a, b)
    migrate(b, ADD, int(versioned))
    assert (agreed([a, b], EXTRAS), open_conflicts(a, b)) == ([(1,), (None,)], [])


@KEYS
def test_a_null_that_the_migration_wrote_is_not_replaced_by_the_default(key, tmp_path):
    a, b = adopted(tmp_path, OLD.format(key=key), FIRST_ROW)
    migrate(b, f"{ADD}; UPDATE t SET extra = NULL")
    a.do("INSERT INTO t VALUES (2, 'two')")
    sync(a, b)
    migrate(a, f"{ADD}; UPDATE t SET extra = NULL")
    assert (agreed([a, b], EXTRAS), open_conflicts(a, b)) == ([(None,), (None,)], [])


@KEYS
@pytest.mark.parametrize("joins_first", [True, False])
def test_a_file_that_was_created_with_the_column_shows_the_default_in_older_rows(key, joins_first, tmp_path):
    a, b = devices(tmp_path)
    a.do(f"{OLD.format(key=key)}; {FIRST_ROW}")
    a.adopt()
    b.do(f"{NEW.format(key=key)}; PRAGMA user_version = 1")
    b.adopt()
    if joins_first:
        sync(a, b)
    migrate(a, ADD)
    assert agreed([a, b], EXTRAS) == [(1,)]


def test_a_default_that_is_too_large_to_publish_reaches_every_file(tmp_path):
    a, b = adopted(tmp_path, OLD.format(key="TEXT"))
    add = f"ALTER TABLE t ADD extra DEFAULT '{'x' * 300}'"
    migrate(b, add)
    a.do(FIRST_ROW)
    migrate(a, add)
    assert agreed([a, b], EXTRAS) == [("x" * 300,)]


def test_a_null_that_an_earlier_release_left_out_stays_null(tmp_path):
    a, b = adopted(tmp_path, NEW.format(key="TEXT"))
    for device in (a, b):
        device.bench.deliver([device.bench.event(3, 0, {"id": "1"}, {"title": "one"})], peer=3)
    assert agreed([a, b], EXTRAS) == [(None,)]


def test_a_null_without_an_event_stays_when_a_file_without_the_column_joins(tmp_path):
    a, b = devices(tmp_path)
    a.do(NEW.format(key="TEXT"))
    a.adopt()
    a.bench.deliver([a.bench.event(3, 0, {"id": "1"}, {"title": "one"})], peer=3)
    a.settle()
    b.do(OLD.format(key="TEXT"))
    b.adopt()
    sync(a, b)
    a.do("UPDATE t SET title = 'edited'")
    sync(a, b)
    assert a.query(EXTRAS) == [(None,)]


@pytest.mark.parametrize(("added", "value"), [(False, 1), (True, None)])
def test_a_value_that_is_found_at_adoption_reaches_a_cell_without_an_event(added, value, tmp_path):
    a, b = devices(tmp_path)
    a.do((OLD if added else NEW).format(key="TEXT"))
    a.adopt()
    for device in (a, b):
        device.bench.deliver([device.bench.event(3, 0, {"id": "1"}, {"title": "one"})], peer=3)
    migrate(a, ADD if added else "SELECT 1", 0)
    b.receive(a)
    b.do(NEW.format(key="TEXT"))
    b.query("INSERT INTO t VALUES (1, 'one', ?)", value)
    b.adopt()
    assert agreed([a, b], EXTRAS) == [(value,)]


def test_a_default_that_an_earlier_release_added_survives_putting_back_a_backup(tmp_path, monkeypatch):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, name)", "INSERT INTO t VALUES ('1', 'x')")
    with monkeypatch.context() as patch:
        patch.setattr(Migration, "_filler", lambda *_: None)  # it published nothing about the column
        patch.setattr(Capture, "_classify", lambda *_: ([], []))  # and signed no default
        for device in (a, b):
            device.do("ALTER TABLE t ADD status DEFAULT 'new'")
        sync(a, b)
    backup = b.back_up()
    a.do("INSERT INTO t VALUES ('2', 'y', 'done')")
    sync(a, b)
    b.put_back(backup)
    assert agreed((a, b), "SELECT status FROM t ORDER BY id") == [("new",), ("done",)]
