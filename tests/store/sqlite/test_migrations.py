"""Older database formats are migrated on open, and newer ones are refused."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.engines import PLAIN, Bench
from support.older_formats import BACK_TO_FORMAT_11

from meshnode.errors import StoreError
from meshnode.store.log import changes, event_log
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Database
from meshnode.store.sqlite.formats import MIGRATIONS
from meshnode.store.sqlite.reader import Reader
from meshnode.store.sqlite.stored_events import pack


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


def test_format_10_keeps_its_events_and_changes_beside_packed_ones(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    old, new = (bench.event(2, at, {"id": 1}, {"a": at}) for at in (1, 2))
    bench.deliver([old])
    before = bench.changes()
    bench.engine.context.transact(changes.inline_all)
    bench.sql("UPDATE meshnode_log SET event = ?", old.data)
    for statement in BACK_TO_FORMAT_11:
        bench.sql(statement)
    bench.sql("DROP INDEX meshnode_changes_position")
    bench.sql("ALTER TABLE meshnode_changes DROP COLUMN position")
    bench.sql("UPDATE meshnode_meta SET value = 10 WHERE name = 'format'")

    bench.reopen()

    assert bench.deliver([old, new]) == ["duplicate", "applied"]
    assert bench.sql("SELECT event FROM meshnode_log") == [(old.data,), (pack(new.data),)]
    assert [bench.read(event_log.read_at, at) for at in (1, 2)] == [old.data, new.data]
    assert bench.changes()[:1] == before
    assert [each.change.values for each in bench.changes()] == [{"a": 1}, {"a": 2}]
