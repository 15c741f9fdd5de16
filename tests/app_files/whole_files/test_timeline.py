"""What each version of a whole file has changed, and what going back would replace."""

import pytest
from support.whole_files import BALLAST, SCHEMA, sharing, sync

from meshnode import NotFoundError
from meshnode.app_files.whole_files import differences, retention, timeline
from meshnode.cli.commands.conflicts import _card_lines


async def lines(device):
    return (await device.node.activity(limit=1000)).transactions


def told(changes):
    return [changes.summary, *(field.parts[0].text for field in changes.highlights)]


async def decide_for_a(mesh, a, b):
    """Let both devices add a note, and keep that of `a`. Return the conflict's id."""
    await mesh.partition(b.node)
    await a.write("From the desk")
    await b.write("On the train")
    await mesh.heal()
    card = await b.conflict()
    await b.node.resolve_conflict(card.conflicts[0], prefer="a")
    await sync(b, a)
    return card.conflicts[0]


async def test_each_version_says_what_it_changed(pair):
    a, b = pair
    await a.write("Monday")
    a.do("UPDATE note SET body = 'Tuesday'")
    await sync(a, b)
    listed = await lines(b)
    assert [each.rows[0].label for each in listed] == ["edit of app.db", "edit of app.db", "first version of app.db"]
    assert [told(each.version.changes) for each in listed] == [
        ["1 row changed.", "changed: Monday → Tuesday"],
        ["1 row added.", "added: Monday"],
        ["The file as it was when it was added."],
    ]
    assert [each.version.is_current for each in listed] == [True, False, False]


@pytest.mark.parametrize(
    ("script", "removals"),
    [
        ("DELETE FROM photo WHERE rowid > 1", ["5 of 6 rows in 'photo'"]),
        ("DROP TABLE photo", ["6 of 6 rows in 'photo'"]),
        ("DELETE FROM photo WHERE rowid = 1", []),
        ("ALTER TABLE photo RENAME TO picture", []),
        ("DELETE FROM dirtied", []),
    ],
)
async def test_large_removals_are_marked(mesh, tmp_path, script, removals):
    queue = "CREATE TABLE dirtied(book INTEGER); INSERT INTO dirtied VALUES (1), (2), (3), (4)"
    a, _ = await sharing(mesh, tmp_path, f"{SCHEMA}; {queue}; {BALLAST.format(6)}")
    a.do(script)
    await a.round()
    assert (await lines(a))[0].version.changes.removals == removals


async def test_a_listing_reads_no_version_of_a_large_file(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(timeline, "QUICK_BYTES", 10_000)
    a, _ = await sharing(mesh, tmp_path, f"{SCHEMA}; {BALLAST.format(6)}")
    a.do("DELETE FROM photo; INSERT INTO note VALUES ('Tidied up')")
    await a.round()
    with monkeypatch.context() as patch:
        patch.delattr(differences.Comparison, "changes")
        newest, first = await lines(a)
        (row,) = (await a.node.preview_revert(transaction=first.id)).rows
    changes = newest.version.changes
    assert (changes.summary, changes.removals) == ("At least 1 row added and 6 rows removed.", ["6 of 6 rows"])
    assert changes.is_pending
    assert row.file.changes.is_pending
    assert told(await a.node.explain_version(newest.id)) == ["1 row added and 6 rows removed.", "added: Tidied up"]
    assert "removed: Tidied up" in told(await a.node.explain_version(first.id, since=newest.id))
    with pytest.raises(NotFoundError, match="no file with the version 'nothing'"):
        await a.node.explain_version("nothing")


def test_rows_after_a_deleted_one_are_not_examined_cell_by_cell(monkeypatch):
    rows, examined, cell = [(number, f"note {number}") for number in range(1000)], [], differences._cell
    monkeypatch.setattr(differences, "_cell", lambda value: examined.append(value) or cell(value))
    changes = differences._compare([rows[:500] + rows[503:], rows[2:]], ["body"], "row")
    assert changes.counts == (("added", 3), ("changed", 0), ("removed", 2))
    assert len(examined) < 30


async def test_the_preview_names_the_edits_that_it_replaces(pair):
    a, b = pair
    await a.write("Monday")
    await a.write("Tuesday")
    await sync(a, b)
    await b.write("Wednesday")
    monday = (await lines(b))[2]
    (row,) = (await b.node.preview_revert(transaction=monday.id)).rows
    assert (row.file.name, row.file.time_ms) == ("a", monday.time_ms)
    assert told(row.file.changes) == ["2 rows removed.", "removed: Wednesday\nremoved: Tuesday"]
    replaced = [(each.name, told(each.version.changes)[1]) for each in row.file.replaced]
    assert replaced == [("b", "added: Wednesday"), ("a", "added: Tuesday")]


async def test_going_back_from_the_newest_version_leads_to_the_one_before(pair):
    a, _ = pair
    assert (await lines(a))[0].version.goes_back_to == ""
    await a.write("Monday")
    await a.write("Tuesday")
    newest, before, _ = await lines(a)
    assert newest.version.goes_back_to == before.version.goes_back_to == before.id
    same = await a.node.revert(transaction=newest.id)
    assert (same.changed, a.notes) == (0, ["Monday", "Tuesday"])
    assert f"meshnode revert {before.id}" in same.warnings[0]

    await a.node.revert(transaction=newest.version.goes_back_to)
    reverted, *older = await lines(a)
    assert (a.notes, told(reverted.version.changes)) == (["Monday"], ["1 row removed.", "removed: Tuesday"])
    assert reverted.version.note.startswith("Brought back the version of")
    assert [each.version.goes_back_to for each in (reverted, *older[:2])] == [newest.id, newest.id, ""]


async def test_changes_reach_back_over_versions_that_are_not_kept(pair, monkeypatch):
    monkeypatch.setattr(retention, "KEPT_VERSIONS", 1)
    monkeypatch.setattr(retention, "worth_keeping", lambda versions, _: versions[-1:])
    a, _ = pair
    for day in ("Monday", "Tuesday", "Wednesday", "Thursday"):
        await a.write(day)
    *later, _ = await lines(a)
    assert len(later) < 4
    assert "The versions between are not kept" in later[-1].version.note
    assert sum(int(each.version.changes.summary.split()[0]) for each in later) == 4


async def test_the_side_that_lost_is_marked_and_undoing_the_decision_brings_it_back(mesh, pair):
    a, b = pair
    await decide_for_a(mesh, a, b)
    decision, *older = await lines(a)
    assert decision.version.changes.summary == "Kept the version from a."
    (lost,) = (each for each in older if each.version.has_lost)
    assert (lost.name, told(lost.version.changes)[1]) == ("b", "added: On the train")
    assert decision.version.goes_back_to == lost.id
    (row,) = (await a.node.preview_revert(transaction=lost.id)).rows
    assert [told(each.version.changes)[-1] for each in row.file.replaced][1:] == ["added: From the desk"]


async def test_a_decided_conflict_stays_listed_on_every_device(mesh, pair, monkeypatch):
    monkeypatch.setattr(retention, "KEPT_VERSIONS", 2)
    a, b = pair
    conflict_id = await decide_for_a(mesh, a, b)
    for number in range(6):
        await a.write(number)
    await sync(a, b)
    for device in pair:
        assert await device.node.conflicts() == []
        (listed,) = await device.node.conflicts(everything=True)
        assert (listed.id, listed.status) == (conflict_id, "resolved")
        assert "The version from a was chosen on b" in listed.summary
    (card,) = await a.node.explain_conflicts([conflict_id[:8]])
    assert {each.heading for each in card.sides} == {"Changed on a, and chosen", "Changed on b, and not chosen"}
    assert (card.choices, "  note: added: On the train" in _card_lines(card)) == ([], True)
    with pytest.raises(NotFoundError, match="has ended"):
        await a.node.resolve_conflict(conflict_id, prefer="b")


async def test_a_released_file_keeps_its_name(mesh, pair):
    a, b = pair
    await decide_for_a(mesh, a, b)
    await b.node.release_file()
    listed = await lines(b)
    assert listed[0].rows[0].label == "decision on app.db"
    assert (await b.node.preview_revert(transaction=listed[-1].id)).rows[0].key == {"file": "app.db"}
    assert (await b.node.conflicts(everything=True))[0].row_name == "app.db"
