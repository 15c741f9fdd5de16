"""`node.unsynced`: the rows that no other device has."""

from dataclasses import dataclass

import pytest
from support.own_database import sql, until

from meshnode import NotFoundError
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


@dataclass
class Note:
    id: str
    title: str = ""


def test_a_row_is_unsynced_until_any_other_device_has_it():
    with BlockingLocalMesh("desk") as mesh:
        (desk,), reports = mesh, []
        notes = desk.table("notes", Note).create(key="id")
        notes.upsert(Note("a"), Note("b"), Note("c"))
        desk.on_unsynced(lambda keys: reports.append("".join(each["id"] for each in keys)), "notes")
        until(lambda: reports == ["abc"])
        for name in "lap", "nas":
            mesh.add(name).table("notes", Note).create(key="id")
        mesh.wait_synced()
        until(lambda: reports[-1] == "")

        mesh.partition()
        notes.patch("a", title="Changed")
        notes.delete("b")
        assert desk.unsynced("notes") == [{"id": "a"}]
        until(lambda: reports[-1] == "a")
        [*mesh][2].set_online(False)
        mesh.heal()
        until(lambda: reports[-1] == "")
        with pytest.raises(NotFoundError):
            desk.unsynced("nothing")


def test_a_database_lists_its_latest_commit_and_values_that_stay_behind(tmp_path):
    with BlockingLocalMesh("desk", "lap") as mesh:
        desk, _ = mesh
        db, _ = databases = [node.database(node.home.path / "app.db") for node in mesh]
        for each in databases:
            with each.migration():
                sql(each, "CREATE TABLE readings (id INTEGER PRIMARY KEY, value)")
        sql(db, "INSERT INTO readings VALUES (1, 1), (2, 2)")
        mesh.wait_synced()
        assert desk.unsynced("readings") == []

        mesh.partition()
        sql(db, "UPDATE readings SET value = 9e999 WHERE id = 2", "INSERT INTO readings VALUES (3, 3)")
        assert desk.unsynced("readings") == [{"id": 2}, {"id": 3}]
        mesh.heal()
        until(lambda: desk.unsynced("readings") == [{"id": 2}])
