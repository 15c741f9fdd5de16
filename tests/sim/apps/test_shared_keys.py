"""Short histories in which children get one key, because their parents got one id on different devices."""

import asyncio
from itertools import permutations

import pytest

from sim.apps.actions import send_bundle
from sim.apps.commands import choose
from sim.apps.profiles import Profile, Rule
from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


async def create_parents(mesh, *, can_renumber=True):
    """Give each device its own row 1 while they are apart. The first device's row keeps that id."""
    a = mesh.members[0]
    neighbor = 2 if can_renumber else 50
    await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES (4, 'shared')", f"INSERT INTO t0 (id) VALUES ({neighbor})")
    await act(mesh, a, "sync")
    for device in mesh.members:
        await act(mesh, device, "cut")
    for device in mesh.members:
        await write(mesh, device, f"INSERT INTO t0 (id, tag) VALUES (1, 'of {device.name}')")


async def write(mesh, device, statement):
    await mesh.execute(device, statement)
    await asyncio.sleep(1)


async def link(mesh, device, tag):
    await write(mesh, device, f"INSERT INTO j (x, y, tag) VALUES (1, 4, {repr(tag) if tag else 'NULL'})")


async def exchange_bundles(mesh, first, second):
    for sender, receiver in permutations((first, second)):
        await send_bundle(mesh, sender, receiver)
        await asyncio.sleep(1)


def links(mesh):
    rows = mesh.rows(mesh.members[0])
    parents = {row["id"]: row["tag"] for row in rows["t0"]}
    return {parents[row["x"]]: row["tag"] for row in rows["j"]}


async def conflicts(mesh):
    return [(each.table, each.kind) for device in mesh.members for each in await device.node.conflicts()]


@pytest.mark.parametrize("tags", [("v1", "v2"), (None, "v2"), ("v1", None), (None, None)], ids=str)
@pytest.mark.parametrize("order", [*permutations(range(2))], ids=str)
def test_each_parent_keeps_its_child(order, tags):
    async def script(mesh):
        await create_parents(mesh)
        for at in order:
            await link(mesh, mesh.members[at], tags[at])
        await act(mesh, mesh.members[0], "carry_bundle")  # so that the parent and its child arrive together
        await act(mesh, mesh.members[0], "sync")
        assert links(mesh) == {"of a": tags[0], "of b": tags[1]}
        assert await conflicts(mesh) == []

    assert play(script).findings == []


def test_a_child_that_arrives_after_the_other_has_moved_is_a_conflict():
    async def script(mesh):
        a, b = mesh.members
        await create_parents(mesh)
        await link(mesh, b, "v2")
        await act(mesh, a, "carry_bundle")
        await link(mesh, a, None)
        await act(mesh, a, "sync")
        assert links(mesh) == {"of b": "v2"}
        assert {table for table, _ in await conflicts(mesh)} == {"j"}

    assert play(script).findings == []


@pytest.mark.parametrize("is_later", [False, True])
def test_a_child_that_is_signed_after_the_other_has_arrived_is_a_conflict(is_later):
    async def script(mesh):
        a, b = mesh.members
        await create_parents(mesh)
        await b.stop()
        with b.connect() as db:
            db.execute("PRAGMA journal_mode = DELETE")
        await b.start()
        if is_later:
            await link(mesh, a, "same")
        await mesh.execute(b, "INSERT INTO j VALUES (1, 4, 'same')")
        with b.connect() as db:
            db.execute("BEGIN EXCLUSIVE")  # so that the node cannot read that write yet
            await asyncio.sleep(1)
            if not is_later:
                await link(mesh, a, "same")
            await send_bundle(mesh, a, b)
        await act(mesh, a, "sync")
        assert "x" in [each.column for each in await b.node.conflicts("j")]
        assert links(mesh) == dict.fromkeys(["of a", "of b"] if is_later else ["of a"], "same")

    assert play(script).findings == []


@pytest.mark.parametrize("order", [*permutations(range(3))], ids=str)
@pytest.mark.parametrize("bundles", [[(0, 1), (0, 2)], [(1, 2), (2, 1), (0, 1)]], ids=["at once", "in turn"])
def test_three_parents_keep_their_children(order, bundles):
    async def script(mesh):
        await create_parents(mesh)
        for at in order:
            await link(mesh, mesh.members[at], f"v{at}")
        for sender, receiver in bundles:
            await send_bundle(mesh, mesh.members[sender], mesh.members[receiver])
            await asyncio.sleep(1)
        await act(mesh, mesh.members[0], "sync")
        assert links(mesh) == {"of a": "v0", "of b": "v1", "of c": "v2"}
        assert await conflicts(mesh) == []

    assert play(script, devices=3).findings == []


@pytest.mark.parametrize("editor", ["a", "b"])
@pytest.mark.parametrize(
    "statements", [["UPDATE j SET tag = 'new'"], ["DELETE FROM j", "INSERT INTO j VALUES (1, 4, 'new')"]], ids=len
)
def test_a_later_write_stays_with_its_child(editor, statements):
    async def script(mesh):
        a, b = mesh.members
        await create_parents(mesh)
        await link(mesh, a, "v1")
        await link(mesh, b, "v2")
        for statement in statements:
            await write(mesh, a if editor == "a" else b, statement)
        await act(mesh, a, "sync")
        assert links(mesh) == {"of a": "v1", "of b": "v2", f"of {editor}": "new"}

    assert play(script).findings == []


@pytest.mark.parametrize("order", [*permutations(range(2))], ids=str)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_child_is_a_conflict_until_a_user_renumbers_a_parent(order, is_compacted):
    async def script(mesh):
        a, b = mesh.members
        await create_parents(mesh, can_renumber=False)
        for at in order:
            await link(mesh, mesh.members[at], None)
        await act(mesh, a, "sync")
        assert "x" in [each.column for each in await mesh.members[order[0]].node.conflicts("j")]
        for device in (a, b) if is_compacted else ():
            await act(mesh, device, "compact")
        (clash,) = await a.node.conflicts("t0")
        await choose(mesh, a, clash, "b")
        await act(mesh, a, "sync")
        assert links(mesh) == {"of a": None, "of b": None}
        assert await conflicts(mesh) == []

    assert play(script, "compaction").findings == []


def test_a_child_that_loses_its_key_twice_is_listed_again():
    async def script(mesh):
        a, b, c = mesh.members
        await create_parents(mesh, can_renumber=False)
        await link(mesh, a, None)
        for rival in (b, c):
            await link(mesh, rival, None)
            await exchange_bundles(mesh, a, rival)
            assert "x" in [each.column for each in await a.node.conflicts("j")], rival.name
            (clash,) = await a.node.conflicts("t0")
            await choose(mesh, a, clash, rival.name)
            await exchange_bundles(mesh, a, rival)
            assert await a.node.conflicts("j") == []
        await act(mesh, a, "sync")
        assert links(mesh) == {"of a": None, "of b": None, "of c": None}

    assert play(script, devices=3).findings == []


def test_a_child_of_a_merged_parent_stays_when_that_parents_id_is_used_again():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id) VALUES (4)")
        await act(mesh, a, "sync", "cut")
        await write(mesh, a, "INSERT INTO t0 (id, tag, u) VALUES (9, 'merged', 'x')")
        await write(mesh, b, "INSERT INTO t0 (id, u) VALUES (1, 'x')")
        await link(mesh, b, "v1")
        await act(mesh, a, "sync")
        await write(mesh, a, "INSERT INTO t0 (id, tag) VALUES (1, 'new')")
        await link(mesh, a, "v2")
        await act(mesh, a, "sync")
        assert links(mesh) == {"merged": "v1", "new": "v2"}
        assert await conflicts(mesh) == []

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [], profile=Profile({"t0": Rule(("u",), "merge")}))
    assert play(script, "profile", schema=schema).findings == []


@pytest.mark.parametrize("by_deleter", [True, False])
def test_a_child_that_outlives_its_parent_and_gets_another_is_one_row(by_deleter):
    async def script(mesh):
        a, b = mesh.members
        author, other = (a, b) if by_deleter else (b, a)
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')", "INSERT INTO t1 (id) VALUES ('k')")
        await act(mesh, a, "sync")
        await write(mesh, author, "INSERT INTO j (x, y, tag) VALUES (1, 'k', 'v2')")
        await act(mesh, a, "sync", "cut")
        await write(mesh, b, "UPDATE t0 SET b = 'v3'")
        await write(mesh, a, "DELETE FROM t0")
        await write(mesh, a, "INSERT INTO t0 (id, tag) VALUES (1, 'v4')")
        await act(mesh, a, "sync")
        (conflict,) = await b.node.conflicts()
        await choose(mesh, b, conflict, "b")
        await act(mesh, a, "sync", "cut")
        for device, tag in ((author, "v5"), (other, "v6")):  # a node looks for contenders after concurrent writes
            await write(mesh, device, f"UPDATE j SET tag = '{tag}'")
        await act(mesh, a, "sync")
        assert [each.column for each in await author.node.conflicts("j")] == ["tag"]

    schema = Schema([Table("rowid", ("t0", "t0")), Table("text", ("t0", "t0"))], [])
    assert play(script, "dangling", schema=schema).findings == []


@pytest.mark.parametrize("order", [*permutations(range(2))], ids=str)
def test_a_child_of_a_deleted_parent_and_one_of_the_next_row_with_its_id_are_a_conflict(order):
    async def script(mesh):
        a, _ = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')", "INSERT INTO t1 (id) VALUES (4)")
        await act(mesh, a, "sync", "cut")
        await write(mesh, a, "DELETE FROM t0")
        await write(mesh, a, "INSERT INTO t0 (id, tag) VALUES (1, 'v2')")
        for at in order:
            await link(mesh, mesh.members[at], None)
        await act(mesh, a, "sync")
        assert "x" in [each.column for each in await mesh.members[order[0]].node.conflicts("j")]

    assert play(script).findings == []


@pytest.mark.parametrize("tag", [None, "v1"])
@pytest.mark.parametrize("with_parent", [False, True])
@pytest.mark.parametrize("links_first", [False, True])
@pytest.mark.parametrize("deleter", [0, 1])
def test_deleting_a_child_leaves_that_of_another_parent_with_the_same_id(deleter, links_first, with_parent, tag):
    async def script(mesh):
        deleting, other = mesh.members[deleter], mesh.members[1 - deleter]
        await create_parents(mesh)
        for device in (deleting, other) if links_first else (other, deleting):
            await link(mesh, device, tag if device is other else tag and "v2")
        await mesh.execute(deleting, "DELETE FROM j", *["DELETE FROM t0 WHERE id = 1"] * with_parent)
        await act(mesh, other, "sync")
        assert links(mesh) == {f"of {other.name}": tag}
        assert await other.node.conflicts() == []

    assert play(script).findings == []


def test_deleting_a_link_deletes_an_equal_one_with_the_same_parents():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id) VALUES (1)", "INSERT INTO t1 (id) VALUES (4)")
        await act(mesh, a, "sync", "cut")
        for device in (a, b):
            await link(mesh, device, None)
        await write(mesh, b, "DELETE FROM j")
        await act(mesh, a, "sync")
        assert links(mesh) == {}

    assert play(script).findings == []


def test_a_deleted_child_stays_deleted_although_it_has_got_another_parent_meanwhile():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')", "INSERT INTO t1 (id) VALUES ('k')")
        await write(mesh, a, "INSERT INTO j (x, y, tag) VALUES (1, 'k', 'v2')")
        await act(mesh, a, "sync", "cut")
        await write(mesh, a, "DELETE FROM t0")
        await write(mesh, a, "INSERT INTO t0 (id, tag) VALUES (1, 'v3')")
        await write(mesh, b, "DELETE FROM j")
        await act(mesh, a, "sync")
        assert links(mesh) == {}

    schema = Schema([Table("rowid", ("t0", "t0")), Table("text", ("t0", "t0"))], [])
    assert play(script, "dangling", schema=schema).findings == []


def test_a_key_whose_child_outlives_its_parent_twice_is_no_conflict():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id) VALUES ('k')")
        for device, statement in (
            (a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')"),
            (b, "INSERT INTO j (x, y, tag) VALUES (1, 'k', 'v2')"),
            (a, "DELETE FROM t0"),
            (b, "DELETE FROM j"),
            (a, "INSERT INTO t0 (id, tag) VALUES (1, 'v3')"),
            (a, "INSERT INTO j (x, y, tag) VALUES (1, 'k', 'v4')"),
            (c, "DELETE FROM t0"),
        ):
            await write(mesh, device, statement)
            await act(mesh, device, "sync")
        assert await conflicts(mesh) == []

    schema = Schema([Table("rowid", ("t0", "t0")), Table("text", ("t0", "t0"))], [])
    assert play(script, "dangling", devices=3, schema=schema).findings == []
