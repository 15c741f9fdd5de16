"""A rebuild preserves an application's own tables, its unsigned writes, and encryption."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from support.adopted_homes import conflicts, select
from support.damage import execute, overwrite, pages_of, query
from support.nodes import free_port
from support.verbs import call, done

from meshnode import BlockingNode, open_database

pytestmark = pytest.mark.slow

APPLICATION = """
PRAGMA user_version = 7; PRAGMA application_id = -5;
CREATE TABLE items (id TEXT PRIMARY KEY, label TEXT);
CREATE TABLE audit (no INTEGER PRIMARY KEY AUTOINCREMENT, label TEXT);
CREATE TRIGGER audited AFTER INSERT ON items BEGIN INSERT INTO audit (label) VALUES (new.label); END;
CREATE TABLE "odd ""one" (a REAL, b AS (a * 2), c AS (a + 1) STORED, d, k, PRIMARY KEY (k, d)) WITHOUT ROWID;
CREATE TABLE plain (x);
CREATE INDEX by_label ON audit (label);
CREATE VIEW labels AS SELECT label FROM items;
CREATE VIRTUAL TABLE search USING fts5(body);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 150)
INSERT INTO items SELECT i, printf('%d é %.60c', i, 'x') FROM n;
INSERT INTO "odd ""one" VALUES (2, randomblob(9000), -1), (0.5, 'é', 9223372036854775807);
INSERT INTO plain (rowid, x) VALUES (-9, NULL), (50, 1);
ALTER TABLE plain ADD COLUMN later DEFAULT 'default';
INSERT INTO search VALUES ('needle');
DELETE FROM audit WHERE no > 145;
"""
CONTENT = (
    *(f"SELECT * FROM {name} ORDER BY 1" for name in ("items", "audit", '"odd ""one"', "sqlite_sequence", "labels")),
    "SELECT rowid, * FROM plain",
    "SELECT * FROM search('needle')",
    "SELECT name, sql FROM sqlite_master WHERE name NOT LIKE '%meshnode%' ORDER BY 1",
    *(f"PRAGMA {name}" for name in ("user_version", "application_id", "auto_vacuum")),
)


def adopted(tmp_path, pragmas=""):
    home, db = tmp_path / "home", tmp_path / "app.db"
    execute(db, pragmas + APPLICATION)
    done(home, "init")
    done(home, "adopt", str(db), "--rows", "--table", "items")
    return home, db


@pytest.mark.parametrize(("size", "vacuum"), [(4096, 0), (1024, 1)])
@pytest.mark.parametrize(
    ("name", "kind"),
    [("audit", "internal"), ("by_label", "leaf"), ("items", "leaf")],
)
def test_an_adopted_database_comes_back_whole(tmp_path, name, kind, size, vacuum):
    home, db = adopted(tmp_path, f"PRAGMA page_size = {size}; PRAGMA auto_vacuum = {vacuum};")
    execute(db, "UPDATE items SET label = 'unsigned' WHERE id = '150'; DELETE FROM items WHERE id = '149'")
    before = [query(home, sql) for sql in CONTENT]
    overwrite(db, pages_of(db, name, kind)[0], bytes(size))
    done(home, "check", "--repair")
    assert [query(home, sql) for sql in CONTENT] == before
    assert select(home / "meshnode.db", "SELECT count(*) FROM meshnode_log") == [(153,)]  # one is an annotation
    execute(db, "INSERT INTO items VALUES ('new', '')")
    assert query(home, "SELECT k0 FROM meshnode_notes ORDER BY seq DESC LIMIT 1") == [("new",)]


def test_a_damaged_value_on_a_readable_page_is_not_signed_after_a_rebuild(tmp_path):
    home, db = adopted(tmp_path)
    execute(db, "INSERT INTO items VALUES ('captured', 'intact')")
    done(home, "table", "class", "items", "shared")  # captures the insert
    execute(db, "INSERT INTO items VALUES ('uncaptured', 'new')")
    page = pages_of(db, "by_label", "leaf")[0]
    db.write_bytes(db.read_bytes().replace(b"capturedintact", b"capturedhntact"))
    overwrite(db, page)
    done(home, "check", "--repair")
    assert query(home, "SELECT label FROM items WHERE id LIKE '%captured' ORDER BY id") == [("intact",), ("new",)]
    assert "hntact" in str(conflicts(home))


def test_a_file_without_readable_definitions_is_left_unchanged(tmp_path):
    home, db = adopted(tmp_path)
    overwrite(db, 1)
    damaged = db.read_bytes()
    assert "the file is damaged" in call(home, "check").out
    assert "replace it with a backup" in call(home, "check", "--repair").err
    assert db.read_bytes() == damaged


def test_an_interrupted_rebuild_of_an_adopted_file_is_finished(tmp_path):
    home, db = adopted(tmp_path)
    db.rename(f"{db}.rebuilt")
    done(home, "check", "--repair")
    assert query(home, "SELECT count(*) FROM audit") == [(145,)]


def test_lost_rows_of_an_unreplicated_table_are_reported(tmp_path):
    home, db = adopted(tmp_path)
    overwrite(db, pages_of(db, "audit", "leaf")[0])
    assert "not salvaged: table 'audit'" in done(home, "check", "--repair").err
    assert 50 < len(query(home, "SELECT * FROM audit")) < 145


def test_a_table_with_the_applications_collation_is_never_dropped(tmp_path):
    home, db = adopted(tmp_path)
    with closing(sqlite3.connect(db)) as connection:
        connection.create_collation("mine", lambda _a, _b: 0)
        connection.execute("CREATE TABLE sorted (x COLLATE mine)")
    overwrite(db, pages_of(db, "by_label", "leaf")[0])
    damaged = db.read_bytes()
    assert "cannot recreate table 'sorted'" in call(home, "check", "--repair").err
    assert db.read_bytes() == damaged


def test_a_file_that_the_application_has_open_is_not_replaced(tmp_path):
    home, db = adopted(tmp_path)
    overwrite(db, pages_of(db, "by_label", "leaf")[0])
    script = "import sqlite3, sys; c = sqlite3.connect(sys.argv[1]); c.execute('PRAGMA user_version'); input('open')"
    with subprocess.Popen([sys.executable, "-c", script, db], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as app:
        assert app.stdout.read(4) == b"open"
        assert "another program has the database" in call(home, "check", "--repair").err
        app.communicate(b"\n")
    done(home, "check", "--repair")


@pytest.mark.parametrize("page", [1, 2, 7, None])
def test_an_encrypted_database_stays_encrypted(tmp_path, page, monkeypatch):
    monkeypatch.setenv("MESHNODE_PASSPHRASE", "correct horse battery")
    source, home = tmp_path / "source", tmp_path / "home"
    done(source, "init", "--encrypt")
    done(source, "table", "add", "confidential", "--key", "id:TEXT")
    done(source, "put", "confidential", "id=confidential")
    with closing(open_database(source)) as connection:
        connection.executescript("CREATE TABLE own (x); PRAGMA wal_checkpoint(TRUNCATE); INSERT INTO own VALUES (1)")
        shutil.copytree(source, home)  # the last row is only in the WAL
    overwrite(home / "meshnode.db", page) if page else (home / "meshnode.db").unlink()
    assert "rebuilt" in done(home, "check", "--repair").err
    assert query(home, "SELECT id FROM confidential") == ([("confidential",)] if page else [])
    if page:
        assert query(home, "SELECT x FROM own") == [(1,)]
    assert [each for each in home.rglob("*") if each.is_file() and b"confidential" in each.read_bytes()] == []


@pytest.mark.parametrize("size", [1024, 4096, 16384])
@pytest.mark.parametrize("name", ["sqlite_schema", "by_label"])
def test_the_page_size_of_a_large_database_is_detected(tmp_path, size, name):
    home, db = tmp_path / "home", tmp_path / "app.db"
    execute(db, f"PRAGMA page_size = {size};{APPLICATION}")
    with BlockingNode.open(home, database=db, listen="127.0.0.1", port=free_port(), mdns_enabled=False) as node:
        node.add_table("notes", {"id": "TEXT"}, {})
        node.table("notes").upsert(*({"id": str(number)} for number in range(150)))
    execute(
        db,
        "CREATE TABLE big AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1700)"
        f" SELECT zeroblob({size * 3 // 4}) FROM n",
    )
    overwrite(db, 1 if name == "sqlite_schema" else pages_of(db, name, "leaf")[0], bytes(size))
    done(home, "check", "--repair")
    assert query(home, "SELECT (SELECT count(*) FROM big), count(*) FROM meshnode_log") == [(1700, 150)]
