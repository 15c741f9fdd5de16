"""A new row under a deleted row's id is not the same one merely because it has the same parent."""

import pytest
from support.working_copies import agreed, listed, with_profile

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE room (id NOT NULL PRIMARY KEY);
CREATE TABLE item (id INTEGER PRIMARY KEY, name, note, room REFERENCES room {})"""


def replaced_during_an_edit(folder, room, name, constraint=""):
    rows = f"INSERT INTO room VALUES ({room!r}); INSERT INTO item VALUES (1, 'Mixer', NULL, {room!r})"
    a, b = with_profile(folder, SCHEMA.format(constraint), None, rows)
    b.do("UPDATE item SET note = 'broken'")
    a.do(f"BEGIN; DELETE FROM item; INSERT INTO item VALUES (1, {name!r}, NULL, {room!r}); COMMIT")
    return a, b


@pytest.mark.parametrize("room", ["kitchen", 268435456, 1])
def test_an_edit_of_an_only_child_does_not_land_on_its_replacement(room, tmp_path):
    devices = replaced_during_an_edit(tmp_path, room, "Radio")
    assert agreed(devices, "SELECT note FROM item WHERE name = 'Radio'") == [(None,)]
    assert "broken" in [each.write.value.get("note") for each in listed(devices)]


@pytest.mark.parametrize(("name", "constraint"), [("Mixer, red", ""), ("Radio", "UNIQUE")])
def test_a_row_is_the_same_if_it_keeps_its_text_or_can_have_no_sibling(name, constraint, tmp_path):
    devices = replaced_during_an_edit(tmp_path, "kitchen", name, constraint)
    assert (agreed(devices, "SELECT name, note FROM item"), listed(devices)) == ([(name, "broken")], [])


@pytest.mark.parametrize(("old", "new", "note"), [(1, 2, None), ("NULL", "NULL", None), (1, 1, "broken")])
def test_a_unique_pair_of_parents_identifies_a_row_only_as_a_whole(old, new, note, tmp_path):
    schema = SCHEMA.format(", shelf REFERENCES room, UNIQUE (room, shelf)")
    insert = "INSERT INTO item VALUES (1, '{}', NULL, 'kitchen', {})".format
    rows = f"INSERT INTO room VALUES ('kitchen'), (1), (2); {insert('Mixer', old)}"
    devices = a, b = with_profile(tmp_path, schema, None, rows)
    b.do("UPDATE item SET note = 'broken'")
    a.do(f"BEGIN; DELETE FROM item; {insert('Radio', new)}; COMMIT")
    assert agreed(devices, "SELECT note FROM item WHERE name = 'Radio'") == [(note,)]
