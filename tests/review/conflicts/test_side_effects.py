"""A choice is refused if it would hide or merge rows, and its card names what else it does."""

import pytest
from support.working_copies import agreed, listed, sync, with_profile

from meshnode import UsageError
from meshnode.model.conflict import Kind
from meshnode.review.conflicts import grouping
from meshnode.review.conflicts.cards import version_name
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.joint_card import card_for
from meshnode.review.conflicts.plans import Scope

pytestmark = pytest.mark.slow

TAGS = "CREATE TABLE tags (id TEXT PRIMARY KEY, name {}, color)"
NOTES = "CREATE TABLE notes (id TEXT PRIMARY KEY, tag REFERENCES tags ON DELETE {}, title UNIQUE)"
RULE = 'tables.tags.unique = [{{ columns = ["name"], on_clash = "{}" }}]'
TAG = "INSERT INTO tags VALUES ('k', 'old', 'red')"
RENAMES = "UPDATE tags SET name = 'work'", "UPDATE tags SET name = 'job'"
DELETE, EDIT = "DELETE FROM tags WHERE id = 'k'", "UPDATE tags SET color = 'blue' WHERE id = 'k'"
CONSTRAINTS = {
    "unique": (TAGS.format("UNIQUE"), None),
    "collation": (TAGS.format("COLLATE NOCASE UNIQUE"), None),
    "expression": (TAGS.format("") + "; CREATE UNIQUE INDEX folded ON tags (lower(name))", None),
    "merge rule": (TAGS.format(""), RULE.format("merge")),
    "conflict rule": (TAGS.format(""), RULE.format("conflict")),
}


def apart(folder, schema, rows, *writes, profile=None, then=""):
    """Return two synced devices that have taken turns at the writes while apart. The first has run `then` since."""
    members = with_profile(folder, schema, profile, rows)
    for at, sql in enumerate(writes):
        members[at % 2].do(sql)
        members[at % 2].settle()
    sync(*members)
    members[0].do(then)
    sync(*members)
    return members


def with_card(device, conflict, job):
    def run(workspace):
        causes = Causes(workspace.tx, workspace.context.membership)
        (groups,) = grouping.cards(causes, [conflict])
        return job(card_for(Scope(workspace.context, causes, workspace), groups))

    result = device.copy.session.run(run)
    device.settle()
    return result


def choice_of(device, conflict, label):
    (choice,) = (each for each in with_card(device, conflict, lambda card: card.view()).choices if label in each.label)
    return choice


def settle(device, conflict, *choice):
    return with_card(device, conflict, lambda card: card.settle(*choice))


def only(members, kind=None):
    (conflict,) = (each for each in listed(members) if kind in (None, each.kind))
    return conflict


def everything(device):
    with device.app() as db:
        return [*db.iterdump()], device.signed(), device.listed(), device.bench.sql("SELECT * FROM meshnode_base")


def assert_refused(members, conflict, side, *texts):
    """Check that a side is refused by itself and with its card, and that nothing changes."""
    device, before = members[0], everything(members[0])
    with pytest.raises(UsageError) as error:
        device.resolve(conflict, first=side is conflict.sides[0])
    has_one_author = conflict.ours.site == conflict.theirs.site
    name = version_name(side) if conflict.column else "keep" if side.is_write else "delete"
    receipt = settle(device, conflict, name if has_one_author else side.site)
    assert (receipt.settled, receipt.text) == (False, str(error.value))
    assert receipt.text in [each.unavailable for each in with_card(device, conflict, lambda card: card.view()).choices]
    assert [each for each in texts if each not in receipt.text] == [], receipt.text
    assert everything(device) == before


# --- Unique values


@pytest.mark.parametrize("color", ["red", "green"], ids=["equal", "different"])
@pytest.mark.parametrize("constraint", CONSTRAINTS)
def test_a_value_that_another_row_has_taken(tmp_path, constraint, color):
    schema, profile = CONSTRAINTS[constraint]
    taken = f"INSERT INTO tags VALUES ('other', 'work', '{color}')"
    members = a, _ = apart(tmp_path, schema, TAG, *RENAMES, profile=profile, then=taken)
    conflict = only(members)
    assert_refused(
        members, conflict, conflict.sides[0], 'change or delete the tag “work” (id="other") in your application'
    )
    assert "the tag “work”" in settle(a, conflict, "value", "work").text
    assert only(members) == conflict

    a.do("UPDATE tags SET name = 'free' WHERE id = 'other'")
    a.settle()
    a.choose("work")
    assert (listed(members), agreed(members, "SELECT name FROM tags ORDER BY id")) == ([], [("work",), ("free",)])


def test_a_value_that_brings_a_row_into_a_partial_index(tmp_path):
    schema = TAGS.format("") + "; CREATE UNIQUE INDEX live ON tags (name) WHERE color = 'blue'"
    taken = "INSERT INTO tags VALUES ('other', 'old', 'blue')"
    members = apart(tmp_path, schema, TAG, EDIT, "UPDATE tags SET color = 'grey'", then=taken)
    conflict = only(members)
    assert_refused(members, conflict, conflict.sides[0], '(id="other")')


def test_a_number_that_a_rule_would_replace(tmp_path):
    schema, profile = TAGS.format("INTEGER"), RULE.format("renumber")
    writes = "UPDATE tags SET name = 2", "UPDATE tags SET name = 3"
    taken = "INSERT INTO tags VALUES ('other', 2, 'green')"
    members = apart(tmp_path, schema, "INSERT INTO tags VALUES ('k', 1, 'red')", *writes, profile=profile, then=taken)
    conflict = only(members)
    assert_refused(members, conflict, conflict.sides[0], "other")


@pytest.mark.parametrize(
    ("column", "color", "text"), [("name", "green", "would hide"), ("color", "blue", "would merge")], ids=str
)
def test_a_value_that_hides_or_merges_a_row_with_its_hidden_rival(tmp_path, column, color, text):
    """Writing a UNIQUE column makes the row the later of the two, and an equal color makes them one row."""
    schema = "CREATE TABLE tags (id TEXT PRIMARY KEY, name, color, code UNIQUE, UNIQUE (name, id))"
    first = f"UPDATE tags SET code = 1, {column} = 'blue'"
    second = f"UPDATE tags SET {column} = 'grey'; INSERT INTO tags VALUES ('other', 'old', '{color}', 1)"
    members = a, b = with_profile(tmp_path, schema, None, "INSERT INTO tags VALUES ('k', 'old', 'red', 0)")
    for device, sql in ((a, first), (b, second)):
        device.do(sql)
        device.settle()
    conflict = only(members, Kind.CELL)
    assert agreed(members, "SELECT id FROM tags") == [("k",)]
    assert_refused(
        members, conflict, conflict.sides[0], text, 'resolve the conflict that hides the tag “old” (id="other")'
    )


def test_two_choices_of_one_value_in_one_transaction(tmp_path):
    rows = f"{TAG}; INSERT INTO tags VALUES ('l', 'older', 'green')"
    members = a, b = with_profile(tmp_path, TAGS.format("UNIQUE"), None, rows)
    for device, key in ((a, "k"), (b, "l"), (b, "k"), (a, "l")):
        name = "work" if (device, key) in ((a, "k"), (b, "l")) else f"job {key}"
        device.do(f"UPDATE tags SET name = '{name}' WHERE id = '{key}'")
        device.settle()

    def choose_both(workspace):
        causes = Causes(workspace.tx, workspace.context.membership)
        cards = (card_for(Scope(workspace.context, causes, workspace), [each]) for each in causes.groups(conflicts))
        return [each.settle("value", "work").settled for each in cards]

    conflicts = listed(members)
    assert a.copy.session.run(choose_both) == [True, False]
    assert (len(agreed(members, "SELECT * FROM tags")), len(listed(members))) == (2, 1)


def test_a_card_may_swap_two_values(tmp_path):
    rows = f"{TAG}; INSERT INTO tags VALUES ('l', 'older', 'green')"
    swap = "BEGIN; UPDATE tags SET name = NULL; UPDATE tags SET name = iif(id = 'k', '{}', '{}'); COMMIT"
    members = a, _ = apart(tmp_path, TAGS.format("UNIQUE"), rows, swap.format("x", "y"), swap.format("y", "x"))
    assert settle(a, listed(members)[0], a.bench.key.site).settled
    assert (listed(members), agreed(members, "SELECT name FROM tags ORDER BY id")) == ([], [("x",), ("y",)])


# --- Deleted rows


@pytest.mark.parametrize("writes", [(DELETE, EDIT), ("", EDIT, DELETE)], ids=["edit last", "delete last"])
@pytest.mark.parametrize(("constraint", "color"), [("unique", "green"), ("unique", "blue"), ("merge rule", "green")])
def test_a_deleted_row_whose_value_another_row_has_taken(tmp_path, constraint, color, writes):
    schema, profile = CONSTRAINTS[constraint]
    taken = f"INSERT INTO tags VALUES ('other', 'old', '{color}')"
    members = a, _ = apart(tmp_path, schema, TAG, *writes, profile=profile, then=taken)
    conflict = only(members)
    assert_refused(members, conflict, conflict.write, 'change or delete the tag “old” (id="other")')
    assert settle(a, conflict, "delete").settled
    assert (listed(members), agreed(members, "SELECT id FROM tags")) == ([], [("other",)])


@pytest.mark.parametrize("child", ["('n', 'k', 'Milk')", "('n', 'k', 'Tea')"], ids=["deleted with it", "added since"])
def test_a_returning_child_whose_value_another_row_has_taken(tmp_path, child):
    schema, title = f"{TAGS.format('')}; {NOTES.format('CASCADE')}", child.split("'")[-2]
    rows, edit = f"{TAG}; INSERT INTO notes VALUES ('m', 'k', 'Milk')", "INSERT INTO notes VALUES ('t', 'k', 'Tea')"
    members = apart(tmp_path, schema, rows, DELETE, edit, then=f"INSERT INTO notes VALUES ('other', NULL, '{title}')")
    conflict = only(members)
    assert_refused(members, conflict, conflict.write, f'change or delete the note “{title}” (id="other")')


def test_two_returning_rows_that_clash_become_a_conflict(tmp_path):
    schema = f"{TAGS.format('')}; {NOTES.format('CASCADE')}; ALTER TABLE notes ADD size"
    members = a, b, c = with_profile(tmp_path, schema, None, TAG, count=3)
    add = "INSERT INTO notes VALUES ('{0}', 'k', 'Tea', 'by {0}')"
    for device, sql in ((a, DELETE), (b, add.format("b")), (c, add.format("c"))):
        device.do(sql)
        device.settle()
    conflict = listed(members)[0]
    assert "stays hidden, in a conflict over a unique value" in choice_of(a, conflict, "Keep this").effect
    assert settle(a, conflict, "keep").settled
    assert (only(members).kind, agreed(members, "SELECT id FROM notes")) == (Kind.UNIQUE, [("b",)])


def test_a_deleted_row_whose_id_another_row_has_taken_comes_back_beside_it(tmp_path):
    schema = "CREATE TABLE tags (id INTEGER PRIMARY KEY, name, color)"
    writes = "DELETE FROM tags", "UPDATE tags SET color = 'blue'"
    taken = "INSERT INTO tags VALUES (1, 'new', NULL)"
    members = a, _ = apart(tmp_path, schema, "INSERT INTO tags VALUES (1, 'old', 'red')", *writes, then=taken)
    assert "needs another number" in choice_of(a, only(members), "Keep this").effect
    assert settle(a, only(members), "keep").settled
    for conflict in listed(members):
        assert settle(a, conflict, "both").settled
    rows = agreed(members, "SELECT id = 1, name, color FROM tags ORDER BY name")
    assert rows == [(1, "new", None), (0, "old", "blue")]


# --- Parents and children


@pytest.mark.parametrize("action", ["CASCADE", "NO ACTION"])
def test_a_reference_to_a_row_that_has_been_deleted(tmp_path, action):
    schema = f"{TAGS.format('')}; {NOTES.format(action)}"
    rows = f"{TAG}; INSERT INTO tags (id) VALUES ('l'); INSERT INTO notes VALUES ('n', NULL, 'Milk')"
    members = apart(tmp_path, schema, rows, "UPDATE notes SET tag = 'k'", "UPDATE notes SET tag = 'l'", then=DELETE)
    conflict = only(members)
    assert_refused(members, conflict, conflict.sides[0], 'the note “Milk” (id="n") without the tag “old” (id="k")')


def test_a_reference_to_a_row_whose_key_has_changed_follows_it(tmp_path):
    schema = f"{TAGS.format('')}; {NOTES.format('CASCADE')}"
    rows = f"{TAG}; INSERT INTO tags (id) VALUES ('l'); INSERT INTO notes VALUES ('n', NULL, 'Milk')"
    writes, move = ("UPDATE notes SET tag = 'k'", "UPDATE notes SET tag = 'l'"), "UPDATE tags SET id = 'm' WHERE color"
    members = a, _ = apart(tmp_path, schema, rows, *writes, then=f"{move} = 'red'")
    a.choose("k")
    assert (listed(members), agreed(members, "SELECT tag FROM notes")) == ([], [("m",)])


def test_another_value_for_a_column_to_which_rows_refer(tmp_path):
    schema = TAGS.format("UNIQUE") + "; CREATE TABLE notes (id TEXT PRIMARY KEY, title, tag REFERENCES tags (name))"
    members = apart(tmp_path, schema, TAG, *RENAMES, then="INSERT INTO notes VALUES ('n', 'Milk', 'job')")
    conflict = only(members)
    assert_refused(members, conflict, conflict.sides[0], 'the note “Milk” (id="n") without the row that it belongs to')


def kept_by_a_child(folder, action):
    """Return devices on which a new child has undone a delete, and whose tag has got a note since."""
    schema = f"{TAGS.format('')}; {NOTES.format(action)}; CREATE TABLE pins (id TEXT PRIMARY KEY, tag REFERENCES tags)"
    later = "INSERT INTO notes VALUES ('n', 'k', 'Milk')"
    return apart(folder, schema, TAG, DELETE, "INSERT INTO pins VALUES ('p', 'k')", then=later)


def test_only_the_card_that_names_the_children_deletes_their_parent(tmp_path):
    members = a, _ = kept_by_a_child(tmp_path, "CASCADE")
    conflict, before = only(members), everything(a)
    with pytest.raises(UsageError, match="without the row that it belongs to"):
        a.resolve(conflict, first=conflict.delete is conflict.sides[0])
    assert everything(a) == before
    assert "the note “Milk”" in choice_of(a, conflict, "Delete it").effect
    assert settle(a, conflict, "delete").settled
    assert listed(members) == agreed(members, "SELECT id FROM notes UNION SELECT id FROM tags") == []


def test_a_card_names_the_references_that_a_delete_clears(tmp_path):
    members = a, _ = kept_by_a_child(tmp_path, "SET NULL")
    effect = choice_of(a, only(members), "Delete it").effect
    assert effect.endswith("Also clears the reference to a deleted or hidden row in the note “Milk”.")


# --- Two rows with one unique value


def rivals(folder, then=""):
    schema = f"CREATE TABLE tags (id TEXT PRIMARY KEY, name UNIQUE, color UNIQUE); {NOTES.format('CASCADE')}"
    first = "INSERT INTO tags VALUES ('a', 'work', 'red'); INSERT INTO notes VALUES ('n', 'a', 'Milk')"
    return apart(folder, schema, "", first, "INSERT INTO tags VALUES ('b', 'work', 'blue')", then=then)


def show_hidden(members):
    conflict = only(members)
    cards = with_card(members[0], conflict, lambda card: card.view())
    (choice,) = (each for each in cards.choices if each.effect.startswith("Shows"))
    return choice, settle(members[0], conflict, choice.name)


def test_either_of_two_rows_can_keep_their_value_and_the_card_says_what_is_hidden(tmp_path):
    members = rivals(tmp_path)
    choice, receipt = show_hidden(members)
    assert "and hides" in choice.effect
    assert "with the note “Milk”" in choice.effect
    assert receipt.settled
    assert agreed(members, "SELECT id FROM tags UNION SELECT id FROM notes") == [("b",)]


def test_showing_a_hidden_row_does_not_hide_a_third(tmp_path):
    members = rivals(tmp_path, then="INSERT INTO tags VALUES ('c', 'home', 'blue')")
    _, receipt = show_hidden(members)
    assert 'change or delete the tag “home” (id="c")' in receipt.text
    assert agreed(members, "SELECT id FROM tags ORDER BY 1") == [("a",), ("c",)]


# --- Keys that have gone to another row

PLAIN = "CREATE TABLE tags (id TEXT PRIMARY KEY, name, color, size)"
OLD, REUSE = "INSERT INTO tags VALUES ('k', 'old', 'red', NULL)", "INSERT INTO tags VALUES ('k', 'new', NULL, 9)"
MOVE = "UPDATE tags SET id = 'moved'"
REUSED = "its key has since been used for the tag “new”"


def reuse(members, at=0, *, first=DELETE):
    for sql in (first, REUSE):
        members[at].do(sql)
        sync(*members)


@pytest.mark.parametrize("at", [0, 1])
def test_a_value_is_not_written_to_the_next_row_with_the_key(tmp_path, at):
    members = a, _ = apart(tmp_path, PLAIN, OLD, *RENAMES)
    reuse(members, at)
    conflict = only(members)
    assert_refused(members, conflict, conflict.sides[0], REUSED)
    assert settle(a, conflict, "current").settled
    assert agreed(members, "SELECT * FROM tags") == [("k", "new", None, 9)]


@pytest.mark.parametrize("at", [0, 1])
@pytest.mark.parametrize("delete", [DELETE, MOVE])
@pytest.mark.parametrize("is_edit_last", [False, True])
def test_an_edit_of_a_deleted_row_is_not_written_to_the_next_row_with_the_key(tmp_path, is_edit_last, delete, at):
    members = apart(tmp_path, PLAIN, OLD, *((delete, EDIT) if is_edit_last else ("", EDIT, delete)))
    reuse(members, at, first="")
    conflict = only(members)
    assert_refused(members, conflict, conflict.write, REUSED)
    settle(members[0], conflict, "delete")
    assert agreed(members, "SELECT * FROM tags WHERE id = 'k'") == [("k", "new", None, 9)]


def test_a_conflict_between_a_delete_and_a_key_change_does_not_reach_the_next_row_with_the_key(tmp_path):
    members = a, _ = apart(tmp_path, PLAIN, OLD, DELETE, "UPDATE tags SET id = 'moved'")
    for sql in ("DELETE FROM tags", REUSE.replace("'k'", "'moved'")):
        a.do(sql)
        sync(*members)
    (conflict,) = a.listed()
    for side in conflict.sides:
        assert_refused(members, conflict, side, REUSED)


def test_a_row_that_has_come_back_is_not_another_row(tmp_path):
    members = a, b = apart(tmp_path, PLAIN, OLD, *RENAMES)
    for device, sql in ((a, DELETE), (b, EDIT)):
        device.do(sql)
        device.settle()
    for _ in range(2):  # the row with the edit, and then the value that had lost
        conflict = listed(members)[0]
        a.resolve(conflict, first=True)
    assert agreed(members, "SELECT id, color FROM tags") == [("k", "blue")]


def test_an_edit_is_not_restored_with_the_values_of_a_later_row_that_was_deleted_too(tmp_path):
    members = apart(tmp_path, PLAIN, OLD, DELETE, "", REUSE, "", DELETE, "UPDATE tags SET name = 'edited'")
    conflict = only(members)
    assert_refused(members, conflict, conflict.write, "its key has since been used")
