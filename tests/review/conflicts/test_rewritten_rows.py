"""Every device lists the same conflicts about a row that was deleted and then written again."""

from support.working_copies import agreed, listed, sync, with_profile

SCHEMA = "CREATE TABLE t (id TEXT PRIMARY KEY, title, note); CREATE TABLE c (id TEXT PRIMARY KEY, t REFERENCES t)"
ROWS = "INSERT INTO t VALUES ('k', 'title', 'note'), ('other', 1, 2)"
DELETE = "DELETE FROM t WHERE id = 'k'"
ROW = "SELECT title, note FROM t WHERE id = 'k'"


def insert_again(device):
    for statement in (DELETE, "INSERT INTO t (id, title) VALUES ('k', 'again')"):
        device.do(statement)
        device.settle()


def test_a_delete_that_is_signed_late_does_not_conflict_with_the_new_row(tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    a.do(DELETE)
    insert_again(b)
    a.receive(b)
    assert (listed(members), agreed(members, ROW)) == ([], [("again", None)])


def test_a_released_file_edits_a_cell_that_the_new_row_lacks(tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    a.release()
    a.do("UPDATE t SET title = 'again', note = 'edited' WHERE id = 'k'")
    insert_again(b)
    a.receive(b)
    a.adopt()
    assert {"note": "edited"} in [each.write.value for each in listed(members)]


def test_a_restored_file_edits_a_row_that_its_device_has_deleted_and_another_has_edited(tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA, None, ROWS)
    backup = a.back_up()
    a.do(DELETE)
    a.settle()
    b.do("UPDATE t SET title = 'of b' WHERE id = 'k'")
    sync(*members)
    a.put_back(backup)
    a.do("UPDATE t SET note = 'of a' WHERE id = 'k'")
    edits = [each.write.value for each in listed(members)]
    assert {"note": "of a"} in edits
    assert {"title": "of b"} in edits
    assert agreed(members, ROW) == []


def test_a_restored_parent_has_only_its_key(tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA, None, "INSERT INTO t (id) VALUES ('k')")
    a.do(DELETE)
    b.do("INSERT INTO c VALUES ('child', 'k')")
    (conflict,) = listed(members)
    a.resolve(conflict, first=conflict.ours.is_write)
    assert (listed(members), agreed(members, ROW)) == ([], [(None, None)])
