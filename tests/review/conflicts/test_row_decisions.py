"""Two devices decide one conflict about a whole row before they have synced."""

import pytest
from support.working_copies import agreed, listed, with_profile

from meshnode.model.conflict import Kind

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE t (id TEXT PRIMARY KEY, title UNIQUE, note);
CREATE TABLE c (id TEXT PRIMARY KEY, owner REFERENCES t ON DELETE CASCADE, link REFERENCES t)"""
ROWS = "SELECT id, note FROM t UNION ALL SELECT id, NULL FROM c ORDER BY 1"
EDIT, DELETE = "UPDATE t SET note = 'edited'", "DELETE FROM t"
CLASHES = {
    "later-delete": (EDIT, DELETE),
    "later-edit": (DELETE, EDIT),
    "orphan": (DELETE, "INSERT INTO c (id, owner) VALUES ('child', 'k')"),
    "restored-parent": (DELETE, "INSERT INTO c (id, link) VALUES ('child', 'k')"),
    "unique": ("INSERT INTO t VALUES ('a', 'same', 1)", "INSERT INTO t VALUES ('b', 'same', 2)"),
}


def clashing(folder, clash):
    members = with_profile(folder, SCHEMA, None, "INSERT INTO t VALUES ('k', 'title', 'note')")
    for device, statement in zip(members, CLASHES[clash], strict=True):
        device.do(statement)
        device.settle()
    assert listed(members)
    return members


def decide(device, *, keep):
    """Keep or delete the rows in conflict. Of two rows with one UNIQUE value, `keep` chooses row b."""
    device.time.now_ms += 1000
    while conflicts := listed([device]):
        entry = conflicts[0]
        first = entry.sides[0]
        is_first_kept = first.value["id"] == "b" if entry.kind is Kind.UNIQUE else first.is_write
        device.resolve(entry, first=is_first_kept is keep, cascades=True)


@pytest.mark.parametrize("keeps_first", [True, False])
@pytest.mark.parametrize("clash", CLASHES)
def test_opposite_decisions_are_a_new_conflict(clash, keeps_first, tmp_path):
    members = a, b = clashing(tmp_path, clash)
    for _ in range(2):
        decide(b, keep=keeps_first)
        decide(a, keep=not keeps_first)
        assert len(listed(members)) == 1
    decide(a, keep=True)
    assert listed(members) == []
    assert agreed(members, "SELECT title FROM t WHERE id = 'k'") == [("title",)]


@pytest.mark.parametrize("keep", [True, False])
@pytest.mark.parametrize("clash", CLASHES)
def test_equal_decisions_leave_no_conflict(clash, keep, tmp_path):
    members = clashing(tmp_path, clash)
    for device in members:
        decide(device, keep=keep)
    decided = members[0].query(ROWS)
    assert (listed(members), agreed(members, ROWS)) == ([], decided)


def test_a_choice_between_two_rows_can_be_changed(tmp_path):
    members = a, b = clashing(tmp_path, "unique")
    decide(a, keep=False)
    assert listed(members) == []
    b.resolve(*b.conflicts(everything=True), first=True)
    assert (listed(members), agreed(members, ROWS)) == ([], [("b", 2), ("k", "note")])


def test_choosing_a_row_overrules_an_earlier_choice_of_a_third_row_over_it(tmp_path):
    members = a, b, c = with_profile(tmp_path, SCHEMA, None, count=3)
    for device, key in zip(members, "abc", strict=True):
        device.do(f"INSERT INTO t VALUES ('{key}', 'same', 'from {key}')")
        device.settle()
    b.resolve(*listed((b, c)), first=False)  # row b rather than row c, before row a has arrived
    (hiding_c,) = (each for each in listed(members) if each.sides[0].value["id"] == "c")
    a.resolve(hiding_c, first=True)
    assert agreed(members, "SELECT id FROM t") == [("c",)]
    assert [each.sides[0].value["id"] for each in listed(members)] == ["b"]


@pytest.mark.parametrize("child", ["", "INSERT INTO c VALUES ('c', 'k')"])
@pytest.mark.parametrize("chooser", range(3))
def test_keeping_a_row_whose_edits_break_a_check_leaves_the_files_equal(chooser, child, tmp_path):
    schema = """CREATE TABLE p (id TEXT PRIMARY KEY, lo, hi, CHECK (lo <= hi));
        CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES p ON DELETE CASCADE)"""
    a, b, c, absent = members = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 0, 9)", count=4)
    for device, sql in ((a, f"UPDATE p SET lo = 7; {child}"), (b, "UPDATE p SET hi = 3"), (b, "DELETE FROM p")):
        device.do(sql)
        device.settle()
    listed([a, b, c])
    entry = listed([members[chooser]])[0]
    members[chooser].resolve(entry, first=entry.sides[0].is_write)
    listed([a, b, c])
    for author in (a, b, c):
        absent.receive(author)
    assert agreed(members, "SELECT * FROM p") == [("k", 7, 9)]
    assert [each.column for each in listed(members)] == ["hi"]
