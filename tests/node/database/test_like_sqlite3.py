"""Random programs give the same results and errors on `node.database` as on plain sqlite3, and each commit undoes."""

import os
import random
import sqlite3
from contextlib import closing
from itertools import groupby

import pytest
from support.encrypted_files import open_node
from support.own_database import held_back

pytestmark = pytest.mark.slow

SEED = int(os.environ.get("MESHNODE_SEED", "0"))
PROGRAMS = int(os.environ.get("MESHNODE_CASES", "1"))
STEPS = 120
SCHEMA = """
CREATE TABLE shelves (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, size CHECK (size IS NOT 3));
CREATE TABLE jars (code TEXT PRIMARY KEY, shelf REFERENCES shelves ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED, x);
CREATE TABLE lids (code TEXT PRIMARY KEY, jar REFERENCES jars ON DELETE SET NULL ON UPDATE CASCADE) WITHOUT ROWID;
CREATE TABLE labels (id INTEGER PRIMARY KEY, text BLOB, removed);
INSERT INTO labels VALUES (1, zeroblob(4), 0);
CREATE TRIGGER removed AFTER DELETE ON jars BEGIN UPDATE labels SET removed = old.code; END;
"""
# Each program starts with these, and may later hide `main.jars` behind a temporary table.
OTHER_SCHEMAS = """
ATTACH ':memory:' AS other;
CREATE TABLE other.shelves (id INTEGER PRIMARY KEY, name);
CREATE TABLE other.copies (name);
CREATE TRIGGER other.copied AFTER INSERT ON shelves BEGIN INSERT INTO copies VALUES (new.name); END;
CREATE TEMP TABLE spare (code PRIMARY KEY, shelf, x);
CREATE TEMP TABLE inbox (code);
CREATE TEMP TRIGGER received AFTER INSERT ON inbox BEGIN INSERT OR IGNORE INTO lids (code) VALUES (new.code); END;
"""
MODES = [{"isolation_level": level} for level in ("IMMEDIATE", "", None)]
MODES += [{"autocommit": each} for each in (True, False)]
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
    "INSERT INTO lids VALUES ('l{n}', 'j{m}')",
    "UPDATE shelves SET size = logged('j{n}') WHERE id = {m}",
    "WITH a AS (SELECT 'update') SELECT logged('j{n}') FROM a, (VALUES (1), (2))",
]
ELSEWHERE = [
    "INSERT INTO other.shelves (name) VALUES ({value})",
    "WITH new(x) AS (SELECT {value}) INSERT INTO copies SELECT x FROM new",
    "INSERT INTO inbox VALUES ('l{n}')",
    "DELETE FROM inbox",
    "ALTER TABLE temp.spare RENAME TO jars",
    "ALTER TABLE temp.jars RENAME TO spare",
    "PRAGMA other.user_version = {n}",
]
CONTROLS = ["BEGIN", "BEGIN IMMEDIATE", "COMMIT", "END", "ROLLBACK", "SAVEPOINT a", "RELEASE a", "ROLLBACK TO a"]
OTHERS = ["SELECT changes(), last_insert_rowid()", "PRAGMA foreign_keys", "SELEC", "SELECT 1; SELECT 2", "SELECT ?"]
DEFER = ["PRAGMA defer_foreign_keys = ON", "pragma Defer_Foreign_Keys(1)"]
# These sort their rows first. SQLite leaves it undefined whether any other unfinished read sees later writes.
READS = ["SELECT * FROM shelves ORDER BY +id", "WITH j AS (SELECT * FROM jars) SELECT * FROM j ORDER BY +code"]


def in_block(db, statement):
    with db:
        return db.execute(statement).fetchall()


def deferred(db, pragma, write):
    db.execute(pragma)
    return db.execute(write).fetchall(), db.execute("PRAGMA defer_foreign_keys").fetchall()


def with_blob(db, data, write):
    """Write while a blob is open, and through it unless there is no `data`."""
    with db.blobopen("LABELS", "text", 1, readonly=not data) as blob:
        if data:
            blob.write(data)
        return db.execute("SELECT changes(), last_insert_rowid()").fetchall(), db.execute(write).fetchall(), blob.read()


def in_transaction_with_blob(db, data, write):
    """Outside a transaction, a commit with a writable blob has no boundary, and could not be undone alone."""
    if data and not db.in_transaction:
        db.execute("BEGIN")
    return with_blob(db, data, write)


def random_step(rng):
    """Return a description, and a function of a connection and a cursor."""
    write = rng.choice(rng.choices([WRITES, ELSEWHERE], [3, 1])[0])
    write = write.format(n=rng.randrange(6), m=rng.randrange(6), value=rng.choice(VALUES))
    pragma, data = rng.choice(DEFER), rng.randbytes(rng.randrange(3))
    lids = [[f"l{rng.randrange(20)}", rng.choice([None, None, "j1"])] for _ in range(3)]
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
        (
            1,
            f"many: {lids}",
            lambda db, _cursor: db.executemany("REPLACE INTO lids VALUES (?, ?)", iter(lids)).rowcount,
        ),
        (2, f"deferred: {write}", lambda db, _cursor: deferred(db, pragma, write)),
        (2, f"blob {data}: {write}", lambda db, _cursor: in_transaction_with_blob(db, data, write)),
        (1, "next", lambda _db, cursor: next(cursor, "end")),
        (1, "fetchmany", lambda _db, cursor: cursor.fetchmany(2)),
        (1, "fetchall", lambda _db, cursor: cursor.fetchall()),
        (2, "commit()", lambda db, _cursor: db.commit()),
        (1, "rollback()", lambda db, _cursor: db.rollback()),
    ]
    return rng.choices(steps, [weight for weight, *_ in steps])[0][1:]


def run(db, program):
    """Return all that the program can observe after each step."""
    db.create_function("logged", 1, lambda code: db.execute("REPLACE INTO lids (code) VALUES (?)", [code]).rowcount)
    db.executescript(OTHER_SCHEMAS)
    db.commit()
    cursors, seen = [db.cursor() for _ in range(3)], []
    for number, (at, (text, step)) in enumerate(program):
        is_counted = number >= STEPS // 3  # reading `total_changes` changes how it is kept
        cursor, earlier = cursors[at], is_counted and db.total_changes
        try:
            result = step(db, cursor), is_counted and db.total_changes - earlier
        except sqlite3.Error as error:
            result = repr(error)
            cursor = cursors[at] = db.cursor()  # the counters of a failed statement mean nothing
        seen.append((text, result, db.in_transaction, cursor.rowcount, cursor.lastrowid, cursor.description))
    return seen


def state(db):
    return [db.execute(each).fetchall() for each in (*READS, "SELECT * FROM lids ORDER BY 1", "SELECT * FROM labels")]


def run_on_sqlite3(path, mode, program):
    """Return what the program observes, and each state that it commits."""
    with closing(sqlite3.connect(path)) as observer, closing(sqlite3.connect(path)) as plain:
        observer.executescript(f"PRAGMA journal_mode = WAL; {SCHEMA}")
        plain.execute("PRAGMA foreign_keys = ON")
        setattr(plain, *next(iter(mode.items())))
        states = []
        plain.set_trace_callback(lambda _: states.append(state(observer)))
        return run(plain, program), [each for each, _ in groupby([*states, state(observer)])]


@pytest.mark.parametrize("number", range(PROGRAMS))
@pytest.mark.parametrize("mode", MODES, ids=str)
@pytest.mark.parametrize(
    "encrypt", [False, pytest.param(True, marks=pytest.mark.needs("sqlcipher3"))], ids=["plain", "encrypted"]
)
def test_a_random_program(tmp_path, encrypt, mode, number):
    rng = random.Random(f"{SEED} {mode} {number}")
    program = [(rng.randrange(3), random_step(rng)) for _ in range(STEPS)]
    if encrypt:  # which has no `blobopen`
        program = [(at, (text, step)) for at, (text, step) in program if not text.startswith("blob")]
    with open_node(tmp_path / "home", encrypt=encrypt) as desk:
        compare(desk, tmp_path, mode, program)


def compare(desk, tmp_path, mode, program):
    program += [(0, ("ROLLBACK", lambda db, _cursor: db.execute("ROLLBACK").fetchall()))]
    expected, states = run_on_sqlite3(tmp_path / "plain.db", mode, program)

    db = desk.database(tmp_path / "a.db")
    with closing(db.connect()) as observer:
        with db.migration():
            observer.executescript(SCHEMA)
        with held_back(desk, db), closing(sqlite3.connect(db.path, factory=db.connection_class)) as synced:
            synced.execute("PRAGMA foreign_keys = ON")
            setattr(synced, *next(iter(mode.items())))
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


@pytest.mark.parametrize("mode", MODES, ids=str)
def test_a_write_through_a_blob_outside_a_transaction(desk, tmp_path, mode):
    program = [(0, ("blob", lambda db, _cursor: with_blob(db, b"end", "REPLACE INTO lids VALUES ('last', NULL)")))]
    expected, states = run_on_sqlite3(tmp_path / "plain.db", mode, program)

    db = desk.database(tmp_path / "a.db")
    with closing(db.connect()) as observer:
        with db.migration():
            observer.executescript(SCHEMA)
        with closing(sqlite3.connect(db.path, factory=db.connection_class, **mode)) as synced:
            assert run(synced, program) == expected
        assert state(observer) == states[-1]
