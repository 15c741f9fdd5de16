"""A row that takes a deleted row's id is another row, even if the node reads it together with a migration."""

import pytest
from support.working_copies import agreed, listed, migrate, sync, with_profile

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


@pytest.mark.parametrize("deletes_first", [True, False])
@pytest.mark.parametrize(
    ("migration", "version"),
    [(rebuild(), 1), (rebuild(), 0), (rebuild(name="title"), 1), (refill("*"), 1), ("SELECT 1", 1)],
    ids=["rebuild", "same version", "rename", "refill", "only the version"],
)
def test_an_edit_of_the_deleted_row_does_not_land_on_the_new_one(migration, version, deletes_first, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    b.do("UPDATE item SET note = 'whisk is broken' WHERE id = 4")
    b.settle()
    if deletes_first:
        a.do(DELETE)
    migrate(a, migration, version, stopped=True, then=f"{DELETE}; {INSERT}")
    sync(*devices, strict=False)
    migrate(b, migration, version)
    assert [row[1:] for row in agreed(devices, ITEMS) if "Radio" in row] == [("Radio", 45, None)]
    assert "whisk is broken" in [each.write.value.get("note") for each in listed(devices)]


@pytest.mark.parametrize("copy", [rebuild, refill])
@pytest.mark.parametrize("values", ["id, hex(name), price, note", "id, name, price * 100, note"])
def test_rows_that_a_migration_has_converted_stay_the_same_rows(copy, values, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    b.do("UPDATE item SET note = 'whisk is broken' WHERE id = 4")
    migrate(a, copy(values), stopped=True)
    migrate(b, copy(values))
    assert [row[::3] for row in agreed(devices, ITEMS)] == [(1, None), (2, None), (3, None), (4, "whisk is broken")]
    assert listed(devices) == []
