"""Read the fingerprint of an application's file."""

import sqlite3
from collections.abc import Collection
from contextlib import suppress

from meshnode.app_files.sqlite import ledgers, schema
from meshnode.model.fingerprint import Fingerprint
from meshnode.store.tables.adopted_files import FileOptions


def read(db: sqlite3.Connection, tables: Collection[str] | None = None) -> Fingerprint:
    """Describe a file, or only some of its tables."""
    names = [name for name in schema.application_tables(db) if tables is None or name in tables]
    columns = {name: schema.column_names(db, name) for name in names}
    return Fingerprint.of(columns, _steps(db), application_id(db))


def application_id(db: sqlite3.Connection) -> int:
    return int(db.execute("PRAGMA main.application_id").fetchall()[0][0])


def _steps(db: sqlite3.Connection) -> tuple[bytes, ...]:
    with suppress(sqlite3.OperationalError):  # reading a ledger may need the application's own collation
        options = ledgers.with_new_ledgers(db, FileOptions(ledgers=[]))
        return ledgers.read_version(db, ledgers.find_queries(db, options), ()).steps
    return ()
