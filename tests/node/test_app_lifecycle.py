"""One application from first launch to a third device, through late pairing, an upgrade and offline edits."""

from dataclasses import dataclass
from queue import SimpleQueue

import pytest

from meshnode import BlockingNode, BlockingTable
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


@dataclass
class NoteV1:
    id: str
    title: str
    text: str


@dataclass
class NoteV2(NoteV1):
    pinned: bool = False


def launch(node: BlockingNode, version: type) -> BlockingTable:
    return node.table("notes", version).create(key="id")


def by_id(notes: BlockingTable) -> dict[str, NoteV1]:
    return {note.id: note for note in notes.rows()}


def use_separately_then_pair(mesh: BlockingLocalMesh, desk: BlockingNode, lap: BlockingNode) -> None:
    on_lap = launch(lap, NoteV1)
    on_lap.upsert(NoteV1("both", "older", "same"), NoteV1("lap", "Lap", "l"), NoteV1("erased", "Erased", "e"))
    on_lap.delete("erased")
    on_desk = launch(desk, NoteV1)
    on_desk.upsert(NoteV1("desk", "Desk", "d"), NoteV1("disputed", "Disputed", "kept"), NoteV1("gone", "Gone", "g"))
    on_desk.upsert(NoteV1("both", "newer", "same"))
    changed: SimpleQueue = SimpleQueue()
    on_lap.on_changes(changed.put)
    lap.join(desk.invite().invite)
    mesh.wait_synced()
    assert by_id(on_lap) == by_id(on_desk)
    assert sorted(by_id(on_lap)) == ["both", "desk", "disputed", "gone", "lap"]
    while changed.get(timeout=60).row != NoteV1("desk", "Desk", "d"):  # the subscription from before the join
        pass
    (conflict,) = lap.conflicts()
    assert (conflict.ours.value, conflict.theirs.value, conflict.value) == ("older", "newer", "newer")
    for node in (desk, lap):
        for each in node.conflicts():
            node.acknowledge_conflict(each.id)


def edit_offline(mesh: BlockingLocalMesh, desk: BlockingNode, lap: BlockingNode) -> None:
    """The desk runs version 2, and the laptop still runs version 1."""
    on_desk, on_lap = launch(desk, NoteV2), launch(lap, NoteV1)
    assert on_desk.count({"pinned": False}) == 5
    mesh.partition()
    on_desk.patch("lap", pinned=True)
    on_desk.upsert(NoteV2("v2", "New", "2", pinned=True))
    on_desk.delete("disputed")
    on_lap.upsert(NoteV1("lap", "Lap", "edited"), NoteV1("v1", "Old", "1"))
    on_lap.patch("disputed", title="Edited")
    on_lap.delete("gone")
    mesh.heal()
    mesh.wait_synced()
    assert on_lap.get("disputed") in (None, NoteV1("disputed", "Edited", "kept"))
    assert by_id(on_desk).keys() == by_id(on_lap).keys()
    (conflict,) = lap.conflicts()
    lap.resolve_conflict(conflict.id, prefer="lap")
    mesh.wait_synced()


def test_nothing_is_lost_in_the_life_of_an_app() -> None:
    with BlockingLocalMesh("desk") as mesh:
        (desk,) = mesh
        lap = mesh.add("lap", paired=False)
        use_separately_then_pair(mesh, desk, lap)
        desk = mesh.restart(desk)
        edit_offline(mesh, desk, lap)
        launch(mesh.restart(lap), NoteV2)
        launch(tablet := mesh.add("tablet"), NoteV2)
        mesh.wait_synced()
        (acknowledged,) = tablet.conflicts()  # an acknowledgement holds only on its own device
        assert (acknowledged.ours.value, acknowledged.theirs.value) == ("older", "newer")
        tablet.resolve_conflict(acknowledged.id, prefer="desk")
        mesh.wait_synced()
        for node in mesh:
            notes = node.table("notes", NoteV2)
            assert list(notes.rows()) == [
                NoteV2("both", "newer", "same"),
                NoteV2("desk", "Desk", "d"),
                NoteV2("disputed", "Edited", "kept"),
                NoteV2("lap", "Lap", "edited", pinned=True),
                NoteV2("v1", "Old", "1"),
                NoteV2("v2", "New", "2", pinned=True),
            ]
            assert [note.id for note in notes.rows({"pinned": False})] == ["both", "desk", "disputed", "v1"]
            assert (node.conflicts(), node.status().held) == ([], 0)
            assert not node.check().differences
