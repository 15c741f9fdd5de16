"""Inspecting a database file does not drop this process's locks on it (howtocorrupt.html §2.2).

Without the locks, another process that closes the file assumes it is the last user and deletes the node's WAL.
"""

import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from meshnode import open_database
from meshnode.admin.doctor.context import DiagnosticContext
from meshnode.admin.doctor.database import scan_database
from meshnode.home.config import Config
from meshnode.home.database_file import database_of, is_encrypted
from meshnode.home.directory import Home
from meshnode.runtime.bootstrap import create_mesh

LOOKS: dict[str, Callable[[Home], Any]] = {
    "is_encrypted": lambda home: is_encrypted(home.database_path),
    "database_of": database_of,
    "open_database": lambda home: open_database(home).close(),
    "doctor": lambda home: scan_database(DiagnosticContext(home, 0), 5.0),
}
LOCKED = """
import fcntl, sys
with open(sys.argv[1], "r+b") as file:
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 510, 0x40000002)  # SQLite's SHARED_FIRST and SHARED_SIZE
    except OSError:
        sys.exit(3)
"""


def _is_locked(path: Path) -> bool:
    """Return whether locks stop another process from acting as the database's last connection."""
    return subprocess.run([sys.executable, "-c", LOCKED, str(path)], check=False).returncode == 3


async def _founded(path: Path, *, encrypt: bool) -> Home:
    home = Home(path, encrypt=encrypt)
    home.prepare()
    await create_mesh(home, name="desk")
    return home


@pytest.mark.slow
@pytest.mark.parametrize("encrypt", [False, True])
@pytest.mark.parametrize("look", LOOKS)
async def test_inspecting_the_file_keeps_its_locks(tmp_path: Path, look: str, encrypt: bool) -> None:
    home = await _founded(tmp_path / "home", encrypt=encrypt)
    path = home.database_path
    with closing(database_of(home).writer()) as database:
        with database.transaction() as tx:
            tx.execute("SELECT count(*) FROM sqlite_master").fetchone()
        assert _is_locked(path)
        LOOKS[look](home)
        assert _is_locked(path)
        assert is_encrypted(path) is encrypt
    assert not _is_locked(path)


async def test_creating_a_mesh_in_an_open_database_keeps_its_locks(tmp_path: Path) -> None:
    path = tmp_path / "app.db"
    with closing(sqlite3.connect(path)) as application:
        application.execute("PRAGMA journal_mode = WAL")
        application.execute("CREATE TABLE own (x)")
        assert _is_locked(path)
        home = Home(tmp_path / "home", Config(database=str(path)))
        home.prepare()
        await create_mesh(home, name="desk")
        assert _is_locked(path)


def test_other_files_are_distinguished_from_databases(tmp_path: Path) -> None:
    path = tmp_path / "some.db"
    assert not is_encrypted(path)
    for content, encrypted in ((b"", False), (b"hello", True), (b"x" * 4096, True)):
        path.write_bytes(content)
        assert is_encrypted(path) is encrypted, content[:8]


@pytest.mark.needs("sqlcipher3")
async def test_a_replaced_encrypted_file_is_inspected_again(tmp_path: Path) -> None:
    home = await _founded(tmp_path / "home", encrypt=True)
    database_of(home).reader().close()
    home.database_path.unlink()
    plain = sqlite3.connect(home.database_path)
    plain.execute("CREATE TABLE own (x)")
    plain.close()
    assert not is_encrypted(home.database_path)
