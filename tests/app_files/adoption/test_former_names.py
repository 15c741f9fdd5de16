"""Values under a renamed column's former name."""

import pytest
from support import working_copies
from support.working_copies import agreed, contested, migrate, sync, with_profile

SCHEMA, ROW = "CREATE TABLE t (id TEXT PRIMARY KEY, a, other)", "INSERT INTO t VALUES (1, 'v2', 0)"
RENAME = "ALTER TABLE t RENAME a TO title"


def do(device, sql):
    device.do(sql)
    device.settle()


@pytest.mark.parametrize("record", ["PRAGMA user_version = {}", "SELECT {}"], ids=["version", "no-version"])
def test_an_unedited_copy_yields_although_a_third_device_has_edited_the_former_name(tmp_path, record):
    devices = a, b, c = with_profile(tmp_path, SCHEMA, None, ROW, 3)
    migrate(a, RENAME, record=record)
    do(a, "UPDATE t SET title = 'v3'")
    do(c, "UPDATE t SET a = 'v4'")
    b.receive(a)
    b.receive(c)
    migrate(b, RENAME, record=record, stopped=True)
    assert b.query("SELECT title FROM t") != [("v2",)]
    sync(*devices, strict=False)
    migrate(c, RENAME, record=record)
    assert "v2" not in contested(devices)


@pytest.mark.parametrize("has_later_write", [False, True])
def test_a_value_that_was_set_back_before_the_rename_is_kept(tmp_path, has_later_write):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROW)
    do(b, "UPDATE t SET a = 'v4'")
    do(b, "UPDATE t SET a = 'v2'")
    if has_later_write:
        do(a, "UPDATE t SET other = 1")
    migrate(a, RENAME)
    do(a, "UPDATE t SET title = 'v3'")
    sync(*devices, strict=False)
    migrate(b, RENAME)
    assert "v2" in contested(devices) | set(*agreed(devices, "SELECT title FROM t"))


def test_a_new_device_syncs_although_members_report_former_names_that_differ_only_in_case(tmp_path):
    a, b, c = working_copies.devices(tmp_path, 3)
    for device, sql in ((a, f"{SCHEMA}; {ROW}"), (b, SCHEMA)):
        device.do(sql)
        device.adopt()
    sync(a, b)
    first, second = "ALTER TABLE t RENAME a TO A", "ALTER TABLE t RENAME A TO title"
    migrate(a, first, 1)
    migrate(a, second, 2)
    migrate(b, f"{first}; {second}", 2)
    c.do(f"{SCHEMA}; {RENAME}; PRAGMA user_version = 2")
    c.adopt()
    assert agreed([a, b, c], "SELECT title FROM t") == [("v2",)]


def test_a_restored_row_does_not_fill_a_new_column_that_has_a_former_name(tmp_path):
    schema = f"{SCHEMA}; CREATE TABLE child (id TEXT PRIMARY KEY, parent REFERENCES t)"
    devices = a, b = with_profile(tmp_path, schema, None, ROW)
    for version, migration in enumerate([RENAME, "ALTER TABLE t ADD a"], 1):
        for device in devices:
            migrate(device, migration, version)
        sync(*devices)
    do(a, "DELETE FROM t")
    do(b, "INSERT INTO child VALUES (1, '1')")
    assert agreed(devices, "SELECT title, a FROM t") == [("v2", None)]


@pytest.mark.parametrize("other_migrates_first", [False, True])
def test_a_cleared_cell_syncs_although_too_many_have_changed_to_recognize_the_rename(tmp_path, other_migrates_first):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROW)
    if other_migrates_first:
        migrate(b, RENAME)
    do(a, "INSERT INTO t VALUES (2, 'v3', 0)")
    sync(*devices, strict=False)
    migrate(a, RENAME, stopped=True, then="UPDATE t SET title = CASE id WHEN 1 THEN 'v4' END")
    sync(*devices, strict=False)
    if not other_migrates_first:
        migrate(b, RENAME)
    assert agreed(devices, "SELECT title FROM t WHERE id = 2") == [(None,)]
