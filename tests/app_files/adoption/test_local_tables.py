"""The rows of tables that stay local follow their parents, and are never deleted on a guess."""

import pytest
from support.working_copies import adopted, devices, sync

from meshnode.app_files.adoption.migrations import announce
from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.mesh.retention import eviction

pytestmark = pytest.mark.slow

TAGS = """CREATE TABLE tag (name {key} PRIMARY KEY, colour);
CREATE TABLE tagged (tag {key} DEFAULT 9 REFERENCES tag ON UPDATE {action} ON DELETE CASCADE, path);"""
TAGGED = "SELECT CAST(tag AS INTEGER), path FROM tagged ORDER BY path"

keys = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])


def tagging(folder, key="TEXT", action="CASCADE", schema=""):
    """Return two devices with the equal tags 1 and 2. The second has a local row for each."""
    rows = "INSERT INTO tag VALUES (1, NULL), (2, NULL), (9, 'other')"
    a, b = adopted(folder, TAGS.format(key=key, action=action) + schema, rows)
    b.do("INSERT INTO tagged VALUES (1, 'one'), (2, 'two')")
    return a, b


def notices(device):
    return {kind for (kind,) in device.bench.sql("SELECT kind FROM meshnode_notices")}


@keys
@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        (["UPDATE tag SET name = 3 WHERE name = 1"], [(3, "one"), (2, "two")]),
        (["UPDATE tag SET name = 3, colour = 'red' WHERE name = 1"], [(3, "one"), (2, "two")]),
        (["UPDATE tag SET name = 7 - name WHERE name < 3"], [(6, "one"), (5, "two")]),
        (
            ["UPDATE tag SET name = 3 WHERE name = 1", "UPDATE tag SET name = 4 WHERE name = 3"],
            [(4, "one"), (2, "two")],
        ),
        (["UPDATE tag SET name = 3 WHERE name = 1", "DELETE FROM tag WHERE name = 3"], [(2, "two")]),
        (["UPDATE OR REPLACE tag SET name = 2 WHERE name = 1"], [(2, "one"), (2, "two")]),
        (["DELETE FROM tag WHERE name = 1; INSERT INTO tag VALUES (3, NULL)"], [(2, "two")]),
        (["DELETE FROM tag WHERE name = 1; UPDATE tag SET colour = 'red' WHERE name = 2"], [(2, "two")]),
    ],
    ids=["plain", "with an edit", "several", "twice", "then deleted", "onto another", "not moved", "not replaced"],
)
@pytest.mark.parametrize("captured", ["together", "apart"])
def test_local_rows_follow_a_key_change_and_only_a_key_change(key, statements, expected, captured, tmp_path):
    a, b = tagging(tmp_path, key)
    for each in statements:
        a.do(each)
        if captured == "apart":
            a.settle()
    sync(a, b)
    assert b.query(TAGGED) == expected
    assert (b.query("SELECT * FROM tag"), b.conflicts()) == (a.query("SELECT * FROM tag"), [])
    assert "unlinked" not in notices(b)


@pytest.mark.parametrize(
    ("moves", "expected"),
    [([(2, 3), (1, 2)], [(2, "one"), (3, "two")]), ([(1, 3), (2, 1), (3, 2)], [(2, "one"), (1, "two")])],
    ids=["shifted", "swapped"],
)
def test_local_rows_follow_integer_ids_that_are_used_again(moves, expected, tmp_path):
    a, b = tagging(tmp_path, "INTEGER")
    a.do(";".join(f"UPDATE tag SET name = {new} WHERE name = {old}" for old, new in moves))
    sync(a, b)
    assert b.query(TAGGED) == expected


@pytest.mark.parametrize(("action", "tag"), [("SET NULL", None), ("SET DEFAULT", 9), ("NO ACTION", 3)])
def test_a_key_change_applies_the_declared_action(action, tag, tmp_path):
    a, b = tagging(tmp_path, action=action)
    a.do("UPDATE tag SET name = 3 WHERE name = 1")
    sync(a, b)
    assert (b.query(TAGGED), b.query("PRAGMA foreign_key_check")) == ([(tag, "one"), (2, "two")], [])


def test_local_rows_follow_unique_values_that_are_swapped(tmp_path):
    schema = """CREATE TABLE project (id INTEGER PRIMARY KEY, slug TEXT NOT NULL COLLATE NOCASE UNIQUE);
    CREATE TABLE visit (slug TEXT UNIQUE REFERENCES project (slug) ON UPDATE CASCADE, place)"""
    a, b = adopted(tmp_path, schema, "INSERT INTO project VALUES (1, 'x'), (2, 'y')", local=["visit"])
    b.do("INSERT INTO visit VALUES ('X', 1), ('y', 2)")
    a.do("UPDATE project SET slug = id; UPDATE project SET slug = iif(id = 1, 'y', 'x')")
    sync(a, b)
    assert b.query("SELECT * FROM visit ORDER BY place") == [("y", 1), ("x", 2)]


def test_a_key_change_runs_the_update_trigger_and_not_the_delete_trigger(tmp_path):
    schema = """CREATE TABLE seen (label, at);
    CREATE TRIGGER gone AFTER DELETE ON tag BEGIN DELETE FROM seen WHERE label = OLD.name; END;
    CREATE TRIGGER moved AFTER UPDATE ON tag BEGIN UPDATE seen SET label = NEW.name WHERE label = OLD.name; END"""
    a, b = tagging(tmp_path, schema=schema)
    b.do("INSERT INTO seen VALUES ('1', 'monday')")
    a.do("UPDATE tag SET name = 3 WHERE name = 1")
    sync(a, b)
    assert b.query("SELECT * FROM seen") == [("3", "monday")]


def test_a_key_change_reaches_the_children_of_a_local_table(tmp_path):
    schema = """CREATE TABLE tag (name TEXT PRIMARY KEY);
    CREATE TABLE pin (tag REFERENCES tag ON UPDATE CASCADE, place, PRIMARY KEY (tag, place));
    CREATE TABLE hit (tag, place, FOREIGN KEY (tag, place) REFERENCES pin ON UPDATE CASCADE)"""
    a, b = adopted(tmp_path, schema, "INSERT INTO tag VALUES ('old')", local=["pin"])
    b.do("INSERT INTO pin VALUES ('old', 1); INSERT INTO hit VALUES ('old', 1)")
    a.do("UPDATE tag SET name = 'new'")
    sync(a, b)
    assert b.query("SELECT * FROM pin, hit") == [("new", 1, "new", 1)]


def test_local_rows_follow_a_parent_that_is_merged_with_an_equal_row(tmp_path):
    schema = "CREATE TABLE tag (id INTEGER PRIMARY KEY, name UNIQUE); CREATE TABLE tagged (tag REFERENCES tag, path)"
    a, b = adopted(tmp_path, schema)
    for device in (a, b):
        device.do("INSERT INTO tag (name) VALUES ('new'); INSERT INTO tagged SELECT id, 'own' FROM tag")
    sync(a, b)
    for device in (a, b):
        assert device.query("SELECT name, path FROM tagged LEFT JOIN tag ON id = tag") == [("new", "own")]


@pytest.mark.parametrize("seen", [True, False], ids=["clash seen", "resolved first"])
def test_local_rows_never_move_to_another_row_that_has_their_parents_id(seen, tmp_path):
    schema = """CREATE TABLE issue (id INTEGER PRIMARY KEY, subject);
    CREATE TABLE remark (issue REFERENCES issue ON DELETE CASCADE, body)"""
    remarks = "SELECT subject, body FROM remark LEFT JOIN issue ON id = issue"
    a, b = adopted(tmp_path, schema)
    a.do("INSERT INTO issue VALUES (7, 'older')")
    b.do("INSERT INTO issue VALUES (7, 'younger'); INSERT INTO remark VALUES (7, 'own')")
    a.settle(), b.settle(), a.receive(b), a.settle()
    if seen:
        sync(a, b)
        assert b.query(remarks) == [(None, "own")]
    a.resolve(a.conflicts()[0], first=True)
    sync(a, b)
    assert b.query(remarks) == [("younger", "own")]


REWRITE = "BEGIN; DELETE FROM tag; INSERT INTO tag VALUES (1, '{}'), (2, NULL); COMMIT"


@keys
@pytest.mark.parametrize("saves", [["red"], ["red", "green"]], ids=["once", "twice"])
def test_local_rows_stay_when_one_transaction_deletes_and_inserts_their_parent(key, saves, tmp_path):
    a, b = tagging(tmp_path, key)
    for colour in saves:
        a.do(REWRITE.format(colour), foreign_keys=False)
        a.settle()
    sync(a, b)
    assert (b.query(TAGGED), b.conflicts()) == ([(1, "one"), (2, "two")], [])
    assert b.query("SELECT colour FROM tag ORDER BY name") == [(saves[-1],), (None,)]


@pytest.mark.parametrize(
    "statements",
    [
        ["DELETE FROM tag WHERE name = 1", "INSERT INTO tag VALUES (1, 'new')"],
        [REWRITE, "DELETE FROM tag WHERE name = 1"],
    ],
    ids=["id used again later", "rewritten first"],
)
def test_a_plain_delete_cascades_to_local_rows(statements, tmp_path):
    a, b = tagging(tmp_path, "INTEGER")
    for each in statements:
        a.do(each)
        a.settle()
    sync(a, b)
    assert (b.query(TAGGED), b.conflicts()) == ([(2, "two")], [])


def test_local_rows_are_kept_if_the_author_does_not_mark_key_changes(tmp_path, monkeypatch):
    table = announce.FileTable
    monkeypatch.setattr(announce, "FileTable", lambda *fields, marks_key_changes, **more: table(*fields, **more))
    monkeypatch.setattr(key_changes, "record", lambda *_, **__: None)
    a, b = tagging(tmp_path)
    a.do("DELETE FROM tag WHERE name = 2")
    sync(a, b)
    a.do("UPDATE tag SET name = 3 WHERE name = 1")
    sync(a, b)
    assert (b.query(TAGGED), "unlinked" in notices(b)) == ([(1, "one")], True)


def test_local_rows_are_kept_if_compaction_has_removed_the_mark(tmp_path):
    a, b = tagging(tmp_path)
    a.do("UPDATE tag SET name = 3 WHERE name = 1")
    a.settle()
    b.receive(a)
    sweep = eviction.compaction(b.bench.engine.context, "main", "tag")
    while sweep.step():
        pass
    sweep.finish()
    b.settle()
    assert (b.query(TAGGED), "unlinked" in notices(b)) == ([(1, "one"), (2, "two")], True)


def test_a_merge_renumbers_local_rows_that_a_delete_trigger_would_remove(tmp_path):
    a, b = devices(tmp_path)
    for device, name in ((a, "a"), (b, "b")):
        device.do(
            "CREATE TABLE book (id INTEGER PRIMARY KEY, title); CREATE TABLE mark (book REFERENCES book, page);"
            "CREATE TRIGGER gone AFTER DELETE ON book BEGIN DELETE FROM mark WHERE book = OLD.id; END;"
            f"INSERT INTO book VALUES (1, '{name}'); INSERT INTO mark VALUES (1, 7)"
        )
    a.adopt()
    b.receive(a)
    b.adopt(existing="merge")
    sync(a, b)
    assert b.query("SELECT title, page FROM mark JOIN book ON id = book") == [("b", 7)]
