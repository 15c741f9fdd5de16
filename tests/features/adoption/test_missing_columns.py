"""A delete meets an edit from an older version, in a column that the deleting file lacks."""

import pytest
from support.working_copies import devices, migrate, open_conflicts, sync, with_profile

from meshnode.engine.core import ancestry_periods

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
        device.transact(ancestry_periods.announce)
        device.adopt()
    sync(old, new)
    old.do(EDIT)
    sync(old, new)
    new.do("DELETE FROM t")
    sync(old, new)
    assert len(open_conflicts(old)) == 2
