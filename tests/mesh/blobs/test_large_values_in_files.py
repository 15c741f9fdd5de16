"""Large values in adopted files. The test decides when their content arrives."""

import pytest
from support.blobs import data, stall, supply
from support.working_copies import adopted, agreed, devices, open_conflicts, sync

from meshnode.app_files.adoption.rounds.working_copy import WAIT_TEXTS
from meshnode.app_files.adoption.showing.batches import next_batch
from meshnode.app_files.adoption.showing.created_tables import TableWaits
from meshnode.app_files.adoption.showing.old_changes import OldChanges
from meshnode.app_files.adoption.state import store_rows
from meshnode.errors import UsageError
from meshnode.store.tables.adopted_files import Existing, Wait

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE t(id TEXT PRIMARY KEY, name, data); CREATE TABLE log(id TEXT PRIMARY KEY)"


def write(device, value, *statements):
    with device.app() as db:
        db.execute("BEGIN")
        for statement in statements:
            db.execute(statement, [value] * statement.count("?"))
        db.execute("COMMIT")


def test_a_transaction_appears_whole_once_its_content_has_arrived(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, "INSERT INTO t VALUES('x', 'old', 'small')")
    text = "é" * 700_000
    write(a, text, "UPDATE t SET name = 'new', data = ?", "INSERT INTO log VALUES('same')")
    sync(a, b)
    a.do("INSERT INTO log VALUES('other')")
    sync(a, b)
    assert (b.query("SELECT * FROM t"), b.query("SELECT * FROM log")) == ([("x", "old", "small")], [("other",)])
    b.restart()
    supply(b.bench.engine, text)
    sync(a, b)
    assert (b.query("SELECT * FROM t"), b.query("SELECT count(*) FROM log")) == ([("x", "new", text)], [(2,)])
    assert b.signed() == open_conflicts(a, b) == []


def test_stalled_content_holds_back_only_its_own_row(tmp_path):
    a, b = adopted(
        tmp_path, "CREATE TABLE t(id TEXT PRIMARY KEY, one, two, data); CREATE TABLE log(id TEXT PRIMARY KEY)"
    )
    write(a, data(1), "INSERT INTO t VALUES('x', zeroblob(700000), zeroblob(700000), ?)", "INSERT INTO log VALUES('1')")
    a.settle()
    while b.receive(a, 1):
        b.settle()
    stall(b.bench.engine, data(1))
    sync(a, b)
    assert (b.query("SELECT id FROM t"), b.query("SELECT * FROM log")) == ([], [("1",)])
    supply(b.bench.engine, data(1))
    sync(a, b)
    assert b.query("SELECT * FROM t") == a.query("SELECT * FROM t")


def test_an_edit_beside_a_value_on_its_way_keeps_both(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, "INSERT INTO t VALUES('x', 'old', 'small')")
    write(a, data(1), "UPDATE t SET data = ?")
    sync(a, b)
    b.do("UPDATE t SET name = 'edited'")
    sync(a, b)
    supply(b.bench.engine, data(1))
    sync(a, b)
    assert a.query("SELECT * FROM t") == b.query("SELECT * FROM t") == [("x", "edited", data(1))]
    assert a.conflicts() == b.conflicts() == []


def test_a_large_value_survives_a_renamed_column_and_a_rebuilt_table(tmp_path):
    a, b = adopted(tmp_path, SCHEMA)
    write(a, data(1), "INSERT INTO t VALUES('x', 'n', ?)")
    sync(a, b)
    for script in (
        "ALTER TABLE t RENAME data TO body",
        "CREATE TABLE n(id TEXT PRIMARY KEY, name, body, extra); INSERT INTO n SELECT *, NULL FROM t; DROP TABLE t;"
        "ALTER TABLE n RENAME TO t",
    ):
        for device in (a, b):
            device.do(f"BEGIN; {script}; COMMIT")
        sync(a, b)
    supply(b.bench.engine, data(1))
    sync(a, b)
    assert a.query("SELECT body FROM t") == b.query("SELECT body FROM t") == [(data(1),)]


def newcomer(tmp_path, schema, theirs, ours, **request):
    """Return a device with a large value, and one that adopts its own rows while that value is missing."""
    a, b = devices(tmp_path)
    for device, statements in ((a, theirs), (b, ours)):
        device.do(schema)
        write(device, data(1), *statements)
    a.adopt()
    b.receive(a)
    b.adopt(**request)
    stall(b.bench.engine, data(1))
    sync(a, b)
    return a, b


@pytest.mark.parametrize("key", ["TEXT", "INTEGER"])
def test_an_older_copy_does_not_replace_a_row_whose_content_is_on_its_way(tmp_path, key):
    schema = f"CREATE TABLE t(id {key} PRIMARY KEY, name, data)"
    theirs, ours = ["INSERT INTO t VALUES(1, 'new', ?)"], ["INSERT INTO t VALUES(1, 'old', 'small')"]
    a, b = newcomer(tmp_path, schema, theirs, ours, existing=Existing.COPY)
    assert (b.signed(), b.settle()) == ([], WAIT_TEXTS[Wait.CONTENT])
    supply(b.bench.engine, data(1))
    assert agreed((a, b), "SELECT name, data FROM t") == [("new", data(1))]


def test_an_unrelated_file_is_merged_with_the_rows_whose_content_is_on_its_way(tmp_path):
    schema = "CREATE TABLE t(id INTEGER PRIMARY KEY, name UNIQUE, data)"
    theirs = ["INSERT INTO t VALUES(1, 'theirs', ?), (2, 'both', ?)"]
    ours = ["INSERT INTO t VALUES(1, 'ours', NULL), (3, 'both', NULL)"]
    a, b = newcomer(tmp_path, schema, theirs, ours, existing=Existing.MERGE)
    supply(b.bench.engine, data(1))
    assert agreed((a, b), "SELECT name FROM t ORDER BY 1") == [("both",), ("ours",), ("theirs",)]
    assert [each.kind for each in open_conflicts(a)] == ["unique"]


def test_missing_content_does_not_delay_the_adoption_of_other_rows(tmp_path):
    a, _ = newcomer(tmp_path, SCHEMA, ["INSERT INTO t VALUES('x', 'n', ?)"], ["INSERT INTO t VALUES('y', 'n', 1)"])
    assert a.query("SELECT id FROM t ORDER BY 1") == [("x",), ("y",)]


FAMILY = """
    CREATE TABLE album(id {key} PRIMARY KEY, cover);
    CREATE TABLE photo(id {key} PRIMARY KEY, album REFERENCES album ON DELETE {action}, data);
    CREATE TABLE tag(id {key} PRIMARY KEY, photo REFERENCES photo ON DELETE {action});
    CREATE TABLE log(id TEXT PRIMARY KEY)
"""
FAMILY_ROWS = (
    "INSERT INTO album VALUES(1, NULL); INSERT INTO photo VALUES(1, '1', NULL); INSERT INTO tag VALUES(1, '1')"
)


def family(device):
    return [device.query(f"SELECT * FROM {name} ORDER BY 1") for name in ("album", "photo", "tag")]


@pytest.mark.parametrize(("key", "action"), [("INTEGER", "SET NULL"), ("TEXT", "CASCADE"), ("INTEGER", "NO ACTION")])
@pytest.mark.parametrize(
    "statements",
    [
        (
            "INSERT INTO album VALUES(2, ?)",
            "INSERT INTO photo VALUES(2, '2', NULL)",
            "INSERT INTO tag VALUES(2, '2')",
            "UPDATE photo SET album = '2' WHERE id = 1",
        ),
        ("UPDATE photo SET album = NULL, data = ?", "DELETE FROM album"),
        ("INSERT INTO album VALUES(2, ?)", "UPDATE photo SET album = '2'", "DELETE FROM album WHERE id = 1"),
    ],
    ids=["children of a waiting parent", "former parent of a waiting child", "former parent of a delayed child"],
)
def test_rows_that_depend_on_stalled_content_stay_as_they_were(tmp_path, key, action, statements):
    b, a = adopted(tmp_path, FAMILY.format(key=key, action=action), FAMILY_ROWS)
    before = family(b)
    write(a, data(1), *statements, "INSERT INTO log VALUES('unrelated')")
    written = family(a)
    sync(a, b)
    stall(b.bench.engine, data(1))
    sync(a, b)
    assert (family(b), b.query("SELECT * FROM log"), b.conflicts()) == (before, [("unrelated",)], [])
    supply(b.bench.engine, data(1))
    sync(a, b)
    assert (family(a), family(b), a.conflicts() + b.conflicts()) == (written, written, [])


def test_a_deleted_parent_comes_back_once_its_content_has_arrived(tmp_path):
    a, b = adopted(tmp_path, FAMILY.format(key="TEXT", action="NO ACTION"), "INSERT INTO album VALUES('1', 'small')")
    write(a, data(1), "UPDATE album SET cover = ?")
    a.settle()
    a.do("DELETE FROM album")
    b.do("INSERT INTO photo VALUES('1', '1', NULL)")
    sync(a, b)
    supply(b.bench.engine, data(1))
    assert agreed((a, b), "SELECT cover FROM album JOIN photo ON album = album.id") == [(data(1),)]


def test_a_conflict_stays_open_if_its_row_cannot_come_back_yet(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, "INSERT INTO t VALUES('x', 'old', 'small')")
    write(a, data(1), "UPDATE t SET data = ?")
    a.settle()
    a.do("DELETE FROM t")
    b.do("UPDATE t SET name = 'edited'")
    sync(a, b)
    (conflict,) = b.conflicts()
    with pytest.raises(UsageError, match="has not arrived"):
        b.resolve(conflict, first=True)
    supply(b.bench.engine, data(1))
    b.resolve(*b.conflicts(), first=True)
    assert agreed((a, b), "SELECT * FROM t") == [("x", "edited", data(1))]


@pytest.mark.parametrize("last", ["NULL", "?"], ids=["free", "waiting"])
def test_a_chain_of_rows_is_followed_once(tmp_path, monkeypatch, last):
    a, b = adopted(
        tmp_path, "CREATE TABLE t(id INTEGER PRIMARY KEY, next REFERENCES t DEFERRABLE INITIALLY DEFERRED, data)"
    )
    chain = (f"INSERT INTO t VALUES({at}, {at + 1}, NULL)" for at in range(1, 100))
    write(a, data(1), *chain, f"INSERT INTO t VALUES(100, NULL, {last})", "INSERT INTO t VALUES(101, NULL, ?)")
    a.settle()
    b.receive(a)
    stall(b.bench.engine, data(1))
    loaded, load = [], store_rows.load
    monkeypatch.setattr(store_rows, "load", lambda *row: loaded.append(row) or load(*row))
    session = b.copy.session

    def plan(workspace):
        tables = TableWaits(workspace, session.options, session.present)
        return next_batch(workspace, tables, OldChanges(workspace, session.state), b.copy._queue)

    batch = session.run(plan)
    assert len(batch.rows) == (101 if last == "NULL" else 2)
    assert len(loaded) <= 101


def test_a_copy_of_the_file_supplies_the_content_that_it_has(tmp_path):
    insert = "INSERT INTO t VALUES('x', 'n', ?)"
    a, b = newcomer(tmp_path, SCHEMA, [insert], [insert, "INSERT INTO log VALUES('new')"])
    supply(b.bench.engine)
    assert (agreed((a, b), "SELECT * FROM log"), b.settle(), open_conflicts(a, b)) == ([("new",)], "", [])
