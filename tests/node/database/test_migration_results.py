"""A migration's results meet another device's deletes, edits and results."""

import uuid

import pytest
from support.own_database import sql

pytestmark = pytest.mark.slow

CONVERT = "UPDATE items SET price = price * 100"
DELETE = "DELETE FROM items WHERE name = 'Tea'"
EDIT = "UPDATE items SET price = 6 WHERE name = 'Tea'"

connected_and_apart = pytest.mark.parametrize("apart", [False, True])


def migrate(db, *statements, version=2):
    with db.migration(version=version):
        sql(db, *statements)


def column(db, name):
    return [value for (value,) in sql(db, f"SELECT {name} FROM items ORDER BY id")]


def conflicts(mesh):
    return [each.summary for node in mesh for each in node.conflicts()]


@pytest.fixture
def files(mesh, desk):
    files = [node.database(node.home.path / "shop.db") for node in (desk, mesh.add("lap"))]
    for db in files:
        migrate(db, "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT, price INTEGER)", version=1)
    sql(files[0], "INSERT INTO items (name, price) VALUES ('Tea', 5), ('Jam', 7)")
    mesh.wait_synced()
    return files


def reconnect(mesh):
    mesh.heal()
    mesh.wait_synced()


@connected_and_apart
@pytest.mark.parametrize("deleter", [0, 1], ids=["upgraded", "behind"])
def test_a_delete_does_not_conflict_with_a_conversion(mesh, files, deleter, apart):
    if apart:
        mesh.partition()
    migrate(files[0], CONVERT)
    mesh.wait_synced()
    sql(files[deleter], DELETE)
    mesh.wait_synced()
    migrate(files[1], CONVERT)
    reconnect(mesh)
    assert [column(db, "price") for db in files] == [[700], [700]]
    assert conflicts(mesh) == []


@connected_and_apart
def test_a_delete_conflicts_with_an_unseen_edit_that_was_converted(mesh, files, apart):
    mesh.partition()
    sql(files[0], EDIT)
    migrate(files[0], CONVERT)
    if not apart:
        reconnect(mesh)
    sql(files[1], DELETE)
    migrate(files[1], CONVERT)
    reconnect(mesh)
    assert [each.ours.value for each in next(iter(mesh)).conflicts()] == [{"price": 600}]


@connected_and_apart
def test_a_delete_conflicts_with_an_unseen_edit_that_was_moved_into_the_row(mesh, files, apart):
    move = (
        "ALTER TABLE items ADD COLUMN remark TEXT",
        "UPDATE items SET remark = (SELECT upper(body) FROM remarks WHERE item = items.id)",
        "DROP TABLE remarks",
    )
    for db in files:
        migrate(db, "CREATE TABLE remarks (id INTEGER PRIMARY KEY, item INTEGER REFERENCES items, body TEXT)")
    mesh.wait_synced()
    if apart:
        mesh.partition()
    migrate(files[1], *move, version=3)
    sql(files[0], "INSERT INTO remarks (item, body) SELECT id, 'keep dry' FROM items WHERE name = 'Tea'")
    sql(files[1], DELETE)
    mesh.wait_synced()
    migrate(files[0], *move, version=3)
    reconnect(mesh)
    assert [each.ours.value["remark"] for each in next(iter(mesh)).conflicts()] == ["KEEP DRY"]


def test_a_row_that_a_migration_inserted_does_not_restore_its_parent(mesh, desk, files):
    split = (
        "CREATE TABLE prices (id INTEGER PRIMARY KEY, item INTEGER NOT NULL REFERENCES items, price INTEGER)",
        "INSERT INTO prices (item, price) SELECT id, price FROM items",
        "ALTER TABLE items DROP COLUMN price",
    )
    migrate(files[0], *split)
    mesh.wait_synced()
    sql(files[1], DELETE)
    mesh.wait_synced()
    migrate(files[1], *split)
    reconnect(mesh)
    assert [(column(db, "name"), sql(db, "SELECT price FROM prices")) for db in files] == [(["Jam"], [(7,)])] * 2
    assert [each.table for each in desk.conflicts()] == ["prices"]  # it may have the only copy of an edit


@connected_and_apart
def test_random_ids_and_times_of_two_migrations_do_not_conflict(mesh, files, apart):
    if apart:
        mesh.partition()
    for db in files:
        fill = "UPDATE items SET uid = '{}', seen = strftime('%Y-%m-%d %H:%M:%f') || id WHERE name = '{}'"
        added = (f"ALTER TABLE items ADD COLUMN {name} TEXT" for name in ("uid", "seen"))
        migrate(db, *added, *(fill.format(uuid.uuid4(), name) for name in ("Tea", "Jam")))
        mesh.wait_synced()
        if not apart:
            sql(files[1], EDIT)
    reconnect(mesh)
    assert column(files[0], "uid || seen") == column(files[1], "uid || seen")
    assert conflicts(mesh) == []


def test_results_that_only_look_random_conflict(mesh, files):
    encode = ("ALTER TABLE items ADD COLUMN code TEXT", "UPDATE items SET code = hex(name || ' in a jar')")
    mesh.partition()
    for db, name in zip(files, ("Tea", "Mate"), strict=True):
        sql(db, f"UPDATE items SET name = '{name}' WHERE name = 'Tea'")
        migrate(db, *encode)
    reconnect(mesh)
    assert [each.column for each in next(iter(mesh)).conflicts()] == ["code"]


def test_the_result_of_the_device_that_was_used_in_between_wins(mesh, files):
    label = ("ALTER TABLE items ADD COLUMN label TEXT", "UPDATE items SET label = name || price")
    migrate(files[0], *label)
    mesh.wait_synced()
    sql(files[1], EDIT)
    migrate(files[1], *label)
    mesh.wait_synced()
    assert [column(db, "label") for db in files] == [["Tea6", "Jam7"]] * 2
