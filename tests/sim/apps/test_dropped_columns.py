"""A delete does not silently lose a value that its file could not show, because it lacks the column."""

import asyncio

import pytest

from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table


class OneMigration(Schema):
    def __init__(self, statement):
        super().__init__([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")])
        self._statement = statement
        if "DROP price" in statement:
            del self.columns["price"]

    def migration(self, db):
        return super().migration(db) and f"BEGIN IMMEDIATE; {self._statement}; PRAGMA user_version = 1; COMMIT"


@pytest.mark.slow
@pytest.mark.parametrize(("change", "column"), [("DROP price", "price"), ("RENAME a TO title", "a")])
def test_a_delete_conflicts_only_with_the_edits_that_its_file_never_showed(change, column):
    async def script(mesh):
        a, b = mesh.members
        insert, edit = f"INSERT INTO t0 (id, {column}) VALUES", f"UPDATE t0 SET {column} ="
        await mesh.execute(b, f"{insert} ('seen', 100), ('seen null', 200), ('edited', 300), ('cleared', 400)")
        await act(mesh, a, "sync")
        await mesh.execute(b, f"{edit} 500 WHERE id = 'seen'", f"{edit} NULL WHERE id = 'seen null'")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(b, f"{edit} 600 WHERE id = 'edited'")
        await act(mesh, a, "migrate", "sync")
        await mesh.execute(b, f"{edit} NULL WHERE id = 'cleared'", f"{insert} ('new', 700)")
        await act(mesh, a, "sync")
        await mesh.execute(a, "UPDATE t0 SET tag = id")
        if column == "a":
            await mesh.execute(a, "UPDATE t0 SET title = 'v1' WHERE id IN ('seen', 'seen null', 'new')")
        await asyncio.sleep(1)
        await mesh.execute(a, "DELETE FROM t0")
        await act(mesh, a, "sync")
        for device in (a, b):
            listed = await device.node.conflicts()
            # The new row's value has been replaced only under the new name.
            assert {each.key["id"] for each in listed} == {"cleared", "edited", *(["new"] if column == "a" else [])}

    assert play(script, "migrations", schema=OneMigration(f"ALTER TABLE t0 {change}")).findings == []


@pytest.mark.slow
def test_a_revert_reports_the_values_that_it_deletes_in_columns_of_a_newer_version():
    async def script(mesh):
        a, b = mesh.members
        before_ms = mesh.now_ms
        await act(mesh, a, "sync", "migrate")
        await mesh.execute(a, "INSERT INTO t0 (id, extra) VALUES ('k', 700)")
        await act(mesh, a, "sync")
        (row,) = (await b.node.preview_revert("t0", {"id": "k"}, to_ms=before_ms)).rows
        assert row.action == "delete"
        assert ("extra", 700) in [(each.column, each.old) for each in row.changes]

    assert play(script, "migrations", schema=OneMigration("ALTER TABLE t0 ADD extra")).findings == []


@pytest.mark.slow
def test_a_delete_conflicts_with_an_edit_to_null_or_the_default_in_a_column_of_a_newer_version():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id) VALUES ('untouched'), ('cleared'), ('reset')")
        await act(mesh, a, "sync", "migrate")
        await mesh.execute(a, "UPDATE t0 SET extra = 700 WHERE id = 'reset'")
        await a.flush()
        await mesh.execute(a, "UPDATE t0 SET extra = iif(id = 'reset', 3, NULL) WHERE id <> 'untouched'")
        await act(mesh, a, "sync")
        await mesh.execute(b, "DELETE FROM t0")
        await act(mesh, b, "sync", "migrate", "sync")
        for device in (a, b):
            assert sorted(each.key["id"] for each in await device.node.conflicts()) == ["cleared", "reset"]

    assert play(script, "migrations", schema=OneMigration("ALTER TABLE t0 ADD extra DEFAULT 3")).findings == []
