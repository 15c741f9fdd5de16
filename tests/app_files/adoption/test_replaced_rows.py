"""Another device's edit of a deleted row does not land on the row that has replaced it."""

import pytest
from support.working_copies import agreed, listed, sync, with_profile

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE room (id NOT NULL PRIMARY KEY);
CREATE TABLE item (id INTEGER PRIMARY KEY, name, note, room REFERENCES room)"""


@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_sqlite_does_not_reuse_the_id_of_a_row_that_predates_the_adoption(by_earlier_release, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA, None, "INSERT INTO item (name) VALUES ('Hex bolt M6')")
    if by_earlier_release:  # it has set no sequence, so the next checkout does
        a.do("DELETE FROM sqlite_sequence")
        b.do("INSERT INTO room VALUES ('shed')")
        sync(*devices)
    b.do("UPDATE item SET note = 'rusty'")
    a.do("BEGIN; DELETE FROM item; INSERT INTO item (name) VALUES ('Hex bolt M8'); COMMIT")
    assert agreed(devices, "SELECT id, note FROM item WHERE name = 'Hex bolt M8'") == [(2, None)]
    assert "rusty" in [each.write.value.get("note") for each in listed(devices)]


def test_a_file_without_sequences_goes_on_syncing_once_its_huge_id_is_gone(tmp_path):
    devices = _, b = with_profile(tmp_path, SCHEMA, None, f"INSERT INTO item (id) VALUES (1), ({2**62})")
    b.do("DELETE FROM item WHERE id > 1")
    assert agreed(devices, "SELECT id FROM item") == [(1,)]
