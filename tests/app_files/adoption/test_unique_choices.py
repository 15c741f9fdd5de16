"""A choice between two rows with one UNIQUE value holds on every device."""

from unittest.mock import patch

import pytest
from support.working_copies import adopted, agreed, migrate, open_conflicts, set_role, sync

from meshnode.app_files.adoption.showing import checkout

pytestmark = pytest.mark.slow

METHODS = "SELECT method FROM recipe"


def clashing(folder, authors=2):
    members = adopted(folder, "CREATE TABLE recipe (id TEXT PRIMARY KEY, title UNIQUE, method)", count=3)
    for device in members[:authors]:
        device.do(f"INSERT INTO recipe VALUES ({device.number}, 'Pizza', {device.number})")
    return members


@pytest.mark.parametrize(("hidden", "method"), [(True, 2), (False, 1)])
def test_a_choice_ends_the_conflict_on_a_device_that_was_away(hidden, method, tmp_path):
    a, b, _ = members = clashing(tmp_path)
    sync(a, b)
    b.resolve(b.conflicts()[0], first=hidden)
    for each in members:  # each publishes its definition again; on one alone, the rising number would seem a version
        migrate(each, "CREATE INDEX i ON recipe (method)", 0)
    assert (agreed(members, METHODS), open_conflicts(*members)) == ([(method,)], [])


def test_each_side_keeps_its_author_after_a_choice(tmp_path):
    members = clashing(tmp_path, authors=3)
    sync(*members)
    chooser = members[1]
    chooser.resolve(next(each for each in chooser.conflicts() if each.detail.first.value["method"] == 3), first=True)
    sync(*members)
    sides = [side for each in members[0].conflicts() for side in (each.detail.first, each.detail.second)]
    assert {(side.value["method"], side.site) for side in sides} == {(x.number, x.bench.key.site) for x in members}


@pytest.mark.parametrize("edits", [["edited"], ["edited", 2]], ids=["changed", "changed back"])
def test_an_edit_that_the_choice_missed_opens_the_conflict_again(tmp_path, edits):
    a, b, _ = members = clashing(tmp_path)
    b.settle()
    a.settle()
    a.receive(b)
    a.settle()
    a.resolve(a.conflicts()[0], first=False)
    for method in edits:
        b.do(f"UPDATE recipe SET method = {method!r}")
        b.settle()
    sync(*members)
    assert [[each.detail.first.value["method"] for each in x.conflicts()] for x in members] == [edits[-1:]] * 3


def test_a_reader_can_end_a_conflict_that_an_edit_has_opened_again(tmp_path):
    a, b, reader = members = clashing(tmp_path)
    set_role(reader, "reader")
    b.settle()
    a.settle()
    a.receive(b)
    a.settle()
    a.resolve(a.conflicts()[0], first=False)
    b.do("UPDATE recipe SET method = 'edited'")
    sync(*members)
    reader.resolve(reader.conflicts()[0], first=False)
    a.do("UPDATE recipe SET method = 'shown'")  # the hidden row is judged again
    sync(*members)
    assert (len(a.conflicts()), reader.conflicts()) == (1, [])


def test_an_unseen_edit_from_before_the_choice_opens_the_conflict_again(tmp_path):
    a, b, _ = members = clashing(tmp_path)
    sync(*members)
    a.do("UPDATE recipe SET method = 'edited'")
    a.settle()
    b.time.now_ms += 1000
    b.resolve(b.conflicts()[0], first=True)
    sync(*members)
    assert [[each.detail.first.value["method"] for each in x.conflicts()] for x in members] == [["edited"]] * 3


def test_a_choice_does_not_decide_every_hidden_row_again(tmp_path):
    a, b = members = adopted(tmp_path, "CREATE TABLE recipe (id TEXT PRIMARY KEY, title UNIQUE, method)")
    for device in members:
        rows = (f"('{device.number}-{title}', {title}, {device.number})" for title in range(10))
        device.do(f"INSERT INTO recipe VALUES {', '.join(rows)}")
    sync(a, b)
    with patch.object(checkout, "describe", wraps=checkout.describe) as describe:
        a.resolve(a.conflicts()[0], first=False)
        sync(a, b)
    assert len(b.conflicts()) == 9
    assert describe.call_count <= len(members)
