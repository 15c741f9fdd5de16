"""Changes that arrive while a restored node or a reader may not write are repaired once it may."""

from contextlib import contextmanager

import pytest
from msgspec.structs import replace
from support.working_copies import agreed, set_role, sync, with_profile


@contextmanager
def paused(device):
    context, is_paused = device.bench.engine.context, True
    context.env = replace(context.env, writes_paused=lambda: is_paused)
    yield
    is_paused = False


@contextmanager
def as_reader(device):
    set_role(device, "reader")
    yield
    set_role(device, "member", ahead_ms=5000)  # the authority's clock is ahead
    device.restart()


for_each_cause = pytest.mark.parametrize("unable_to_write", [paused, as_reader])


@for_each_cause
def test_a_delete_is_listed_if_its_row_was_renumbered_during_the_pause(tmp_path, unable_to_write):
    schema, dense = "CREATE TABLE run (id INTEGER PRIMARY KEY, name TEXT)", 'tables.run.ids = "dense"'
    three = a, b, c = with_profile(tmp_path, schema, dense, "INSERT INTO run (name) VALUES ('first')", count=3)
    a.do("INSERT INTO run (name) VALUES ('a')"), b.do("INSERT INTO run (name) VALUES ('b')"), sync(b, c), sync(a, b)
    c.do("DELETE FROM run WHERE id = 2"), c.settle()
    with unable_to_write(c):
        sync(*three, strict=False)
    assert agreed(three, "SELECT name FROM run ORDER BY id") == [("first",), ("a",), ("b",)]
    assert c.choices() == [(None, None), (None, {"id": 3, "name": "b"})]


@for_each_cause
def test_edit_beats_an_inserted_default_after_a_pause(tmp_path, unable_to_write):
    profile = '[tables.t]\ndefaults = { seen = 0 }\nmerge = { seen = "latest" }'
    two = a, b = with_profile(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, seen)", profile)
    a.do("INSERT INTO t VALUES ('x', 0)"), a.settle(), a.do("UPDATE t SET seen = 1"), a.settle()
    b.do("INSERT INTO t VALUES ('x', 0)")
    with unable_to_write(a):
        sync(*two, strict=False)
    assert agreed(two, "SELECT seen FROM t") == [(1,)]


@pytest.mark.parametrize(("target", "unable_to_write"), [("id", paused), ("code", paused), ("id", as_reader)])
def test_set_null_child_follows_its_parent_after_a_pause(tmp_path, target, unable_to_write):
    schema = f"""CREATE TABLE p (id TEXT PRIMARY KEY, code TEXT UNIQUE, name);
        CREATE TABLE c (id TEXT PRIMARY KEY, p TEXT REFERENCES p ({target}) ON DELETE SET NULL ON UPDATE CASCADE)"""
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 'k', 'n')")
    a.do(f"UPDATE p SET {target} = 'new'"), b.do("INSERT INTO c VALUES ('c', 'k')"), b.settle()
    with unable_to_write(b):
        sync(*two, strict=False)
    assert agreed(two, "SELECT p FROM c") == [("new",)]


@for_each_cause
def test_a_deleted_parent_is_restored_after_a_pause(tmp_path, unable_to_write):
    schema = "CREATE TABLE p (id TEXT PRIMARY KEY, name); CREATE TABLE c (id TEXT PRIMARY KEY, p TEXT REFERENCES p)"
    two = a, b = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 'n')")
    a.do("DELETE FROM p"), b.do("INSERT INTO c VALUES ('c', 'k')"), b.settle()
    with unable_to_write(b):
        sync(*two, strict=False)
    assert agreed(two, "SELECT name FROM c JOIN p ON c.p = p.id") == [("n",)]


@for_each_cause
@pytest.mark.parametrize("write", ["UPDATE item SET price = 6", "INSERT INTO item VALUES ('mug', 2, 1)"])
def test_a_child_keeps_its_parent_that_was_renumbered_during_the_pause(tmp_path, unable_to_write, write):
    schema = """CREATE TABLE shelf (id INTEGER PRIMARY KEY, name);
    CREATE TABLE item (id TEXT PRIMARY KEY, price, shelf REFERENCES shelf)"""
    shelves = "SELECT item.id, price, name FROM item JOIN shelf ON shelf.id = shelf ORDER BY 1"
    three = a, b, c = with_profile(tmp_path, schema, None, count=3)
    a.do("INSERT INTO shelf VALUES (1, 'cellar'), (2, 'shed')"), a.settle()
    b.time.now_ms += 60_000
    b.do("INSERT INTO shelf VALUES (1, 'attic'), (2, 'hall'); INSERT INTO item VALUES ('lamp', 5, 1)")
    sync(b, c)
    with unable_to_write(c):
        c.do(write)
        meant = c.query(shelves)
        sync(*three, strict=False)
    assert agreed(three, shelves) == meant
