"""An existing installation is encrypted when its program first passes `encrypt` and a passphrase."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.encrypted_files import MARK, NOTES, files_with_mark, notes, open_node, run_program, write_notes
from support.own_database import sql, until

from meshnode import Home, restore
from meshnode.errors import BusyError, LockedError, UsageError
from meshnode.home.database_file import is_encrypted
from meshnode.home.key_file import is_protected

pytestmark = [pytest.mark.slow, pytest.mark.needs("sqlcipher3")]

SECRET = "correct horse"
KILLED_AT_A_RENAME = f"""
import itertools, os, sys
from support.encrypted_files import open_node
from meshnode.recovery.backup import encryption
steps, replace_file = itertools.count(1), encryption.replace_file
def step():
    if next(steps) == int(sys.argv[3]):
        os._exit(9)
encryption.replace_file = lambda *paths: (step(), replace_file(*paths), step())
open_node(sys.argv[1], encrypt=True, passphrase="{SECRET}").database(sys.argv[2])
"""


def install(home, file):
    """Leave a plain installation whose file was used before its adoption, and so has a copy in the home."""
    with closing(sqlite3.connect(file)) as used:
        used.executescript(f"{NOTES}; INSERT INTO notes (text) VALUES ('{MARK} old')")
    with open_node(home) as node:
        write_notes(node.database(file), "new")


def test_a_paired_device_is_encrypted_and_goes_on_syncing(tmp_path):
    (ours := tmp_path / "ours").mkdir()
    home, file = ours / "home", ours / "a.db"
    install(home, file)
    with open_node(tmp_path / "desk") as desk:
        there = desk.database(tmp_path / "desk.db")
        write_notes(there, "desk")
        with open_node(home) as node:
            db = node.database(file)
            node.join(desk.invite().invite)
            until(lambda: len(notes(db)) == len(notes(there)) == 3)
        with closing(sqlite3.connect(file)) as stopped, stopped:
            stopped.execute(f"INSERT INTO notes (text) VALUES ('{MARK} unsent')")

        with open_node(home, encrypt=True, passphrase=SECRET) as node:
            db = node.database(file)
            sql(there, f"INSERT INTO notes (text) VALUES ('{MARK} later')")
            until(lambda: len(notes(db)) == len(notes(there)) == 5)
            assert (node.conflicts(), node.check().count, node.status().encrypted) == ([], 0, True)
            assert not files_with_mark(ours)

    assert all(map(is_protected, home.rglob("*.key")))
    with pytest.raises(LockedError):
        open_node(home)
    (backup,) = home.glob("before-merge/*.backup")
    assert restore(backup, tmp_path / "restored", passphrase=SECRET, dry_run=True).encrypted


@pytest.mark.parametrize("step", range(1, 7))  # before and after replacing the store, the copy and the file
def test_the_next_start_finishes_after_a_kill(tmp_path, step):
    home, file = tmp_path / "home", tmp_path / "a.db"
    install(home, file)
    killed = run_program(KILLED_AT_A_RENAME, home, file, str(step))
    assert killed.returncode == 9, killed.stderr

    with open_node(home, encrypt=True, passphrase=SECRET) as node:
        assert notes(node.database(file)) == [f"{MARK} new", f"{MARK} old"]
        assert node.check().count == 0
    assert not files_with_mark(tmp_path)
    assert not list(tmp_path.rglob("*.encrypting*"))


def test_the_schema_settings_and_rowids_are_kept(tmp_path):
    def setup(connection):
        connection.create_collation("backwards", lambda left, right: (left < right) - (left > right))
        connection.create_function("twice", 1, lambda text: text * 2, deterministic=True)

    def content(db):
        pragmas = [sql(db, f"PRAGMA {name}") for name in ("user_version", "encoding", "auto_vacuum", "journal_mode")]
        schema = sql(db, "SELECT name, sql FROM sqlite_master ORDER BY name")
        found = sql(db, "SELECT rowid FROM search('two')")
        return pragmas, schema, found, sql(db, "SELECT rowid, * FROM log"), sql(db, "SELECT * FROM notes")

    home, file = tmp_path / "home", tmp_path / "a.db"
    with closing(sqlite3.connect(file)) as used:
        setup(used)
        used.executescript("""
            PRAGMA encoding = 'UTF-16le'; PRAGMA page_size = 1024; PRAGMA auto_vacuum = 2; PRAGMA user_version = 7;
            CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT COLLATE backwards, double AS (twice(text)) STORED);
            CREATE INDEX by_text ON notes (text, twice(text));
            CREATE TABLE log (line);
            CREATE VIRTUAL TABLE search USING fts5(line, content=log);
            INSERT INTO notes (text) VALUES ('a'), ('b');
            INSERT INTO log (rowid, line) VALUES (5, 'one'), (9, 'two');
            INSERT INTO search (search) VALUES ('rebuild');
        """)
    with open_node(home) as node:
        before = content(node.database(file, local=["log", "search"], setup=setup))
    with open_node(home, encrypt=True, passphrase=SECRET) as node:
        db = node.database(file, local=["log", "search"], setup=setup)
        assert content(db) == before
        assert sql(db, "PRAGMA integrity_check") == [("ok",)]
    assert is_encrypted(file)


def test_an_open_file_is_left_as_it_is(tmp_path):
    home, file = tmp_path / "home", tmp_path / "a.db"
    install(home, file)
    with open_node(home, encrypt=True, passphrase=SECRET) as node:
        with closing(sqlite3.connect(file)) as other:
            other.execute("SELECT * FROM notes").fetchall()
            with pytest.raises(BusyError, match="while it is open"):
                node.database(file)
            with other:
                other.execute(f"INSERT INTO notes (text) VALUES ('{MARK} other')")
        assert len(notes(node.database(file))) == 3
    assert not files_with_mark(tmp_path)


def test_a_home_is_unchanged_if_some_data_would_stay_readable(tmp_path):
    home, file = tmp_path / "home", tmp_path / "a.db"
    install(home, file)
    (home / "damaged-20270101-x").mkdir()
    with pytest.raises(UsageError, match=r"move or delete: .*damaged-20270101-x"):
        open_node(home, encrypt=True, passphrase=SECRET)
    (home / "damaged-20270101-x").rmdir()

    with closing(sqlite3.connect(tmp_path / "other.db")) as other:
        other.execute("CREATE TABLE jars (name TEXT PRIMARY KEY)")
    with open_node(home) as node:
        node.adopt_file(tmp_path / "other.db", tables=["jars"], schema="other", whole=False)
    with pytest.raises(UsageError, match="another program"):
        open_node(home, encrypt=True, passphrase=SECRET)
    assert not is_protected(home / "site.key")
    assert not is_encrypted(Home(home).database_path)


@pytest.mark.needs("keyring")
def test_the_manual_s_program_keeps_its_secret_in_the_keyring(tmp_path):
    from support.keyrings import ring

    manual = (Path(__file__).parents[3] / "docs" / "encryption.md").read_text()
    recipe = re.findall(r"```python\n(.*?)```", manual, re.DOTALL)[0]
    program = f"""{recipe}
import sys
with BlockingNode.open(encrypted_home(sys.argv[1]), listen="127.0.0.1", mdns_enabled=False) as node:
    print(len(node.database(sys.argv[2]).query("SELECT * FROM notes")))
"""
    (ours := tmp_path / "ours").mkdir()
    install(ours / "home", ours / "a.db")
    for _ in range(2):
        done = run_program(program, ours / "home", ours / "a.db", env=ring("FileKeyring", tmp_path / "keyring"))
        assert done.stdout == "2\n", done.stderr
    assert not files_with_mark(ours)
    assert is_protected(ours / "home" / "site.key")


def test_a_copy_from_before_adoption_can_be_attached(tmp_path):
    home, file = tmp_path / "home", tmp_path / "a.db"
    install(home, file)
    with open_node(home, encrypt=True, passphrase=SECRET) as node, closing(node.database(file).connect()) as db:
        (copy,) = home.glob("before-adopt/*.db")
        assert is_encrypted(copy)
        db.execute("ATTACH ? AS copy", (str(copy),))
        assert db.execute("SELECT text FROM copy.notes").fetchall() == [(f"{MARK} old",)]


def test_each_file_is_logged_as_it_is_encrypted(tmp_path, caplog):
    home, file = tmp_path / "home", tmp_path / "a.db"
    install(home, file)
    with open_node(home, encrypt=True, passphrase=SECRET) as node:
        node.database(file)
        expected = [node.home.database_path, *home.glob("before-adopt/*.db"), file]
    logged = [each.args[0].values for each in caplog.records if each.getMessage().startswith("encrypting ")]
    assert [each["database"] for each in logged] == list(map(str, expected))
    assert all(each["bytes"] > 0 for each in logged)
