"""A cached query returns what the database holds, whatever has changed it."""

import random
import sqlite3
from contextlib import closing, suppress

import pytest

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Database, fetch_cached

SCHEMA = """
CREATE TABLE meshnode_meta (name TEXT PRIMARY KEY, value CHECK (value IS NOT 'refused'));
CREATE TABLE meshnode_other (value);
CREATE TABLE notes (value);
CREATE TRIGGER noted AFTER INSERT ON notes BEGIN UPDATE meshnode_meta SET value = new.value; END;
"""
NAMES = ("a", "b", "c")
QUERIES = ("SELECT count(*) FROM meshnode_meta", "SELECT max(value) FROM meshnode_other", "PRAGMA schema_version")


class AbortedError(Exception):
    pass


@pytest.fixture
def statements():
    return []


@pytest.fixture
def database(tmp_path, statements):
    with closing(Database(tmp_path / "a.db", sqlite=sqlite3, fault=statements.append)) as database:
        database.disable_fsync()
        database._connection.executescript(SCHEMA)
        yield database


def check(tx):
    for query in QUERIES:
        assert list(fetch_cached(tx, query)) == tx.execute(query).fetchall()
    stored = dict(tx.execute("SELECT name, value FROM meshnode_meta"))
    assert [meta.read(tx, name) for name in NAMES] == [stored.get(name) for name in NAMES]


def change(tx, rng):
    name, value = rng.choice(NAMES), rng.getrandbits(32)

    def fail_halfway():
        with pytest.raises(sqlite3.IntegrityError):
            tx.execute("INSERT OR FAIL INTO meshnode_meta VALUES (?, ?), ('d', 'refused')", (name, value))

    def read_halfway():
        rows = tx.execute("UPDATE meshnode_meta SET value = ? RETURNING name", (value,))
        check(tx)
        rows.fetchall()

    def roll_back():
        with suppress(AbortedError), tx.savepoint():
            change(tx, rng)
            raise AbortedError

    steps = [
        lambda: meta.write(tx, name, value),
        lambda: meta.write_all(tx, dict.fromkeys(rng.sample(NAMES, 2), value)),
        lambda: meta.remove(tx, name),
        lambda: tx.executemany("INSERT INTO meshnode_other VALUES (?)", [(value,), (value + 1,)]),
        lambda: tx.execute("DELETE FROM meshnode_other"),
        lambda: tx.execute("WITH new AS (SELECT ?) INSERT INTO meshnode_other SELECT * FROM new", (value,)),
        lambda: tx.execute("INSERT INTO notes VALUES (?)", (value,)),
        lambda: tx.execute(f"CREATE TABLE t{value} (value)"),
        fail_halfway,
        read_halfway,
        roll_back,
    ]
    rng.choice(steps)()
    check(tx)


def test_results_follow_writes_triggers_rollbacks_and_other_connections(database):
    rng = random.Random(1)
    with closing(sqlite3.connect(database.path, isolation_level=None)) as other:
        other.execute("PRAGMA synchronous = OFF")
        for number in range(150):
            with suppress(AbortedError), database.transaction() as tx:
                check(tx)
                for _ in range(4):
                    change(tx, rng)
                if rng.random() < 0.2:
                    raise AbortedError
            if rng.random() < 0.2:
                other.execute("REPLACE INTO meshnode_meta VALUES (?, ?)", (rng.choice(NAMES), number))
            if number % 50 == 0:
                database.rewrite()


def test_a_result_is_read_once_while_other_rows_and_tables_change(database, statements):
    for number in range(3):
        with database.transaction() as tx:
            meta.write(tx, "a", number)
            tx.execute("INSERT INTO meshnode_other VALUES (1)")
            assert (meta.read(tx, "a"), meta.read(tx, "b")) == (number, None)
    assert sum(each.startswith("SELECT") for each in statements) == 1


def test_large_and_numerous_results_are_not_kept(database, statements):
    with database.transaction() as tx:
        meta.write(tx, "first", 1)
        for number in range(2000):
            meta.write(tx, str(number), number)
        meta.write(tx, "large", bytes(100_000))
        assert (meta.read(tx, "first"), meta.read(tx, "large")) == (1, bytes(100_000))
    assert sum(each.startswith("SELECT") for each in statements) == 2
