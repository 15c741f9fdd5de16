"""Exporting an adopted table and importing it again changes nothing, even after a migration or with open conflicts."""

import pytest
from support.cookbook import column, execute

from meshnode import ImportOptions, RowChange, UsageError
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT)"
RENAME = "ALTER TABLE notes RENAME body TO content; PRAGMA user_version = 1"
ADD_COLOR = "ALTER TABLE notes ADD color TEXT DEFAULT 'red'"


async def adopt(mesh, *paths):
    for node, path in zip(mesh, paths, strict=False):
        execute(path, SCHEMA, "INSERT INTO notes VALUES (1, 'first')" if path is paths[0] else "")
        await node.adopt_file(path, whole=False)
        await mesh.wait_synced()


async def write(mesh, path, *statements):
    execute(path, *statements)
    await mesh.wait_synced()


async def round_trip(mesh, node, file, **options):
    *_, exported = [step async for step in node.export_table("notes", file)]
    *_, imported = [step async for step in node.import_table("notes", file, ImportOptions(**options))]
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
        await desk.put("notes", {"id": 1}, (await desk.get("notes", {"id": 1})).columns)
        await mesh.wait_synced()
        await write(mesh, old, RENAME)
        for node in mesh:
            assert [{each.ours.value, each.theirs.value} for each in await node.conflicts()] == [{"first", "edited"}]


async def test_unchanged_rows_end_no_conflict_and_a_hidden_row_replaces_nothing(tmp_path):
    paths = tmp_path / "desk.db", tmp_path / "lap.db"
    async with LocalMesh("desk", "lap") as mesh:
        desk, _ = mesh
        await adopt(mesh, *paths)
        await mesh.partition()
        for path in paths:
            await write(mesh, path, f"UPDATE notes SET body = '{path.stem}'")
            await write(mesh, path, f"INSERT INTO notes VALUES (70, 'only on {path.stem}')")
        await mesh.heal()
        await mesh.wait_synced()
        conflicts = [each.id for each in await desk.conflicts()]
        assert len(conflicts) == 2
        for name, atomic in (("notes.csv", False), ("notes.json", True)):
            await round_trip(mesh, desk, tmp_path / name, atomic=atomic)
            assert column(paths[1], "SELECT body FROM notes") == ["lap", "only on desk"]
            assert [each.id for each in await desk.conflicts()] == conflicts


async def test_an_import_writes_only_the_cells_that_it_changes(tmp_path):
    ours, theirs, file = tmp_path / "desk.db", tmp_path / "lap.db", tmp_path / "notes.csv"
    async with LocalMesh("desk", "lap") as mesh:
        desk, _ = mesh
        await adopt(mesh, ours, theirs)
        await write(mesh, ours, ADD_COLOR, "INSERT INTO notes VALUES (2, 'second', 'red')")
        await write(mesh, theirs, ADD_COLOR)
        await mesh.partition()
        await write(mesh, theirs, "UPDATE notes SET body = 'edited' WHERE id = 1")
        file.write_text("id,body,color\n1,first,blue\n2,draft,red\n2,second,red\n3,third,red\n", encoding="utf-8")
        *_, imported = [step async for step in desk.import_table("notes", file, ImportOptions(allow_duplicates=True))]
        assert imported.rows == 4
        await mesh.heal()
        await mesh.wait_synced()
        assert column(theirs, "SELECT body || ' ' || color FROM notes") == ["edited blue", "second red", "third red"]
        assert await desk.conflicts() == []


async def test_a_hub_skips_unchanged_rows_with_text_keys_and_still_refuses_bad_ones(tmp_path):
    path = tmp_path / "app.db"
    execute(path, "CREATE TABLE notes (id TEXT PRIMARY KEY, body TEXT)", "INSERT INTO notes VALUES ('a', 'first')")
    async with LocalMesh("desk", "hub") as mesh:
        desk, hub = mesh
        await desk.adopt_file(path, whole=False)
        await mesh.wait_synced()
        before = await hub.explain("notes", {"id": "a"})
        await round_trip(mesh, hub, tmp_path / "notes.csv")
        assert await hub.explain("notes", {"id": "a"}) == before
        for key, columns, message in (({"id": "a"}, {"bodi": None}, "bodi"), ({"uid": "a"}, {"body": "first"}, "key")):
            with pytest.raises(UsageError, match=message):
                await hub.import_rows("notes", [RowChange(key=key, columns=columns)])
