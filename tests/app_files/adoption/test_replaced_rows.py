"""Another device's edit of a deleted row does not land on the row that has replaced it."""

import pytest
from support.working_copies import agreed, listed, sync, with_profile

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


@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_sqlite_does_not_reuse_the_id_of_a_row_that_predates_the_adoption(by_earlier_release, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA.format(""), None, "INSERT INTO item (name) VALUES ('Hex bolt M6')")
    if by_earlier_release:  # it has set no sequence, so the next checkout does
        a.do("DELETE FROM sqlite_sequence")
        b.do("INSERT INTO room VALUES ('shed')")
        sync(*devices)
    b.do("UPDATE item SET note = 'rusty'")
    a.do("BEGIN; DELETE FROM item; INSERT INTO item (name) VALUES ('Hex bolt M8'); COMMIT")
    assert agreed(devices, "SELECT id, note FROM item WHERE name = 'Hex bolt M8'") == [(2, None)]
    assert "rusty" in [each.write.value.get("note") for each in listed(devices)]


def test_a_file_without_sequences_goes_on_syncing_once_its_huge_id_is_gone(tmp_path):
    devices = _, b = with_profile(tmp_path, SCHEMA.format(""), None, f"INSERT INTO item (id) VALUES (1), ({2**62})")
    b.do("DELETE FROM item WHERE id > 1")
    assert agreed(devices, "SELECT id FROM item") == [(1,)]
