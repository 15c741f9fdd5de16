"""Saving by reinserting, changing a key, counting ids and moving rows all work while another device writes."""

import pytest
from support.working_copies import adopted, agreed, devices, listed, open_conflicts, sync, with_profile

from meshnode.app_files.adoption.row_identity import id_clashes
from meshnode.engine.apply.changesets import GIVE_UP_MS
from meshnode.errors import UsageError
from meshnode.mesh.retention import eviction

pytestmark = pytest.mark.slow


def kinds(*members):
    return sorted(each.detail.kind for device in members for each in device.conflicts())


def save(device, rows, table="t"):
    device.do(f"BEGIN; DELETE FROM {table}; INSERT INTO {table} VALUES {rows}; COMMIT", foreign_keys=False)


# --- Deleting rows and inserting them again

LISTS = """CREATE TABLE t (id {0} PRIMARY KEY, title, note, done);
CREATE TABLE c (id INTEGER PRIMARY KEY, t {0} NOT NULL REFERENCES t)"""
ITEMS = "(1, 'milk', '', 0), (2, 'eggs', '', 0)"


@pytest.mark.parametrize(
    "rows",
    ["(1, 'eggs', '', 0)", "(1, 'bread', '', 0), (2, 'eggs', '', 0)", "(1, 'eggs', '', 0), (2, 'milk', '', 0)"],
    ids=["shifted", "unrelated", "swapped"],
)
def test_an_edit_does_not_land_on_the_row_that_has_taken_the_id(rows, tmp_path):
    members = a, b = adopted(tmp_path, LISTS.format("INTEGER"), f"INSERT INTO t VALUES {ITEMS}")
    save(a, rows)
    saved = a.query("SELECT * FROM t")
    b.do("UPDATE t SET note = 'about milk' WHERE id = 1")
    assert agreed(members, "SELECT * FROM t") == saved
    assert [each.detail.first.value["note"] for each in a.conflicts()] == ["about milk"]


def test_a_row_that_moves_to_another_id_is_not_the_one_that_takes_its_place(tmp_path):
    a, b = adopted(tmp_path, LISTS.format("INTEGER"), f"INSERT INTO t VALUES {ITEMS}")
    a.do("BEGIN; UPDATE t SET id = 7 WHERE id = 1; INSERT INTO t VALUES (1, 'milk', 'again', 0); COMMIT")
    b.do("INSERT INTO c (t) VALUES (1)")
    assert agreed([a, b], "SELECT t FROM c") == [(7,)]


# --- Changing a key

PARENTS = {
    "text": ("p (k TEXT PRIMARY KEY, name)", "p"),
    "integer": ("p (k INTEGER PRIMARY KEY, name)", "p"),
    "unique": ("p (k NOT NULL UNIQUE, name, id TEXT PRIMARY KEY DEFAULT 'p')", "p (k)"),
}


@pytest.mark.parametrize("on_delete", ["CASCADE", "SET NULL", "NO ACTION"])
@pytest.mark.parametrize("parent", list(PARENTS))
def test_a_new_child_follows_its_parent_to_a_new_key(parent, on_delete, tmp_path):
    definition, target = PARENTS[parent]
    schema = f"""CREATE TABLE {definition};
    CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES {target} ON UPDATE CASCADE ON DELETE {on_delete})"""
    rows = "INSERT INTO p (k, name) VALUES (1, 'work'); INSERT INTO c SELECT 'old', k FROM p"
    members = a, b, _ = adopted(tmp_path, schema, rows, count=3)
    a.do("UPDATE p SET k = 2")
    b.do("INSERT INTO c SELECT 'new', k FROM p")
    assert agreed(members, "SELECT CAST(k AS INT) FROM p") == [(2,)]
    assert agreed(members, "SELECT c.id, name FROM c JOIN p ON k = p ORDER BY 1") == [("new", "work"), ("old", "work")]
    assert kinds(*members) == []


PINS = """CREATE TABLE tag (name TEXT PRIMARY KEY);
CREATE TABLE pin (tag REFERENCES tag ON UPDATE CASCADE ON DELETE CASCADE, place TEXT, size, PRIMARY KEY (tag, place));
CREATE TABLE mark (id TEXT PRIMARY KEY, tag, place, FOREIGN KEY (tag, place) REFERENCES pin ON UPDATE CASCADE)"""


def test_a_child_whose_own_key_changes_takes_its_children_along(tmp_path):
    members = a, b = adopted(tmp_path, PINS, "INSERT INTO tag VALUES ('wrok')")
    a.do("UPDATE tag SET name = 'work'")
    b.do("INSERT INTO pin VALUES ('wrok', 'top', 1); INSERT INTO mark VALUES ('m', 'wrok', 'top')")
    assert agreed(members, "SELECT * FROM pin, mark") == [("work", "top", 1, "m", "work", "top")]
    assert kinds(*members) == []


def test_a_child_that_follows_does_not_overwrite_another(tmp_path):
    members = a, b = adopted(tmp_path, PINS, "INSERT INTO tag VALUES ('wrok')")
    a.do("UPDATE tag SET name = 'work'; INSERT INTO pin VALUES ('work', 'top', 1)")
    b.do("INSERT INTO pin VALUES ('wrok', 'top', 2), ('wrok', 'side', 3)")
    assert agreed(members, "SELECT * FROM pin ORDER BY size") == [("work", "top", 1), ("work", "side", 3)]
    assert [each.detail.first.value["size"] for each in a.conflicts()] == [2]
    a.resolve(*a.conflicts(), first=True)
    assert agreed(members, "SELECT size FROM pin ORDER BY size") == [(1,), (2,), (3,)]


def test_another_device_can_lead_an_orphan_to_the_new_key(tmp_path):
    a, b = adopted(tmp_path, PINS, "INSERT INTO tag VALUES ('wrok')")
    a.do("UPDATE tag SET name = 'work'")
    b.do("INSERT INTO pin VALUES ('wrok', 'top', 1)")
    b.settle()
    a.receive(b)
    a.settle()
    a.resolve(*a.conflicts(), first=True)
    assert a.query("SELECT name, place FROM tag JOIN pin ON tag = name") == [("work", "top")]
    assert agreed([a, b], "SELECT * FROM tag, pin") == [("work", "work", "top", 1)]


# --- Counting ids

TICKETS = """CREATE TABLE t (id INTEGER PRIMARY KEY, title, up REFERENCES t);
CREATE TABLE c (id INTEGER PRIMARY KEY, body, t NOT NULL REFERENCES t)"""


def count_on(device, name):
    device.do(f"INSERT INTO t VALUES (2, '{name}2', 1), (3, '{name}3', 2)")
    device.do(f"INSERT INTO c VALUES (1, '{name}', 3), (2, '{name}', 2)")


def test_rows_that_were_given_the_same_next_ids_are_all_shown(tmp_path):
    members = adopted(tmp_path, TICKETS, "INSERT INTO t VALUES (1, 'root', NULL)", count=3)
    for device, name in zip(members, "abc", strict=True):
        count_on(device, name)
    found = agreed(
        members, "SELECT body, t.title, up.title FROM c JOIN t ON t.id = t JOIN t up ON up.id = t.up ORDER BY 2"
    )
    assert found == [each for n in "abc" for each in ((n, f"{n}2", "root"), (n, f"{n}3", f"{n}2"))]
    assert agreed(members, "SELECT title FROM t WHERE id <= 3") == [("root",), ("a2",), ("a3",)]
    assert kinds(*members) == []
    assert ("renumbered",) in members[1].bench.sql("SELECT kind FROM meshnode_notices")


@pytest.mark.parametrize(("check", "row_id"), [("", 9780141), ("CHECK (id < 3)", 2)], ids=["alone", "checked"])
def test_an_id_that_may_mean_something_is_not_changed(check, row_id, tmp_path):
    members = a, b = adopted(
        tmp_path, f"CREATE TABLE t (id INTEGER PRIMARY KEY {check}, v)", "INSERT INTO t VALUES (1, '')"
    )
    a.do(f"INSERT INTO t VALUES ({row_id}, 'a')")
    b.do(f"INSERT INTO t VALUES ({row_id}, 'b')")
    assert agreed(members, "SELECT v FROM t WHERE id > 1") == [("a",)]
    assert kinds(a) == kinds(b) == ["id"]


@pytest.mark.parametrize("writer", [0, 1])
def test_an_id_is_changed_once_a_later_row_shows_that_it_was_counted(writer, tmp_path):
    members = a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    a.do("INSERT INTO t VALUES (1, 'a')")
    b.do("INSERT INTO t VALUES (1, 'b')")
    assert agreed(members, "SELECT v FROM t") == [("a",)]
    members[writer].do("INSERT INTO t VALUES (2, 'next')")
    assert agreed(members, "SELECT v FROM t ORDER BY id") == [("a",), ("next",), ("b",)]
    assert kinds(*members) == []


def test_a_write_does_not_read_the_keys_of_unrelated_id_clashes(tmp_path, monkeypatch):
    members = a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    a.do("INSERT INTO t VALUES (10, 'a')")
    b.do("INSERT INTO t VALUES (10, 'b')")
    sync(*members)
    decoded, key_of = [], id_clashes.key_of
    monkeypatch.setattr(id_clashes, "key_of", lambda key: decoded.append(key) or key_of(key))
    a.do("INSERT INTO t VALUES (20, 'far')")
    sync(*members)
    assert {key_of(key)["id"] for key in decoded} == {20}


@pytest.mark.parametrize(
    "insert",
    [
        "INSERT INTO t VALUES (2, 'fetched twice', '{0}')",
        "INSERT INTO t VALUES (2, '{0}', ''); INSERT INTO part VALUES (2, '{0}')",
    ],
    ids=["alike", "shared"],
)
def test_a_counted_id_that_something_else_may_depend_on_is_not_changed(insert, tmp_path):
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, title, seen); CREATE TABLE part (id INTEGER PRIMARY KEY, body)"
    members = a, b = adopted(tmp_path, schema, "INSERT INTO t VALUES (1, '', '')")
    a.do(insert.format("a"))
    b.do(insert.format("b"))
    assert agreed(members, "SELECT id FROM t") == [(1,), (2,)]
    assert set(kinds(b)) == {"id"}


@pytest.mark.parametrize("write", ["UPDATE t SET title = 'b again' WHERE id = 2", "DELETE FROM t WHERE id = 2"])
def test_a_write_to_the_former_id_does_not_silently_replace_the_other_row(write, tmp_path):
    members = a, b = adopted(tmp_path, TICKETS, "INSERT INTO t VALUES (1, 'root', NULL)")
    a.do("INSERT INTO t VALUES (2, 'from a', 1)")
    b.do("INSERT INTO t VALUES (2, 'from b', 1)")
    sync(*members)
    b.do(write), sync(*members)
    b.resolve(*b.listed(), first=False)
    assert agreed(members, "SELECT title, up FROM t WHERE id > 1") == [("from a", 1), ("from b", 1)]


def test_a_row_keeps_its_id_until_a_column_that_may_refer_to_it_is_explained(tmp_path):
    schema = "CREATE TABLE ticket (id INTEGER PRIMARY KEY, title); CREATE TABLE c (id TEXT PRIMARY KEY, ticket_id)"
    members = a, b = adopted(tmp_path, schema, "INSERT INTO ticket VALUES (1, '')")
    a.do("INSERT INTO ticket VALUES (2, 'a')")
    b.do("INSERT INTO ticket VALUES (2, 'b'); INSERT INTO c VALUES ('on b', 2)")
    sync(*members, strict=False)
    assert "c.ticket_id" in b.settle(strict=False)
    assert b.query("SELECT title FROM c JOIN ticket ON ticket.id = ticket_id") == [("b",)]
    b.adopt(references={"c.ticket_id": "ticket"})
    sync(*members, strict=False)
    assert agreed(members, "SELECT title FROM c JOIN ticket ON ticket.id = ticket_id") == [("b",)]
    assert agreed(members, "SELECT count(*) FROM ticket") == [(3,)]


# --- Moving rows

FOLDERS = "CREATE TABLE f (id TEXT PRIMARY KEY, up REFERENCES f ON DELETE CASCADE)"
TREE = "INSERT INTO f VALUES ('top', NULL), ('x', 'top'), ('y', NULL), ('z', 'y')"
PLACES = "SELECT id, up FROM f WHERE id IN ('x', 'y') ORDER BY 1"


def ring(folder):
    members = a, b, _ = adopted(folder, FOLDERS, TREE, count=3)
    a.do("UPDATE f SET up = 'z' WHERE id = 'x'")
    b.do("UPDATE f SET up = 'x' WHERE id = 'y'")
    assert agreed(members, PLACES) == [("x", "z"), ("y", "x")]
    return members


@pytest.mark.parametrize(("first", "places"), [(True, [("x", "top"), ("y", "x")]), (False, [("x", "z"), ("y", None)])])
def test_moves_that_make_a_cycle_are_a_conflict(first, places, tmp_path):
    members = ring(tmp_path)
    assert len({each.id for device in members for each in device.conflicts()}) == 1
    assert [kinds(each) for each in members] == [["cycle"]] * 3
    members[2].resolve(*members[2].conflicts(), first=first)
    assert agreed(members, PLACES) == places
    assert kinds(*members) == []


@pytest.mark.parametrize("opposite", [False, True])
def test_two_decisions_about_a_cycle_conflict_only_if_they_differ(opposite, tmp_path):
    members = a, b = with_profile(tmp_path, FOLDERS, None, TREE)
    a.do("UPDATE f SET up = 'z' WHERE id = 'x'")
    b.do("UPDATE f SET up = 'x' WHERE id = 'y'")
    sync(*members)
    a.resolve(*a.conflicts(), first=not opposite)
    b.time.now_ms += 1_000
    b.resolve(*b.conflicts(), first=True)
    assert agreed(members, PLACES) == [("x", "top"), ("y", "x")]
    assert [len(open_conflicts(each)) for each in members] == ([2, 2] if opposite else [0, 0])


def test_the_conflict_ends_when_the_application_breaks_the_cycle(tmp_path):
    members = ring(tmp_path)
    members[0].do("UPDATE f SET up = 'top' WHERE id = 'z'")
    sync(*members)
    assert kinds(*members) == []


def test_undoing_invents_no_parent_for_a_row_that_was_inserted_into_the_cycle(tmp_path):
    members = a, b, c = adopted(tmp_path, FOLDERS, TREE, count=3)
    a.do("UPDATE f SET up = 'y' WHERE id = 'x'")
    c.do("INSERT INTO f VALUES ('new', 'x')")
    sync(b, c)
    b.do("UPDATE f SET up = 'new' WHERE id = 'y'")
    sync(*members)
    with pytest.raises(UsageError, match="move it in your application"):
        a.resolve(*a.conflicts(), first=True)
    a.resolve(*a.conflicts(), first=False)
    assert (agreed(members, PLACES), kinds(*members)) == ([("x", "y"), ("y", None)], [])


def compact(device):
    sweep = eviction.compaction(device.bench.engine.context, "main", "f")
    while sweep.step():
        pass
    sweep.finish()


@pytest.mark.parametrize("title", ["", ", title DEFAULT 'new'"], ids=["no parent is left", "an older parent is left"])
def test_undoing_a_move_waits_for_its_compacted_history(title, tmp_path):
    schema = f"CREATE TABLE f (id TEXT PRIMARY KEY, up REFERENCES f{title})"
    members = a, b = adopted(tmp_path, schema, TREE.replace("INTO f", "INTO f (id, up)") + ", ('last', NULL)")
    a.do("UPDATE f SET up = 'last' WHERE id = 'x'")
    sync(a, b)
    a.do("UPDATE f SET up = 'z' WHERE id = 'x'")
    a.settle()
    history = [event for _, event in a.own_log()]
    compact(a)
    b.do("UPDATE f SET up = 'x' WHERE id = 'y'")
    sync(a, b)
    with pytest.raises(UsageError, match="meshnode rehydrate f"):
        a.resolve(*a.conflicts(), first=True)
    a.bench.deliver(history, peer=b.number)
    a.time.now_ms += GIVE_UP_MS + 1  # no peer says here that the fetched changesets are complete
    a.resolve(*a.conflicts(), first=True)
    assert (agreed(members, PLACES), kinds(*members)) == ([("x", "last"), ("y", "x")], [])


def test_undoing_a_move_uses_the_last_parent_outside_the_cycle_even_after_compaction(tmp_path):
    members = a, b = adopted(tmp_path, FOLDERS, f"{TREE}, ('last', NULL)")
    for parent in ("last", "y", "z"):
        a.do(f"UPDATE f SET up = '{parent}' WHERE id = 'x'")
        a.settle()
    b.do("UPDATE f SET up = 'x' WHERE id = 'y'")
    sync(a, b)
    compact(b)
    b.resolve(*b.conflicts(), first=True)
    assert (agreed(members, PLACES), kinds(*members)) == ([("x", "last"), ("y", "x")], [])


def test_a_cycle_that_an_application_makes_and_keeps_is_no_conflict(tmp_path):
    members = a, b = adopted(tmp_path, FOLDERS, TREE)
    a.do("UPDATE f SET up = 'z' WHERE id = 'y'")
    sync(*members)
    b.do("UPDATE f SET up = 'y' WHERE id = 'x'; UPDATE f SET up = 'x' WHERE id = 'z'")
    assert agreed(members, PLACES) == [("x", "y"), ("y", "z")]
    assert kinds(*members) == []


@pytest.mark.parametrize("concurrent", [True, False])
def test_a_late_or_released_file_lists_a_cycle_only_if_no_application_made_it(concurrent, tmp_path):
    members = a, b, late = devices(tmp_path, 3)
    for device in members:
        device.do(f"{FOLDERS}; {TREE if device is a else ''}")
        device.adopt()
    sync(a, b)
    a.do("UPDATE f SET up = 'z' WHERE id = 'x'")
    if not concurrent:
        sync(a, b)
    b.do("UPDATE f SET up = 'x' WHERE id = 'y'")
    assert len(listed([a, b])) == concurrent
    b.release()
    b.adopt()
    assert bool(listed(members)) == concurrent  # a conflict would undo a cycle that the application made
    if concurrent:
        late.resolve(late.conflicts()[0], first=True)
        assert agreed(members, PLACES) == [("x", "top"), ("y", "x")]


def test_a_cycle_is_listed_when_a_new_row_takes_over_the_name_that_closes_it(tmp_path):
    schema = "CREATE TABLE f (id TEXT PRIMARY KEY, name UNIQUE, up REFERENCES f (name))"
    rows = "INSERT INTO f VALUES ('1', 'x', NULL), ('2', 'y', 'x'), ('3', 'z', NULL), ('4', 'w', 'z')"
    a, b, c = members = with_profile(tmp_path, schema, None, rows, count=3)
    a.do("UPDATE f SET up = 'y' WHERE name = 'z'")
    sync(a, c)
    b.do("REPLACE INTO f VALUES ('5', 'x', 'w')", foreign_keys=False)
    sync(*members)
    assert [kinds(each) for each in members] == [["cycle"]] * 3


def test_a_listed_value_is_written_to_the_key_that_its_row_has_got_since(tmp_path):
    members = a, b = adopted(tmp_path, TICKETS, "INSERT INTO t VALUES (1, 'root', NULL)")
    a.do("INSERT INTO t VALUES (2, 'from a', 1)")
    b.do("INSERT INTO t VALUES (2, 'from b', 1)")
    sync(*members)
    b.do("UPDATE t SET title = 'b again' WHERE id = 2"), sync(*members)
    a.do("UPDATE t SET id = -2 WHERE id = 2"), sync(*members)
    b.choose("from a")
    assert agreed(members, "SELECT id, title FROM t WHERE title <> 'from b' ORDER BY id") == [
        (-2, "from a"),
        (1, "root"),
    ]
