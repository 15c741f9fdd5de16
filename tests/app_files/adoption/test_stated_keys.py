"""Tables whose key comes from the profile."""

import pytest
from support.working_copies import adopted, agreed, devices, open_conflicts, sync

from meshnode.errors import MeshError
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

PAGES = "CREATE TABLE page (title TEXT COLLATE NOCASE, revision INTEGER, body)"
PROFILE = 'tables.page.key = ["title", "revision"]'
ROWS = "SELECT title, revision, body FROM page ORDER BY 1, 2, 3"


def pages(folder, rows="('a', 1, 'one'), ('b', 1, 'two')"):
    return adopted(folder, PAGES, f"INSERT INTO page VALUES {rows}", profile=PROFILE)


def test_rows_sync_and_release_leaves_nothing(tmp_path):
    a, b = pages(tmp_path)
    a.do("UPDATE page SET revision = 2 WHERE title = 'a'; INSERT INTO page VALUES ('A', 2, 'upper')")
    b.do("DELETE FROM page WHERE title = 'b'")
    assert agreed([a, b], ROWS) == [("a", 2, "one"), ("A", 2, "upper")]
    b.release()
    assert b.query("SELECT sql FROM sqlite_master") == [(PAGES,)]


@pytest.mark.parametrize("at_adoption", [True, False])
def test_repeated_and_null_keys_stay_and_are_reported(tmp_path, at_adoption):
    extra = "('a', 1, 'again'), (NULL, 1, 'x'), (NULL, 1, 'y')"
    a, b = pages(tmp_path, "('a', 1, 'one')" + f", {extra}" * at_adoption)
    a.do("" if at_adoption else f"INSERT INTO page VALUES {extra}")
    b.do("UPDATE page SET body = 'edited'")
    sync(a, b)
    assert [body for *_, body in a.query(ROWS)] == ["x", "y", "again", "edited"]
    assert (b.query(ROWS), a.check()) == ([("a", 1, "edited")], [])
    assert "'page' in app-1.db has several rows" in a.bench.notices()["repeated-key"].sample
    warnings = str(a.adopt().warnings)
    assert "several rows" in warnings
    assert "2 rows with a null" in warnings
    b.do("DELETE FROM page")
    sync(a, b)
    assert (b.query(ROWS), a.check()) == ([("a", 1, "again")], [])


def test_a_row_that_takes_over_a_key_goes_before_the_rows_that_repeat_it(tmp_path):
    profile = PROFILE + '\ntables.page.unique = [{ columns = ["title", "revision"], on_clash = "renumber" }]'
    a, b = adopted(tmp_path, PAGES, profile=profile)
    b.do("INSERT INTO page VALUES ('a', 1, 'earlier')")
    a.do("INSERT INTO page VALUES ('a', 1, 'later'), ('a', 1, 'again')")
    sync(a, b)
    assert b.query(ROWS) == [("a", 1, "earlier"), ("a", 2, "later")]
    assert (a.query(ROWS), a.check()) == ([("a", 1, "again"), *b.query(ROWS)], [])


def test_only_the_node_uses_its_index(tmp_path):
    a, _ = pages(tmp_path)
    table = a.copy.session.tables[0].app
    ours = str(a.query(f"EXPLAIN QUERY PLAN {table.select} WHERE {table.key_condition}", "a", 1))
    assert "meshnode_key" in ours
    assert "SCAN" not in ours
    assert "meshnode" not in str(a.query("EXPLAIN QUERY PLAN SELECT * FROM page WHERE title = 'a' COLLATE BINARY"))


def test_a_key_can_replace_an_id_that_means_nothing(tmp_path):
    schema = "CREATE TABLE page (id INTEGER PRIMARY KEY, title, revision, body, UNIQUE (revision, title))"
    a, b = adopted(tmp_path, schema, "INSERT INTO page VALUES (7, 'a', 1, 'one')", profile=PROFILE)
    a.do("BEGIN; DELETE FROM page; INSERT INTO page VALUES (8, 'a', 1, 'one'), (1, 'b', 1, 'two'); COMMIT")
    b.do("DELETE FROM page; INSERT INTO page VALUES (1, 'c', 1, 'three')")
    assert agreed([a, b], ROWS) == [("b", 1, "two"), ("c", 1, "three")]
    assert open_conflicts(a, b) == []
    b.do("REPLACE INTO page VALUES (1, 'd', 1, 'four')")  # no trigger sees that 'c' is gone
    assert agreed([a, b], "SELECT title FROM page ORDER BY 1") == [("b",), ("d",)]


def test_an_id_that_is_referred_to_cannot_be_replaced(tmp_path):
    schema = (
        "CREATE TABLE page (id INTEGER PRIMARY KEY, title, revision); CREATE TABLE c (p PRIMARY KEY REFERENCES page)"
    )
    with pytest.raises(MeshError, match=r"c\.p refers to that"):
        adopted(tmp_path, schema, profile=PROFILE)


WITH_ID = "CREATE TABLE page (id INTEGER PRIMARY KEY, title, revision, body)"


@pytest.mark.parametrize("schema", [PAGES, WITH_ID])
def test_the_key_can_arrive_after_adoption(tmp_path, schema):
    a, b = devices(tmp_path)
    for device, title in ((a, "a"), (b, "b")):
        device.do(f"{schema}; CREATE TABLE u (x PRIMARY KEY); INSERT INTO page (title, revision) VALUES ('{title}', 1)")
    b.is_caught_up = False
    b.adopt(existing=Existing.MERGE)
    a.adopt(PROFILE)
    b.receive(a)
    b.is_caught_up = True
    assert agreed([a, b], ROWS) == [("a", 1, None), ("b", 1, None)]


def test_a_synced_table_gets_another_key_only_through_release(tmp_path):
    a, b = adopted(tmp_path, WITH_ID, "INSERT INTO page VALUES (1, 'a', 1, 'one')")
    with pytest.raises(MeshError, match="cannot change"):
        a.adopt(PROFILE)
    a.release()
    a.adopt(PROFILE)
    b.do("INSERT INTO page (title, revision) VALUES ('b', 1)")
    sync(a, b, strict=False)
    assert "release the file" in b.settle(strict=False)
    assert "a device that adopted it without the profile" in a.settle(strict=False)
    b.release(strict=False)
    b.adopt()
    a.receive(b)
    sync(a, b)
    a.do("UPDATE page SET body = 'edited'")
    assert agreed([a, b], ROWS) == [("a", 1, "edited"), ("b", 1, "edited")]
