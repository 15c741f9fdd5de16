"""Exporting an adopted table and importing it again loses nothing after a migration."""

import pytest
from support.cookbook import column, execute

from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT)"
RENAME = "ALTER TABLE notes RENAME body TO content; PRAGMA user_version = 1"
ADD_COLOR = "ALTER TABLE notes ADD color TEXT DEFAULT 'red'"


async def adopt(mesh, *paths):
    for node, path in zip(mesh, paths, strict=False):
        execute(path, SCHEMA, "INSERT INTO notes VALUES (1, 'first')" if path is paths[0] else "")
        await node.adopt_file(path)
        await mesh.wait_synced()


async def write(mesh, path, *statements):
    execute(path, *statements)
    await mesh.wait_synced()


async def round_trip(mesh, node, file):
    *_, exported = [step async for step in node.export_table("notes", file)]
    *_, imported = [step async for step in node.import_table("notes", file)]
    assert imported.rows == exported.rows > 0
    await mesh.wait_synced()


async def test_cells_without_an_event_are_exported_as_the_file_shows_them(tmp_path):
    new, old = tmp_path / "new.db", tmp_path / "old.db"
    async with LocalMesh("desk", "lap") as mesh:
        desk, _ = mesh
        await adopt(mesh, new, old)
        await write(mesh, new, RENAME, ADD_COLOR)
        await write(mesh, old, "INSERT INTO notes VALUES (2, 'second')")
        selected = "".join([chunk.text async for chunk in desk.export_text("notes", where="id = 2")])
        assert selected.endswith('"second","red"\r\n')
        await round_trip(mesh, desk, tmp_path / "notes.csv")
        assert column(new, "SELECT printf('%s %s', content, color) FROM notes") == ["first red", "second red"]


async def test_a_device_without_the_file_exports_the_defaults_of_added_columns(tmp_path):
    path = tmp_path / "app.db"
    async with LocalMesh("desk", "hub") as mesh:
        _, hub = mesh
        await adopt(mesh, path)
        await write(mesh, path, ADD_COLOR)
        await round_trip(mesh, hub, tmp_path / "notes.csv")
        assert "color" in (tmp_path / "notes.csv").read_text(encoding="utf-8")
        assert column(path, "SELECT color FROM notes") == ["red"]


async def test_an_edit_written_twice_under_a_former_column_name_is_kept(tmp_path):
    new, old = tmp_path / "new.db", tmp_path / "old.db"
    async with LocalMesh("desk", "lap") as mesh:
        desk, _ = mesh
        await adopt(mesh, new, old)
        await write(mesh, new, RENAME)
        await write(mesh, old, "UPDATE notes SET body = 'edited'")
        await round_trip(mesh, desk, tmp_path / "notes.csv")
        await write(mesh, old, RENAME)
        for node in mesh:
            assert [{each.ours.value, each.theirs.value} for each in await node.conflicts()] == [{"first", "edited"}]
