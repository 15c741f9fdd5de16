"""A released file keeps its base, so adopting it again finds exactly what the application has changed."""

import pytest
from support.working_copies import agreed, contested, listed, migrate, sync, with_profile

from meshnode.mesh.retention.erasure import forget

pytestmark = pytest.mark.slow

TASKS = "SELECT id, state, views FROM task ORDER BY id"


def tasks(folder, key="INTEGER"):
    schema = f"CREATE TABLE task (id {key} PRIMARY KEY, state, views INTEGER)"
    rows = "INSERT INTO task VALUES (1, 'open', 0), (2, 'open', 0), (3, 'open', 0), (4, 'open', 5)"
    return with_profile(folder, schema, '[tables.task]\nmerge = { views = "sum" }', rows)


def adopt_again(device, *others):
    for other in others:
        other.settle()
        device.receive(other)
    device.adopt()


@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
def test_edits_deletes_and_values_set_back_sync_without_a_conflict(tmp_path, key):
    a, b = members = tasks(tmp_path, key)
    b.do("UPDATE task SET state = 'closed' WHERE id = 1")
    sync(a, b)
    a.release()
    a.do("UPDATE task SET state = 'open' WHERE id = 1; DELETE FROM task WHERE id = 2")
    b.do("UPDATE task SET state = 'urgent' WHERE id = 3; DELETE FROM task WHERE id = 4")
    adopt_again(a, b)
    assert [(int(key), state) for key, state, _ in agreed(members, TASKS)] == [(1, "open"), (3, "urgent")]
    assert (listed(members), a.check()) == ([], [])


@pytest.mark.parametrize("released_is_later", [False, True])
def test_the_later_of_two_edits_wins(tmp_path, released_is_later):
    a, b = members = tasks(tmp_path)
    a.release()
    for device in (b, a) if released_is_later else (a, b):
        device.do(f"UPDATE task SET state = {device.number} WHERE id = 1")
        if device is a:
            a.touch()
    b.settle()
    a.receive(b)
    a.adopt(touch=False)
    assert (agreed(members, TASKS)[0][1], contested(members)) == (1 if released_is_later else 2, {1, 2})


def test_a_row_that_arrived_without_being_shown_is_no_delete(tmp_path):
    a, b = members = tasks(tmp_path)
    b.do("INSERT INTO task (state) VALUES ('new')")
    b.settle()
    a.release()
    adopt_again(a, b)
    assert (len(agreed(members, TASKS)), listed(members)) == (5, [])


@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
def test_a_migration_of_a_released_file_counts_once(tmp_path, key):
    a, b = members = with_profile(
        tmp_path, f"CREATE TABLE t (id {key} PRIMARY KEY, price)", None, "INSERT INTO t VALUES (1, 5)"
    )
    a.release()
    a.do("UPDATE t SET price = price * 100; PRAGMA user_version = 1")
    a.adopt()
    sync(a, b)
    migrate(b, "UPDATE t SET price = price * 100")
    assert (agreed(members, "SELECT price FROM t"), listed(members)) == ([(500,)], [])


@pytest.mark.parametrize("is_last", [False, True])
@pytest.mark.parametrize("key", ["", "AUTOINCREMENT"])
def test_a_changed_row_gets_no_new_child_if_its_id_may_have_been_reused(tmp_path, key, is_last):
    schema = f"""CREATE TABLE album (id INTEGER PRIMARY KEY {key}, title);
        CREATE TABLE track (id INTEGER PRIMARY KEY, album REFERENCES album ON DELETE CASCADE)"""
    a, b = members = with_profile(tmp_path, schema, None, "INSERT INTO album VALUES (1, 'Old'), (2, 'Old')")
    a.release()
    a.do(f"UPDATE album SET title = 'Old, live' WHERE id = {1 + is_last}")
    b.do(f"INSERT INTO track (album) VALUES ({1 + is_last})")
    adopt_again(a, b)
    assert (len(agreed(members, "SELECT * FROM track")), bool(b.listed())) == (not is_last, is_last)


def test_a_changed_last_row_conflicts_only_with_edits_that_no_rule_merges(tmp_path):
    a, b = members = tasks(tmp_path)
    a.release()
    a.do("UPDATE task SET views = views + 1 WHERE id = 4")
    b.do("UPDATE task SET views = views + 2, state = 'urgent' WHERE id = 4")
    adopt_again(a, b)
    assert [each.column for each in listed(members)] == ["state"]


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_changed_last_row_conflicts_with_its_delete(tmp_path, has_arrived):
    schema = "CREATE TABLE item (id INTEGER PRIMARY KEY, name)"
    a, b = members = with_profile(tmp_path, schema, None, "INSERT INTO item VALUES (1, 'Lamp')")
    a.release()
    a.do("UPDATE item SET name = 'Red lamp'")
    b.do("DELETE FROM item")
    adopt_again(a, *[b] * has_arrived)
    assert agreed(members, "SELECT name FROM item") == [("Red lamp",)]
    (a if has_arrived else b).choose(None)
    assert agreed(members, "SELECT name FROM item") == []


@pytest.mark.parametrize(
    ("old", "change"),
    [
        ("'okra'", "DELETE FROM recipe; INSERT INTO recipe (name) VALUES ('Brownies')"),
        ("'okra'", "SELECT 1"),
        ("NULL", "DELETE FROM recipe; INSERT INTO recipe (name) VALUES ('Brownies')"),
    ],
    ids=["another parent", "the same parent", "no value of its own"],
)
def test_a_child_that_takes_a_deleted_id_does_not_get_its_edits(tmp_path, old, change):
    schema = """CREATE TABLE recipe (id INTEGER PRIMARY KEY, name);
        CREATE TABLE item (id INTEGER PRIMARY KEY, recipe REFERENCES recipe, name, grams)"""
    a, b = members = with_profile(tmp_path, schema, None)
    # The parent's id is large, as all are after the adoption.
    b.do(f"INSERT INTO recipe VALUES (5000000, 'Gumbo'); INSERT INTO item VALUES (1, 5000000, {old}, 100)")
    sync(*members)
    a.release()
    a.do(f"DELETE FROM item; {change}; UPDATE recipe SET id = 5000000")
    a.do("INSERT INTO item VALUES (1, 5000000, 'cocoa', 100)")
    b.do("UPDATE item SET grams = 500")
    adopt_again(a, b)
    assert agreed(members, "SELECT grams FROM item WHERE name = 'cocoa'") == [(100,)]
    assert listed(members)


def test_a_reused_id_is_found_below_one_whose_row_differs_in_every_cell(tmp_path):
    rows = "INSERT INTO item (name) VALUES ('Kettle'), ('Lamp'), ('Mixer')"
    a, b = members = with_profile(tmp_path, "CREATE TABLE item (id INTEGER PRIMARY KEY, name, note)", None, rows)
    a.release()
    a.do("DELETE FROM item WHERE id > 1; INSERT INTO item VALUES (2, 'Radio', NULL), (3, 'Tent', 'new')")
    b.do("UPDATE item SET note = 'flickers' WHERE id = 2")
    adopt_again(a, b)
    assert agreed(members, "SELECT note FROM item WHERE name = 'Radio'") == [(None,)]
    assert listed(members)


def test_another_file_at_the_path_is_not_compared_with_the_kept_base(tmp_path):
    a, b = members = tasks(tmp_path)
    backup = a.back_up()
    b.do("INSERT INTO task (state) VALUES ('new')")
    sync(a, b)
    a.release()
    a.put_back(backup)
    a.adopt()
    assert len(agreed(members, TASKS)) == 5


def test_forgetting_a_row_erases_the_kept_base(tmp_path):
    a, _ = tasks(tmp_path, "TEXT")
    a.release()
    assert a.bench.sql("SELECT count(*) FROM meshnode_base") == [(4,)]
    forget(a.bench.engine.context, "main", "task", {"id": "1"})
    assert a.bench.sql("SELECT count(*) FROM meshnode_base") == [(0,)]


def test_a_released_file_is_recognized_after_a_move(tmp_path):
    a, _ = members = tasks(tmp_path)
    a.release()
    a.path = a.path.rename(tmp_path / "moved.db")
    a.do("DELETE FROM task WHERE id = 2")
    a.adopt()
    assert ([key for key, _, _ in agreed(members, TASKS)], listed(members)) == ([1, 3, 4], [])
