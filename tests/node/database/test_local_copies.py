"""What a migration's statements fill from local data is local, whatever its name, and the rest goes on syncing."""

import sqlite3
from contextlib import closing

import pytest
from support.own_database import has_logged, signed, sql, warned

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::meshnode.SyncWarning")]

FIRST = ["CREATE TABLE t (id INTEGER PRIMARY KEY, a, b, tok)", "CREATE TABLE priv (id INTEGER PRIMARY KEY, v)"]
ROWS = ["INSERT INTO t VALUES (1, 'a', 'b', 'SECRET')", "INSERT INTO priv VALUES (1, 'SECRET')"]
ADD = "ALTER TABLE t ADD c"
COPY = "CREATE TABLE p2 (id INTEGER PRIMARY KEY, v)"


def rebuild(table, columns, rest, scratch="scratch"):
    return [
        f"CREATE TABLE {scratch} (id INTEGER PRIMARY KEY, {columns})",
        f"INSERT INTO {scratch} {rest}",
        f"DROP TABLE {table}",
        f"ALTER TABLE {scratch} RENAME TO {table}",
    ]


# Each migration, and the names that it makes local.
MIGRATIONS = {
    "over a synced column": (rebuild("t", "a, b", "(rowid, id, a, b) SELECT rowid, id, a, tok FROM t"), ["t.b"]),
    "swap": (rebuild("t", "a, tok, b", "SELECT * FROM t"), ["t.b"]),
    "through a temporary table": (
        [
            "CREATE TEMP TABLE old AS SELECT * FROM t",
            "DROP TABLE t",
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)",
            "INSERT INTO main.t SELECT id, a, tok FROM temp.old",
        ],
        ["t.b"],
    ),
    "duplicate": (
        ["CREATE TABLE p2 AS SELECT * FROM priv", *rebuild("p2", "v", "SELECT id, v FROM p2"), "DROP TABLE priv"],
        ["p2"],
    ),
    "extract": (
        [
            "CREATE TABLE toks (id INTEGER PRIMARY KEY, tok)",
            "INSERT OR IGNORE INTO toks (tok) SELECT DISTINCT tok FROM t",
            "ALTER TABLE t ADD toks_id",
            "UPDATE t SET toks_id = (SELECT id FROM toks WHERE toks.tok IS t.tok)",
            *rebuild("t", "a, b, toks_id", "SELECT id, a, b, toks_id FROM t"),
        ],
        ["t.toks_id", "toks"],
    ),
    "table beside the original": ([COPY, "INSERT INTO p2 SELECT * FROM priv"], ["p2"]),
    "beside the original": (
        [ADD, "UPDATE OR IGNORE T SET a = upper(a), [C] = trim(Tok) WHERE tok > 0"],
        ["t.c"],
    ),
    "no schema change": (["UPDATE t SET b = tok RETURNING a"], ["t.b"]),
    "renamed in between": (
        [ADD, "UPDATE t SET c = tok", "ALTER TABLE t RENAME COLUMN c TO d", ADD, "UPDATE t SET b = d"],
        ["t.b", "t.d"],
    ),
    "join": ([ADD, "UPDATE t AS x SET c = p.v, b = x.a FROM priv AS p WHERE p.id = x.id"], ["t.c"]),
    "row value": ([ADD, "UPDATE t SET (b, c) = (tok, tok)"], ["t.b", "t.c"]),
    "view": (["CREATE VIEW w AS SELECT tok AS x FROM t", "UPDATE t SET b = (SELECT x FROM w)"], ["t.b"]),
    "with": (["WITH w AS (SELECT v FROM priv) UPDATE t SET b = (SELECT v FROM w)"], ["t.b"]),
    "upsert": (["INSERT INTO t (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET b = tok, a = excluded.id"], ["t.b"]),
    "compound": ([COPY, "INSERT INTO p2 (v) SELECT 'x' UNION ALL SELECT tok FROM t"], ["p2"]),
    "django": (
        rebuild("t", "a, b, tok, c", """SELECT "id", "a", "b", coalesce("tok", ''), NULL FROM "t" """, "new__t"),
        [],
    ),
    "alembic": (
        rebuild("t", "a, b, tok", "SELECT t.id, CAST(t.a AS TEXT) AS a, t.b, t.tok FROM t", "_alembic_tmp_t"),
        [],
    ),
    "dropped column": (rebuild("t", "a, b", "SELECT id, a, b FROM t WHERE tok NOT NULL ORDER BY tok"), []),
    "scratch name used twice": (
        [*rebuild("priv", "v", "SELECT * FROM priv"), *rebuild("t", "a, b, tok", "SELECT t.* FROM t")],
        [],
    ),
    "rolled back": (["SAVEPOINT s", "UPDATE t SET b = tok", "ROLLBACK TO s", "RELEASE s"], []),
}


def open_database(node, **declared):
    return node.database(node.home.path / "app.db", local=["t.tok", "priv"], **declared)


def start(node, *migration, **declared):
    db = open_database(node, **declared)
    with db.migration():
        sql(db, "SELECT 1", *migration)
    return db


def held_back(db):
    signed(db)
    findings = db.connection_class.file.follower.copy.session.state.findings
    return sorted(f"{table}.{column}".rstrip(".") for code, table, column, _ in findings if code == "renamed-local")


@pytest.mark.parametrize("is_new", [False, True], ids=["upgrade", "new installation"])
@pytest.mark.parametrize("name", MIGRATIONS)
def test_exactly_the_copies_stay_local(desk, name, is_new):
    migration, local = MIGRATIONS[name]
    if is_new:
        db = start(desk, *FIRST, *ROWS, *migration)
    else:
        sql(start(desk, *FIRST), *ROWS)
        db = start(desk, *migration)
    sql(db, "UPDATE t SET a = 'shared'")
    assert held_back(db) == local
    assert not has_logged(desk, "SECRET")
    assert has_logged(desk, "shared")


def test_a_copy_of_no_rows_stays_local_until_it_is_listed_in_synced(desk):
    db = start(desk, *FIRST, ADD, "UPDATE t SET c = tok")
    sql(db, "INSERT INTO t (c) VALUES ('later')")
    assert held_back(db) == ["t.c"]
    assert not has_logged(desk, "later")
    assert held_back(start(desk, synced=["t.c"])) == []
    assert has_logged(desk, "later")


def test_a_copy_stays_local_when_its_block_fails_and_the_node_restarts(mesh, desk):
    sql(start(desk, *FIRST), *ROWS)
    db = open_database(desk)
    with pytest.raises(sqlite3.OperationalError, match="incomplete input"), db.migration():
        sql(db, ADD, "UPDATE t SET c = tok", "COMMIT", "UPDATE t SET")
    desk = mesh.restart(desk)
    assert held_back(start(desk)) == ["t.c"]
    assert not has_logged(desk, "SECRET")


def test_a_copy_of_an_earlier_migration_s_copy_stays_local(desk):
    start(desk, *FIRST, *ROWS, ADD, "UPDATE t SET c = tok")
    assert held_back(start(desk, "UPDATE t SET b = c")) == ["t.b", "t.c"]


def test_a_copy_stays_local_after_a_tool_has_dropped_the_migration_record(desk):
    start(desk, *FIRST, *ROWS)
    assert held_back(start(desk, "DROP TABLE meshnode_migration", "UPDATE t SET b = tok")) == ["t.b"]


def test_the_application_does_not_notice_the_record(desk):
    db = start(desk, *FIRST)
    with db.migration(), closing(db.connect()) as connection:
        connection.text_factory = bytes
        connection.executescript("INSERT INTO priv VALUES (7, 'SECRET'); UPDATE t SET b = tok")
        connection.execute("CREATE TABLE p2 AS SELECT * FROM priv")
        assert not connection.in_transaction
        assert connection.execute("SELECT last_insert_rowid(), total_changes()").fetchall() == [(7, 1)]


def test_a_copy_that_passes_through_the_application_is_recognized_by_its_values(desk):
    db = start(desk, *FIRST, "INSERT INTO t (tok) VALUES ('SECRET token')")
    with db.migration(), closing(db.connect()) as connection, connection:
        connection.execute(ADD)
        connection.executemany("UPDATE t SET c = ? WHERE id = ?", sql(db, "SELECT tok, id FROM t"))
    assert held_back(db) == ["t.c"]
    assert not has_logged(desk, "SECRET")


def test_a_copy_outside_a_migration_syncs(desk):
    db = start(desk, *FIRST, *ROWS)
    sql(db, "UPDATE t SET b = tok")
    signed(db)
    assert (warned(desk), has_logged(desk, "SECRET")) == ([], True)
