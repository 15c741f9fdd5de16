"""Random programs give the same results and errors on `node.database` as on plain sqlite3, and each commit undoes."""

import os
import random
import sqlite3
import sys
from contextlib import closing
from itertools import groupby

import pytest
from support.own_database import held_back

pytestmark = pytest.mark.slow

SEED = int(os.environ.get("MESHNODE_SEED", "0"))
PROGRAMS = int(os.environ.get("MESHNODE_CASES", "1"))
STEPS = 120
SCHEMA = """
CREATE TABLE shelves (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, size CHECK (size IS NOT 3));
CREATE TABLE jars (code TEXT PRIMARY KEY, shelf REFERENCES shelves ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED, x);
"""
MODES = [{"isolation_level": level} for level in ("IMMEDIATE", "", None)]
MODES += [{"autocommit": each} for each in (True, False) if sys.version_info >= (3, 12)]
VALUES = ["NULL", "1", "3", "2.5", "'text'", "x'00ff'", "'a;b'", "changes()", "last_insert_rowid()"]
WRITES = [
    "INSERT INTO shelves (name, size) VALUES ('s{n}', {value})",
    "/* two */ insert or fail into shelves (name) values ('s{m}'), ('s{n}')",
    "INSERT OR ROLLBACK INTO shelves (name) VALUES ('s{n}')",
    "REPLACE INTO shelves (name, size) VALUES ('s{n}', {value})",
    "INSERT INTO jars SELECT 'j{n}', max(id), {value} FROM shelves",
    "INSERT INTO jars VALUES ('j{n}', NULL, 0) ON CONFLICT DO UPDATE SET x = {value}",
    "UPDATE jars SET shelf = {m} WHERE code = 'j{n}'",
    "UPDATE jars SET code = 'j{m}' WHERE code = 'j{n}'",
    "UPDATE shelves SET size = {value} WHERE id % 2 = {n} % 2 RETURNING id",
    "WITH new(x) AS (SELECT {value}) UPDATE jars SET x = (SELECT x FROM new)",
    "DELETE FROM shelves WHERE name = 's{n}'",
    "DELETE FROM jars WHERE code > 'j{n}'",
]
CONTROLS = ["BEGIN", "BEGIN IMMEDIATE", "COMMIT", "END", "ROLLBACK", "SAVEPOINT a", "RELEASE a", "ROLLBACK TO a"]
OTHERS = ["SELECT changes(), last_insert_rowid()", "PRAGMA foreign_keys", "SELEC", "SELECT 1; SELECT 2", "SELECT ?"]
# These sort their rows first. SQLite leaves it undefined whether any other unfinished read sees later writes.
READS = ["SELECT * FROM shelves ORDER BY +id", "WITH j AS (SELECT * FROM jars) SELECT * FROM j ORDER BY +code"]


def in_block(db, statement):
    with db:
        return db.execute(statement).fetchall()


def random_step(rng):
    """Return a description, and a function of a connection and a cursor."""
    write = rng.choice(WRITES).format(n=rng.randrange(6), m=rng.randrange(6), value=rng.choice(VALUES))
    control, other, read = rng.choice(CONTROLS), rng.choice(OTHERS), rng.choice(READS)
    script = rng.choice([write, f"SAVEPOINT s; {write}; {read}; {write}; RELEASE s; -- end", f"{control}; SELEC"])
    steps = [
        (8, write, lambda _db, cursor: cursor.execute(write).fetchall()),
        (3, f"with: {write}", lambda db, _cursor: in_block(db, write)),
        (4, control, lambda db, _cursor: db.execute(control).fetchall()),
        (2, other, lambda db, _cursor: db.execute(other).fetchall()),
        (3, read, lambda _db, cursor: cursor.execute(read).fetchone()),
        (2, f"script: {script}", lambda db, _cursor: db.executescript(script).fetchall()),
        (1, "many", lambda _db, cursor: cursor.executemany("UPDATE jars SET x = ?", [[1], [write]]).fetchall()),
        (1, "next", lambda _db, cursor: next(cursor, "end")),
        (1, "fetchmany", lambda _db, cursor: cursor.fetchmany(2)),
        (1, "fetchall", lambda _db, cursor: cursor.fetchall()),
        (2, "commit()", lambda db, _cursor: db.commit()),
        (1, "rollback()", lambda db, _cursor: db.rollback()),
    ]
    return rng.choices(steps, [weight for weight, *_ in steps])[0][1:]


def run(db, program):
    """Return all that the program can observe after each step."""
    cursors, seen = [db.cursor() for _ in range(3)], []
    for at, (text, step) in program:
        cursor = cursors[at]
        try:
            result = step(db, cursor)
        except sqlite3.Error as error:
            result = repr(error)
            cursor = cursors[at] = db.cursor()  # the counters of a failed statement mean nothing
        seen.append((text, result, db.in_transaction, cursor.rowcount, cursor.lastrowid, cursor.description))
    return seen


def state(db):
    return [db.execute(each).fetchall() for each in READS]


def run_on_sqlite3(path, mode, program):
    """Return what the program observes, and each state that it commits."""
    with closing(sqlite3.connect(path)) as plain, closing(sqlite3.connect(path)) as observer:
        plain.executescript(f"PRAGMA journal_mode = WAL; PRAGMA foreign_keys = ON; {SCHEMA}")
        setattr(plain, *next(iter(mode.items())))
        states = []
        plain.set_trace_callback(lambda _: states.append(state(observer)))
        return run(plain, program), [each for each, _ in groupby([*states, state(observer)])]


@pytest.mark.parametrize("number", range(PROGRAMS))
@pytest.mark.parametrize("mode", MODES, ids=str)
def test_a_random_program(desk, tmp_path, mode, number):
    rng = random.Random(f"{SEED} {mode} {number}")
    program = [(rng.randrange(3), random_step(rng)) for _ in range(STEPS)]
    expected, states = run_on_sqlite3(tmp_path / "plain.db", mode, program)

    db = desk.database(tmp_path / "a.db")
    with closing(db.connect()) as observer:
        with db.migration():
            observer.executescript(SCHEMA)
        with held_back(desk, db), closing(sqlite3.connect(db.path, factory=db.connection_class, **mode)) as synced:
            assert run(synced, program) == expected
        assert state(observer) == states[-1]
        for earlier in reversed(states[:-1]):
            db.undo()
            assert state(observer) == earlier
        assert not db.can_undo
        for later in states[1:]:
            db.redo()
            assert state(observer) == later
        assert not db.can_redo
