"""Damage is found, and none is invented, in files whose definitions this SQLite cannot use."""

import importlib
import sqlite3
from contextlib import closing

import pytest
from support.damage import PAGE, execute, overwrite

from meshnode.app_files.sqlite import page_check
from meshnode.app_files.whole_files.inspection import defect_of
from meshnode.app_files.whole_files.state import Defect
from meshnode.recovery.integrity.check_adopted import file_damage
from meshnode.recovery.integrity.check_file import check_file
from meshnode.recovery.integrity.findings import Findings
from meshnode.store.sqlite.database import Tx, no_fault

# A definition that works here, and the edit that makes it need the application's code or a future SQLite.
FOREIGN = {
    "fts3 tokenizer": ("CREATE VIRTUAL TABLE search USING fts3(body, tokenize porter)", "porter", "own"),
    "fts4 tokenizer": ("CREATE VIRTUAL TABLE search USING fts4(body, tokenize=porter)", "porter", "own"),
    "fts5 tokenizer": ("CREATE VIRTUAL TABLE search USING fts5(body, tokenize=porter)", "porter", "own"),
    "fts4 compression": ("CREATE VIRTUAL TABLE search USING fts4(body, compress=trim, uncompress=trim)", "trim", "zip"),
    "fts5 option": ("CREATE VIRTUAL TABLE search USING fts5(body, detail=full)", "detail=", "future="),
    "outdated fts4": ("CREATE VIRTUAL TABLE search USING fts4(body, content=mail)", "", ""),
    "collation": ("CREATE TABLE search (body PRIMARY KEY COLLATE nocase) WITHOUT /* ) */ ROWID", "nocase", "own"),
}
FUTURE = {"future syntax": ("CREATE TABLE search (body)", "mail (body)", "mail (body) FUTURE OPTION")}
MAIL = """CREATE TABLE mail (body); CREATE TABLE "without" (name TEXT UNIQUE); INSERT INTO "without" VALUES ('rowid');
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100) INSERT INTO mail SELECT zeroblob(500) FROM n"""


def create(folder, kind, journal_mode="delete"):
    definition, old, new = (FOREIGN | FUTURE)[kind]
    row = "(docid, body) VALUES (1, 'gone')" if "content=" in definition else "VALUES ('gone')"
    path = folder / "app.db"
    execute(
        path,
        f"""PRAGMA page_size = {PAGE}; PRAGMA journal_mode = {journal_mode}; {definition}; INSERT INTO search {row};
        {MAIL}; PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '{old}', '{new}')""",
    )
    return path


def lose_page(path):
    overwrite(path, path.stat().st_size // PAGE - 2)


def free_used_page(path):
    """List a table's page as free too. No check of a single table sees that."""
    with path.open("r+b") as file:
        count = path.stat().st_size // PAGE
        file.seek(28)
        file.write((count + 1).to_bytes(4) * 2 + (2).to_bytes(4))  # the size, the free list's first page, its length
        file.seek(count * PAGE)
        file.write((bytes(4) + (1).to_bytes(4) + (count - 2).to_bytes(4)).ljust(PAGE, b"\0"))


@pytest.mark.parametrize("journal_mode", ["delete", "wal"])
@pytest.mark.parametrize("damage", [lose_page, free_used_page])
@pytest.mark.parametrize("kind", FOREIGN | FUTURE)
def test_a_whole_file_is_checked_and_left_as_it_is(tmp_path, kind, damage, journal_mode):
    path = create(tmp_path, kind, journal_mode)
    intact = path.read_bytes()
    assert defect_of(path) is None
    assert (path.read_bytes(), list(tmp_path.iterdir())) == (intact, [path])
    damage(path)
    assert defect_of(path) is Defect.DAMAGED


@pytest.mark.parametrize("damage", [lose_page, free_used_page])
@pytest.mark.parametrize("kind", FOREIGN)
def test_a_file_that_syncs_by_rows_is_checked(tmp_path, kind, damage):
    path = create(tmp_path, kind)
    assert file_damage(path) == ""
    damage(path)
    assert file_damage(path)


@pytest.mark.needs("sqlcipher3")
@pytest.mark.parametrize("kind", FOREIGN)
def test_the_same_holds_under_an_sqlite_that_checks_virtual_tables(tmp_path, monkeypatch, kind):
    newer = importlib.import_module("sqlcipher3.dbapi2")
    assert newer.sqlite_version_info >= (3, 44)
    path, findings = create(tmp_path, kind), Findings()
    monkeypatch.setattr(page_check, "sqlite3", newer)
    with closing(newer.connect(path)) as db:
        check_file(Tx(db, no_fault), newer, findings)
        assert (findings.needs_rebuild, page_check.faults(db, path)) == (False, [])
    free_used_page(path)
    with closing(newer.connect(path)) as db:
        assert page_check.faults(db, path)


def test_a_check_that_cannot_run_is_not_a_pass(tmp_path):
    path = create(tmp_path, "future syntax")
    with closing(sqlite3.connect(path)) as db, pytest.raises(sqlite3.OperationalError):
        page_check.faults(db, tmp_path / "vanished.db")
