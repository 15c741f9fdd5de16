"""Copying, deleting or replacing the files of an open database never loses a confirmed write."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from support.embedded import in_a_fork
from support.nodes import loopback

from meshnode import IdentityError, Node, StoreError, UsageError
from meshnode.home.database_file import DatabaseFile
from meshnode.home.lock import try_lock
from meshnode.mesh.members.administration import recovery_signer
from meshnode.store.sqlite.sqlcipher import sqlcipher
from meshnode.util import file_locks

OUTSIDER = """
import sys
from meshnode.store.sqlite.connection import connect
path, sql, key = sys.argv[1:]
connection = connect(__import__("sqlcipher3" if key else "sqlite3"), path, bytes.fromhex(key) or None, timeout=0)
connection.execute(sql).fetchall()
connection.commit()
connection.close()
"""


def outside(file, sql="SELECT * FROM t"):
    """Run a statement in another process, and return False if the database was locked."""
    command = [sys.executable, "-c", OUTSIDER, file.path, sql, (file.key or b"").hex()]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0 or "locked" in result.stderr, result.stderr
    return result.returncode == 0


def write(database, value):
    with database.transaction() as tx:
        tx.execute("CREATE TABLE IF NOT EXISTS t (a)")
        tx.execute("INSERT INTO t VALUES (?)", (value,))


def on_disk(file):
    """Return the rows that a crash would leave. Copying the files also drops this process's POSIX locks."""
    folder = file.path.parent.with_name("copy")
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(file.path.parent, folder)
    copy = DatabaseFile(folder / file.path.name, file.sqlite, file.key)
    with closing(copy.reader()) as reader, reader.snapshot() as tx:
        return [value for (value,) in tx.execute("SELECT a FROM t")]


@pytest.fixture
def file(tmp_path, request):
    path = tmp_path / "home" / "a.db"
    path.parent.mkdir()
    return (
        DatabaseFile(path, sqlcipher(), bytes(32))
        if getattr(request, "param", "") == "encrypted"
        else DatabaseFile(path)
    )


@pytest.fixture
def database(file):
    with closing(file.writer()) as opened:
        write(opened, 1)
        yield opened


@pytest.mark.needs("OFD locks")
@pytest.mark.parametrize(
    "file", ["plain", pytest.param("encrypted", marks=pytest.mark.needs("sqlcipher3"))], indirect=True
)
def test_outside_readers_and_writers_are_harmless_after_a_copy(file, database):
    on_disk(file)
    assert outside(file)
    assert outside(file, "INSERT INTO t VALUES (2)")
    write(database, 3)
    assert on_disk(file) == [1, 2, 3]


@pytest.mark.needs("OFD locks")
def test_a_copy_during_a_transaction_lets_no_second_writer_in(file, database):
    with database.transaction() as tx:
        tx.execute("INSERT INTO t VALUES (2)")
        on_disk(file)
        assert not outside(file, "INSERT INTO t VALUES (0)")
        assert outside(file)
    assert outside(file, "INSERT INTO t VALUES (3)")
    assert on_disk(file) == [1, 2, 3]


@pytest.mark.needs("OFD locks")
@pytest.mark.parametrize("step", ["lock_writer", "_holder"])
def test_a_writer_that_gets_in_right_after_begin_is_not_overwritten(file, database, monkeypatch, step):
    owner = file_locks.FileLocks if step == "lock_writer" else file_locks
    original = getattr(owner, step)

    def intrude(*arguments):
        monkeypatch.undo()
        answer_before = original(*arguments) if step == "_holder" else None
        on_disk(file)
        assert outside(file, "INSERT INTO t VALUES (2)")
        return answer_before or original(*arguments)

    monkeypatch.setattr(owner, step, intrude)
    write(database, 3)
    assert on_disk(file) == [1, 2, 3]


def test_without_ofd_locks_writes_fail_until_the_database_is_reopened(file, monkeypatch):
    monkeypatch.setattr(file_locks, "HAS_OFD_LOCKS", False)
    with closing(file.writer()) as database:
        write(database, 1)
        on_disk(file)
        assert outside(file, "INSERT INTO t VALUES (2)")
        with pytest.raises(StoreError, match=r"a\.db-wal was deleted.*restart"):
            write(database, 0)
    with closing(file.writer()) as database:
        write(database, 3)
        assert on_disk(file) == [1, 2, 3]


@pytest.mark.parametrize("suffix", ["-wal", "-shm"])
def test_deleting_a_journal_stops_writes_and_keeps_earlier_ones(file, database, suffix):
    os.unlink(f"{file.path}{suffix}")
    with pytest.raises(StoreError, match="cannot be confirmed"):
        write(database, 2)
    assert on_disk(file) == [1]
    database.close()
    assert on_disk(file) == [1]


def test_a_wal_deleted_during_the_commit_is_noticed(file, database):
    database._fault = lambda sql: sql == "COMMIT" and os.unlink(f"{file.path}-wal")
    with pytest.raises(StoreError, match="cannot be confirmed"):
        write(database, 2)


def test_a_replacement_database_does_not_inherit_the_old_wal(file, database):
    other, moved = (DatabaseFile(file.path.with_name(name)) for name in ("other.db", "moved.db"))
    with closing(other.writer()) as opened:
        write(opened, "other")
    file.path.rename(moved.path)
    other.path.rename(file.path)
    with pytest.raises(StoreError, match="replaced"):
        write(database, 2)
    assert (on_disk(file), on_disk(moved)) == (["other"], [1])


def test_vacuum_truncation_and_cleanup_still_work(file, database):
    database.rewrite()
    database.empty_wal(0)
    assert os.path.getsize(f"{file.path}-wal") == 0
    write(database, 2)
    database.close()
    assert os.listdir(file.path.parent) == ["a.db"]


@pytest.mark.needs("OFD locks", "/proc")
def test_closing_keeps_the_locks_of_the_applications_connection(file, database):
    def descriptors():
        return sum(path.resolve().name.startswith("a.db-shm") for path in Path("/proc/self/fd").iterdir())

    with closing(sqlite3.connect(file.path, isolation_level=None)) as app:
        app.execute("SELECT * FROM t").fetchall()
        database.close()
        before = descriptors()
        for _ in range(3):
            file.writer().close()
        assert descriptors() == before
        assert outside(file)
        app.execute("INSERT INTO t VALUES (2)")
        assert on_disk(file) == [1, 2]
    file.writer().close()
    assert descriptors() == 0


@pytest.mark.needs("OFD locks")
def test_a_forked_child_does_not_release_its_parents_locks(file, database):
    in_a_fork(database._guard.close)
    on_disk(file)
    assert outside(file)
    write(database, 2)
    assert on_disk(file) == [1, 2]


@pytest.mark.needs("OFD locks")
async def test_a_node_survives_a_copy_of_its_home(tmp_path):
    async with Node(tmp_path / "home", config=loopback()) as node:
        await node.add_table("t", {"id": "TEXT"}, {"a": "INTEGER"})
        await node.table("t").upsert({"id": "1", "a": 1})
        on_disk(node.storage.file)
        assert outside(node.storage.file)
        await node.table("t").upsert({"id": "2", "a": 2})
        assert on_disk(node.storage.file) == [1, 2]
        assert try_lock(node.home.lock_path, "up") is None


async def test_a_nodes_own_files_are_neither_imported_nor_overwritten(tmp_path):
    async with Node(tmp_path / "home", config=loopback()) as node:
        home = node.home
        (tmp_path / "link").symlink_to(home.database_path)
        live = [tmp_path / "link", *home.path.glob("meshnode.db*")]
        for path in live:
            with pytest.raises(UsageError, match="open database"):
                await anext(node.import_events(path))
            with pytest.raises(IdentityError, match="open database"):
                await recovery_signer(str(path), None)
        for path in (*live, home.site_key_path, home.lock_path):
            with pytest.raises(UsageError, match="own files"):
                await anext(node.export_events(path, force=True))
            with pytest.raises(UsageError, match="own files"):
                await node.backup(path, force=True)
