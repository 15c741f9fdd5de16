"""Older database formats are migrated on open, and newer ones are refused."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.engines import Bench

from meshnode.errors import StoreError
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Database
from meshnode.store.sqlite.formats import MIGRATIONS
from meshnode.store.sqlite.reader import Reader


def of_format(path: Path, number: int) -> None:
    """Create an empty database in the given format."""
    database = Database(path, sqlite=sqlite3)
    with database.transaction() as tx:
        for script in MIGRATIONS[:number]:
            for statement in script.split(";\n"):
                if statement.strip():
                    tx.execute(statement)
        tx.execute("INSERT INTO meshnode_meta (name, value) VALUES ('format', ?)", (number,))
        tx.execute("INSERT INTO meshnode_tables (schema, name) VALUES ('main', 'notes')")
    database.close()


def read(path: Path) -> None:
    with closing(Reader(path, sqlite=sqlite3)) as reader, reader.snapshot() as tx:
        migrations.check_readable(tx)


def test_an_older_format_is_readable_only_after_migration(tmp_path: Path) -> None:
    path = tmp_path / "old.db"
    of_format(path, 1)
    with pytest.raises(StoreError, match=r"older.*meshnode up"):
        read(path)
    database = Database(path, sqlite=sqlite3)
    with database.transaction() as tx:
        migrations.migrate(tx)
        assert tx.execute("SELECT class FROM meshnode_tables").fetchall() == [("shared",)]
        migrations.migrate(tx)
    read(path)
    database.close()


def test_migration_yields_the_same_tables_as_a_new_database(tmp_path: Path) -> None:
    found = []
    for number in range(migrations.FORMAT + 1):
        path = tmp_path / f"{number}.db"
        if number:
            of_format(path, number)
        database = Database(path, sqlite=sqlite3)
        with database.transaction() as tx:
            migrations.migrate(tx)
            tables = [row[0] for row in tx.execute("SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY 1")]
            found.append({name: tx.execute(f"PRAGMA table_info({name})").fetchall() for name in tables})
        database.close()
    assert all(each == found[0] for each in found)


def test_a_newer_format_is_refused_with_upgrade_advice(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.sql("UPDATE meshnode_meta SET value = ? WHERE name = 'format'", migrations.FORMAT + 1)
    with pytest.raises(StoreError, match="upgrade meshnode on this device"):
        bench.reopen()
    with pytest.raises(StoreError, match="upgrade meshnode on this device"):
        read(bench.path)
