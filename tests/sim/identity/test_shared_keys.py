"""Histories in which children get one key, because their parents got one id."""

import asyncio
from itertools import permutations

import pytest

from meshnode.errors import UsageError
from sim.apps.disruptions import send_bundle
from sim.identity import actions
from sim.identity.histories import apart, paired
from sim.identity.run import play
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow

LIST = "INSERT INTO lists (id, tag, title) VALUES ({}, {}, 'List {}')"
VALUES = {
    "same columns": ("'Milk', NULL", "'Tea', NULL"),
    "other columns": ("'Milk', NULL", "NULL, 'green'"),
    "equal values": ("'Milk', NULL", "'Milk', NULL"),
}


async def write(mesh, device, *statements):
    await mesh.execute(device, *statements)
    await asyncio.sleep(1)


async def create_parents(mesh):
    """Give each device its own list 1 while they are apart. That of the first device, 101, keeps the id."""
    devices = await apart(mesh, LIST.format(2, 100, "shared"))
    for tag, device in enumerate(devices, 101):
        await write(mesh, device, LIST.format(1, tag, device.name))
    return devices


async def add_line(mesh, device, values=None):
    tag = 201 + mesh.devices.index(device)
    values = values or f"'of {device.name}', NULL"
    await write(mesh, device, f"INSERT INTO lines (list, no, tag, title, note) VALUES (1, 1, {tag}, {values})")


def lines(mesh):
    """Return each line's tag, title and note, by the tag of its list."""
    rows = mesh.rows(mesh.devices[0])
    lists = {row["id"]: row["tag"] for row in rows["lists"]}
    return {lists[row["list"]]: (row["tag"], row["title"], row["note"]) for row in rows["lines"]}


async def listed(mesh):
    return [(device, each) for device in mesh.devices for each in await device.node.conflicts("lines")]


def row_in(conflict):
    return conflict.ours if conflict.ours.value else conflict.theirs


async def keep_all(mesh):
    """Add each listed line again, on one of the devices that list it."""
    await actions.sync(mesh, mesh.devices[0])
    while found := await listed(mesh):
        device, conflict = found[0]
        async with device.isolated():
            await mesh.choose(device, conflict, row_in(conflict))
        await actions.sync(mesh, device)


@pytest.mark.parametrize("values", VALUES.values(), ids=VALUES)
@pytest.mark.parametrize("order", [*permutations(range(2))], ids=str)
def test_both_children_are_hidden_until_each_is_added_under_its_own_parent(order, values):
    async def history(mesh):
        devices = await create_parents(mesh)
        for at in order:
            await add_line(mesh, devices[at], values[at])
        await send_bundle(mesh, *devices)  # so that the parent and its child arrive together
        await actions.sync(mesh, devices[0])
        assert lines(mesh) == {}
        assert {(each.kind, each.column) for _, each in await listed(mesh)} == {("value", None)}
        await keep_all(mesh)
        assert {parent: line[0] for parent, line in lines(mesh).items()} == {101: 201, 102: 202}

    assert play(history).findings == []


def test_a_card_shows_the_hidden_row_and_adds_it_again():
    async def history(mesh):
        a, b = await create_parents(mesh)
        await add_line(mesh, a)
        await add_line(mesh, b)
        await send_bundle(mesh, b, a)
        await asyncio.sleep(1)
        cards = await a.node.explain_conflicts([each.id for each in await a.node.conflicts("lines")])
        assert sorted(each.title for each in cards) == [f"Line “of {name}”: same key as another" for name in "ab"]
        assert {choice.name for each in cards for choice in each.choices} == {"keep", "dismiss"}
        (own,) = (each for each in cards if "of a" in each.title)
        assert own.summary == "a's line got the same key as another, because their parents had one id."
        assert [each.shown for each in own.sides] == [False]

    assert play(history).findings == []


@pytest.mark.parametrize("editor", range(2))
def test_a_later_edit_stays_with_its_child(editor):
    async def history(mesh):
        devices = await create_parents(mesh)
        for device in devices:
            await add_line(mesh, device)
        await write(mesh, devices[editor], "UPDATE lines SET note = 'new'")
        await keep_all(mesh)
        assert [lines(mesh)[101 + at][2] for at in (editor, 1 - editor)] == ["new", None]

    assert play(history).findings == []


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_child_that_arrives_after_the_other_has_moved_is_listed_whole(is_earlier):
    async def history(mesh):
        a, b = await create_parents(mesh)
        await add_line(mesh, b, "'Tea', 'green'")
        await send_bundle(mesh, a, b)
        if not is_earlier:
            await asyncio.sleep(1)
        await add_line(mesh, a)
        await keep_all(mesh)
        assert lines(mesh) == {101: (201, "of a", None), 102: (202, "Tea", "green")}

    assert play(history).findings == []


@pytest.mark.parametrize("order", [*permutations(range(2))], ids=str)
@pytest.mark.parametrize("deleter", range(2))
def test_deleting_a_child_does_not_lose_that_of_the_other_parent(deleter, order):
    async def history(mesh):
        devices = await create_parents(mesh)
        for at in order:
            await add_line(mesh, devices[at])
        await write(mesh, devices[deleter], "DELETE FROM lines")
        await keep_all(mesh)
        assert lines(mesh).keys() == {102 - deleter}

    assert play(history).findings == []


def test_a_child_that_is_captured_after_the_other_has_arrived_is_listed_whole():
    async def history(mesh):
        a, b = await create_parents(mesh)
        await b.stop()
        with b.connect() as db:
            db.execute("PRAGMA journal_mode = DELETE")
        await b.start()
        await add_line(mesh, a)
        await mesh.execute(b, "INSERT INTO lines (list, no, tag, note) VALUES (1, 1, 202, 'green')")
        with b.connect() as db:
            db.execute("BEGIN EXCLUSIVE")  # so that the node cannot read that write yet
            await send_bundle(mesh, a, b)
        await actions.sync(mesh, a)
        assert lines(mesh) == {101: (201, "of a", None)}
        await keep_all(mesh)
        assert lines(mesh) == {101: (201, "of a", None), 102: (202, None, "green")}

    assert play(history).findings == []


@pytest.mark.parametrize("order", [*permutations(range(2))], ids=str)
def test_children_of_a_deleted_parent_and_of_the_next_row_with_its_id_are_not_fused(order):
    async def history(mesh):
        devices = await apart(mesh, LIST.format(1, 101, "old"))
        await write(mesh, devices[1], "DELETE FROM lists")
        await write(mesh, devices[1], LIST.format(1, 102, "new"))
        for at in order:
            await add_line(mesh, devices[at], VALUES["other columns"][at])
        await actions.sync(mesh, devices[0])
        assert lines(mesh) == {}
        assert {row_in(each).value["tag"] for _, each in await listed(mesh)} == {201, 202}

    assert play(history).findings == []


def test_a_listed_child_does_not_replace_a_row_that_has_its_key_by_now():
    async def history(mesh):
        a, b = await create_parents(mesh)
        await add_line(mesh, a)
        await add_line(mesh, b)
        await send_bundle(mesh, b, a)
        await asyncio.sleep(1)
        await write(mesh, a, "INSERT INTO lines (list, no, tag) VALUES (1, 1, 203)")
        (own,) = (each for each in await a.node.conflicts("lines") if row_in(each).value["tag"] == 201)
        with pytest.raises(UsageError, match="has this key now"):
            await a.node.resolve_conflict(own.id, prefer="a")

    assert play(history).findings == []


def test_undoing_the_delete_of_a_shared_key_does_not_fuse_its_rows():
    async def history(mesh):
        a, b = await create_parents(mesh)
        for device, values in zip((a, b), VALUES["other columns"], strict=True):
            await add_line(mesh, device, values)
        await send_bundle(mesh, b, a)
        await asyncio.sleep(1)
        await mesh.undo(a, (await a.node.activity(limit=1)).transactions[0])
        assert lines(mesh) == {}

    assert play(history).findings == []


def test_deleting_a_child_deletes_an_equal_one_with_the_same_parent():
    async def history(mesh):
        a, b = await apart(mesh, LIST.format(1, 101, "shared"))
        for device in (a, b):
            await write(mesh, device, "INSERT INTO lines (list, no, tag) VALUES (1, 1, 201)")
        await actions.sync(mesh, a)
        await write(mesh, b, "DELETE FROM lines")
        await actions.sync(mesh, a)
        assert (lines(mesh), await listed(mesh)) == ({}, [])

    assert play(history).findings == []


def test_devices_that_take_turns_can_give_a_key_to_children_of_several_parents():
    async def history(mesh):
        a, b = await paired(mesh, LIST.format(1, 101, "first"))
        for device, statement in (
            (b, "INSERT INTO lines (list, no, tag) VALUES (1, 1, 201)"),
            (a, "DELETE FROM lists"),
            (b, "UPDATE lines SET note = 'dangling'"),
            (b, "DELETE FROM lines"),
            (a, LIST.format(1, 102, "second")),
            (a, "INSERT INTO lines (list, no, tag) VALUES (1, 1, 202)"),
            (b, "UPDATE lines SET title = 'Milk'"),
            (b, "DELETE FROM lists"),
        ):
            await write(mesh, device, statement)
            await actions.sync(mesh, device)

    assert play(history, "dangling", "turns").findings == []


def test_deleting_a_child_that_was_only_listed_leaves_the_other_parents_child():
    async def history(mesh):
        a, b = await create_parents(mesh)
        await add_line(mesh, a, "'Milk', 'oat'")
        async with b.program.database.connection_class.file.follower.lock:  # so that no checkout comes between
            await mesh.connect(mesh.devices)
            await asyncio.sleep(2)
            await add_line(mesh, b, "'Milk', NULL")
            await write(mesh, b, "DELETE FROM lines")
        await actions.sync(mesh, a)
        assert lines(mesh) == {101: (201, "Milk", "oat")}

    assert play(history, "database", "counted_ids").findings == []


def test_an_edit_that_has_lost_to_the_delete_of_another_parents_child_stays_with_its_own():
    async def history(mesh):
        line = "INSERT INTO lines (list, no, tag, title) VALUES (1, 1, {}, 'Milk')"
        a, b = await apart(mesh, LIST.format(1, 101, "first"), line.format(201))
        await write(mesh, a, "DELETE FROM lines", "DELETE FROM lists")
        await write(mesh, a, LIST.format(1, 102, "second"), line.format(202))
        await actions.migrate(mesh, b, None)  # which delays capture
        await mesh.execute(b, "UPDATE lines SET note = 'fresh'")
        await mesh.execute(a, "DELETE FROM lines")
        await send_bundle(mesh, a, b)
        await actions.sync(mesh, a)
        device, conflict = next(each for each in await listed(mesh) if row_in(each[1]).value.get("note") == "fresh")
        async with device.isolated():
            await mesh.choose(device, conflict, row_in(conflict))
        assert row_in(conflict).value["tag"] == 201

    assert play(history, schema=Schema(migrations=(("add", "labels"),))).findings == []
