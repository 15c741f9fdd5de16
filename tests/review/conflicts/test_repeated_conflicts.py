"""One clash is listed once, and many open conflicts are not examined again and again."""

import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest
from support.older_formats import BACK_TO_FORMAT_13, lengthen
from support.working_copies import agreed, listed, migrate, sync, with_profile

from meshnode.app_files.adoption.migrations import follow_up
from meshnode.app_files.adoption.state import file_conflicts
from meshnode.engine.apply.local_changes import UNSEEN, LocalChange, View
from meshnode.engine.apply.local_writes import write_captured
from meshnode.engine.conflicts import conflict_store
from meshnode.model.conflict import Status, Version
from meshnode.review.conflicts.conflict_queries import count_open
from meshnode.review.conflicts.service import _find_conflict
from meshnode.store.sqlite.reader import Reader
from meshnode.store.tables.pending_rows import RowId

pytestmark = pytest.mark.slow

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


def deleted_and_edited(folder):
    """Return two devices on which three rows each have a derived conflict, joined with that of the hidden row."""
    members = a, b = with_profile(folder, SCHEMA, None, ROWS)
    a.do("DELETE FROM t")
    b.do("UPDATE t SET price = 7")
    sync(a, b)
    return members


def stored(device):
    found = device.bench.read(lambda tx: list(conflict_store.read_all(tx)))
    return {each.id: (each.status, each.detail, each.active, each.joined, each.recorded_ms) for each in found}


def test_the_id_of_a_repeat_leads_to_the_listed_conflict(tmp_path):
    members = a, _ = deleted_and_edited(tmp_path)
    found = [a.bench.read(_find_conflict, each.id.hex()[:8]) for each in a.open_deletes()]
    assert {each.id for each in found} == {each.id for each in listed(members)} == {x.id for x in a.conflicts()}
    a.resolve(found[0], first=True)
    assert (len(listed(members)), len(a.open_deletes()), agreed(members, "SELECT price FROM t")) == (2, 2, [(7,)])


def test_a_repeat_is_listed_when_the_other_conflict_is_deleted(tmp_path):
    a, _ = deleted_and_edited(tmp_path)
    table_no = a.open_deletes()[0].table_no
    a.transact(lambda _, tx: file_conflicts.remove_table(tx, table_no, keep_values=True))
    assert [each.detail.kind for each in a.bench.read(conflict_store.about_rows)] == ["write"] * 3


def test_a_value_that_is_kept_twice_is_listed_under_its_first_id(tmp_path):
    (a,) = with_profile(tmp_path, SCHEMA, None, ROWS, count=1)
    row = RowId(*a.bench.sql("SELECT table_no, key FROM meshnode_base")[0])
    for at, loser in enumerate((5, 5, 6)):
        sides = [Version.local(a.bench.key.site, at, value) for value in (loser, 1)]
        a.transact(lambda _, tx, at=at, sides=sides: file_conflicts.keep_value(tx, row, "price", *sides, at))
    assert [(each.ours.value, each.recorded_ms) for each in listed([a])] == [(6, 2), (5, 0)]
    changed = a.bench.read(lambda tx: conflict_store.changed_after(tx, 0, 9, listed=True))
    assert [each.status for each in changed] == [Status.OPEN, Status.RESOLVED, Status.OPEN]


def test_format_13_keeps_ids_statuses_and_sequence_numbers(tmp_path):
    a, _ = deleted_and_edited(tmp_path)
    dismissed = a.conflicts()[0]
    a.transact(lambda _, tx: conflict_store.set_status(tx, dismissed.id, Status.ACKNOWLEDGED))
    before, cursor = stored(a), a.bench.read(conflict_store.last_change)
    lengthen(a.bench.path)
    with closing(sqlite3.connect(a.bench.path)) as db:
        db.executescript(";".join([*BACK_TO_FORMAT_13, "UPDATE meshnode_meta SET value = 13 WHERE name = 'format'"]))
    a.restart()
    assert (stored(a), a.bench.read(count_open)) == (before, (2, 0))
    changed = a.bench.read(lambda tx: conflict_store.changed_after(tx, cursor - 1, 9, listed=True))
    assert [(each.id, each.change) for each in changed] == [(dismissed.id, cursor)]


def test_counting_decodes_no_conflict(tmp_path):
    a, _ = deleted_and_edited(tmp_path)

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
    with patch.object(follow_up, "_decide_again", wraps=follow_up._decide_again) as examine:
        a.resolve(*a.conflicts(), first=False)
        assert (len(listed(members)), examine.call_count) == (1, 0)
