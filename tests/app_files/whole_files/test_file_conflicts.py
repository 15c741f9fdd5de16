"""Devices that both change a whole file keep their own until a user chooses, and the other side is kept too."""

import sqlite3
from contextlib import closing

import pytest
from support.whole_files import notes, sharing, sync

from meshnode import UsageError
from meshnode.app_files.whole_files import retention


async def diverge(mesh, *devices):
    await mesh.partition()
    for device in devices:
        await device.write((await device.node.status()).name)
    await mesh.heal()


async def test_no_file_is_touched_until_a_side_is_chosen(mesh, pair):
    a, b = pair
    await diverge(mesh, a, b)
    card = await a.conflict()
    assert (await b.conflict()).conflicts == card.conflicts
    assert {side.heading for side in card.sides} == {"Changed on a", "Changed on b"}
    assert card.summary.endswith("Tables that differ: note.")
    waited, file = await b.node.wait(timeout_s=0), await b.file()
    assert (waited.complete, file.state, file.may_open) == (False, "conflict", False)
    assert (a.notes, b.notes, (await b.node.status()).conflicts.certain) == (["a"], ["b"], 1)
    with pytest.raises(UsageError, match="choose"):
        await a.node.acknowledge_conflict(card.conflicts[0])
    assert not (await a.node.settle_conflicts(card.conflicts, choice="dismiss"))[0].settled

    b.add("not in a version yet")
    receipt = await b.node.resolve_conflict(card.conflicts[0][:8], prefer="a")
    (copy,) = b.copies
    assert (notes(copy), receipt.note) == (["b", "not in a version yet"], f"This device's version is kept in {copy}")
    await sync(a, b)
    assert (a.notes, b.notes, a.copies, await a.node.conflicts()) == (["a"], ["a"], [], [])


async def test_a_search_table_is_listed_among_those_that_differ(mesh, tmp_path):
    a, _ = pair = await sharing(mesh, tmp_path, "CREATE VIRTUAL TABLE note USING fts5(body)")
    await diverge(mesh, *pair)
    assert (await a.conflict()).summary.endswith("Tables that differ: note.")


async def test_the_same_change_is_no_conflict(mesh, pair):
    a, b = pair
    await mesh.partition()
    for device in pair:
        await device.write("same")
    await a.write("more")
    await mesh.heal()
    await sync(a, b)
    assert (b.notes, b.copies) == (["same", "more"], [])


@pytest.mark.slow
async def test_three_sides_and_a_device_without_one(mesh, tmp_path):
    await mesh.add("c"), await mesh.add("d")
    a, b, c, d = devices = await sharing(mesh, tmp_path)
    await mesh.partition()
    for device, body in ((a, "a"), (b, "b"), (c, "c")):
        await device.write(body)
    with closing(sqlite3.connect(d.path)):  # or it would take the side that arrives first
        await mesh.heal()
        cards = [await device.conflict(sides=3) for device in devices]
    await d.round()
    assert len({card.conflicts[0] for card in cards}) == 1
    assert [device.notes for device in devices] == [["a"], ["b"], ["c"], []]
    await d.node.resolve_conflict(cards[0].conflicts[0], prefer="b")
    await sync(*devices)
    assert [device.notes for device in devices] == [["b"]] * 4
    assert [[notes(each) for each in device.copies] for device in devices] == [[["a"]], [], [["c"]], []]
    assert str(a.copies[0]) in (await a.node.notices(kind="replaced"))[0].sample


@pytest.mark.slow
async def test_opposite_decisions_are_a_new_conflict(mesh, pair):
    a, b = pair
    await diverge(mesh, a, b)
    (first,) = (await a.conflict()).conflicts
    await b.conflict()
    await mesh.partition()
    await a.node.resolve_conflict(first, prefer="b")
    await b.node.resolve_conflict(first, prefer="a")
    await mesh.heal()
    card = await a.conflict()
    assert (a.notes, b.notes) == (["b"], ["a"])
    assert card.conflicts != [first]
    await a.node.settle_conflicts(card.conflicts, choice="current")
    await sync(a, b)
    assert b.notes == ["b"]


@pytest.mark.slow
async def test_an_offline_change_whose_parent_was_pruned_is_a_conflict_with_both_sides(mesh, pair, monkeypatch):
    monkeypatch.setattr(retention, "KEPT_VERSIONS", 2)
    monkeypatch.setattr(retention, "worth_keeping", lambda *_: [])
    a, b = pair
    (start,) = await a.versions()
    await mesh.partition()
    await b.write("offline")
    for number in range(8):
        await a.write(number)
    assert start not in await a.versions()
    await mesh.heal()
    card = await a.conflict()
    assert (len(a.notes), b.notes) == (8, ["offline"])
    await a.node.resolve_conflict(card.conflicts[0], prefer="b")
    await sync(a, b)
    assert (a.notes, len(notes(a.copies[0]))) == (["offline"], 8)


@pytest.mark.slow
async def test_a_reader_receives_versions_and_keeps_its_own_changes(mesh, pair):
    a, b = pair
    await a.node.set_role("b", "reader")
    await a.write("one")
    await sync(a, b)
    await b.write("by the reader")
    await a.write("two")
    assert "reader" in (await b.reaches("paused")).problem
    assert (b.notes, await a.node.conflicts()) == (["one", "by the reader"], [])
    await b.node.adopt_file(b.path, existing="replace")
    await sync(a, b)
    assert (b.notes, notes(b.copies[0])) == (["one", "two"], ["one", "by the reader"])
