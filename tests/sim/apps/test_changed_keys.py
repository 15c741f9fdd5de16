"""Resolving a conflict between an edit and a change of the row's key leaves one row, under the new key."""

import asyncio
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import pytest

from meshnode.offline.bundles import exporter
from meshnode.review.conflicts.moved_edits import MovedRow
from sim.apps.actions import send_bundle
from sim.apps.commands import choose
from sim.apps.profiles import Profile
from sim.apps.scenarios import SCHEMA, TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow

INSERT = "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')"
MOVE, EDIT = "UPDATE t0 SET id = 2", "UPDATE t0 SET a = 'v3'"


async def write_apart(mesh, *writes, shared=INSERT, meeting_first=()):
    await mesh.execute(mesh.members[0], shared)
    await act(mesh, mesh.members[0], "sync")
    for device, statement in writes:
        mesh.cut(device)
        await mesh.execute(device, statement)
        await asyncio.sleep(1)
    if meeting_first:
        await mesh.connect(meeting_first)
        await asyncio.sleep(20)
    await act(mesh, mesh.members[0], "sync")


async def prefer(mesh, device, winner, loser):
    """Resolve the conflict between two devices, and sync."""
    listed = await device.node.conflicts()
    (conflict,) = (each for each in listed if {each.ours.name, each.theirs.name} == {winner.name, loser.name})
    await choose(mesh, device, conflict, winner.name)
    await act(mesh, device, "sync")


def rows(mesh):
    return sorted((int(row["id"]), row["tag"], row["a"], row["b"]) for row in mesh.rows(mesh.members[0])["t0"])


@pytest.mark.parametrize(("schema", "order"), [(SCHEMA, 1), (TEXT_KEYS, -1)], ids=["edit last", "edit first"])
def test_the_chosen_edit_goes_to_the_new_key(schema, order):
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh, *[(a, f"{MOVE}, b = 'v4'"), (b, EDIT)][::order])
        await prefer(mesh, a, b, a)
        assert rows(mesh) == [(2, "v1", "v3", "v4")]
        assert await a.node.conflicts() == await b.node.conflicts() == []

    assert play(script, schema=schema).findings == []


def test_the_chosen_edit_leaves_the_movers_edit_of_another_cell_alone():
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh, (a, f"{MOVE}, a = 'v3'"), (b, "UPDATE t0 SET b = 'v4'"))
        async with b.undone():  # the oracle makes the same choice afterwards
            await b.node.resolve_conflict((await b.node.conflicts())[0].id, prefer="b")
            await b.flush()
            assert [(row["id"], row["a"], row["b"]) for row in mesh.rows(b)["t0"]] == [(2, "v3", "v4")]

    assert play(script).findings == []


def test_a_value_that_the_chosen_edit_had_not_seen_becomes_a_conflict():
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh, (a, MOVE), (a, "UPDATE t0 SET a = 'v4'"), (b, EDIT))
        await b.node.resolve_conflict((await b.node.conflicts())[0].id, prefer="b")
        await act(mesh, a, "sync")
        assert rows(mesh) == [(2, "v1", "v3", None)]
        assert [(each.ours.value, each.theirs.value) for each in await a.node.conflicts()] == [("v4", "v3")]

    assert play(script).findings == []


@pytest.mark.parametrize("at_once", [True, False])
def test_the_edits_of_two_devices_are_decided_at_once_or_in_turn(at_once):
    async def script(mesh):
        a, b, c = mesh.members
        await write_apart(mesh, (b, EDIT), (a, MOVE), (c, "UPDATE t0 SET b = 'v4'"))
        if at_once:
            (card,) = await a.node.explain_conflicts([each.id for each in await a.node.conflicts()])
            assert [each.label for each in card.choices] == ["Apply the edit", "Discard the edit", "Dismiss"]
            async with mesh.deciding(a):
                await a.node.settle_conflicts(card.conflicts, choice="keep")
            await act(mesh, a, "sync")
        else:
            await prefer(mesh, a, a, b)
            await prefer(mesh, b, c, a)
        assert rows(mesh) == [(2, "v1", "v3" if at_once else "v2", "v4")]
        assert await c.node.conflicts() == []

    assert play(script, devices=3).findings == []


def test_a_row_that_was_inserted_separately_under_the_old_key_stays_there():
    async def script(mesh):
        a, b = mesh.members
        other = "INSERT INTO t0 (id, tag) VALUES (1, 'v3')"
        await write_apart(mesh, (a, INSERT), (b, other), (a, MOVE), shared="SELECT 1")
        await prefer(mesh, a, b, a)
        assert [row[:2] for row in rows(mesh)] == [(1, "v3"), (2, "v1")]

    assert play(script, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("order", [1, -1], ids=["insert last", "insert first"])
def test_a_new_row_under_the_old_key_is_not_written_into_the_moved_row(order):
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh, (a, EDIT), (b, MOVE))
        (conflict,) = await a.node.conflicts()
        mesh.cut(b)
        insert = partial(mesh.execute, b, "INSERT INTO t0 (id, tag) VALUES (1, 'v4')")
        for step in [partial(choose, mesh, a, conflict, "b"), insert][::order]:  # the choice repeats the key change
            await step()
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        await prefer(mesh, a, b, a)
        assert [row[:2] for row in rows(mesh)] == [(1, "v4"), (2, "v1")]

    assert play(script, schema=TEXT_KEYS).findings == []


def test_a_null_that_has_lost_stays_listed_after_a_key_change_and_a_concurrent_edit():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, b) VALUES ('k', 'v1', 'v2')")
        for writes in (("b = NULL", "b = 'v3'"), ("id = 'new'", "a = 'v4'")):
            await act(mesh, a, "sync", "cut")
            for device, assignment in zip((a, b), writes, strict=True):
                await mesh.execute(device, f"UPDATE t0 SET {assignment}")
                await asyncio.sleep(1)

    assert play(script, schema=TEXT_KEYS).findings == []


def test_deletes_of_a_rows_old_and_new_key_are_two_conflicts():
    async def script(mesh):
        a, b, c = mesh.members
        other_row = (c, "INSERT INTO t0 (id) VALUES (2)"), (c, "DELETE FROM t0 WHERE id = 2")
        # If c's delete arrives first, its conflict already lists the row, and a's delete gets none.
        await write_apart(mesh, (a, "DELETE FROM t0"), *other_row, (b, MOVE), meeting_first=(a, b))
        assert sorted(each.kind for each in await a.node.conflicts()) == ["incomplete", "value"]

    assert play(script, devices=3, schema=TEXT_KEYS).findings == []


def edit_chosen_before_the_upgrade(move):
    async def script(mesh):
        a, b, c = mesh.members
        for device in (a, b):
            await act(mesh, device, "migrate")
        await write_apart(mesh, (b, EDIT), (a, move))
        assert mesh.rows(c)["t0"] == []
        await prefer(mesh, c, b, a)

    return play(script, "migrations", schema=Schema([Table("text", ("t0", "t0"))] * 2, [("add", "t1")]), devices=3)


def test_a_chosen_edit_replaces_only_the_copy_of_the_value_that_its_editor_saw():
    assert edit_chosen_before_the_upgrade(MOVE).findings == []
    assert edit_chosen_before_the_upgrade(f"{MOVE}, a = 'v4'").findings == []
    with patch.object(MovedRow, "_has_seen", return_value=True):
        assert edit_chosen_before_the_upgrade(f"{MOVE}, a = 'v4'").failed == {"nothing_lost"}


def test_a_null_stays_listed_when_its_row_moves_and_another_takes_the_key():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, b) VALUES ('k', 'v1', 'v2')")
        await act(mesh, a, "sync", "cut")
        for device, statement in (
            (b, "UPDATE t0 SET b = NULL"),
            (a, "UPDATE t0 SET id = 'new'"),
            (a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v3')"),
        ):
            await mesh.execute(device, statement)
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        for device in (a, b):
            assert [(each.ours.value or each.theirs.value) for each in await device.node.conflicts()] == [{"b": None}]

    assert play(script, schema=TEXT_KEYS).findings == []


async def send_all_but(mesh, sender, receiver, events):
    """Deliver the sender's log without its last `events`, as a cut connection does, and without the last member's."""
    begin, last_site = exporter.begin, bytes.fromhex((await mesh.members[-1].node.status()).site)

    def shortened(context, to, **options):
        plan = begin(context, to, **options)
        with context.transaction() as tx:
            omitted = context.sites.number(tx, last_site)
        return replace(plan, last=plan.last - events, omitted_author=omitted, watermarks=())

    with patch.object(exporter, "begin", shortened):
        await send_bundle(mesh, sender, receiver)
    await asyncio.sleep(2)


cut_moves = pytest.mark.parametrize("missing", [1, 2], ids=["without its mark", "without its insert"])


@cut_moves
def test_a_delete_is_in_conflict_with_a_key_change_that_has_arrived_in_part(missing):
    async def script(mesh):
        a, b = mesh.members
        await write_apart(mesh)
        mesh.cut(b)
        await mesh.execute(a, MOVE)
        await send_all_but(mesh, a, b, missing)
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 1")
        await asyncio.sleep(2)
        await act(mesh, a, "sync")
        assert rows(mesh) == [(2, "v1", "v2", None)]
        assert [(each.ours.value, each.theirs.value["id"]) for each in await b.node.conflicts()] == [(None, 2)]

    assert play(script).findings == []


@cut_moves
def test_a_delete_is_in_conflict_with_a_renumbering_that_has_arrived_in_part(missing):
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "sync")
        mesh.cut(c)
        await mesh.execute(c, "INSERT INTO t0 (id, tag) VALUES (1, 'v9')")
        await asyncio.sleep(1)
        await mesh.execute(a, INSERT)
        await asyncio.sleep(2)
        mesh.cut(b)
        await send_bundle(mesh, c, a)  # which renumbers its row
        await asyncio.sleep(2)
        await send_all_but(mesh, a, b, missing)
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 1")
        await asyncio.sleep(2)
        await act(mesh, a, "sync")
        assert rows(mesh) == [(1, "v9", None, None), (2, "v1", "v2", None)]
        assert [(each.ours.value, each.theirs.value["id"]) for each in await b.node.conflicts()] == [(None, 2)]

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [], profile=Profile(dense=("t0",)))
    assert play(script, "profile", devices=3, schema=schema).findings == []
