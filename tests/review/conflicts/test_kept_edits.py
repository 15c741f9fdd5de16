"""Keeping a row that several devices have edited against its delete loses none of their edits."""

import pytest
from support import working_copies
from support.cookbook import kitchen

from meshnode.review.conflicts import grouping
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.joint_card import card_for
from meshnode.review.conflicts.plans import Scope

pytestmark = pytest.mark.slow

THREE = ("desk", "lap", "nas")
NOTES = "CREATE TABLE notes (id TEXT PRIMARY KEY, title TEXT, body TEXT)"
NOTE = "INSERT INTO notes VALUES ('k', 'old', 'old')"


async def listed(node):
    return [(x.column, sorted((x.ours.value, x.theirs.value), key=str)) for x in await node.conflicts()]


def keep_row(device, conflicts):
    def keep(workspace):
        causes = Causes(workspace.tx, workspace.context.membership, thorough=True)
        (groups,) = grouping.cards(causes, conflicts)
        return card_for(Scope(workspace.context, causes, workspace), groups).settle("keep")

    device.time.now_ms += 60_000
    receipt = device.copy.session.run(keep)
    assert receipt.settled, receipt.text


async def test_keep_restores_the_edits_of_every_device(tmp_path):
    async with kitchen(tmp_path, NOTES, NOTE, THREE) as k:
        await k.apart(
            ("UPDATE notes SET title = 'desk'", "UPDATE notes SET body = 'lap'", "UPDATE notes SET title = 'nas'"),
            ("DELETE FROM notes", "", ""),
            order=-1,
        )
        await k.desk.settle_conflicts(await k.ids(), choice="keep")
        await k.assert_settled()
        assert k.agreed("SELECT title || ' ' || body FROM notes") == ["nas lap"]


async def test_keep_leaves_two_edits_of_one_cell_in_conflict(tmp_path):
    async with kitchen(tmp_path, NOTES, NOTE, THREE) as k:
        await k.apart(("UPDATE notes SET title = 'desk'", "UPDATE notes SET title = 'lap'", "DELETE FROM notes"))
        await k.lap.settle_conflicts([x.id for x in await k.lap.conflicts() if x.column is None], choice="keep")
        await k.sync()
        assert [await listed(node) for node in k.mesh] == [[("title", ["desk", "lap"])]] * 3


async def test_keep_under_a_new_key_leaves_the_edit_that_it_cannot_write_in_conflict(tmp_path):
    async with kitchen(tmp_path, NOTES, NOTE, THREE) as k:
        await k.apart(
            ("UPDATE notes SET title = 'desk'", "UPDATE notes SET title = 'lap'", "UPDATE notes SET id = 'n'")
        )
        await k.lap.settle_conflicts([x.id for x in await k.lap.conflicts() if x.column is None], choice="keep")
        await k.sync()
        assert [await listed(node) for node in k.mesh] == [[(None, [None, {"title": "desk"}])]] * 3
        assert k.agreed("SELECT id || ' ' || title FROM notes") == ["n lap"]


@pytest.mark.parametrize(("order", "winner"), [(1, "lap"), (-1, "desk")])
async def test_keep_restores_a_child_as_it_was_shown_and_leaves_its_lost_value_in_conflict(tmp_path, order, winner):
    async with kitchen(tmp_path) as k:
        await k.apart([f"UPDATE ingredients SET name = '{name}' WHERE id = 1" for name in ("desk", "lap")], order=order)
        await k.apart(("DELETE FROM recipes WHERE id = 1", ""))
        await k.choose("Bread", "Keep this recipe")
        await k.sync()
        assert k.agreed("SELECT name FROM ingredients WHERE recipe_id = 1") == [winner, "yeast"]
        assert [await listed(node) for node in k.mesh] == [[("name", ["desk", "lap"])]] * 2


def test_keep_restores_a_child_with_an_edit_that_was_signed_after_the_delete_arrived(tmp_path):
    schema = """CREATE TABLE p (id TEXT PRIMARY KEY, name);
        CREATE TABLE c (id TEXT PRIMARY KEY, p TEXT REFERENCES p ON DELETE CASCADE, name)"""
    rows = "INSERT INTO p VALUES ('p', 'Bread'); INSERT INTO c VALUES ('c', 'p', 'old')"
    devices = a, b = working_copies.with_profile(tmp_path, schema, None, rows)
    b.do("UPDATE c SET name = 'new'")
    a.do("DELETE FROM p")
    a.settle()
    b.receive(a)  # the edit is now signed as a lost value
    (conflict,) = working_copies.listed(devices)
    keep_row(b, [conflict])
    assert working_copies.agreed(devices, "SELECT name FROM c") == [("new",)]
    assert working_copies.listed(devices) == []


def rename_apart(tmp_path, *, deleter_has_edit=False, after_rename=None):
    """One device edits the title, one renames its column, and one deletes the row. Then all sync and upgrade."""
    devices = editor, renamer, deleter = working_copies.with_profile(tmp_path, NOTES, None, NOTE, 3)
    rename = "ALTER TABLE notes RENAME title TO heading"
    editor.do("UPDATE notes SET title = 'new'")
    editor.settle()
    if deleter_has_edit:
        deleter.receive(editor)
    deleter.do("DELETE FROM notes")
    deleter.settle()
    working_copies.migrate(renamer, rename)
    if after_rename:
        renamer.time.now_ms += 60_000
        renamer.do(after_rename)
        renamer.settle()
    for device in (editor, deleter):
        working_copies.sync(*devices, strict=False)
        working_copies.migrate(device, rename)
    return devices


@pytest.mark.parametrize("deleter_has_edit", [False, True])
@pytest.mark.parametrize("order", [1, -1])
def test_keep_restores_an_edit_instead_of_a_migrations_copy_of_the_earlier_value(tmp_path, order, deleter_has_edit):
    devices = rename_apart(tmp_path, deleter_has_edit=deleter_has_edit)
    keep_row(devices[0], working_copies.listed(devices)[::order])
    assert working_copies.agreed(devices, "SELECT heading, body FROM notes") == [("new", "old")]
    assert working_copies.listed(devices) == []


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("other", ["other", None])
def test_keep_leaves_two_edits_of_one_cell_in_conflict_under_two_names(tmp_path, order, other):
    devices = rename_apart(tmp_path, after_rename=f"UPDATE notes SET heading = {other!r}".replace("None", "NULL"))
    keep_row(devices[0], working_copies.listed(devices)[::order])
    assert working_copies.contested(devices) == {"new", other}
