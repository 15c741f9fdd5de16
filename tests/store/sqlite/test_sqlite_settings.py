"""What every connection requires of SQLite, and how it is set up to keep its data."""

import sqlite3
from contextlib import closing

import pytest
from support.nodes import add_notes, loopback

from meshnode import Node, open_database
from meshnode.app_files.sqlite import app_file
from meshnode.errors import StoreError
from meshnode.limits import MIB
from meshnode.store.sqlite.connection import CHECKPOINT_PAGES
from meshnode.store.sqlite.database import Database


def pragmas(db, *names):
    return [db.execute(f"PRAGMA {name}").fetchone()[0] for name in names]


async def test_an_old_sqlite_is_refused_by_name(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 36, 0))
    with pytest.raises(StoreError, match=r"SQLite 3\.36\.0, and meshnode needs 3\.37"):
        async with Node(tmp_path / "home", config=loopback()):
            pass


async def test_connections_flush_the_drive_and_leave_checkpoints_to_the_owner(tmp_path):
    names = ("fullfsync", "checkpoint_fullfsync", "wal_autocheckpoint")
    async with Node(tmp_path / "home", config=loopback()) as node:
        file = node.storage.file
    with closing(file.writer()) as writer, writer.snapshot() as tx:
        assert pragmas(tx, *names) == [1, 1, CHECKPOINT_PAGES]
    with closing(open_database(tmp_path / "home")) as guest, app_file.open_file(file.path) as adopted:
        assert pragmas(guest, *names) == pragmas(adopted, *names) == [1, 1, 16_000]


def test_the_wal_stays_in_proportion_to_the_database(tmp_path):
    with closing(Database(tmp_path / "a.db", sqlite=sqlite3)) as database:

        def grow(size):
            with database.transaction() as tx:
                tx.execute("CREATE TABLE IF NOT EXISTS t (data)")
                tx.execute("INSERT INTO t VALUES (zeroblob(?))", (size,))
            return (tmp_path / "a.db-wal").stat().st_size

        assert max(grow(40_000) for _ in range(60)) <= MIB
        assert grow(10 * MIB) > 10 * MIB
        assert grow(1) == 3 * MIB


async def test_doctor_warns_of_the_wal_reset_bug_once_an_application_writes_the_database(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 45, 1))
    async with Node(tmp_path / "home", config=loopback()) as node:
        await add_notes(node)
        assert "can corrupt" not in str(await node.doctor(checks=["versions"]))
        with closing(open_database(tmp_path / "home")) as db:
            db.execute("CREATE TABLE recent_files (path)")
        assert "can corrupt" in str(await node.doctor(checks=["versions"]))
