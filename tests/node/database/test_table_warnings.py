"""Every table of a program's own file syncs, or the program is told."""

import pytest
from support.own_database import ENTRIES, insert, memos, signed, sql, sync_status, warned

from meshnode import BehindError, BlockingNode, SyncWarning

pytestmark = pytest.mark.slow

TAGS = "CREATE TABLE tags (id INTEGER PRIMARY KEY, name TEXT)"
LINKS = "CREATE TABLE links (entry INTEGER REFERENCES entries ON DELETE CASCADE, tag INTEGER REFERENCES tags)"
LINK = "INSERT INTO links VALUES ((SELECT max(id) FROM entries), (SELECT max(id) FROM tags))"
LINKED = (
    "SELECT memo, name FROM links LEFT JOIN entries ON entries.id = entry LEFT JOIN tags ON tags.id = tag ORDER BY 1"
)


def tagged(node, memo=None, tag=None):
    db = node.database(node.home.path / "a.db")
    sql(db, "BEGIN IMMEDIATE", ENTRIES, TAGS, LINKS)
    if memo:
        sql(db, insert(memo), f"INSERT INTO tags (name) VALUES ('{tag}')", LINK)
    return db


def commit(db, *statements):
    """Run one transaction, and wait until the node has read it."""
    sql(db, "BEGIN IMMEDIATE", *statements)
    signed(db)


def wait_for_all_but_duplicates(mesh):
    for node in mesh:
        with pytest.raises(BehindError, match=r"Some data in a\.db cannot be sent"):
            node.wait_synced()


def test_links_without_a_key_follow_their_rows_through_late_pairing(mesh, desk):
    lap = mesh.add("lap", paired=False)
    here, there = tagged(desk, "Bus", "travel"), tagged(lap, "Tea", "food")
    with pytest.warns(SyncWarning):
        commit(there, LINK)
    lap.join(desk.invite().invite)
    wait_for_all_but_duplicates(mesh)
    assert sql(here, LINKED) == [("Bus", "travel"), ("Tea", "food")]
    assert sql(there, LINKED) == [("Bus", "travel"), ("Tea", "food"), ("Tea", "food")]
    sql(there, "DELETE FROM entries WHERE memo = 'Bus'")
    wait_for_all_but_duplicates(mesh)
    assert sql(here, LINKED) == [("Tea", "food")]
    assert warned(desk) == []


def test_repeated_and_incomplete_links_are_reported_while_they_exist(desk):
    db = tagged(desk, "Bus", "travel")
    with pytest.warns(SyncWarning, match="'links' in a.db has several rows"):
        commit(db, LINK)
    with pytest.warns(SyncWarning, match="has a null"):
        commit(db, "INSERT INTO links (entry) VALUES (NULL)")
    assert warned(desk) == [("null-key", "links"), ("repeated-key", "links")]
    commit(db, "DELETE FROM links WHERE rowid > 1")
    assert warned(desk) == []


def test_a_link_that_is_deleted_elsewhere_takes_its_duplicates_along(mesh, desk):
    here, there = tagged(desk, "Bus", "travel"), tagged(mesh.add("lap"))
    with pytest.warns(SyncWarning):
        commit(here, LINK)
    wait_for_all_but_duplicates(mesh)
    sql(there, "DELETE FROM entries")
    mesh.wait_synced()
    assert sql(here, LINKED) == sql(there, LINKED) == memos(here) == warned(desk) == []


def test_each_doubtful_table_is_reported_at_every_start_until_it_is_declared(tmp_path):
    tables = {
        ("cannot-sync", "cues"): "CREATE TABLE cues (second REAL PRIMARY KEY)",
        ("local-parent", "visits"): "CREATE TABLE visits (id INTEGER PRIMARY KEY, tag REFERENCES tags)",
        ("no-key", "log"): "CREATE TABLE log (entry REFERENCES entries, line)",
        ("possible-ledger", "_my_migrations"): "CREATE TABLE _my_migrations (name PRIMARY KEY, applied_at)",
        ("unfit-rule", "entries"): ENTRIES,
        ("virtual-table", "search"): "CREATE VIRTUAL TABLE search USING fts5(body)",
    }
    file, declared = tmp_path / "a.db", {"local": ["tags"], "merge": {"entries.memo": "sum"}}
    options = {"listen": "127.0.0.1", "port": 0, "mdns_enabled": False}
    with BlockingNode.open(tmp_path / "home", **options) as node, pytest.warns(SyncWarning) as first:
        commit(node.database(file, **declared), TAGS, "CREATE TABLE alembic_version (version_num)", *tables.values())
    with BlockingNode.open(tmp_path / "home", **options) as node:
        with pytest.warns(SyncWarning) as second:
            node.database(file, **declared)
        status = sync_status(node)
        assert warned(node) == list(tables)
        assert status.state == "needs attention"
        assert [each.data["table"] for each in status.problems] == ["cues", "log"]  # but not the virtual table
        texts = [each.text for each in status.warnings]
        for caught in first, second:  # the garbage of an earlier test may add a ResourceWarning
            assert [str(each.message) for each in caught if each.category is SyncWarning] == texts
        assert "meshnode" not in str(texts)

        node.database(file, local=["tags", "cues", "search", "log"], synced=["visits", "_my_migrations"])
        assert (sync_status(node).state, warned(node)) == ("up to date", [])


def test_a_second_file_is_told_to_take_a_name_and_then_syncs(mesh, desk):
    mesh.add("lap")
    files = []
    for node, memo in zip(mesh, ("Bus", "Tea"), strict=True):
        commit(node.database(node.home.path / "home.db"), ENTRIES)
        db = node.database(node.home.path / "work.db")
        with pytest.warns(SyncWarning, match="its own name"):
            commit(db, ENTRIES)
        commit(db, insert(memo))
        assert warned(node) == [("name-taken", "entries")]
        files.append(node.database(db.path, name="work"))
        mesh.wait_synced()
    assert [memos(db) for db in files] == [["Bus", "Tea"]] * 2
