"""A revert restores the last edit under a column's former name, and not a migration's copy of the value before it."""

import asyncio

import pytest

from sim.apps.commands import revert
from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table, version_of

pytestmark = pytest.mark.slow

RENAME = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")])


async def write(mesh, device, statement):
    await asyncio.sleep(5)
    await mesh.execute(device, statement)
    await asyncio.sleep(5)


@pytest.mark.parametrize("how", ["undo", "go back"])
@pytest.mark.parametrize("mistake", ["DELETE FROM t0", "UPDATE t0 SET a = 'v4'"], ids=["delete", "edit"])
@pytest.mark.parametrize("reverter", ["renamer", "editor", "migrated editor"])
@pytest.mark.parametrize("renames", ["first", "apart after the edit", "apart after the mistake"])
def test_a_revert_restores_an_edit_that_the_migration_had_not_seen(renames, reverter, mistake, how):
    async def rename_if(mesh, moment):
        if renames == moment:
            await write(mesh, mesh.members[0], "INSERT INTO t1 (id) VALUES ('k')")  # the copy is dated after this
            await act(mesh, mesh.members[0], "migrate")

    async def script(mesh):
        renamer, editor = mesh.members
        await write(mesh, renamer, "INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', 'v2')")
        await rename_if(mesh, "first")
        await act(mesh, renamer, "sync", *["cut"] * (renames != "first"))
        await write(mesh, editor, "UPDATE t0 SET a = 'v3'")
        await rename_if(mesh, "apart after the edit")
        before = mesh.now_ms
        await write(mesh, editor, mistake)
        (latest,) = (await editor.node.activity(limit=1)).transactions
        await rename_if(mesh, "apart after the mistake")
        await act(mesh, editor, "sync", *["migrate", "sync"] * (reverter == "migrated editor"))
        await asyncio.sleep(5)
        selection = {"transaction": latest.id} if how == "undo" else {"table": "t0", "to_ms": before}
        has_changed = await revert(mesh, renamer if reverter == "renamer" else editor, **selection)
        await asyncio.sleep(5)
        await act(mesh, editor, "sync", "migrate", "sync")
        # The renamer's file does not show an edit under the former name yet, so it cannot undo that.
        is_refused = (reverter, how) == ("renamer", "undo") and mistake.startswith("UPDATE")
        assert has_changed != is_refused
        assert [row["title"] for row in mesh.rows(editor)["t0"]] == ["v4" if is_refused else "v3"]

    assert play(script, "migrations", "undo", schema=RENAME).findings == []


class RenamedTwice(Schema):
    """The column `a` of t0 becomes `title`, and then `extra`."""

    def __init__(self):
        super().__init__([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")] * 2)
        self.columns["extra"] = "a"

    def migration(self, db):
        script = super().migration(db)
        return script.replace("a TO title", "title TO extra") if version_of(db) == 1 else script


@pytest.mark.parametrize("how", ["undo", "go back"])
@pytest.mark.parametrize("reverter", ["renamer", "editor", "migrated editor"])
def test_a_revert_restores_an_edit_that_two_renames_had_not_seen(reverter, how):
    async def script(mesh):
        renamer, editor = mesh.members
        await write(mesh, renamer, "INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', 'v2')")
        await act(mesh, renamer, "sync", "cut")
        await write(mesh, editor, "UPDATE t0 SET a = 'v3'")
        for key in ("k1", "k2"):
            await write(mesh, renamer, f"INSERT INTO t1 (id) VALUES ('{key}')")  # the copy is dated after this
            await act(mesh, renamer, "migrate")
        await asyncio.sleep(5)
        before = mesh.now_ms
        await write(mesh, editor, "DELETE FROM t0")
        (latest,) = (await editor.node.activity(limit=1)).transactions
        await act(mesh, editor, "sync", *["migrate", "sync"] * 2 * (reverter == "migrated editor"))
        await asyncio.sleep(5)
        selection = {"transaction": latest.id} if how == "undo" else {"table": "t0", "to_ms": before}
        assert await revert(mesh, renamer if reverter == "renamer" else editor, **selection)
        await asyncio.sleep(5)
        await act(mesh, editor, "sync", *["migrate", "sync"] * 2)
        assert [row["extra"] for device in mesh.members for row in mesh.rows(device)["t0"]] == ["v3", "v3"]

    assert play(script, "migrations", "undo", schema=RenamedTwice()).findings == []
