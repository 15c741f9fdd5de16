"""A delete meets an edit from an older version, in a column that the deleting file lacks."""

import pytest
from support.working_copies import devices, migrate, open_conflicts, sync, with_profile

pytestmark = pytest.mark.slow

SHOP = "CREATE TABLE t (id TEXT NOT NULL PRIMARY KEY, name, price)"
ROWS = "INSERT INTO t VALUES ('edited', 'a', 5), ('filled', 'b', NULL), ('unchanged', 'c', 6)"
EDIT = "UPDATE t SET price = 7 WHERE id <> 'unchanged'"


@pytest.mark.parametrize("deletes_at_once", [True, False])
def test_an_edit_that_arrives_during_the_migration_is_unseen(deletes_at_once, tmp_path):
    old, new = with_profile(tmp_path, SHOP, None, ROWS)
    old.do(EDIT)
    old.settle()
    new.receive(old)
    migrate(new, "ALTER TABLE t DROP price", stopped=True, then="DELETE FROM t" if deletes_at_once else "")
    new.do("DELETE FROM t")
    sync(old, new)
    assert [len(open_conflicts(each)) for each in (old, new)] == [2, 2]


def test_an_edit_is_unseen_by_a_file_that_never_had_the_column(tmp_path):
    old, new = devices(tmp_path)
    old.do(f"{SHOP}; {ROWS}")
    new.do(f"{SHOP}; ALTER TABLE t DROP price; PRAGMA user_version = 1")
    for device in (old, new):
        device.adopt()
    sync(old, new)
    old.do(EDIT)
    sync(old, new)
    new.do("DELETE FROM t")
    sync(old, new)
    assert len(open_conflicts(old)) == 2


@pytest.mark.parametrize("deleter", ["migrated", "migrated, and gets the row late", "joined"])
def test_a_value_that_a_missed_rename_has_hidden_is_unseen(deleter, tmp_path):
    old, migrated, joined = members = devices(tmp_path, 3)
    rename = "ALTER TABLE t RENAME price TO cost"
    for device in members:
        device.do(f"{SHOP}; {rename}; PRAGMA user_version = 1" if device is joined else SHOP)
        device.adopt()
    migrate(migrated, rename)
    sync(*members)
    old.do("INSERT INTO t VALUES ('k', 'a', 5)")
    sync(*((old, joined) if "late" in deleter else members))
    assert joined.query("SELECT cost FROM t") == [(None,)]
    joined.do("UPDATE t SET cost = 6")
    sync(*members)
    (joined if deleter == "joined" else migrated).do("DELETE FROM t")
    sync(*members)
    assert len(open_conflicts(old)) == 1


def test_a_deleted_row_is_not_offered_with_a_replaced_value_under_a_former_name(tmp_path):
    editor, deleter, late = members = with_profile(tmp_path, SHOP, None, "INSERT INTO t VALUES ('k', 'a', 5)", count=3)
    rename = "ALTER TABLE t RENAME price TO cost"
    migrate(editor, rename)
    deleter.do("DELETE FROM t")
    deleter.settle()
    editor.time.now_ms += 60_000
    editor.do("UPDATE t SET cost = 6")
    sync(*members)
    migrate(late, rename)
    sync(*members)
    (conflict,) = (each for each in late.conflicts() if each.active)
    assert conflict.detail.first.value == {"id": "k", "name": "a", "cost": 6}
