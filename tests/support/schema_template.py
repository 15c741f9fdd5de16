"""A pytest plugin that creates the internal tables of an empty database from a template.

The migrations alter tables that they have just created, which takes four times as long as creating the final schema.
Copying the pages is faster again, but works only for an unencrypted database, before its first transaction.
Existing databases and child processes still run the migrations.
"""

import sqlite3
from collections.abc import Generator
from contextlib import closing, suppress
from functools import cache
from typing import Any

import pytest

from meshnode.runtime.engine import Engine
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Database, Tx, no_fault
from meshnode.store.sqlite.formats import MIGRATIONS
from meshnode.store.sqlite.migrations import migrate

# These test the migrations, or damage pages that a seed selects, which must be the same outside pytest.
WITHOUT_TEMPLATE = ("tests/compat/", "tests/sim/", "tests/store/sqlite/")
ZERO_IF_NEW = ("schema_version", "user_version", "application_id", "auto_vacuum")


@cache
def template() -> list[tuple[str, tuple[Any, ...]]]:
    """Return the statements and parameters that recreate a newly migrated database."""
    with closing(sqlite3.connect(":memory:")) as connection:
        migrate(Tx(connection, no_fault))
        statements = []
        objects = "SELECT type, name, sql FROM sqlite_master WHERE name NOT GLOB 'sqlite_*' ORDER BY rowid"
        for kind, name, sql in connection.execute(objects).fetchall():
            statements.append((sql, ()))
            if kind == "table":
                rows = connection.execute(f'SELECT * FROM "{name}"')
                statements += [(f'INSERT INTO "{name}" VALUES ({", ".join("?" * len(row))})', row) for row in rows]
        return statements


def migrate_from_template(tx: Tx) -> bool:
    """Replace `migrate`. Run the real one if the database is not empty, or if a test has changed the migrations."""
    if migrations.MIGRATIONS is not MIGRATIONS or tx.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall():
        return migrate(tx)
    for sql, parameters in template():
        tx.execute(sql, parameters)
    return False


@cache
def template_pages() -> bytes:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        for sql, parameters in template():
            connection.execute(sql, parameters)
        return connection.serialize()


def copy_template(database: Database) -> None:
    """Give a new database the template's pages. Leave any other to `migrate`, which also reports the errors."""
    if database.sqlite is not sqlite3 or migrations.MIGRATIONS is not MIGRATIONS:
        return
    with suppress(sqlite3.Error), closing(sqlite3.connect(":memory:")) as source:
        if not any(database._connection.execute(f"PRAGMA {name}").fetchall()[0][0] for name in ZERO_IF_NEW):
            source.deserialize(template_pages())
            source.backup(database._connection)


def create_from_template(database: Database, *arguments: Any, create: Any = Engine.create, **named: Any) -> Engine:
    """Replace `Engine.create`."""
    copy_template(database)
    return create(database, *arguments, **named)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with pytest.MonkeyPatch.context() as patch:
        if not item.nodeid.startswith(WITHOUT_TEMPLATE):
            patch.setattr(migrations, "migrate", migrate_from_template)
            patch.setattr(Engine, "create", create_from_template)
        return (yield)
