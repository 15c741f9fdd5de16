"""The node converts between floats and text itself, because versions of SQLite disagree (SSP/1 §13.5)."""

import sqlite3

import pytest
from support.engines import Bench
from support.nodes import loopback
from support.working_copies import adopted, agreed, migrate, open_conflicts

from meshnode import Node
from meshnode.app_files.adoption.state.bindings import create_store_table
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.schema.registry import TableSpec
from meshnode.recovery.integrity.check import check_store

pytestmark = pytest.mark.slow

# SQLite 3.53 writes both with 17 digits. Through rounding errors, 3.40 gets the second and `NUMBER` wrong.
TEXTS = {0.1 + 0.2: "0.3", 7597579059529755.0: "7.59757905952976e+15"}
NUMBER = "1.2306447052059055e-292"


def bench_with(folder, *statements):
    bench = Bench(folder)
    for statement in statements:
        bench.sql(statement)
    bench.engine.register_table(TableSpec("main", "t"))
    return bench


def differences(bench):
    return [each.what for each in bench.read(check_store, sqlite3, bench.membership.key_of).differences]


@pytest.mark.parametrize("options", ["", "STRICT", "; CREATE TRIGGER any AFTER INSERT ON t BEGIN SELECT 1; END"])
def test_inserts_and_updates(options, tmp_path):
    bench = bench_with(tmp_path, *f"CREATE TABLE t (id TEXT PRIMARY KEY, a TEXT, n REAL) {options}".split(";", 1))
    for clock, (value, text) in enumerate([*TEXTS.items()] * 2):
        keys = [{"id": "updated"}, {"id": str(clock)}]
        bench.deliver([bench.event(2, (1 + clock, at), key, {"a": value, "n": NUMBER}) for at, key in enumerate(keys)])
        assert [bench.get(key) for key in keys] == [{"a": text, "n": float(NUMBER)}] * 2
    assert differences(bench) == []


@pytest.mark.parametrize("value", TEXTS)
def test_a_default(value, tmp_path):
    schema = f"CREATE TABLE t (id TEXT PRIMARY KEY, n, a TEXT NOT NULL DEFAULT {value!r})"
    bench = bench_with(tmp_path, schema)
    bench.deliver([bench.event(2, 1, {"id": "x"}, {"n": 1})])
    assert bench.sql("SELECT a FROM t") == [(TEXTS[value],)]


def test_text_that_0_4_0_stored_passes_check_and_is_converted_at_the_next_start(tmp_path):
    bench = bench_with(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a TEXT, b TEXT)")
    long = repr(0.1 + 0.2)
    bench.deliver([bench.event(2, 1, {"id": "x"}, {"a": 0.1 + 0.2, "b": long})])
    bench.sql("UPDATE t SET a = '0.3000000000001'")
    assert len(differences(bench)) == 1
    bench.sql("UPDATE t SET a = ?", long)
    bench.sql("DELETE FROM meshnode_meta WHERE name = 'floats_converted'")
    assert differences(bench) == []
    bench.reopen()
    assert (bench.get({"id": "x"}), differences(bench)) == ({"a": "0.3", "b": long}, [])


async def test_a_float_finds_its_text(tmp_path):
    async with Node(tmp_path, config=loopback()) as node:
        await node.add_table("t", key={"id": "TEXT"}, columns={"a": "TEXT"})
        for value, text in TEXTS.items():
            await node.put("t", {"id": "x"}, {"a": value})
            assert [row["a"] async for row in node.table("t").rows(where={"a": value})] == [text]
            assert await node.table("t").count({"a": value}) == 1


def test_a_float_that_is_put_in_an_adopted_table(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a TEXT)")
    for value, text in TEXTS.items():
        a.time.now_ms += 10
        a.bench.engine.write([LocalChange("main", "t", {"id": "x"}, {"a": value})])
        assert agreed([a, b], "SELECT a FROM t") == [(text,)]


def test_a_migration_to_text_keeps_the_digits_that_the_application_wrote(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, a REAL)", "INSERT INTO t VALUES ('x', 0.1 + 0.2)")
    for device in (a, b):
        device.functions["repr"] = repr
        rebuild = "CREATE TABLE n (id TEXT PRIMARY KEY, a TEXT); INSERT INTO n SELECT id, repr(a) FROM t"
        migrate(device, f"{rebuild}; DROP TABLE t; ALTER TABLE n RENAME TO t")
    assert agreed([a, b], "SELECT a FROM t") == [("0.30000000000000004",)]
    assert not open_conflicts(a, b)


@pytest.mark.parametrize("value", TEXTS)
def test_a_retyped_column_of_the_store(value, tmp_path):
    bench = Bench(tmp_path)
    with bench.engine.context.db.transaction() as tx:
        create_store_table(tx, "t", {"id": "TEXT"}, {"a": "REAL", "n": "TEXT", "word": "TEXT"})
        tx.execute("INSERT INTO t VALUES ('x', ?, ?, 'seven')", (value, NUMBER))
        create_store_table(tx, "t", {"id": "TEXT"}, {"a": "TEXT", "n": "REAL", "word": "REAL"})
    assert bench.sql("SELECT a, n, word FROM t") == [(TEXTS[value], float(NUMBER), "seven")]
