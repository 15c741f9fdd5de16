"""One clash is listed once, and many open conflicts are not examined again and again."""

import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest
from support.working_copies import agreed, listed, migrate, sync, with_profile

from meshnode.engine.apply.local_changes import UNSEEN, LocalChange, View
from meshnode.engine.apply.local_writes import write_captured
from meshnode.engine.conflicts import conflict_store
from meshnode.features.adoption.migrations import follow_up
from meshnode.features.conflicts.conflict_queries import count_open
from meshnode.store.sqlite.reader import Reader

SCHEMA = "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, price)"
ROWS = "INSERT INTO t VALUES ('x', 'x', 1), ('y', 'y', 2), ('z', 'z', 3)"


@pytest.mark.parametrize("price", [1, 2])
def test_merged_rows_have_one_conflict_if_its_copy_has_other_authors(price, tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA, None)
    for device in members:
        device.do(f"INSERT INTO t VALUES ({device.number}, 'same', 0)")
    sync(a, b)
    a.do("UPDATE t SET price = 1")
    a.settle()
    b.do("UPDATE t SET price = 2")
    b.receive(a)
    b.settle()
    # As when b suspects that a migration overwrote the value: it is then the author of both sides.
    lost = LocalChange("main", "t", {"id": "2"}, {}, view=View(stale={"price": UNSEEN}), lost={"price": 1})
    b.transact(lambda context, tx: write_captured(context, tx, [(b.time.now_ms, lost)]))
    (conflict,) = listed([b, a])
    b.resolve(conflict, first=conflict.ours.value == price)
    assert (listed(members), agreed(members, "SELECT price FROM t")) == ([], [(price,)])


def test_an_older_versions_edit_of_a_converted_cell_is_one_conflict(tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    migrate(a, "UPDATE t SET price = price * 100")
    sync(a, b)
    b.do("UPDATE t SET price = 7 WHERE id = 'x'")
    sync(a, b)
    (conflict,) = listed([a])
    assert (conflict.detail.first.value, conflict.detail.second.value, len(listed([b]))) == (7, 100, 1)
    a.resolve(conflict, first=False)
    assert listed(members) == []


def test_counting_decodes_no_conflict(tmp_path):
    a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    a.do("DELETE FROM t")
    b.do("UPDATE t SET price = 7")
    sync(a, b)

    def count(reader):
        with reader.snapshot() as tx:
            return count_open(tx)

    with closing(Reader(a.bench.path, sqlite=sqlite3)) as reader:
        assert count(reader) == (3, 0)
        with patch.object(conflict_store, "select", wraps=conflict_store.select) as select:
            assert (count(reader), select.call_count) == ((3, 0), 0)
        a.resolve(a.conflicts()[0], first=True)
        assert count(reader) == (2, 0)


def test_a_choice_between_two_rows_does_not_examine_the_other_conflicts(tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    for device in members:
        migrate(device, "UPDATE t SET price = price * 100")
        sync(a, b)
    a.time.now_ms += 60_000
    for device in members:
        number = device.number
        device.do(f"UPDATE t SET price = {number} WHERE id = 'x'; INSERT INTO t VALUES ({number}, 'same', {number})")
    assert len(listed(members)) == 2
    with patch.object(follow_up, "_restore_edit", wraps=follow_up._restore_edit) as examine:
        a.resolve(*a.conflicts(), first=False)
        assert (len(listed(members)), examine.call_count) == (1, 0)
