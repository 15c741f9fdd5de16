"""An old copy, another device's file or a restored backup never undoes newer work."""

import pytest
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.adoption.authoring import signing
from meshnode.mesh.retention import eviction
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE p (id {key} PRIMARY KEY, name UNIQUE, v);
CREATE TABLE c (id INTEGER PRIMARY KEY, p {key} REFERENCES p, up REFERENCES c, v);"""
ROWS = "INSERT INTO p VALUES (1, 'edited', 'old'), (2, 'deleted', 'old'), (3, 'same', 'old')"
CHANGES = "UPDATE p SET v = 'new' WHERE id = 1; DELETE FROM p WHERE id = 2; INSERT INTO p VALUES (4, 'added', 'new')"
NEWER = [("added", "new"), ("edited", "new"), ("same", "old")]
PARENTS = "SELECT name, v FROM p ORDER BY 1"

keys = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])


def with_old_copy(folder, key):
    """Return a device with newer data, and one that has the file from before adoption and has caught up."""
    a, b = devices(folder)
    a.do(SCHEMA.format(key=key) + ROWS)
    b.put_back(a.back_up())
    a.adopt()
    a.do(CHANGES)
    a.settle()
    b.receive(a)
    return a, b


@keys
def test_an_old_copy_signs_only_the_rows_that_the_mesh_has_never_seen(key, tmp_path):
    a, b = with_old_copy(tmp_path, key)
    b.do("INSERT INTO p VALUES (4, 'own', 'old')" if key == "INTEGER" else "INSERT INTO p VALUES (5, 'own', 'old')")
    b.adopt(existing="copy")
    assert agreed([a, b], PARENTS) == sorted([*NEWER, ("own", "old")])
    assert [columns for _, _, columns in b.signed()] == [{"name": "own", "v": "old"}]
    kept = {each.detail.column: each for each in b.conflicts()}
    assert (kept["v"].detail.first.value, kept[None].detail.first.value) == ("old", {"name": "deleted", "v": "old"})
    for conflict in kept.values():
        b.resolve(conflict, first=True)
    assert {("edited", "old"), ("deleted", "old")} <= set(agreed([a, b], PARENTS))


def test_overlapping_ids_pause_the_file_until_the_user_says_what_it_is(tmp_path):
    a, b = with_old_copy(tmp_path, "INTEGER")
    b.adopt()
    before = b.query(PARENTS)
    assert "--existing copy" in b.settle(strict=False)
    assert (b.query(PARENTS), b.signed()) == (before, [])
    b.adopt(existing="copy")
    assert agreed([a, b], PARENTS) == NEWER


def test_a_joined_device_signs_nothing_until_it_has_caught_up(tmp_path):
    a, b = devices(tmp_path)
    if a.bench.key.site > b.bench.key.site:  # the first member does not wait
        a, b = b, a
    for device in (a, b):
        device.do(SCHEMA.format(key="TEXT") + ROWS)
        device.is_caught_up = False
        device.adopt()
    a.do(CHANGES)
    b.do("UPDATE p SET v = 'while waiting' WHERE id = 3")
    assert ("caught up" in b.settle(), b.signed()) == (True, [])
    a.settle()
    b.receive(a)
    b.is_caught_up = True
    assert agreed([a, b], PARENTS) == [*NEWER[:2], ("same", "while waiting")]


def test_merging_matches_unique_values_and_renumbers_the_rest(tmp_path):
    a, b = devices(tmp_path)
    a.do(
        SCHEMA.format(key="INTEGER")
        + "INSERT INTO p VALUES (1, 'shared', 0), (2, 'a', 0); INSERT INTO c VALUES (1, 2, NULL, 'of a')"
    )
    b.do(SCHEMA.format(key="INTEGER") + "INSERT INTO p VALUES (1, 'b', 0), (2, 'shared', 0);")
    b.do("INSERT INTO c VALUES (2, 2, NULL, 'of shared'), (1, 1, 2, 'of b'), (3, 1, 1, 'under b')")
    a.adopt()
    b.receive(a)
    b.adopt(existing="merge")
    family = "SELECT c.v, name, up.v FROM c JOIN p ON p.id = c.p LEFT JOIN c AS up ON up.id = c.up ORDER BY 1"
    assert agreed([a, b], family) == [
        ("of a", "a", None),
        ("of b", "b", "of shared"),
        ("of shared", "shared", None),
        ("under b", "b", "of b"),
    ]
    assert (agreed([a, b], "SELECT count(*) FROM p"), b.conflicts()) == ([(3,)], [])


def test_merging_asks_about_columns_that_look_like_references(tmp_path):
    a, b = devices(tmp_path)
    for device, name in ((a, "a"), (b, "b")):
        device.do(
            "CREATE TABLE albums (id INTEGER PRIMARY KEY, name);"
            "CREATE TABLE items (id INTEGER PRIMARY KEY, album_id INT, name)"
        )
        device.do(f"INSERT INTO albums VALUES (1, '{name}'); INSERT INTO items VALUES (1, 1, '{name}')")
    a.adopt()
    b.receive(a)
    b.adopt(existing="merge")
    assert "--reference items.album_id=albums" in b.settle(strict=False)
    b.adopt(references={"items.album_id": "albums"})
    assert agreed(
        [a, b], "SELECT albums.name, items.name FROM albums JOIN items ON album_id = albums.id ORDER BY 1"
    ) == [("a", "a"), ("b", "b")]


@keys
@pytest.mark.parametrize("source", ["own backup", "other device", "stripped"])
def test_a_file_that_is_put_back_keeps_newer_work_and_its_own_new_writes(key, source, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key=key), ROWS + ", (9, 'to delete', 'old')")
    backup = (b if source == "other device" else a).back_up()
    a.do(CHANGES)
    sync(a, b)
    a.put_back(backup)
    if source == "stripped":
        a.do("DROP TABLE meshnode_position")
    a.do(
        "UPDATE p SET name = 'renamed' WHERE id = 1; DELETE FROM p WHERE id = 9;"
        "INSERT INTO p VALUES (5, 'after', 'new')"
    )
    assert agreed([a, b], PARENTS) == [("added", "new"), ("after", "new"), ("renamed", "new"), ("same", "old")]


def test_a_row_inserted_into_a_restored_file_gets_another_id_if_its_own_is_taken(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="INTEGER"))
    backup = a.back_up()
    for name in ("before", "after"):
        a.put_back(backup)
        a.do(f"INSERT INTO p (name) VALUES ('{name}'); INSERT INTO c (p, v) VALUES (last_insert_rowid(), '{name}')")
        sync(a, b)
    assert agreed([a, b], "SELECT name, c.v FROM p JOIN c ON c.p = p.id ORDER BY 1") == [
        ("after", "after"),
        ("before", "before"),
    ]


def test_a_write_to_a_restored_file_keeps_the_value_that_the_file_never_saw(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="TEXT"))
    backup = a.back_up()
    for name in ("before", "after"):
        a.put_back(backup)
        a.do(f"INSERT INTO p VALUES (1, '{name}', 0)")
        assert agreed([a, b], "SELECT name FROM p") == [(name,)]
    assert ("name", "before") in a.choices()


@keys
def test_a_delete_in_a_restored_file_keeps_the_values_that_the_file_never_saw(key, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key=key), ROWS)
    backup = b.back_up()
    a.do("UPDATE p SET v = 'new' WHERE id = 1")
    sync(a, b)
    b.put_back(backup)
    b.do("DELETE FROM p WHERE id IN (1, 2)")
    assert agreed([a, b], PARENTS) == [("same", "old")]
    assert (None, {"name": "edited", "v": "new"}) in b.choices()


@keys
def test_captured_writes_are_signed_if_the_file_is_restored_while_the_node_is_stopped(key, tmp_path, monkeypatch):
    a, b = adopted(tmp_path, SCHEMA.format(key=key), ROWS)
    backup = a.back_up()
    a.do(CHANGES)
    with monkeypatch.context() as patch:
        patch.setattr(signing, "sign", lambda *_arguments: signing.Signed(0, 0, more=True))
        a.copy.step()
    a.put_back(backup)
    a.restart()
    assert agreed([a, b], PARENTS) == NEWER


def test_a_backup_from_before_adoption_is_adopted_again(tmp_path):
    a, b = devices(tmp_path)
    for device in (a, b):
        device.do(SCHEMA.format(key="INTEGER") + ROWS)
    backup = a.back_up()
    a.adopt(), b.adopt()
    a.do(CHANGES)
    sync(a, b)
    a.put_back(backup)
    a.do("INSERT INTO p VALUES (4, 'unwatched', 'new')")
    assert "row 4 of table 'p' differs" in a.settle(strict=False)
    a.adopt(existing=Existing.COPY)
    assert agreed([a, b], PARENTS) == [*NEWER, ("unwatched", "new")]


def test_notes_that_reuse_the_numbers_of_lost_ones_are_captured(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="TEXT"))
    before_power_loss = a.back_up()
    a.do("INSERT INTO p VALUES (1, 'lost from the file', 0)")
    a.settle()
    a.put_back(before_power_loss)
    a.do("INSERT INTO p VALUES (2, 'same note number', 0)")
    assert agreed([a, b], "SELECT id FROM p ORDER BY 1") == [("1",), ("2",)]


def test_an_outdated_value_is_not_taken_for_a_write_after_compaction(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="TEXT"), ROWS)
    backup = b.back_up()
    a.do("UPDATE p SET v = 'new', name = 'new' WHERE id = 1")
    sync(a, b)
    sweep = eviction.compaction(b.bench.engine.context, "main", "p")
    while sweep.step():
        pass
    sweep.finish()
    b.put_back(backup)
    b.do("UPDATE p SET v = v WHERE id = 1")
    assert agreed([a, b], "SELECT name, v FROM p WHERE id = 1") == [("new", "new")]


def test_the_node_recreates_its_dropped_tables(tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format(key="INTEGER"), ROWS)
    a.do("DROP TABLE meshnode_notes; DROP TABLE meshnode_position")
    a.settle()
    a.do(CHANGES)
    assert agreed([a, b], PARENTS) == NEWER


USERS = "CREATE TABLE users (id INTEGER PRIMARY KEY, name UNIQUE);"


def test_a_recreated_file_is_not_taken_for_an_old_copy(tmp_path):
    schema = USERS + "CREATE TABLE rights (id INTEGER PRIMARY KEY, user REFERENCES users, name);"
    rows = "INSERT INTO users VALUES (1, '{}'); INSERT INTO rights VALUES (1, 1, '{}')"
    a, b = adopted(tmp_path, schema, rows.format("guest", "read"))
    b.path.unlink()
    b.do(schema + rows.format("owner", "write"))
    assert "--existing merge" in b.settle(strict=False)
    b.adopt(existing=Existing.MERGE)
    sql = "SELECT users.name, rights.name FROM users JOIN rights ON user = users.id ORDER BY 1"
    assert agreed([a, b], sql) == [("guest", "read"), ("owner", "write")]


def test_local_tables_follow_rows_that_are_renumbered_or_deleted(tmp_path):
    a, b = devices(tmp_path)
    local = """CREATE TABLE rights (user UNIQUE REFERENCES users ON DELETE CASCADE, name);
    CREATE TABLE visits (user REFERENCES users (id) ON DELETE SET NULL);"""
    a.do(USERS + local + "INSERT INTO users VALUES (1, 'x'), (2, 'y'), (3, 'other')")
    b.do(USERS + local + "INSERT INTO users VALUES (1, 'y'), (2, 'x'), (3, 'z')")
    b.do("INSERT INTO rights SELECT * FROM users; INSERT INTO visits VALUES (3)")
    a.adopt()
    b.receive(a)
    b.adopt(existing=Existing.MERGE)
    sync(a, b)
    sql = "SELECT users.name, rights.name FROM rights LEFT JOIN users ON user = id ORDER BY 1"
    assert b.query(sql) == [("x", "x"), ("y", "y"), ("z", "z")]
    a.do("DELETE FROM users WHERE name = 'z'")
    sync(a, b)
    assert (b.query(sql), b.query("SELECT * FROM visits")) == ([("x", "x"), ("y", "y")], [(None,)])
