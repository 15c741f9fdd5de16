"""Read a file's version from `user_version` and from the ledgers of migration tools."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from meshnode.codec.digest import blake3_256
from meshnode.features.adoption.file.schema import application_tables
from meshnode.features.adoption.file.sql_text import fold
from meshnode.model.schema_records import MAX_STEPS, STEP_BYTES, FileVersion
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.store.tables.definition import quote

_LEDGERS: Final = frozenset(
    (
        *("django_migrations", "alembic_version", "migratehistory", "_yoyo_migration", "_sqlite_migrations"),
        *("_sqlx_migrations", "__diesel_schema_migrations", "_prisma_migrations", "flyway_schema_history"),
        *("schema_migrations", "knex_migrations", "goose_db_version", "migrations", "schema_version", "db_version"),
        *("__drizzle_migrations", "__efmigrationshistory", "sequelizemeta"),
    )
)
_TOOL_STATE: Final = frozenset(
    ("_yoyo_log", "_yoyo_version", "yoyo_lock", "knex_migrations_lock", "ar_internal_metadata", "room_master_table")
)
_LOOKS_LIKE_LEDGER: Final = re.compile(
    r"migrat|upgrade|schema.?(version|history|info|change)|^_*(db|app|data)?_?versions?$"
)
# The columns that name a migration, in order of preference. Row ids and times differ between devices.
_NAME_COLUMNS: Final = (
    ("app", "name"),
    ("migration_set", "name"),
    *((name,) for name in ("version_num", "migration_name", "migration_id", "migrationid", "version_id", "version")),
    *((name,) for name in ("name", "migration", "revision", "hash", "filename", "script", "v", "value")),
)
_LABEL_CHARS: Final = 100


def is_tool_table(name: str) -> bool:
    """Return whether a migration tool records in this table what it did to this one file."""
    return fold(name) in _LEDGERS or fold(name) in _TOOL_STATE


def is_scratch(name: str) -> bool:
    """Return whether a table is the copy that a migration tool makes to rebuild another."""
    return name.startswith(("new__", "_alembic_tmp_", "_knex_temp_"))


def find_queries(db: sqlite3.Connection, options: FileOptions) -> list[str]:
    """Return a query for the migration names of each ledger: a known tool's, or an excluded table named like one."""
    queries = []
    for table in (each for each in application_tables(db) if isinstance(each, str) and each not in options.tables):
        if fold(table) in _LEDGERS or (table in options.excluded and _LOOKS_LIKE_LEDGER.search(fold(table))):
            found = db.execute("SELECT name FROM pragma_table_info(?, 'main')", (table,))
            columns = [fold(name) for (name,) in found if isinstance(name, str)]
            fallback = columns if len(columns) == 1 else ()
            if names := next((each for each in _NAME_COLUMNS if set(each) <= set(columns)), fallback):
                queries.append(f"SELECT {', '.join(map(quote, names))} FROM main.{quote(table)}")  # noqa: S608
    return queries


def read_version(db: sqlite3.Connection, queries: Iterable[str]) -> FileVersion:
    """Return the version of the snapshot."""
    ((number,),) = db.execute("PRAGMA main.user_version").fetchall()
    return _version(number, tuple(row for query in queries for row in db.execute(query)))


@lru_cache(maxsize=16)
def _version(number: int, rows: tuple[tuple[object, ...], ...]) -> FileVersion:
    names = [".".join(map(str, row)) for row in rows]
    steps = sorted({blake3_256(name.encode())[:STEP_BYTES] for name in names})[:MAX_STEPS]
    parts = [*([str(number)] if number or not names else []), *names[-1:]]
    return FileVersion(number, tuple(steps), "/".join(parts)[:_LABEL_CHARS])
