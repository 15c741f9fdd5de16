"""Columns that stay on their device."""

import pytest
from support.working_copies import adopted, agreed, devices, open_conflicts, sync

from meshnode.errors import MeshError
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE t (
    id INTEGER PRIMARY KEY, name TEXT UNIQUE, zoom INTEGER NOT NULL CHECK (zoom >= 0), pane TEXT DEFAULT 'left'
)"""
ROWS = "INSERT INTO t VALUES (1, 'a', 10, 'top'), (2, 'b', 20, NULL)"
PROFILE = 'tables.t.local_columns = ["zoom", "pane"]'
ZOOMS = "SELECT name, zoom FROM t ORDER BY name"


def test_they_are_never_signed_or_overwritten(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, ROWS, profile=PROFILE)
    assert b.query("SELECT zoom, pane FROM t") == [(0, "left")] * 2
    a.do("UPDATE t SET zoom = zoom + 1")
    b.do("UPDATE t SET name = 'c', zoom = 5 WHERE id = 2")
    sync(a, b)
    a.repair()
    assert (a.query(ZOOMS), b.query(ZOOMS)) == ([("a", 11), ("c", 21)], [("a", 0), ("c", 5)])
    assert [cells for *_, cells in a.signed() + b.signed()] == [{"name": name} for name in "abc"]
    assert a.check() == b.check() == a.conflicts() == []


def test_values_survive_a_swap_of_unique_values(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, ROWS, profile=PROFILE)
    b.do("UPDATE t SET name = NULL; UPDATE t SET name = iif(id = 1, 'b', 'a')")
    sync(a, b)
    assert a.query("SELECT * FROM t") == [(1, "b", 10, "top"), (2, "a", 20, None)]


def test_values_follow_a_renumbered_row_on_every_device(tmp_path):
    a, b, c = adopted(tmp_path, SCHEMA, ROWS, count=3, profile=PROFILE)
    a.do("INSERT INTO t VALUES (3, 'older', 1, NULL)")
    b.do("INSERT INTO t VALUES (3, 'newer', 2, NULL)")
    sync(b, c)
    c.do("UPDATE t SET zoom = 3 WHERE id = 3")
    sync(a, c)  # hides the newer row until its author has renumbered it
    sync(a, b, c)
    assert [each.query(ZOOMS)[2:] for each in (b, c)] == [[("newer", zoom), ("older", 0)] for zoom in (2, 3)]


def test_values_go_to_the_row_that_stands_for_a_duplicate(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, ROWS, profile=PROFILE)
    for zoom, device in enumerate((a, b), 1):
        device.do(f"INSERT INTO t (name, zoom) VALUES ('same', {zoom})")
    sync(a, b)
    assert [each.query(ZOOMS)[2:] for each in (a, b)] == [[("same", 1)], [("same", 2)]]


def test_a_new_file_keeps_the_values_of_its_only_row(tmp_path):
    a, b = devices(tmp_path)
    a.do(f"{SCHEMA}; {ROWS}")
    b.do(f"{SCHEMA}; INSERT INTO t VALUES (1, 'new', 7, NULL)")
    a.adopt(PROFILE)
    b.receive(a)
    b.adopt(existing=Existing.NEW)
    assert b.query(ZOOMS) == [("a", 7), ("b", 0)]


def test_a_local_reference_follows_its_parent_and_deletes_no_row(tmp_path):
    schema = f"{SCHEMA}; CREATE TABLE tab (name TEXT PRIMARY KEY, shows REFERENCES t ON DELETE CASCADE)"
    rows = f"{ROWS}; INSERT INTO tab VALUES ('x', 1), ('y', 2)"
    a, b = adopted(tmp_path, schema, rows, profile='tables.tab.local_columns = ["shows"]')
    b.do("DELETE FROM t WHERE id = 1; UPDATE t SET id = 9")
    sync(a, b)
    assert (a.query("SELECT * FROM tab"), a.check()) == ([("x", None), ("y", 9)], [])


def test_a_column_can_become_local_and_sync_again(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, ROWS)
    a.adopt(PROFILE)
    sync(a, b)
    a.do("UPDATE t SET zoom = 11 WHERE id = 1; INSERT INTO t (name, zoom) VALUES ('c', 30), ('d', 0)")
    sync(a, b)
    assert b.query(ZOOMS) == [("a", 10), ("b", 20), ("c", 0), ("d", 0)]
    a.adopt("")
    sync(a, b)
    assert a.query(ZOOMS)[1:] == b.query(ZOOMS)[1:] == [("b", 20), ("c", 30), ("d", 0)]
    assert agreed([a, b], ZOOMS)[0] == ("a", 11)
    assert a.check() == b.check() == []
    assert open_conflicts(a, b) == []  # the file had shown the 10
    for device in (a, b):
        latest = device.copy.session.run(lambda each: each.mesh.versions.latest(each.context.site, each.file_no))
        assert not latest.change.migrated


def test_values_that_both_devices_set_while_local_become_a_conflict(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, ROWS, profile=PROFILE)
    b.do("UPDATE t SET zoom = 12 WHERE id = 1")
    a.adopt("")
    assert agreed([a, b], ZOOMS)[1] == ("b", 20)
    assert open_conflicts(a, b)


@pytest.mark.parametrize("constraint", ["UNIQUE (zoom)", "CHECK (zoom < size)"])
def test_a_column_that_decides_about_the_row_is_refused(tmp_path, constraint):
    schema = f"CREATE TABLE u (x PRIMARY KEY); CREATE TABLE t (id INTEGER PRIMARY KEY, zoom, pane, size, {constraint})"
    a, _ = adopted(tmp_path, schema)
    with pytest.raises(MeshError, match="zoom cannot be local"):
        a.adopt(PROFILE)


QUEUE = """CREATE TABLE t (name TEXT PRIMARY KEY, edits INTEGER, stamp BLOB);
CREATE TABLE queue (stamp BLOB NOT NULL);
CREATE TRIGGER added AFTER INSERT ON t BEGIN
    UPDATE t SET {} WHERE name = new.name;
    INSERT INTO queue SELECT stamp FROM t WHERE name = new.name;
END"""
QUEUED = "SELECT name, edits FROM t JOIN queue USING (stamp)"
LOCAL_STAMP = 'tables.t.local_columns = ["stamp"]'


@pytest.mark.parametrize(
    "assignments",
    [
        "edits = edits + 1; UPDATE t SET stamp = randomblob(8)",
        'edits = edits + 1, "Stamp" = randomblob(max(1, 8))',
        "(stamp) = (SELECT randomblob(8) WHERE 1), edits = edits + x FROM (SELECT 1 AS x), (SELECT 2)",
    ],
)
def test_triggers_fill_them_on_every_device(tmp_path, assignments):
    members = adopted(tmp_path, QUEUE.format(assignments), profile=LOCAL_STAMP)
    members[0].do("INSERT INTO t VALUES ('a', 0, NULL)")
    assert agreed(members, QUEUED) == [("a", 1)]


def test_a_trigger_does_not_reset_them_in_a_renumbered_row(tmp_path):
    trigger = "CREATE TRIGGER added AFTER INSERT ON t BEGIN UPDATE t SET zoom = 100 WHERE id = new.id; END"
    a, b = adopted(tmp_path, f"{SCHEMA}; {trigger}", profile=PROFILE + '\ntables.t.ids = "dense"')
    a.do("INSERT INTO t (name, zoom) VALUES ('a', 0)")
    b.do("INSERT INTO t (name, zoom) VALUES ('b', 0); UPDATE t SET zoom = 5")
    sync(a, b)
    assert b.query("SELECT id, name, zoom FROM t") == [(1, "a", 100), (2, "b", 5)]


def test_a_refused_row_appears_once_the_column_syncs(tmp_path):
    a, b = adopted(tmp_path, QUEUE.format("edits = 1"), profile=LOCAL_STAMP)
    a.do("INSERT INTO t VALUES ('a', 0, x'01')")
    sync(a, b)
    assert len(b.conflicts()) == 1
    a.adopt(profile='name = "app"')
    assert agreed([a, b], QUEUED) == [("a", 1)]
    assert open_conflicts(a, b) == []
