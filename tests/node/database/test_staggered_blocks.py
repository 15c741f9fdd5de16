"""Hidden rows and a wider key on real nodes, with `db.migration` and a device that installs the application last."""

from contextlib import closing

import pytest
from support.own_database import sql

from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

INSTALL = "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT UNIQUE, price)"
TO_CENTS = "UPDATE item SET price = price * 100"
WIDEN = """
CREATE TABLE wider (shop TEXT NOT NULL DEFAULT 'main', id INT, name TEXT UNIQUE, price, PRIMARY KEY (shop, id));
INSERT INTO wider (id, name, price) SELECT * FROM item; DROP TABLE item; ALTER TABLE wider RENAME TO item
"""


def migrate(db, version, script):
    with db.migration(version=version), closing(db.connect()) as connection:
        connection.executescript(script)


@pytest.fixture
def mesh():
    with BlockingLocalMesh("desk", "lap", "new") as mesh:
        yield mesh


def install(node, file, *upgrades):
    db = node.database(file)
    migrate(db, 1 + len(upgrades), ";".join([INSTALL, *upgrades]))
    return db


def test_deletes_and_edits_survive_a_wider_key(mesh, tmp_path):
    desk, lap, new = mesh
    here, there = install(desk, tmp_path / "desk.db"), install(lap, tmp_path / "lap.db")
    sql(here, "INSERT INTO item (name, price) VALUES ('milk', 1), ('rice', 2), ('salt', 3), ('tea', 4)")
    mesh.wait_synced()
    migrate(here, 2, WIDEN)
    sql(here, "DELETE FROM item WHERE name = 'milk'", "UPDATE item SET price = 30 WHERE name = 'salt'")
    sql(there, "DELETE FROM item WHERE name = 'rice'", "UPDATE item SET price = 40 WHERE name = 'tea'")
    migrate(there, 2, WIDEN)
    last = install(new, tmp_path / "new.db", WIDEN)
    mesh.wait_synced()
    for node, db in zip(mesh, (here, there, last), strict=True):
        assert (dict(sql(db, "SELECT name, price FROM item")), node.conflicts()) == ({"salt": 30, "tea": 40}, [])


def test_a_new_installation_lists_an_unconverted_value_after_compaction(mesh, tmp_path):
    desk, lap, new = mesh
    here, there = install(desk, tmp_path / "desk.db"), install(lap, tmp_path / "lap.db")
    lap.set_online(False)
    for db, price in ((here, 4), (there, 5)):
        sql(db, f"INSERT INTO item (name, price) VALUES ('tea', {price})")
    lap.set_online(True)
    mesh.wait_synced()
    for db in (here, there):
        migrate(db, 2, TO_CENTS)
    sql(here, "UPDATE item SET name = 'green tea'")
    mesh.wait_synced()
    for node in mesh:
        node.compact()
    last = install(new, tmp_path / "new.db", TO_CENTS)
    mesh.wait_synced()
    (conflict,) = new.conflicts()
    new.resolve_conflict(conflict.id, value=conflict.ours.value * 100)
    mesh.wait_synced()
    for node, db in zip(mesh, (here, there, last), strict=True):
        assert (sql(db, "SELECT price FROM item ORDER BY 1"), node.conflicts()) == ([(400,), (500,)], [])
