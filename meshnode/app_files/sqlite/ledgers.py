"""Read a file's version from `user_version`, from the ledgers of migration tools, and from `version_settings`.

A ledger is a table such as `django_migrations`. A *step* is the hash of one migration's name.

Misjudging one is costly. A ledger that syncs tells other devices that a migration has run there. Application data that
passes for a ledger makes every new row a new version, for which the other devices wait. So a name only makes a table a
candidate, and its columns or rows decide. The file's options record each ledger, and it stays one.

Earlier releases went by the name alone. Their files keep that rule, because devices must agree on the version.
"""

import re
import sqlite3
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.sqlite import foreign_keys, migration_record, version_settings
from meshnode.app_files.sqlite.naming import split_words
from meshnode.app_files.sqlite.schema import application_tables
from meshnode.app_files.sqlite.version_settings import Search
from meshnode.codec.digest import blake3_256
from meshnode.model.collations import fold_case
from meshnode.model.schema_records import MAX_STEPS, STEP_BYTES, FileVersion
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.store.tables.definition import quote

_OF_ONE_TOOL: Final = frozenset(
    (
        *("django_migrations", "alembic_version", "migratehistory", "_yoyo_migration", "_sqlite_migrations"),
        *("_sqlx_migrations", "__diesel_schema_migrations", "_prisma_migrations", "flyway_schema_history"),
        *("knex_migrations", "goose_db_version", "__drizzle_migrations", "__efmigrationshistory", "sequelizemeta"),
    )
)
_USUAL_NAMES: Final = _OF_ONE_TOOL | {"schema_migrations", "migrations", "schema_version", "db_version"}
_TOOL_STATE: Final = frozenset(
    ("_yoyo_log", "_yoyo_version", "yoyo_lock", "knex_migrations_lock", "ar_internal_metadata", "room_master_table")
)
_LOOKS_LIKE_LEDGER: Final = re.compile(
    r"migrat|upgrade|schema.?(version|history|info|change)|^_*(db|app|data)?_?versions?$"
)
_OTHER_TOOLS: Final = frozenset(("aerich", "databasechangelog", "atlas_schema_revisions"))
_ABOUT_DATABASE: Final = re.compile(r"schema|^_|^(db|database|app|sql|sqlite)_?(migrat|upgrade|version)")
# The words in the names of a ledger's columns: those that few other tables have, ids and times, and descriptions.
_TYPICAL: Final = re.compile(
    r"migration|.*\b(batch|checksum|script|sql|up|dirty|applied|executed|installed|run on)\b.*"
)
_NUMBERING: Final = re.compile(
    r".*\b(id|v|ver|version|revision|major|minor|patch|hash|file|filename|at|on|time|timestamp|tstamp|date)\b.*"
)
_DESCRIBING: Final = re.compile(
    r".*\b(name|title|description|comment|key|value|number|rank|type|status|success|down|duration|class|group"
    r"|namespace|app|module|component|migration)\b.*"
)
_TYPEORM: Final = {"id": "integer", "timestamp": "bigint", "name": "varchar"}
_MIGRATION_NAME: Final = re.compile(
    r"^(?!(19|20)\d\d(\D\D|\D?$))[vm]?\d+([\W_]|$)|\d{8}|\.(sql|py|js|ts|rb|php|go)$"
    r"|^(init|initial|baseline|create|add|alter|drop|remove|rename|update|seed|backfill)([\W_]|(?-i:[A-Z])|$)",
    re.IGNORECASE,
)
# The columns that name a migration, in order of preference. Row ids and times differ between devices.
_NAME_COLUMNS: Final = (
    ("app", "name"),
    ("migration_set", "name"),
    *((name,) for name in ("version_num", "migration_name", "migration_id", "migrationid", "version_id", "version")),
    *((name,) for name in ("name", "migration", "revision", "hash", "filename", "script", "v", "value")),
)
_ABOUT_MIGRATIONS: Final = re.compile(r"migrat|schema")
_LABEL_CHARS: Final = 100
_SAMPLE_ROWS: Final = 64


def has_tool_name(name: str) -> bool:
    """Return whether migration tools give this name to a table of theirs."""
    return fold_case(name) in _USUAL_NAMES or fold_case(name) in _TOOL_STATE


def is_tool_table(name: str, options: FileOptions) -> bool:
    """Return whether this is a ledger or another table of a migration tool, such as its lock."""
    # `ledgers` is None in a file that an earlier release adopted.
    return has_tool_name(name) if options.ledgers is None else name in options.ledgers or fold_case(name) in _TOOL_STATE


def is_scratch(name: str) -> bool:
    """Return whether a table is the copy that a migration tool makes to rebuild another."""
    return name.startswith(("new__", "_alembic_tmp_", "_knex_temp_"))


def with_new_ledgers(
    db: sqlite3.Connection, options: FileOptions, steps: Collection[bytes] = (), unmatched: Collection[str] = ()
) -> FileOptions:
    """Return the options with every ledger that the file has now.

    `steps` are those of the members' versions, so a table that lists one is a ledger for them. It then becomes one here
    even if it was chosen to sync, provided that it is among the `unmatched` tables, which have not synced yet.
    """
    if options.ledgers is None:  # adopted by an earlier release
        return options
    found = []
    for name in (each for each in _candidates(db, options) if each not in options.ledgers):
        if name in options.tables:
            is_ledger = name in unmatched and _has_steps(db, name, steps)
        else:
            is_ledger = _is_ledger(db, name) or _has_steps(db, name, steps)
        if is_ledger:
            found.append(name)
    tables = [name for name in options.tables if name not in found]
    return replace(options, ledgers=[*options.ledgers, *found], tables=tables)


def may_be_ledger(db: sqlite3.Connection, table: str) -> bool:
    """Return whether a table looks like the ledger of a tool that is not recognized.

    It syncs unless the user keeps it local. A member with an earlier release syncs such a table as data. If it gave
    this file steps, the member's file would never reach that version, so only its length counts, as a setting.
    """
    return not has_tool_name(table) and looks_like_ledger(db, table)


def looks_like_ledger(db: sqlite3.Connection, table: str) -> bool:
    name = fold_case(table)
    return name in _OTHER_TOOLS or (bool(_LOOKS_LIKE_LEDGER.search(name)) and _is_ledger(db, table))


def find_queries(db: sqlite3.Connection, options: FileOptions) -> list[str]:
    """Return a query for the migration names of each ledger."""
    local = (name for name in _candidates(db, options) if name not in options.tables)
    queries = (_query(db, name) for name in local if options.ledgers is None or name in options.ledgers)
    return [query for query in queries if query]


def find_searches(db: sqlite3.Connection, options: FileOptions) -> list[Search]:
    """Return the queries for a version in the tables that are no ledgers, and that the profile does not keep local."""
    searches: list[Search] = []
    candidates = _candidates(db, options)
    for name in application_tables(db):
        if name in candidates or is_scratch(name) or options.chosen.profile.is_local(name):
            continue
        is_named = fold_case(name) in _OTHER_TOOLS or _ABOUT_MIGRATIONS.search(fold_case(name))
        searches += version_settings.searches(db, name)
        if is_named and looks_like_ledger(db, name) and (query := _query(db, name)):
            searches.append(version_settings.length_of(name, query))
    return searches


def find_version(db: sqlite3.Connection, options: FileOptions) -> FileVersion:
    return read_version(db, find_queries(db, options), find_searches(db, options))


def read_version(db: sqlite3.Connection, queries: Iterable[str], searches: Iterable[Search]) -> FileVersion:
    """Return the file's version: `user_version`, the ledgers' steps, the settings, and any declared version."""
    version = _declared_version(db, queries)
    if not (settings := version_settings.read(db, searches)):
        return version
    label = ".".join(map(str, settings[0].numbers))
    return replace(version, settings=settings, label=label if version.label == "0" else f"{version.label}/{label}")


def _declared_version(db: sqlite3.Connection, queries: Iterable[str]) -> FileVersion:
    ((number,),) = db.execute("PRAGMA main.user_version").fetchall()
    version = _version(number, tuple(row for query in queries for row in db.execute(query)))
    record = migration_record.read(db)
    if record is None or record.version is None:
        return version
    if not (version.number or version.steps):  # members that declare no version can still order this one
        version = _version(record.version, ())
    label = version.label if version.number == record.version else f"{record.version}/{version.label}"
    return replace(version, label=label, declared=record.version)


def _candidates(db: sqlite3.Connection, options: FileOptions) -> list[str]:
    """Return the tables that have a tool's name for its ledger, or were left out and are named like one."""
    return [
        name
        for name in application_tables(db)
        if fold_case(name) in _USUAL_NAMES
        or (options.profile.is_local(name) and _LOOKS_LIKE_LEDGER.search(fold_case(name)))
    ]


def _is_ledger(db: sqlite3.Connection, table: str) -> bool:
    """Return whether a candidate's columns or rows bear out its name."""
    if fold_case(table) in _OF_ONE_TOOL:  # an unmistakable name, such as `django_migrations`
        return bool(_query(db, table))
    types = _column_types(db, table)
    words = {name: " ".join(split_words(name)) for name in types}
    typical = [name for name in types if _TYPICAL.fullmatch(words[name])]
    others = [name for name in types if name not in typical and not _NUMBERING.fullmatch(words[name])]
    unusual = [name for name in others if not _DESCRIBING.fullmatch(words[name])]
    # Foreign keys, or many columns that no ledger has, mean application data.
    if foreign_keys.declared(db, table) or (len(unusual) > 1 and 2 * len(unusual) >= len(types)):
        return False
    # It has a column such as `checksum`, only ids and times, TypeORM's layout, or a name such as `schema_version`.
    if typical or not others or types == _TYPEORM or _ABOUT_DATABASE.search(fold_case(table)):
        return True
    return any(_names_migrations(db, table, name) for name in others)


def _names_migrations(db: sqlite3.Connection, table: str, column: str) -> bool:
    """Return whether most of a column's values are like `0001_initial` or `add_users.sql`."""
    sql = f"SELECT {quote(column)} FROM main.{quote(table)} NOT INDEXED LIMIT {_SAMPLE_ROWS}"  # noqa: S608
    values = [value for (value,) in db.execute(sql)]
    return 2 * sum(isinstance(each, str) and bool(_MIGRATION_NAME.search(each)) for each in values) > len(values)


def _has_steps(db: sqlite3.Connection, table: str, steps: Collection[bytes]) -> bool:
    """Return whether a table lists a migration that is part of some member's version."""
    query = _query(db, table) if steps else ""
    return bool(query) and any(_step(row) in steps for row in db.execute(query).fetchall())


def _column_types(db: sqlite3.Connection, table: str) -> dict[str, str]:
    """Return the case-folded declared type of each column, except those whose names are not UTF-8."""
    found = db.execute("SELECT name, type FROM pragma_table_info(?, 'main')", (table,))
    return {name: fold_case(str(declared)) for name, declared in found if isinstance(name, str)}


def _query(db: sqlite3.Connection, table: str) -> str:
    """Return a query for a ledger's migration names, or an empty string if no column has them."""
    columns = [*map(fold_case, _column_types(db, table))]
    names = next((each for each in _NAME_COLUMNS if set(each) <= set(columns)), columns if len(columns) == 1 else ())
    return f"SELECT {', '.join(map(quote, names))} FROM main.{quote(table)}" if names else ""  # noqa: S608


def _name(row: Sequence[object]) -> str:
    return ".".join(map(str, row))


def _step(row: Sequence[object]) -> bytes:
    return blake3_256(_name(row).encode())[:STEP_BYTES]


@lru_cache(maxsize=16)
def _version(number: int, rows: tuple[tuple[object, ...], ...]) -> FileVersion:
    """Build a version from `user_version` and the ledgers' rows. Its label has the number and the last migration."""
    steps = sorted(set(map(_step, rows)))[:MAX_STEPS]
    parts = [*([str(number)] if number or not rows else []), *map(_name, rows[-1:])]
    return FileVersion(number, tuple(steps), "/".join(parts)[:_LABEL_CHARS])
