"""A file's warnings last exactly as long as it has rows or values that stay behind."""

import random

import msgspec
import pytest
from msgspec import msgpack
from support.working_copies import adopted, agreed, migrate, sync, with_profile

from meshnode.app_files.adoption import status
from meshnode.app_files.sqlite import app_file
from meshnode.mesh.retention.erasure import forget, unforget
from meshnode.store.tables import adopted_files

TABLE = "CREATE TABLE t (id PRIMARY KEY, a, name UNIQUE)"
LOOSE = "CREATE TABLE t (id, part, a)", "[tables.t]\nkey = ['id', 'part']"
BAD_TEXT = "CAST(x'ff' AS TEXT)"


def warnings(device):
    device.settle()
    (view,) = device.bench.read(status.file_views, device.home)
    return view.warnings


def codes(device):
    return [each.code for each in warnings(device)]


def many(count, key, value):
    numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
    return f"{numbers} INSERT INTO t (id, a) SELECT {key}, {value} FROM n"


@pytest.fixture
def searches(monkeypatch):
    """The tables that have been read in full."""
    tables, all_rows = [], app_file.all_rows
    monkeypatch.setattr(app_file, "all_rows", lambda db, table: tables.append(table.name) or all_rows(db, table))
    return tables


def test_rows_that_a_file_has_at_adoption_are_reported(tmp_path):
    a, b = adopted(tmp_path, TABLE, f"INSERT INTO t (id, a) VALUES (9.5, 1), (NULL, 1), ('x', {BAD_TEXT})")
    assert [(each.code, each.column, each.row) for each in warnings(a)] == [
        ("float-key", "", "{'id': 9.5}"),
        ("invalid-text", "a", "{'id': 'x'}"),
        ("null-key", "", "{'id': None}"),
    ]
    assert codes(b) == []


def test_rows_that_an_earlier_release_skipped_are_found_once(tmp_path, searches):
    (a,) = adopted(tmp_path, TABLE, "INSERT INTO t (id, a) VALUES (9.5, 1), ('x', 9e999)", count=1)
    ((packed,),) = a.bench.sql("SELECT state FROM meshnode_files")
    earlier = {name: value for name, value in msgpack.decode(packed).items() if "unsynced" not in name}
    a.transact(lambda _, tx: tx.execute("UPDATE meshnode_files SET state = ?", (msgpack.encode(earlier),)))
    searches.clear()
    for _ in range(2):
        a.restart()
        assert (codes(a), searches) == (["float-key", "infinity"], ["t"])


def test_correcting_a_key_that_is_not_utf8_syncs_its_row(tmp_path):
    a, b = adopted(tmp_path, TABLE, f"INSERT INTO t (id) VALUES ({BAD_TEXT})")
    a.do("UPDATE t SET id = 'x'")
    assert (agreed([a, b], "SELECT id FROM t"), codes(a)) == ([("x",)], [])


def test_many_rows_make_one_small_entry_that_lasts_until_the_last_has_gone(tmp_path):
    (a,) = adopted(tmp_path, TABLE, many(3000, "i + 0.5", "1"), count=1)
    assert len(msgspec.msgpack.encode(a.copy.session.state.unsynced)) < 400
    a.do("DELETE FROM t WHERE id < 3000")
    assert [each.row for each in warnings(a)] == ["{'id': 3000.5}"]
    assert a.bench.notices()["unsyncable"].count == 1
    a.do("DELETE FROM t")
    assert (codes(a), "unsyncable" in a.bench.notices()) == ([], False)


def test_ordinary_commits_checkouts_and_restarts_search_no_table(tmp_path, searches):
    a, b = adopted(tmp_path, TABLE, many(50, "i + 0.5", "1"))
    searches.clear()
    for value in ("9e999", "1", "-9e999", "2"):
        a.do(f"REPLACE INTO t (id, a) VALUES ('x', {value}); UPDATE t SET a = a + 1 WHERE id = 1.5")
        b.do(f"INSERT INTO t (id) VALUES ('{value}')")
        sync(a, b)
        a.restart()
        assert codes(a) == ["float-key", *["infinity"] * ("e" in value)]
    assert searches == []


def test_a_value_is_reported_again_when_its_hidden_row_returns(tmp_path):
    a, b = adopted(tmp_path, TABLE)
    b.do("INSERT INTO t VALUES ('first', 1, 'same')")
    a.do("INSERT INTO t VALUES ('second', 9e999, 'same')")
    assert codes(a) == ["infinity"]
    sync(a, b)
    assert codes(a) == []
    b.do("DELETE FROM t")
    sync(a, b)
    assert codes(a) == ["infinity"]


@pytest.mark.parametrize("change", ["UPDATE t SET a = 2", "DELETE FROM t"])
def test_a_change_from_another_device_ends_the_warning(change, tmp_path):
    a, b = adopted(tmp_path, TABLE, "INSERT INTO t (id, a) VALUES ('x', 9e999)")
    assert codes(a) == ["infinity"]
    b.do(change)
    sync(a, b)
    assert codes(a) == []


def test_warnings_follow_migrations(tmp_path):
    schema = f"{TABLE}; CREATE TABLE other (id PRIMARY KEY)"
    (a,) = adopted(tmp_path, schema, "INSERT INTO t (id, a) VALUES ('x', 9e999), (0.5, 1)", count=1)
    migrate(a, "ALTER TABLE t RENAME COLUMN a TO b", 1)
    migrate(a, "ALTER TABLE t RENAME TO u", 2)
    assert [(each.table, each.column) for each in warnings(a)] == [("u", ""), ("u", "b")]
    migrate(a, "ALTER TABLE u DROP COLUMN b", 3)
    assert codes(a) == ["float-key"]
    migrate(a, "DROP TABLE u", 4)
    assert (codes(a), "unsyncable" in a.bench.notices()) == ([], False)


def test_a_restored_file_is_judged_by_its_own_rows(tmp_path):
    (a,) = adopted(tmp_path, TABLE, "INSERT INTO t (id) VALUES (0.5)", count=1)
    backup = a.back_up()
    a.do(f"UPDATE t SET id = {BAD_TEXT}")
    assert codes(a) == ["invalid-text-key"]
    a.put_back(backup)
    a.restart()
    assert codes(a) == ["float-key"]


@pytest.mark.parametrize("is_undone", [False, True])
def test_a_forgotten_key_that_is_used_again_is_reported_but_not_stored(is_undone, tmp_path):
    a, b = adopted(tmp_path, TABLE, "INSERT INTO t (id, a) VALUES ('other', 9e999), ('secret', 9e999)")
    a.do("UPDATE t SET name = id")
    forget(a.bench.engine.context, "main", "t", {"id": "secret"})
    assert codes(a) == ["infinity"]
    a.do("INSERT INTO t (id, a) VALUES ('secret', 5)")
    a.restart()
    assert codes(a) == ["forgotten-key", "infinity"]
    assert "secret" not in str(a.bench.read(adopted_files.read_all))
    if is_undone:
        unforget(a.bench.engine.context, "main", "t", {"id": "secret"})
        assert agreed([a, b], "SELECT a FROM t WHERE id = 'secret'") == [(5,)]
    else:
        a.do("DELETE FROM t WHERE id = 'secret'")
    assert codes(a) == ["infinity"]


@pytest.mark.parametrize(
    ("child", "is_kept"),
    [
        ("up REFERENCES parent", True),
        ("up REFERENCES missing", True),
        (f"{'u' * 112} REFERENCES parent", True),
        (f"{'u' * 113} REFERENCES parent", False),
        ("data, up AS (data + 0) REFERENCES parent", False),
        ("up REFERENCES parent (twice)", False),
        ("up REFERENCES parent (name)", False),
    ],
)
def test_a_foreign_key_that_cannot_be_kept_is_reported(child, is_kept, tmp_path):
    parent = "CREATE TABLE parent (id INTEGER PRIMARY KEY, name, twice AS (id * 2) UNIQUE)"
    (a,) = adopted(tmp_path, f"{parent}; CREATE TABLE t (id TEXT PRIMARY KEY, {child})", count=1)
    assert codes(a) == ([] if is_kept else ["unkept-reference"])


@pytest.mark.parametrize("seed", range(4))
def test_warnings_equal_what_the_file_has_after_random_writes(seed, tmp_path):
    chance, is_loose = random.Random(seed), seed % 2
    schema = LOOSE if is_loose else ("CREATE TABLE t (id, part, a, PRIMARY KEY (id, part))", "")
    a, b = with_profile(tmp_path, *schema)
    keys, values = ["1", "2", "'x'", "'x'", "NULL", "0.5", BAD_TEXT], ["1", "2", "9e999", BAD_TEXT]
    for _ in range(40):
        device = chance.choice([a, a, a, b])
        for _ in range(chance.randint(1, 3)):
            key, part, value = chance.choice(keys), chance.choice(["1", "1", "1", "NULL"]), chance.choice(values)
            where = f"WHERE id IS {chance.choice(keys)}"
            insert = f"REPLACE INTO t VALUES ({key}, {part}, {value})"
            updates = f"UPDATE t SET a = {value} {where}", f"UPDATE OR IGNORE t SET id = {key} {where}"
            device.do(chance.choice([insert, insert, *updates, f"DELETE FROM t {where}", f"DELETE FROM t {where}"]))
        if chance.random() < 0.1:
            a.restart()
        sync(a, b)
        assert set(codes(a)) == causes_in(a)


def causes_in(device):
    valid = f"id NOT NULL AND id NOT IN (0.5, {BAD_TEXT})"
    first = f"rowid IN (SELECT min(rowid) FROM t WHERE {valid} AND part NOT NULL GROUP BY id, part)"
    conditions = {
        "null-key": "id IS NULL OR part IS NULL",
        "float-key": "id = 0.5 AND part NOT NULL",
        "invalid-text-key": f"id = {BAD_TEXT} AND part NOT NULL",
        "repeated-key": f"{valid} AND part NOT NULL AND NOT {first}",
        "infinity": f"{first} AND a = 9e999",
        "invalid-text": f"{first} AND a = {BAD_TEXT}",
    }
    return {code for code, condition in conditions.items() if device.query(f"SELECT 1 FROM t WHERE {condition}")}
