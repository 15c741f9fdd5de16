"""An edit or a delete that crossed a key change can be applied to the new key, however late it was signed."""

import pytest
from support.working_copies import agreed, listed, open_conflicts, sync, with_profile

from meshnode.engine.conflicts import conflict_store
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.joint_card import card_for
from meshnode.review.conflicts.plans import Scope

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_signed", [True, False], ids=["signed in time", "signed after the key change arrived"])
def test_an_edit_of_the_only_column_does_not_keep_the_old_key(tmp_path, is_signed):
    schema, rows = "CREATE TABLE tags (name TEXT PRIMARY KEY, color)", "INSERT INTO tags VALUES ('old', 'red')"
    a, b = with_profile(tmp_path, schema, None, rows)
    a.do("UPDATE tags SET name = 'new'")
    a.settle()
    b.do("UPDATE tags SET color = 'blue'")
    if is_signed:
        b.settle()
    b.receive(a)
    sync(a, b)
    b.resolve(*b.open_deletes(), first=True)
    assert agreed([a, b], "SELECT * FROM tags") == [("new", "blue")]
    assert open_conflicts(a, b) == []


@pytest.mark.parametrize("when", ["before", "after", "signed late"])
def test_a_delete_that_a_key_change_has_missed_is_a_conflict(tmp_path, when):
    schema, rows = "CREATE TABLE tags (name TEXT PRIMARY KEY, color)", "INSERT INTO tags VALUES ('old', 'red')"
    a, b = with_profile(tmp_path, schema, None, rows)
    writes = [(a, "UPDATE tags SET name = 'new'"), (b, "DELETE FROM tags")]
    for device, sql in reversed(writes) if when == "before" else writes:
        device.do(sql)
    a.settle()
    if when == "signed late":
        b.receive(a)
    assert agreed([a, b], "SELECT * FROM tags") == [("new", "red")]
    (conflict,) = open_conflicts(a, b)
    b.resolve(conflict, first=True)
    assert agreed([a, b], "SELECT * FROM tags") == open_conflicts(a, b) == []


@pytest.mark.parametrize("is_signed", [True, False])
def test_the_same_key_change_on_two_devices_is_no_conflict(tmp_path, is_signed):
    a, b = with_profile(tmp_path, "CREATE TABLE tags (name TEXT PRIMARY KEY)", None, "INSERT INTO tags VALUES ('old')")
    for device in (a, b):
        device.do("UPDATE tags SET name = 'new'")
    a.settle()
    if not is_signed:
        b.receive(a)
    assert agreed([a, b], "SELECT * FROM tags") == [("new",)]
    assert open_conflicts(a, b) == []


def test_a_key_change_that_removes_a_hidden_duplicate_is_no_delete(tmp_path):
    a, b = with_profile(tmp_path, "CREATE TABLE tags (id TEXT PRIMARY KEY, name UNIQUE)", None)
    for device, key in ((a, "first"), (b, "second")):
        device.do(f"INSERT INTO tags VALUES ('{key}', 'red')")
        device.settle()
    a.receive(b)
    a.settle()
    for device in (a, b):
        device.do("UPDATE tags SET id = 'new'")
    assert agreed([a, b], "SELECT * FROM tags") == [("new", "red")]
    assert open_conflicts(a, b) == []


@pytest.mark.parametrize(("second_id", "edit_is_later"), [(1, False), (2, False), (2, True)])
def test_a_chosen_edit_of_a_hidden_duplicate_follows_the_key_change(tmp_path, second_id, edit_is_later):
    members = a, b = with_profile(tmp_path, "CREATE TABLE tags (id INTEGER PRIMARY KEY, name UNIQUE, color)", None)
    for device, row_id in ((a, 1), (b, second_id)):
        device.do(f"INSERT INTO tags VALUES ({row_id}, 'work', 'red')")
    sync(a, b)
    writes = [(b, "UPDATE tags SET color = 'blue'"), (a, "UPDATE tags SET id = 9")]
    for device, sql in reversed(writes) if edit_is_later else writes:
        device.do(sql)
    sync(a, b)
    a.do("UPDATE tags SET name = 'job'")  # so that a restored duplicate would show
    for entry in sorted(listed(members), key=lambda each: each.row, reverse=True):
        a.resolve(entry, first=entry.sides[0].is_write)
        assert agreed(members, "SELECT * FROM tags") == [(9, "job", "blue")]
    assert (listed(members), a.query("SELECT color FROM tags")) == ([], [("blue",)])


@pytest.mark.parametrize("then", ["", "DELETE FROM tags WHERE name = 'new'"], ids=["shown", "new key gone"])
@pytest.mark.parametrize("edit_is_later", [False, True])
@pytest.mark.parametrize("edited", ["name = 'old'", "true"], ids=["one row", "two rows"])
def test_a_card_does_not_call_a_key_change_a_delete(tmp_path, edit_is_later, then, edited):
    schema = "CREATE TABLE tags (name TEXT PRIMARY KEY, color, size)"
    members = a, b = with_profile(tmp_path, schema, None, "INSERT INTO tags VALUES ('old', 'red', 1), ('x', 'red', 1)")
    writes = [
        (b, f"UPDATE tags SET color = 'blue' WHERE {edited}"),
        (a, "UPDATE tags SET name = iif(name = 'old', 'new', 'y')"),
    ]
    for device, sql in [*(reversed(writes) if edit_is_later else writes), (a, then)]:
        device.do(sql)
        device.settle()
    sync(a, b)

    def texts(workspace):
        causes = Causes(workspace.tx, workspace.context.membership)
        entries = conflict_store.about_rows(workspace.tx)
        card = card_for(Scope(workspace.context, causes, workspace), causes.groups(entries)).view()
        choices = [text for each in card.choices for text in (each.label, each.effect)]
        return [card.title, card.summary, repr(card.sides), *choices, *map(causes.summary, entries)]

    for device in members:
        found = device.copy.session.run(texts)
        assert "given another key on one device" in found[0]
        assert [each for each in found if "delet" in each.lower()] == []
