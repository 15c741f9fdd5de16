"""Constraints hold on every device, and a conflict can bring back each row that they hide."""

import pytest
from support.working_copies import adopted, agreed, sync, with_profile

from meshnode.engine.apply.local_changes import LocalChange

TAGS = """CREATE TABLE tag (id INTEGER PRIMARY KEY, name TEXT UNIQUE, color);
CREATE TABLE note (id INTEGER PRIMARY KEY, body, tag REFERENCES tag);
CREATE TABLE pin (tag REFERENCES tag ON DELETE CASCADE, place TEXT, PRIMARY KEY (tag, place))"""
NOTES = "SELECT body, name, color FROM note JOIN tag ON tag.id = tag ORDER BY 1"


def add_tagged_note(device, body, color=None):
    with device.app() as db:
        tag = db.execute("INSERT INTO tag (name, color) VALUES ('work', ?)", (color,)).lastrowid
        db.execute("INSERT INTO note (body, tag) VALUES (?, ?)", (body, tag))
        db.execute("INSERT INTO pin VALUES (?, 'top'), (?, ?)", (tag, tag, body))


def kinds(device):
    return sorted(each.detail.kind for each in device.conflicts())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("index", "second", "clashes"),
    [
        ("(a)", "'x', 2", True),
        ("(a)", "'X', 2", False),
        ("(a COLLATE NOCASE DESC)", "'X', 2", True),
        ("(a COLLATE RTRIM)", "'x  ', 2", True),
        ("(b)", "'y', 1.0", True),
        ("(a, b)", "'x', 2", False),
        ("(a) WHERE b < 5", "'x', 2", True),
        ("(a) WHERE b < 5", "'x', 7", False),
        ("(upper(a) || ')', b % 2)", "'X', 3", True),
        ("(folded)", "'X', 2", True),
    ],
)
def test_the_earlier_claim_to_a_unique_value_is_shown(index, second, clashes, tmp_path):
    schema = f"CREATE TABLE t (id TEXT PRIMARY KEY, a, b, folded AS (lower(a))); CREATE UNIQUE INDEX i ON t {index}"
    a, b = adopted(tmp_path, schema)
    b.do("INSERT INTO t VALUES ('first', 'x', 1)")
    a.do(f"INSERT INTO t VALUES ('second', {second})")
    assert agreed([a, b], "SELECT id FROM t ORDER BY 1") == [("first",), ("second",)][: 2 - clashes]
    assert kinds(a) == kinds(b) == ["unique"] * clashes


@pytest.mark.slow
def test_a_row_that_lost_its_unique_value_comes_back_with_its_children(tmp_path):
    a, b = adopted(tmp_path, TAGS)
    add_tagged_note(a, "A", "red")
    add_tagged_note(b, "B", "blue")
    assert agreed([a, b], NOTES) == [("A", "work", "red")]
    assert kinds(b) == ["orphan", "orphan", "orphan", "unique"]
    b.resolve(next(each for each in b.conflicts() if each.detail.kind == "unique"), first=True)
    assert agreed([a, b], NOTES) == [("B", "work", "blue")]
    assert "unique" not in kinds(b)
    a.do("UPDATE tag SET name = 'job'")
    assert agreed([a, b], NOTES) == [("A", "work", "red"), ("B", "job", "blue")]
    assert kinds(a) == kinds(b) == []


def test_a_row_does_not_displace_its_own_parent(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, up REFERENCES t)"
    a, b = adopted(tmp_path, schema, "INSERT INTO t VALUES ('parent', 'old', NULL)")
    a.do("INSERT INTO t VALUES ('child', 'x', 'parent')")
    b.do("UPDATE t SET name = 'x'")
    assert agreed([a, b], "SELECT id FROM t") == [("parent",)]


def test_equal_rows_act_as_one(tmp_path):
    a, b = adopted(tmp_path, TAGS)
    add_tagged_note(a, "A")
    add_tagged_note(b, "B")
    assert agreed([a, b], "SELECT place FROM pin JOIN tag ON id = tag ORDER BY 1") == [("A",), ("B",), ("top",)]
    assert kinds(a) == kinds(b) == []
    b.do("UPDATE tag SET name = 'job', color = 'red'")
    assert agreed([a, b], NOTES) == [("A", "job", "red"), ("B", "job", "red")]
    a.do("DELETE FROM note; DELETE FROM tag")
    assert agreed([a, b], "SELECT id FROM tag UNION ALL SELECT tag FROM pin") == []
    assert kinds(a) == kinds(b) == []


def test_two_rows_can_swap_unique_values(tmp_path):
    a, b = adopted(
        tmp_path,
        "CREATE TABLE t (id TEXT PRIMARY KEY, a UNIQUE ON CONFLICT REPLACE)",
        "INSERT INTO t VALUES ('x', 1), ('y', 2)",
    )
    a.do("UPDATE t SET a = a + 10; UPDATE t SET a = 13 - a")
    assert agreed([a, b], "SELECT * FROM t ORDER BY 1") == [("x", 2), ("y", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
@pytest.mark.parametrize(
    ("action", "parents", "children"),
    [("ON DELETE CASCADE", [], []), ("ON DELETE SET NULL", [], [(None,)]), ("", [("kept",)], [(1,)])],
)
def test_a_parent_deleted_while_a_child_is_added(key, action, parents, children, tmp_path):
    schema = f"""CREATE TABLE p (id {key} PRIMARY KEY, name);
    CREATE TABLE c (id INTEGER PRIMARY KEY, p {key} REFERENCES p {action})"""
    members = a, b, _ = adopted(tmp_path, schema, "INSERT INTO p VALUES (1, 'kept')", count=3)
    a.do("DELETE FROM p")
    b.do("INSERT INTO c (p) VALUES (1)")
    assert agreed(members, "SELECT name FROM p") == parents
    assert agreed(members, "SELECT CAST(p AS INT) FROM c") == children
    assert [each.kind for each in b.listed()] == (["delete"] if parents else [] if children else ["orphan"])
    if not children:
        a.resolve(a.conflicts()[0], first=True)
        assert agreed(members, "SELECT name FROM c JOIN p ON p.id = p") == [("kept",)]


def test_a_parent_is_not_restored_while_the_delete_of_its_child_may_be_on_the_way(tmp_path):
    a, b = adopted(tmp_path, TAGS)
    add_tagged_note(b, "B")
    sync(a, b)
    for table in ("pin", "note", "tag"):
        a.do(f"DELETE FROM {table}")
        a.settle()
    b.bench.deliver([a.own_log()[-1][1]], peer=3, author_stream=False)
    b.settle()
    assert b.query("PRAGMA foreign_key_check") == []
    assert agreed([a, b], "SELECT * FROM tag") == []
    assert kinds(b) == []


def test_orphans_that_the_application_leaves_stay(tmp_path):
    a, b = adopted(tmp_path, TAGS)
    add_tagged_note(b, "B")
    sync(a, b)
    a.do("DELETE FROM tag; INSERT INTO note VALUES (9, 'never had one', 5)", foreign_keys=False)
    assert agreed([a, b], "SELECT body FROM note ORDER BY 1") == [("B",), ("never had one",)]
    assert agreed([a, b], "SELECT count(*) FROM pin UNION ALL SELECT count(*) FROM tag") == [(2,), (0,)]


def test_rows_that_refer_to_each_other_arrive(tmp_path):
    later = "DEFERRABLE INITIALLY DEFERRED"
    a, b = adopted(
        tmp_path,
        f"CREATE TABLE shop (id INTEGER PRIMARY KEY, boss NOT NULL REFERENCES staff {later});"
        f"CREATE TABLE staff (id INTEGER PRIMARY KEY, shop NOT NULL REFERENCES shop {later},"
        " mentor REFERENCES staff ON DELETE SET NULL)",
    )
    a.do("BEGIN; INSERT INTO shop VALUES (1, 2); INSERT INTO staff VALUES (2, 1, 2); COMMIT")
    assert agreed([a, b], "SELECT * FROM shop, staff") == [(1, 2, 2, 1, 2)]


def test_a_row_edited_and_deleted_is_hidden_until_it_is_brought_back_whole(tmp_path):
    a, b = adopted(
        tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, title, body, done)", "INSERT INTO t VALUES ('x', 'T', NULL, 0)"
    )
    a.do("DELETE FROM t")
    b.do("UPDATE t SET done = 1")
    assert agreed([a, b], "SELECT * FROM t") == []
    a.resolve(*a.conflicts(), first=True)
    assert agreed([a, b], "SELECT * FROM t") == [("x", "T", None, 1)]
    assert kinds(a) == kinds(b) == []


def test_an_incomplete_row_is_listed_as_it_would_come_back(tmp_path):
    a, b = adopted(
        tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, title, done)", "INSERT INTO t VALUES ('x', 'old', 0)"
    )
    a.do("UPDATE t SET title = 'new'")
    a.settle()
    a.do("DELETE FROM t")
    b.do("UPDATE t SET done = 1")
    sync(a, b)
    (conflict,) = b.conflicts()
    b.resolve(conflict, first=True)
    assert agreed([a, b], "SELECT * FROM t") == [tuple(conflict.detail.first.value.values())] == [("x", "new", 1)]


def test_a_key_that_another_device_deleted_can_be_used_again(tmp_path):
    a, b = adopted(
        tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, title, body)", "INSERT INTO t VALUES ('x', 'T', 'B')"
    )
    a.do("DELETE FROM t")
    sync(a, b)
    b.do("INSERT INTO t VALUES ('x', 'new', NULL)")
    assert agreed([a, b], "SELECT * FROM t") == [("x", "new", None)]


def test_edits_that_break_a_check_together_leave_a_valid_row_and_a_conflict(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, lo, hi, note, CHECK (lo <= hi))"
    members = a, b, _ = adopted(tmp_path, schema, "INSERT INTO t VALUES ('x', 1, 10, '')", count=3)
    a.do("UPDATE t SET lo = 8, note = 'unrelated'")
    b.do("UPDATE t SET hi = 3")
    assert agreed(members, "SELECT * FROM t") == [("x", 1, 3, "unrelated")]
    assert b.choices() == [("lo", 1), ("lo", 8)]


def test_a_broken_check_is_repaired_if_one_edit_has_replaced_a_default_that_was_never_signed(tmp_path):
    members = a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, hi)", "INSERT INTO t VALUES ('x', 10)")
    for device in members:
        device.do("ALTER TABLE t ADD lo DEFAULT 1 CHECK (lo <= hi)")
    sync(a, b)
    a.do("UPDATE t SET lo = 8")
    b.do("UPDATE t SET hi = 3")
    assert agreed(members, "SELECT lo, hi FROM t") == [(1, 3)]
    assert b.choices() == [("lo", 1), ("lo", 8)]


def test_a_broken_check_is_repaired_even_if_a_rival_hides_the_row_on_the_repairing_device(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, lo, hi, CHECK (lo <= hi))"
    members = a, b, c = adopted(tmp_path, schema, "INSERT INTO t VALUES ('x', 'first', 1, 10)", count=3)
    c.do("INSERT INTO t VALUES ('y', 'taken', 0, 0)")
    a.do("UPDATE t SET lo = 8")
    b.do("UPDATE t SET name = 'taken', hi = 3")
    sync(b, c)
    sync(*members)
    c.do("DELETE FROM t WHERE id = 'y'")
    assert agreed(members, "SELECT * FROM t") == [("x", "taken", 1, 3)]


def test_a_new_row_that_is_invalid_is_hidden_until_it_is_corrected(tmp_path):
    (device,) = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, n INT NOT NULL) STRICT", count=1)
    for columns, rows in (({}, []), ({"n": "many"}, []), ({"n": 1}, [("x", 1)])):
        device.bench.engine.write([LocalChange("main", "t", {"id": "x"}, columns)])
        device.settle()
        assert (device.query("SELECT * FROM t"), kinds(device)) == (rows, [] if rows else ["invalid"])


def test_a_row_that_only_the_file_rejects_does_not_stop_the_others(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a UNIQUE)")
    b.do("INSERT INTO t VALUES (NULL, 'taken')")  # without a key it stays local
    a.do("INSERT INTO t VALUES ('x', 'taken'), ('y', 'free')")
    sync(a, b)
    assert (b.query("SELECT id FROM t"), kinds(b)) == ([(None,), ("y",)], ["invalid"])
    b.do("DELETE FROM t WHERE id IS NULL")
    b.resolve(*b.conflicts(), first=True)
    assert agreed([a, b], "SELECT id FROM t ORDER BY 1") == [("x",), ("y",)]


def test_an_orphans_conflict_names_the_last_delete_of_a_partly_deleted_parent(tmp_path):
    a, b, c = three = adopted(tmp_path, TAGS, "INSERT INTO tag VALUES (1, 'work', 'red')", count=3)
    b.do("DELETE FROM tag"), b.settle()
    c.do("UPDATE tag SET color = 'blue'; INSERT INTO pin VALUES (1, 'top')"), sync(b, c)
    a.do("DELETE FROM tag"), sync(*three)
    causes = [each.detail.second for device in three for each in device.conflicts() if each.detail.kind == "orphan"]
    assert causes == [causes[0]] * 3


def test_choosing_a_delete_over_one_edit_keeps_another_devices_later_edit_listed(tmp_path):
    schema, rows = "CREATE TABLE t (id TEXT PRIMARY KEY, x, y)", "INSERT INTO t VALUES ('k', 1, 2)"
    a, b, c = everyone = with_profile(tmp_path, schema, None, rows, count=3)
    b.do("UPDATE t SET x = 3")
    a.do("DELETE FROM t")
    c.do("UPDATE t SET y = 4")
    sync(*everyone)
    a.resolve(*(each for each in a.open_deletes() if "x" in each.cells), first=True)
    assert agreed(everyone, "SELECT * FROM t") == []
    for device in everyone:
        assert [list(each.cells) for each in device.open_deletes()] == [["y"]]


def test_a_parent_that_is_restored_from_two_edits_which_break_a_check_is_made_valid(tmp_path):
    schema = """CREATE TABLE p (id TEXT PRIMARY KEY, lo, hi, CHECK (lo <= hi));
        CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES p)"""
    a, b, c = everyone = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 0, 9)", count=3)
    a.do("UPDATE p SET lo = 7; INSERT INTO c VALUES ('c', 'k')")
    b.do("UPDATE p SET hi = 3")
    b.settle()
    b.do("DELETE FROM p")
    sync(a, b)
    c.receive(a)
    c.receive(b)
    assert agreed(everyone, "SELECT * FROM p") == [("k", 7, 9)]


def test_an_incomplete_row_does_not_list_a_value_that_missing_content_has_replaced(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, title, body)"
    a, b = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('k', 'draft', 'replaced')")
    for device, sql in ((b, "UPDATE t SET body = zeroblob(2e6)"), (b, "DELETE FROM t"), (a, "UPDATE t SET title = 1")):
        device.do(sql)
        device.settle()
    sync(a, b)  # which carries no content
    assert [each.detail.first.value for each in a.conflicts()] == [{"id": "k", "title": 1}]
