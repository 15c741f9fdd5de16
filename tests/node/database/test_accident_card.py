"""The conflicts of a restored file share one card, and the home keeps a copy of the file until that is decided."""

import shutil
import sqlite3
from contextlib import closing

import pytest
from support.board import installations, sync
from support.waiting import wait_until

pytestmark = pytest.mark.slow
launch = pytest.fixture(installations)

OLD, NEW = ["1", "2", "3", "4"], ["1 by desk", "2 by desk", "4", "5"]


@pytest.fixture
def restored(launch, tmp_path):
    """Two synced devices. The second has got a backup of its file that predates some edits, a delete and an insert."""

    def copy_while_closed(board, source, target):
        board.node.close()
        shutil.copy(source, target)
        return launch("lap", declares=True)

    desk = launch("desk", declares=True)
    lap = launch("lap", declares=True, invite=desk.invite())
    desk.add(*OLD)
    sync(desk, lap)
    file, backup = lap.folder / "board.db", tmp_path / "backup.db"
    lap = copy_while_closed(lap, file, backup)
    desk.rename("1", "1 by desk")
    desk.rename("2", "2 by desk")
    desk.delete("3")
    desk.add("5")
    sync(desk, lap)
    lap = copy_while_closed(lap, backup, file)
    sync(desk, lap)
    assert lap.titles() == NEW
    return desk, lap


def cards(board):
    return board.node.explain_conflicts([each.id for each in board.node.conflicts()])


@pytest.mark.parametrize(("choice", "titles"), [("keep-all", NEW), ("file-all", [*OLD, "5"])])
def test_one_choice_decides_the_accident_and_removes_the_copy(restored, choice, titles):
    desk, lap = restored
    (card,) = cards(lap)
    copy = max((lap.node.home.path / "before-adopt").glob("*.db"))
    assert (len(card.conflicts), lap.node.status().conflicts.cards) == (6, 1)
    assert [each.label for each in card.choices] == ["Keep the mesh's rows", "Take this file's rows"]
    assert copy.name in card.summary
    with closing(sqlite3.connect(copy)) as db:
        assert [title for (title,) in db.execute("SELECT title FROM cards ORDER BY 1")] == OLD

    (receipt,) = lap.node.settle_conflicts(card.conflicts[:1], choice=choice)
    sync(desk, lap)
    assert receipt.settled
    assert desk.titles() == lap.titles() == titles
    assert desk.node.conflicts() == lap.node.conflicts() == []
    wait_until(lambda: not copy.exists())


def test_a_later_conflict_has_a_card_of_its_own(restored):
    desk, lap = restored
    lap.node.set_online(False)
    for board in restored:
        board.sql(f"UPDATE cards SET title = '4 by {board.folder.name}' WHERE title = '4'")
    lap.node.set_online(True)
    sync(desk, lap)
    assert sorted(len(each.conflicts) for each in cards(lap)) == [1, 6]
