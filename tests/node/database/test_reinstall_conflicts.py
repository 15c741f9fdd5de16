"""After a reinstall, the file's own writes sync, and whatever they replace is listed."""

import shutil

import pytest
from support.board import installations, sync

pytestmark = pytest.mark.slow
launch = pytest.fixture(installations)


@pytest.fixture
def apart(launch):
    """Two devices that have synced some rows, and are now disconnected."""
    desk = launch("desk", declares=True)
    lap = launch("lap", declares=True, invite=desk.invite())
    desk.add("1", "2", "3", "4", "first draft")
    desk.rename("first draft", "5")
    desk.sql("UPDATE cards SET votes = 2")
    sync(desk, lap)
    lap.node.set_online(False)
    return desk, lap


def reinstall(launch, board, **options):
    board.node.close()
    shutil.rmtree(board.node.home.path)
    return launch(board.folder.name, declares=True, **options)


def pair(desk, lap):
    lap.node.join(desk.invite())
    sync(desk, lap)


def upgrade(board):
    with board.db.migration(2):
        board.sql("UPDATE cards SET title = title || '!'", "ALTER TABLE tags ADD COLUMN rank INTEGER DEFAULT 0")


def in_conflict(board):
    values = [side.value for each in board.node.conflicts() for side in (each.ours, each.theirs)]
    return {each.get("title") if isinstance(each, dict) else each for each in values} - {None}


@pytest.mark.parametrize("pairs_first", [False, True])
def test_changes_to_different_rows_all_sync(launch, apart, pairs_first):
    desk, lap = apart
    desk.delete("1")
    desk.rename("2", "2 by desk")
    lap.rename("5", "first draft")
    lap = reinstall(launch, lap, invite=desk.invite()) if pairs_first else reinstall(launch, lap)
    lap.delete("3")
    lap.rename("4", "4 by lap")
    pair(desk, lap)
    assert desk.titles() == lap.titles() == ["2 by desk", "4 by lap", "5"]
    assert "first draft" in in_conflict(lap)  # an edit back to an earlier value looks outdated


def test_changes_to_one_row_are_conflicts(launch, apart):
    desk, lap = apart
    desk.rename("1", "1 by desk")
    desk.rename("2", "2 by desk")
    desk.delete("3")
    lap = reinstall(launch, lap)
    lap.rename("1", "1 by lap")
    lap.delete("2")
    lap.rename("3", "3 by lap")
    pair(desk, lap)
    assert in_conflict(lap) == {"1 by desk", "1 by lap", "2 by desk", "3 by lap", 2}  # and the equal sum


def test_a_migration_does_not_undo_a_delete(launch, apart):
    desk, lap = apart
    desk.delete("1")
    lap = reinstall(launch, lap)
    upgrade(lap)
    lap.node.join(desk.invite())
    upgrade(desk)
    sync(desk, lap)
    for board in desk, lap:
        assert board.sql("SELECT title FROM cards ORDER BY 1") == [("2!",), ("3!",), ("4!",), ("5!",)]


@pytest.mark.parametrize("clears_notes", [True, False])
def test_an_unsent_edit_that_was_migrated_conflicts_with_a_delete(launch, apart, clears_notes):
    desk, lap = apart
    desk.delete("1")
    upgrade(desk)
    lap.rename("1", "unsent")
    if clears_notes:
        lap.rename("2", "undone")
        lap.db.undo()
    lap = reinstall(launch, lap)
    upgrade(lap)
    pair(desk, lap)
    assert "unsent!" in in_conflict(lap)


def test_a_migration_of_an_outdated_value_does_not_beat_an_edit(launch, apart):
    desk, lap = apart
    desk.rename("1", "1 by desk")
    upgrade(desk)
    lap = reinstall(launch, lap)
    upgrade(lap)
    lap = reinstall(launch, lap, invite=desk.invite())
    sync(desk, lap)
    assert desk.sql("SELECT min(title) FROM cards") == [("1 by desk!",)]


def test_a_save_conflicts_with_an_edit_that_its_editor_had_not_read(launch, apart):
    desk, lap = apart
    (card,) = lap.db.query("SELECT id, 'first draft' AS title FROM cards WHERE title = '5'")
    lap.db.save("cards", {"title": "saved"}, base=card)
    lap = reinstall(launch, lap)
    pair(desk, lap)
    assert in_conflict(lap) == {"5", "saved", 2}  # nor is it known that the equal sum was seen
