"""An edit of a deleted row is a conflict, even if a new row takes its id around a migration."""

import pytest
from support.working_copies import agreed, contested, listed, migrate, sync, with_profile

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE item (id INTEGER PRIMARY KEY, name, price, note)"
ROWS = "INSERT INTO item (name, price) VALUES ('Kettle', 25), ('Drill', 80), ('Lamp', 12), ('Mixer', 60)"
ITEMS = "SELECT * FROM item ORDER BY id"
DELETE = "DELETE FROM item WHERE id = 4"
INSERT = "INSERT INTO item VALUES (4, 'Radio', 45, NULL)"


def rebuild(values="*", name="name"):
    create = f"CREATE TABLE new (id INTEGER PRIMARY KEY, {name}, price, note)"
    return f"{create}; INSERT INTO new SELECT {values} FROM item; DROP TABLE item; ALTER TABLE new RENAME TO item"


def refill(values):
    copy = f"CREATE TEMP TABLE old AS SELECT {values} FROM item"
    return f"{copy}; DELETE FROM item; INSERT INTO item SELECT * FROM old; DROP TABLE old"


@pytest.mark.parametrize("migration", [rebuild(), rebuild(name="title")], ids=["rebuild", "rename"])
def test_a_row_that_was_deleted_before_a_rebuild_is_not_the_one_that_has_its_id(migration, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    b.do("UPDATE item SET note = 'whisk is broken' WHERE id = 4")
    a.do(DELETE)
    migrate(a, migration, stopped=True, then=INSERT)
    sync(*devices, strict=False)
    migrate(b, migration)
    assert [row[1:] for row in agreed(devices, ITEMS) if "Radio" in row] == [("Radio", 45, None)]
    assert "whisk is broken" in [each.write.value.get("note") for each in listed(devices)]


@pytest.mark.parametrize("migration", [rebuild(), "ALTER TABLE item ADD due", "SELECT 1"])
def test_a_noted_reuse_of_an_id_is_not_taken_for_a_migrations_copy(migration, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    a.do(f"{DELETE}; INSERT INTO item VALUES (4, 'Mixer', 45, NULL)")
    b.do("UPDATE item SET note = 'whisk is broken' WHERE id = 4")
    migrate(a, migration, stopped=True)
    migrate(b, migration)
    assert agreed(devices, "SELECT note FROM item WHERE price = 45") == [(None,)]
    assert "whisk is broken" in [each.write.value.get("note") for each in listed(devices)]


@pytest.mark.parametrize("rows", [1, 2])
def test_rows_that_are_replaced_within_one_millisecond_are_not_taken_for_a_refill(rows, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, f"{ROWS}; DELETE FROM item WHERE id > {rows}")
    b.do("UPDATE item SET note = 'leaks' WHERE id = 1")
    replace = "DELETE FROM item WHERE id = {0}; INSERT INTO item (id, name) VALUES ({0}, 'Radio {0}')"
    same_time = "UPDATE meshnode_notes SET at = (SELECT max(at) FROM meshnode_notes)"
    writes = f"{replace.format(1)}; {replace.format(rows)}; {same_time}"
    migrate(a, "ALTER TABLE item ADD due", stopped=True, then=writes)
    migrate(b, "ALTER TABLE item ADD due")
    assert agreed(devices, "SELECT note FROM item WHERE name = 'Radio 1'") == [(None,)]
    assert "leaks" in [each.write.value.get("note") for each in listed(devices) if each.column is None]


@pytest.mark.parametrize("edits_first", [True, False])
@pytest.mark.parametrize("column", ["note", "price"])
@pytest.mark.parametrize(
    ("migration", "version"),
    [(rebuild(), 1), (rebuild(), 0), (rebuild(name="title"), 1)],
    ids=["rebuild", "same version", "rename"],
)
def test_an_edit_conflicts_with_a_row_that_may_have_taken_the_id(migration, version, column, edits_first, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    migrate(a, migration, version, stopped=True, then=f"{DELETE}; INSERT INTO item VALUES (4, 'Radio', 60, NULL)")
    if not edits_first:
        b.receive(a)
    b.do(f"UPDATE item SET {column} = 77 WHERE name = 'Mixer'")
    sync(*devices, strict=False)
    migrate(b, migration, version)
    assert 77 in contested(devices)


@pytest.mark.parametrize("stopped", [True, False])
@pytest.mark.parametrize("rows", [ROWS, ROWS.replace("Drill", "Kettle")], ids=["distinct", "repeated name"])
def test_an_edit_conflicts_with_a_new_row_of_an_emptied_table(rows, stopped, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, rows)
    b.do("UPDATE item SET note = 'leaks' WHERE id = 1")
    migrate(a, rebuild(), stopped=stopped, then="DELETE FROM item; INSERT INTO item (name) VALUES ('Radio'), ('Tent')")
    migrate(b, rebuild())
    assert "leaks" in contested(devices)


@pytest.mark.parametrize("copy", [rebuild, refill])
@pytest.mark.parametrize("name", ["hex(name)", "iif(id > 1, hex(name), name)", "name"])
def test_rows_that_a_migration_has_converted_stay_the_same_rows(copy, name, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    migration = copy(f"id, {name}, price * 100, note")
    migrate(a, migration, stopped=True)
    migrate(b, migration)
    assert agreed(devices, "SELECT id, price FROM item") == [(1, 2500), (2, 8000), (3, 1200), (4, 6000)]
    assert listed(devices) == []


@pytest.mark.parametrize("takes_turns", [True, False])
def test_a_tables_only_row_stays_single_if_a_migration_refills_it(takes_turns, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, INSERT)
    migration = refill("id, name, price * 100, note")
    migrate(a, migration, stopped=True)
    if takes_turns:
        sync(*devices, strict=False)
    migrate(b, migration)
    assert (agreed(devices, ITEMS), listed(devices)) == ([(4, "Radio", 4500, None)], [])


@pytest.mark.parametrize("copy", [rebuild, refill])
def test_a_converted_row_shows_a_concurrent_edit_and_lists_a_concurrent_delete(copy, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    b.do(f"{DELETE}; UPDATE item SET price = 13 WHERE id = 3")
    b.settle()
    for device in devices:
        migrate(device, copy("id, hex(name), price, note"), stopped=device is a)
        sync(*devices, strict=False)
    assert agreed(devices, "SELECT price FROM item") == [(25,), (80,), (13,), (60,)]  # row 4 may be a new one
    assert None in [each.column for each in listed(devices)]


def test_a_row_is_not_in_doubt_if_another_device_has_converted_it_alike(tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    migration = rebuild("id, hex(name), price, note")
    migrate(a, migration)
    a.time.now_ms += 60_000
    a.do(f"{DELETE}; UPDATE item SET price = 13 WHERE id = 3")
    sync(*devices, strict=False)
    migrate(b, migration)
    assert (agreed(devices, "SELECT price FROM item"), listed(devices)) == ([(25,), (80,), (13,)], [])


def test_a_new_row_is_in_doubt_although_the_deleted_one_once_had_its_name(tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    for name in ("Radio", "Mixer"):
        b.do(f"UPDATE item SET name = '{name}' WHERE id = 4")
        sync(*devices)
    b.do("UPDATE item SET note = 'whisk is broken' WHERE id = 4")
    migrate(a, rebuild(), stopped=True, then=f"{DELETE}; {INSERT}")
    migrate(b, rebuild())
    assert "whisk is broken" in contested(devices)


def test_an_edit_conflicts_with_a_new_row_that_has_the_same_id_and_name(tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    b.do("UPDATE item SET note = 'whisk is broken' WHERE id = 4")
    migrate(a, rebuild(), stopped=True, then=f"{DELETE}; INSERT INTO item VALUES (4, 'Mixer', 45, NULL)")
    migrate(b, rebuild())
    assert "whisk is broken" in contested(devices)


@pytest.mark.parametrize("edits_first", [True, False])
@pytest.mark.parametrize("name", ["Radio", "Mixer"])
def test_a_row_that_takes_an_id_after_a_refill_is_a_new_row(name, edits_first, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    a.do(f"{refill('*')}; PRAGMA user_version = 1")
    a.time.now_ms += 1000
    a.do(f"{DELETE}; INSERT INTO item VALUES (4, '{name}', 45, NULL)")
    if not edits_first:
        b.receive(a)
    b.do("UPDATE item SET note = 'whisk is broken' WHERE id = 4")
    sync(*devices, strict=False)
    migrate(b, refill("*"))
    assert agreed(devices, "SELECT name, note FROM item WHERE price = 45") == [(name, None)]
    assert "whisk is broken" in [each.write.value.get("note") for each in listed(devices)]
