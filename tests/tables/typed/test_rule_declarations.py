"""Merge rules travel with table definitions, and all members agree on them."""

from dataclasses import make_dataclass

import pytest
from support.damage import execute
from support.embedded import embedded
from support.verbs import done

from meshnode import NotFoundError, RegistrationError, UsageError
from meshnode.engine.apply.local_writes import require_table
from meshnode.testing import LocalMesh

Note = make_dataclass("Note", [("id", str), ("body", str, "")])
Next = make_dataclass("Next", [("id", str), ("text", str, ""), ("views", int, 0)])


def rules(node):
    return node.storage.transact(lambda context, tx: require_table(context, tx, "main", "notes")[1].merge_rules)


async def agreed(mesh):
    await mesh.wait_synced()
    first, second = [await rules(node) for node in mesh]
    assert first == second
    return first


@pytest.mark.slow
async def test_members_agree_across_renames_and_concurrent_declarations():
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        await (await desk.table("notes", Note).create(key="id", merge={"body": "text"})).upsert(Note("1", "a"))
        assert await agreed(mesh) == {"body": "text"}
        await mesh.partition()
        await desk.table("notes", Note).create(key="id", merge={"body": "set"})
        await lap.table("notes", Next).create(
            key="id", renamed={"body": "text"}, merge={"text": "json", "views": "sum"}
        )
        await mesh.heal()
        assert await agreed(mesh) == {"text": "set", "views": "sum"}
        await desk.alter_table("notes", merge={"views": "none", "body": "json"})
        assert await agreed(mesh) == {"text": "json"}
        await desk.set_role("lap", "reader")
        await mesh.wait_synced()
        await lap.table("notes", Next).create(key="id", merge={"text": "latest"})
        assert await agreed(mesh) == {"text": "json"}


@pytest.mark.slow
async def test_an_adopted_table_keeps_its_rule_through_a_migration(tmp_path):
    file = tmp_path / "app.db"
    execute(file, "CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT); INSERT INTO notes VALUES (1, 'a')")
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        await desk.adopt_file(file, whole=False)
        await desk.alter_table("notes", merge={"body": "text"})
        assert await agreed(mesh) == {"body": "text"}
        with pytest.raises(RegistrationError, match="a device that has the file"):
            await lap.alter_table("notes", merge={"body": "json"})
        execute(file, "ALTER TABLE notes ADD COLUMN views INTEGER")
        await desk.alter_table("notes", merge={"views": "sum"})
        assert await agreed(mesh) == {"body": "text", "views": "sum"}
        execute(file, "ALTER TABLE notes RENAME COLUMN body TO content")
        assert (await agreed(mesh))["content"] == "text"


async def test_an_invalid_rule_creates_no_table(tmp_path):
    async with embedded(tmp_path / "n") as node:
        for merge, error, why in (
            ({"text": "txt"}, UsageError, "unknown merge rule"),
            ("text", UsageError, "must map"),
            ({"body": "text"}, NotFoundError, "no column 'body'"),
            ({"id": "text"}, RegistrationError, "part of the key"),
            ({"text": "sum"}, RegistrationError, "needs numbers"),
            ({"views": "set"}, RegistrationError, "needs text"),
        ):
            with pytest.raises(error, match=why):
                await node.table("notes", Next).create(key="id", merge=merge)
        assert await node.tables() == []


@pytest.mark.slow
def test_rules_from_commands_survive_a_repair(tmp_path):
    home = tmp_path / "home"
    done(home, "init")
    done(home, "table", "add", "notes", "--key", "id:TEXT", "--column", "body:TEXT", "--merge", "body=json")
    done(home, "table", "alter", "notes", "--add-column", "views:INTEGER", "--merge", "views=sum")
    execute(home / "meshnode.db", "DROP TABLE meshnode_rows")
    done(home, "check", "--repair")
    shown = done(home, "table", "show", "notes").out
    assert "json" in shown
    assert "sum" in shown
