"""What the random programs of `test_like_sqlite3.py` cannot reach: other connections, threads and devices."""

import gc
import sqlite3
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support.own_database import ENTRIES, LEGS, held_back, insert, memos, sql

from meshnode import UsageError

pytestmark = pytest.mark.slow

LEG = "INSERT INTO legs (entry) SELECT id FROM entries"
INDEXES = """
CREATE VIRTUAL TABLE boxes USING rtree(id, west, east); INSERT INTO boxes VALUES (1, 5, 6);
CREATE VIRTUAL TABLE words USING fts5(text); INSERT INTO words VALUES ('hut');
CREATE VIRTUAL TABLE terms USING fts5vocab(words, row);
"""


def open_ledger(node, file, **options):
    db = node.database(file, **options)
    with db.migration():
        sql(db, ENTRIES, LEGS)
    return db


@pytest.fixture
def db(desk, tmp_path):
    return open_ledger(desk, tmp_path / "a.db")


@pytest.fixture
def connection(db):
    with closing(db.connect()) as connection:
        yield connection


def test_total_changes_is_exact_when_first_read_after_several_transactions(db, connection):
    with db.migration(), connection:
        connection.execute(insert("a"))
    connection.executescript(f"{LEG}; BEGIN; SAVEPOINT s; DELETE FROM entries; ROLLBACK TO s; {LEG}; ROLLBACK")
    with pytest.raises(sqlite3.IntegrityError):
        connection.execute("INSERT INTO entries (memo) VALUES ('b'), ('')")
    connection.execute("DELETE FROM entries")
    assert connection.execute("SELECT total_changes()").fetchall() == [(7,)]
    connection.commit()
    assert connection.total_changes == 7


def test_total_changes_ignores_the_commits_just_before_a_transaction_gets_the_lock(desk, db, connection):
    sql(db, insert("a"), LEG)
    for write in lambda: sql(db, insert("b")), lambda: desk.table("entries").upsert({"id": 99, "memo": "c"}):
        before = connection.total_changes
        connection.execute("BEGIN")
        write()
        connection.execute("DELETE FROM entries WHERE memo = 'a'")
        assert connection.total_changes - before == 2
        connection.rollback()


def test_another_thread_can_read_total_changes(db):
    with closing(sqlite3.connect(db.path, factory=db.connection_class)) as connection, ThreadPoolExecutor() as pool:
        for count in 1, 2:
            connection.execute(insert("a"))
            assert pool.submit(lambda: connection.total_changes).result() == count


def test_a_connection_is_freed_without_the_garbage_collector(db):
    gc.disable()
    try:
        connection = db.connect()
        connection.set_authorizer(lambda *_: sqlite3.SQLITE_OK)
        connection.execute("WITH one AS (SELECT 1) SELECT total_changes() FROM one").fetchall()
        reference = weakref.ref(connection)
        connection.close()
        del connection
        assert reference() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("level", ["IMMEDIATE", None])
def test_a_write_through_a_blob_reaches_other_devices(mesh, db, connection, tmp_path, level):
    theirs = open_ledger(mesh.add("lap"), tmp_path / "b.db")
    sql(db, insert("old"))
    mesh.wait_synced()
    connection.isolation_level = level
    with connection, connection.blobopen("entries", "memo", sql(db, "SELECT id FROM entries")[0][0]) as blob:
        connection.execute(insert("other"))
        blob.write(b"new")
    mesh.wait_synced()
    assert memos(theirs) == ["new", "other"]


def test_a_write_through_a_plain_connections_blob_reaches_other_devices(mesh, desk, tmp_path):
    files = [node.database(tmp_path / f"{name}.db") for node, name in ((desk, "a"), (mesh.add("lap"), "b"))]
    for db in files:
        with db.migration(version=1):
            sql(db, "CREATE TABLE scans (id INTEGER PRIMARY KEY, image BLOB)")
    sql(files[0], "INSERT INTO scans VALUES (1, zeroblob(4))")
    mesh.wait_synced()
    with closing(sqlite3.connect(files[0].path)) as plain, plain.blobopen("scans", "image", 1) as blob:
        blob.write(b"scan")
    mesh.wait_synced()
    assert sql(files[1], "SELECT image FROM scans") == [(b"scan",)]


def test_a_write_through_a_blob_syncs_in_an_attached_file(desk, connection, tmp_path):
    other = open_ledger(desk, tmp_path / "b.db", name="other")
    sql(other, insert("old"))
    desk.wait_synced()
    connection.execute("ATTACH ? AS other", [str(other.path)])
    with connection.blobopen("entries", "memo", sql(other, "SELECT id FROM entries")[0][0], name="other") as blob:
        blob.write(b"new")
    desk.wait_synced()
    assert [row.columns["memo"] for row in desk.rows("other.entries")] == ["new"]


def test_a_function_can_write_to_a_table_that_the_node_has_not_seen(desk, db, connection):
    sql(db, insert("a"), insert("b"))
    connection.create_function(
        "seen", 1, lambda memo: connection.execute("INSERT INTO seen VALUES (?)", [memo]).rowcount
    )
    with held_back(desk, db), connection:
        connection.execute("CREATE TABLE seen (memo TEXT PRIMARY KEY)")
        assert list(connection.execute("SELECT seen(memo) FROM entries")) == [(1,), (1,)]


def test_a_function_s_commit_does_nothing_outside_a_transaction(db, connection):
    def logged(memo):
        with connection:
            connection.execute("INSERT INTO legs (cents) VALUES (1)")
        return memo

    connection.isolation_level = None
    connection.create_function("logged", 1, logged)
    connection.execute("INSERT INTO entries (memo) VALUES (logged('a'))")
    assert (memos(db), connection.total_changes) == (["a"], 2)


def test_the_parameters_of_executemany_can_commit(connection):
    def rows():
        for memo in "abc":
            yield [memo]
            connection.commit()

    connection.executemany("INSERT INTO entries (memo) VALUES (?)", rows())
    assert connection.total_changes == 3


def test_a_cursor_that_is_used_again_does_not_finish_its_select(db, connection):
    sql(db, *map(insert, "abcd"))
    seen = []
    connection.create_function("seen", 1, seen.append)
    connection.execute("SELECT seen(memo) FROM entries").execute(insert("e"))
    assert seen == ["a"]


@pytest.mark.parametrize(
    ("schema", "name"), [("temp", "entries"), ("temp", "temp.entries"), ("other", "other.entries")]
)
def test_dropping_another_schema_s_table_is_not_refused(db, connection, schema, name):
    sql(db, insert("a"), LEG)
    connection.executescript(f"ATTACH '' AS other; BEGIN; CREATE TABLE {schema}.entries (x); DROP TABLE {name}; COMMIT")
    assert memos(db) == ["a"]


def test_a_transaction_on_other_schemas_leaves_the_file_alone(db, connection):
    connection.executescript("ATTACH '' AS other; CREATE VIRTUAL TABLE other.words USING fts5(text); BEGIN")
    connection.execute("INSERT INTO words VALUES ('hut')")
    assert connection.total_changes > 1
    sql(db, insert("a"))
    with connection:  # this would fail if the transaction had read the file
        connection.execute(insert("b"))
    connection.execute("PRAGMA other.journal_mode = OFF")
    assert db.connection_class.file.shared.may_stay_open


def test_an_authorizer_is_asked_only_about_the_application_s_statements(desk, db, connection):
    refusals = {sqlite3.SQLITE_INSERT: sqlite3.SQLITE_IGNORE}

    def authorize(action, name, *_):
        is_allowed = name in ("entries", "legs", "sqlite_sequence", "BEGIN", "COMMIT")
        return sqlite3.SQLITE_OK if is_allowed else refusals.get(action, sqlite3.SQLITE_DENY)

    connection.set_authorizer(authorize)
    with held_back(desk, db):
        for each in insert("a"), "WITH unused AS (SELECT 1) UPDATE entries SET memo = 'b'":
            with connection:
                connection.execute(each)
    for each in "PRAGMA main.schema_version", "DROP TABLE legs", "SELECT * FROM meshnode_notes":
        with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
            connection.execute(each)
    assert connection.total_changes == 2
    db.undo()
    assert memos(db) == ["a"]


def test_an_authorizer_cannot_hide_a_key_from_the_node(connection):
    connection.set_authorizer(lambda action, *_: sqlite3.SQLITE_IGNORE * (action == sqlite3.SQLITE_READ))
    with pytest.raises(sqlite3.DatabaseError, match=r"entries\.id is prohibited"):
        connection.execute(insert("a"))


def test_queries_read_virtual_tables_and_cannot_write_them(desk, tmp_path):
    db = open_ledger(desk, tmp_path / "a.db", local=["boxes", "words", "terms"])
    with db.migration(), closing(db.connect()) as connection:
        connection.executescript(INDEXES)
    query = "SELECT boxes.id, term FROM boxes, terms, words('hut') WHERE west > 4"
    assert db.query(query) == [{"id": 1, "term": "hut"}]
    for write in (
        "DELETE FROM boxes",
        "UPDATE boxes SET east = 9",
        "UPDATE words SET text = ''",
        "DELETE FROM boxes_node",
    ):
        db.connection_class.file.readers.close()  # a virtual table runs statements when a connection first uses it
        with pytest.raises(UsageError, match=r"only a SELECT|readonly"):
            db.query(f"WITH unused AS (SELECT 1) {write}")
    with db.live(query) as results:
        assert next(results) == [{"id": 1, "term": "hut"}]
        sql(db, "DELETE FROM boxes")
        assert next(results) == []
    sql(db, "DROP TABLE terms", "DROP TABLE words")


def test_queries_read_a_virtual_table_in_an_attached_file(desk, tmp_path):
    with closing(sqlite3.connect(tmp_path / "index.db")) as index:
        index.executescript(INDEXES)
    db = desk.database(
        tmp_path / "a.db", setup=lambda each: each.execute("ATTACH ? AS i", [str(tmp_path / "index.db")])
    )
    assert db.query("SELECT id, text FROM boxes, words('hut')") == [{"id": 1, "text": "hut"}]
