"""Each interface refuses a choice that would harm another row, in each kind of table."""

from contextlib import AsyncExitStack

import pytest
from support.command import meshnode
from support.cookbook import execute, kitchen
from support.waiting import moment

from meshnode import UsageError
from meshnode.node.control_socket import serve_control
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE tags (id TEXT PRIMARY KEY, name COLLATE NOCASE UNIQUE, color)"
ROWS = "INSERT INTO tags VALUES ('k', 'old', 'red')"
TAGS = "SELECT name || ' ' || color FROM tags"
TAKEN = "INSERT INTO tags VALUES ('other', 'Work', 'green')"
KEY = {"id": "k"}


async def test_the_command_line_and_a_card_of_two_cells_refuse_a_value_that_is_taken(tmp_path):
    async with kitchen(tmp_path, SCHEMA, ROWS) as k, AsyncExitStack() as stack:
        await k.apart(("UPDATE tags SET name = 'work', color = 'blue'", "UPDATE tags SET name = 'job', color = 'grey'"))
        execute(k.paths[1], TAKEN)  # the node has yet to read it
        listed = await k.lap.conflicts()
        (name,) = (each.id for each in listed if each.column == "name")
        with pytest.raises(UsageError, match="change or delete the tag “Work”"):
            await k.lap.resolve_conflict(name, prefer="desk")
        events = (await k.lap.status()).events

        await stack.enter_async_context(serve_control(k.lap, k.lap.home, k.lap.home.config))
        for choice in ((name, "--prefer", "desk"), (name, "--value", '"WORK"'), ("--every", "--prefer", "desk")):
            done = await meshnode("conflicts", "resolve", *choice, home=k.lap.home.path)
            assert done.code != 0
            assert "the tag “Work”" in done.out + done.err
        assert (await k.lap.conflicts(), (await k.lap.status()).events) == (listed, events)
        await k.sync()
        assert k.agreed(TAGS) == ["Work green", "job grey"]


async def test_without_the_file_only_a_value_that_cannot_clash_is_written(tmp_path):
    async with kitchen(tmp_path, SCHEMA, ROWS) as k:
        await k.apart(("UPDATE tags SET name = 'work', color = 'blue'", "UPDATE tags SET name = 'job', color = 'grey'"))
        ids = {each.column: each.id for each in await k.lap.conflicts()}
        k.paths[1].rename(tmp_path / "moved.db")
        await k.lap.wait(timeout_s=0)
        (receipt,) = await k.lap.settle_conflicts([ids["name"]], prefer="desk")
        assert "cannot be used now" in receipt.text
        await k.lap.resolve_conflict(ids["color"], prefer="desk")
        await k.lap.resolve_conflict(ids["name"], prefer="lap")
        assert await k.lap.conflicts() == []


@pytest.mark.parametrize("new", [{"title": "Tea"}, {"title": "Tea", "body": "green"}], ids=["some cells", "all cells"])
@pytest.mark.parametrize("is_deleted", [False, True], ids=["two edits", "edit and delete"])
async def test_a_table_of_the_node_refuses_to_write_to_the_next_row_with_the_key(is_deleted, new):
    async with LocalMesh("desk", "lap", "nas") as mesh:
        desk, lap, nas = mesh
        await desk.add_table("notes", {"id": "TEXT"}, {"title": "TEXT", "body": "TEXT"})
        await desk.put("notes", KEY, {"title": "Milk", "body": "cold"})
        await mesh.wait_synced()
        await mesh.partition()
        await lap.put("notes", KEY, {"body": "oat"})
        await moment()
        await (desk.remove("notes", KEY) if is_deleted else desk.put("notes", KEY, {"body": "soy"}))
        await mesh.heal()
        await mesh.wait_synced()
        if not is_deleted:
            await desk.remove("notes", KEY)
            await mesh.wait_synced()
        await moment()
        await nas.put("notes", KEY, new)
        await mesh.wait_synced()

        (conflict,), row = await lap.conflicts(), await lap.get("notes", KEY)
        with pytest.raises(UsageError, match="its key has since been used for the note “Tea”"):
            await lap.resolve_conflict(conflict.id, prefer="lap")
        assert (await lap.conflicts(), await lap.get("notes", KEY)) == ([conflict], row)
