"""Every device lists the same conflicts, and a decision on one ends them on all."""

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest
from support.verbs import done

from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow
KEY = {"id": "n"}


@pytest.fixture
async def mesh():
    async with LocalMesh("a", "b", "c") as mesh:
        a, *_ = mesh
        await a.add_table("notes", {"id": "TEXT"}, {"title": "TEXT", "body": "TEXT"})
        await a.put("notes", KEY, {"title": "first", "body": "text"})
        await mesh.wait_synced()
        yield mesh


async def listed(mesh):
    """Return the open conflicts as the last device lists them, after checking that all have the same."""
    await mesh.heal()
    await mesh.wait_synced()
    lists = [await node.conflicts() for node in mesh]
    assert len({frozenset(each.id for each in conflicts) for conflicts in lists}) == 1
    return lists[-1]


async def titles(mesh):
    return {row and row.columns["title"] for row in [await node.get("notes", KEY) for node in mesh]}


@pytest.mark.parametrize("prefer", ["a", "b"])
async def test_a_device_that_joins_after_compaction_ends_a_conflict_for_all(mesh, prefer):
    a, b, _ = mesh
    await mesh.partition()
    await a.put("notes", KEY, {"title": "a"})
    await b.put("notes", KEY, {"title": "b"})
    before = await listed(mesh)
    for node in mesh:
        await node.compact()
    late = await mesh.add("late")
    (conflict,) = await listed(mesh)
    assert (conflict.id, {conflict.ours.value, conflict.theirs.value}) == (before[0].id, {"a", "b"})

    await late.resolve_conflict(conflict.id, prefer=prefer)
    assert (await listed(mesh), await titles(mesh)) == ([], {prefer})


@pytest.mark.parametrize(("prefer", "title"), [("a", "edited"), ("b", None)])
async def test_several_edits_against_a_delete_are_one_conflict(mesh, prefer, title):
    a, b, c = mesh
    await mesh.partition()
    await a.put("notes", KEY, {"title": "edited"})
    await a.put("notes", KEY, {"body": "x" * 10_000})
    assert (await b.remove("notes", KEY)).events == 1
    (conflict,) = await listed(mesh)
    assert conflict.ours.value == {"title": "edited", "body": "x" * 10_000}

    await c.resolve_conflict(conflict.id, prefer=prefer)
    assert (await listed(mesh), await titles(mesh)) == ([], {title})
    assert [(await node.check()).count for node in mesh] == [0, 0, 0]


async def test_what_an_edit_overwrote_unseen_is_listed_everywhere(mesh):
    a, b, _ = mesh
    await b.put("notes", KEY, {"title": "b"})
    await mesh.wait_synced()
    await a.put("notes", KEY, {"title": "a"}, base={"title": "first"})
    (conflict,) = await listed(mesh)
    assert (conflict.ours.value, conflict.theirs.value) == ("b", "a")


@dataclass
class Titled:
    id: str
    title: str = ""


FURTHER_WRITES = {
    "put": lambda node: node.put("notes", KEY, {"title": "b, and more"}),
    "patch": lambda node: node.table("notes", Titled).patch("n", title="b, and more"),
    "upsert": lambda node: node.table("notes", Titled).upsert(Titled("n", "b, and more")),
    "delete": lambda node: node.table("notes", Titled).delete("n"),
}


@pytest.mark.parametrize("write", FURTHER_WRITES)
async def test_a_further_write_leaves_the_losing_value_listed(mesh, write):
    _, b, c = mesh
    await clash(mesh)
    await FURTHER_WRITES[write](b)
    (conflict,) = await listed(mesh)

    await c.resolve_conflict(conflict.id, prefer="a")
    assert (await listed(mesh), await titles(mesh)) == ([], {"a"})


async def test_writing_the_losing_value_ends_its_conflict(mesh):
    _, b, c = mesh
    await clash(mesh)
    await b.put("notes", KEY, {"title": "a"})
    assert await listed(mesh) == []

    await c.put("notes", KEY, {"title": "c"})
    assert await listed(mesh) == []


async def test_a_conflict_returns_if_the_write_that_ended_it_is_revoked(mesh):
    a, b, c = mesh
    await mesh.partition()
    await a.put("notes", KEY, {"title": "a"})
    await b.put("notes", KEY, {"title": "b"})
    (conflict,) = await listed(mesh)
    await c.acknowledge_conflict(conflict.id)
    receipt = await c.put("notes", KEY, {"title": "c"})
    assert await listed(mesh) == []

    await a.retire("c", at_ms=receipt.hlc[0] - 1)
    assert conflict.id in [each.id for each in await a.conflicts()]


@pytest.mark.parametrize("more_damage", ["", "UPDATE meshnode_meta SET value = 'x' WHERE name = 'next_change'"])
async def test_a_repair_reconstructs_an_unsent_write_with_its_ancestry(mesh, more_damage):
    _, b, _ = mesh
    await mesh.partition()
    await b.put("notes", KEY, {"title": "unsent"})
    await b.close()
    with closing(sqlite3.connect(b.home.database_path)) as db:
        db.executescript(f"UPDATE meshnode_log SET event = x'00' WHERE position = 2; {more_damage}")
    await asyncio.to_thread(done, b.home.path, "check", "--repair")
    await mesh.restart(b)
    assert (await listed(mesh), await titles(mesh)) == ([], {"unsent"})


async def test_the_default_of_a_later_counter_counts_once(mesh):
    @dataclass
    class Note:
        id: str
        stock: int = 10

    tables = [await node.table("notes", Note).create(key="id", merge={"stock": "sum"}) for node in mesh]
    await mesh.wait_synced()
    await mesh.partition()
    await tables[0].patch("n", stock=11)
    await tables[1].upsert(Note("n", 11), base=Note("n"))
    assert (await listed(mesh), await tables[2].get("n")) == ([], Note("n", 12))


async def test_the_rows_that_a_joining_device_brings_conflict_everywhere(mesh):
    a, *_ = mesh
    other = await mesh.add("other", paired=False)
    await other.add_table("notes", {"id": "TEXT"}, {"title": "TEXT", "body": "TEXT"})
    await other.put("notes", KEY, {"title": "other"})
    await other.join((await a.invite()).invite, merge=True)
    assert len(await listed(mesh)) == 1


async def clash(mesh, size=1):
    a, b, _ = mesh
    await mesh.partition()
    await a.put("notes", KEY, {"title": "a" * size})
    await b.put("notes", KEY, {"title": "b" * size})
    (conflict,) = await listed(mesh)
    await mesh.partition()
    return conflict


@pytest.mark.parametrize(("order", "size"), [(1, 1), (-1, 200_000)])
async def test_opposite_decisions_are_a_new_conflict(mesh, order, size):
    a, b, c = mesh
    conflict = await clash(mesh, size)
    for node, name in [(a, "a"), (b, "b")][::order]:
        await node.resolve_conflict(conflict.id, prefer=name)
        await node.compact()
    (again,) = await listed(mesh)
    assert {side.name: side.value for side in (again.ours, again.theirs)} == {"a": "a" * size, "b": "b" * size}

    await c.resolve_conflict(again.id, prefer="b")
    assert (await listed(mesh), await titles(mesh)) == ([], {"b" * size})


async def test_keeping_the_winner_on_two_devices_leaves_no_conflict(mesh):
    a, b, c = mesh
    conflict = await clash(mesh)
    await c.acknowledge_conflict(conflict.id)
    await c.evict("notes", before_ms=conflict.theirs.hlc[0] + 1, everything=True)
    for node in (a, b):
        await node.resolve_conflict(conflict.id, prefer="b")
    assert await listed(mesh) == []

    await c.put("notes", KEY, {"title": "c"}, base={"title": "b"})
    assert await listed(mesh) == []


async def edit_over_delete(mesh):
    """Return the conflict about a row that stays shown, because all its columns were written after its delete."""
    a, b, _ = mesh
    await mesh.partition()
    await a.remove("notes", KEY)
    await b.put("notes", KEY, {"title": "b", "body": "b"})
    (conflict,) = await listed(mesh)
    return conflict


@pytest.mark.parametrize("order", [1, -1])
async def test_keeping_a_shown_row_conflicts_with_a_decision_to_delete_it(mesh, order):
    a, b, c = mesh
    conflict = await edit_over_delete(mesh)
    await mesh.partition()
    for node, name in [(a, "a"), (b, "b")][::order]:
        await node.resolve_conflict(conflict.id, prefer=name)
        await node.compact()
    (again,) = await listed(mesh)
    await c.resolve_conflict(again.id, prefer="b")
    assert (await listed(mesh), await titles(mesh)) == ([], {"b"})


async def test_a_row_that_was_kept_can_be_deleted_after_compaction(mesh):
    a, b, c = mesh
    await b.resolve_conflict((await edit_over_delete(mesh)).id, prefer="b")
    for title in "xy":
        assert await listed(mesh) == []
        await c.put("notes", KEY, {"title": title, "body": title})
    assert await listed(mesh) == []
    await a.compact()
    await a.remove("notes", KEY)
    assert await listed(mesh) == []
