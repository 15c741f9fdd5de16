"""A child that spells its parent's key differently is treated like one that spells it the same."""

import pytest
from support.working_copies import agreed, devices, listed, sync

from meshnode.codec import cbor
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of
from meshnode.store.tables.row_family import RowFamily

pytestmark = pytest.mark.slow

PARENTS = "SELECT name, note FROM parent ORDER BY name"
CHILDREN = "SELECT id, parent FROM child ORDER BY id"


@pytest.fixture(
    params=[("BINARY", "Wörk"), ("NOCASE", "WöRK"), ("RTRIM", "Wörk  "), ("unicase", "WÖRK")], ids=lambda each: each[0]
)
def case(request):
    """A collation, and a text that it takes for 'Wörk'."""
    return request.param


def unicase(one, other):
    return (one.casefold() > other.casefold()) - (one.casefold() < other.casefold())


def pair(folder, collation, actions="", rows=""):
    """Return two synced devices that have the parents 'Wörk' and 'Home'."""
    a, b = devices(folder)
    for device in (a, b):
        device.collations = {"unicase": unicase}
        device.do(
            f"CREATE TABLE parent (name TEXT NOT NULL PRIMARY KEY COLLATE {collation}, note);"
            f"CREATE TABLE child (id TEXT PRIMARY KEY, parent TEXT REFERENCES parent {actions})"
        )
    a.do(f"INSERT INTO parent VALUES ('Wörk', 'first'), ('Home', NULL); {rows}")
    for device in (a, b):
        device.adopt(profile='collations = { unicase = "casefold" }')
    sync(a, b)
    return a, b


@pytest.mark.parametrize("on_delete", ["SET NULL", "CASCADE", "NO ACTION"])
def test_a_new_child_follows_a_concurrent_key_change(tmp_path, case, on_delete):
    collation, spelling = case
    a, b = pair(tmp_path, collation, f"ON DELETE {on_delete} ON UPDATE CASCADE")
    a.do("UPDATE parent SET name = 'Job' WHERE name = 'Wörk'")
    b.do(f"INSERT INTO child VALUES ('new', '{spelling}')")
    assert agreed([a, b], CHILDREN) == [("new", "Job")]
    assert agreed([a, b], PARENTS) == [("Home", None), ("Job", "first")]
    assert listed([a, b]) == []


def test_a_child_that_returns_brings_back_its_parent_and_siblings(tmp_path, case):
    collation, spelling = case
    a, b = pair(tmp_path, collation, "ON DELETE CASCADE", f"INSERT INTO child VALUES ('old', '{spelling}')")
    a.do("DELETE FROM parent")
    b.do(f"INSERT INTO child VALUES ('new', '{spelling}')")
    assert agreed([a, b], CHILDREN) == []
    (conflict,) = b.conflicts()
    b.resolve(conflict, first=True)
    assert agreed([a, b], CHILDREN) == [("new", spelling), ("old", spelling)]
    assert agreed([a, b], PARENTS) == [("Wörk", "first")]


def test_the_last_spelling_of_a_deleted_parent_comes_back(tmp_path):
    a, b = pair(tmp_path, "NOCASE", "ON DELETE CASCADE", "INSERT INTO child VALUES ('old', 'Wörk')")
    a.do("UPDATE parent SET name = 'WöRK', note = 'second' WHERE name = 'Wörk'")
    sync(a, b)
    a.do("DELETE FROM parent")
    b.do("INSERT INTO child VALUES ('new', 'Wörk')")
    sync(a, b)
    (conflict,) = b.conflicts()
    b.resolve(conflict, first=True)
    assert agreed([a, b], PARENTS) == [("WöRK", "second")]
    assert agreed([a, b], CHILDREN) == [("new", "Wörk"), ("old", "Wörk")]


@pytest.mark.parametrize(("collation", "children"), [("NOCASE", ["other", "same"]), ("BINARY", ["same"])])
def test_only_the_collation_makes_another_spelling_a_child(tmp_path, collation, children):
    a, _ = pair(tmp_path, collation)
    a.do("INSERT INTO child VALUES ('same', 'Wörk'), ('other', 'WöRK'), ('none', 'WÖRK')", foreign_keys=False)
    a.settle()
    (parents,) = (table.no for table in a.copy.session.tables if table.app.name == "parent")
    found = a.bench.read(lambda tx: list(RowFamily(tx).children([RowId(parents, cbor.encode({"name": "Wörk"}))])))
    assert sorted(key_of(key)["id"] for _, key in found) == children
