"""What adoption adds to a file, and `meshnode release` removes: tables, triggers, key indexes and AUTOINCREMENT.

A trigger's note has only the table, the key and the time, and commits with the write. It names no other column, or
DROP COLUMN would fail, and uses only syntax from SQLite 3.8, because every program that opens the file parses it.

SQLite runs a table's newest trigger first, and RAISE(IGNORE) or a failure with FAIL skips the remaining ones although
the row stays written. So the capture triggers are created again whenever the application has added a trigger.

Each table's *trace* trigger does nothing, and only records renames. It lists the columns twice: in UPDATE OF, which
RENAME COLUMN rewrites and DROP COLUMN ignores, and in a string, which neither touches.
"""

import json
import re
import sqlite3
import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import dropwhile
from typing import Any, Final

from meshnode.app_files.sqlite import app_file, migration_record, roots, schema, sql_text
from meshnode.app_files.sqlite.tables import AppTable, table_number
from meshnode.errors import BusyError, StoreError
from meshnode.model import sql_tokens
from meshnode.model.collations import fold_case
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import Column, quote

AUTOINCREMENT: Final = " AUTOINCREMENT/*meshnode*/"  # the comment lets `release` find it, in a copy of the file too
_OWN_TABLES: Final = {
    app_file.NOTES: "(seq INTEGER PRIMARY KEY, tbl INTEGER, kind INTEGER, at REAL, k0)",
    app_file.POSITION: "(mesh_id BLOB, file_id BLOB, count INTEGER, random BLOB, at_ms INTEGER)",
}
_SIGNED: Final = "signed"  # a column of the position that files from before 0.6.0 lack
_TRACE: Final = "meshnode_capture_0"  # named like a capture trigger, so that it is removed with them
_KEY_INDEX: Final = re.compile("meshnode_key_[0-9]+")
_FIRST_MARK: Final = 2**29
_MARK_CHANGES: Final = 10_000  # schema changes after which a released file is no longer recognized

Catalog = Mapping[tuple[str, Any], Any]
Traces = Mapping[str, Mapping[str, str]]
"""The former name of each renamed column, by its folded table name and its new name."""


def has_traces(catalog: Catalog) -> bool:
    """Return whether the file is or was adopted."""
    return any(
        name in _OWN_TABLES or is_capture_trigger(name) or (isinstance(sql, str) and AUTOINCREMENT in sql)
        for (_, name), sql in catalog.items()
    )


def check_names_free(catalog: Catalog) -> None:
    """Raise StoreError if the application uses the name of one of the node's tables."""
    for (_, name), sql in catalog.items():
        folded = fold_case(name) if isinstance(name, str) else ""
        # Without the closing parenthesis, because both tables gain columns.
        if folded in _OWN_TABLES and not (isinstance(sql, str) and sql.startswith(_create(folded)[:-1])):
            raise StoreError(f"the name {name!r} is reserved for the node: rename or drop it first")


def is_watched(catalog: Catalog, table: AppTable) -> bool:
    """Return whether every write to a table has left a note: its capture triggers are intact, and cannot be skipped."""
    if not _has_triggers(catalog, table):
        return False
    earlier = _running_earlier(catalog, table)  # the application's triggers that run before ours
    # FAIL ends the whole statement, from however deep in the triggers and constraints that follow from it.
    definitions = (sql for sql in catalog.values() if earlier and isinstance(sql, str) and "FAIL" in sql.upper())
    can_fail = any(sql_tokens.has_keyword(sql, "FAIL") for sql in definitions)
    return not (can_fail or any("IGNORE" in sql_text.raises(sql) for sql in earlier))


def has_triggers_of(catalog: Catalog, former_name: str, table: AppTable) -> bool:
    """Return whether a table has the capture triggers of another name. They follow ALTER TABLE RENAME."""
    sql = catalog.get(("trigger", f"meshnode_capture_{table_number(former_name)}_insert"))
    return isinstance(sql, str) and f" AFTER INSERT ON {quote(table.name)} " in sql


def renamed_columns(catalog: Catalog) -> Traces:
    """Return the columns that ALTER TABLE has renamed since `install`, as {folded table: {new name: old name}}."""
    traces = {}
    for (_, name), sql in catalog.items():
        if is_capture_trigger(name) and name.startswith(_TRACE) and isinstance(sql, str):
            with suppress(ValueError, IndexError):  # a tool has rewritten the trigger
                pairs = zip(sql_text.updated_columns(sql), json.loads(sql_text.strings_in(sql)[-1]), strict=True)
                traces[sql_text.split_trigger(sql).table] = {new: old for new, old in pairs if new != old}
    return traces


def is_installed(catalog: Catalog, tables: Sequence[AppTable], numbered: Collection[AppTable]) -> bool:
    """Return whether exactly `tables` are set up for capture, and those in `numbered` have AUTOINCREMENT."""
    present = {name for _, name in catalog if is_capture_trigger(name)}
    return (
        all(("table", name) in catalog for name in _OWN_TABLES)
        and _SIGNED in catalog["table", app_file.POSITION]
        and present == _current_triggers(catalog, tables) == _wanted_triggers(tables).keys()
        and _key_indexes(catalog) == _wanted_indexes(tables)
        and not any(map(lacks_autoincrement, numbered))
    )


def lacks_autoincrement(table: AppTable) -> bool:
    """Return whether SQLite ignores `sqlite_sequence` when it numbers the table's rows."""
    return not sql_tokens.has_keyword(table.sql, "AUTOINCREMENT")


def install(
    db: sqlite3.Connection, catalog: Catalog, tables: Sequence[AppTable], numbered: Collection[AppTable]
) -> None:
    """Capture the writes to `tables` and no others, and give `numbered` AUTOINCREMENT. Needs the write lock."""
    check_names_free(catalog)
    create_own_tables(db, max((len(table.key) for table in tables), default=1))
    current = _current_triggers(catalog, tables)
    for _, name in catalog:
        if is_capture_trigger(name) and name not in current:
            db.execute(f"DROP TRIGGER main.{name}")
    for name, sql in _wanted_triggers(tables).items():
        if name not in current:
            db.execute(sql)
    _set_key_indexes(db, catalog, tables)
    add_autoincrement(db, numbered)


def add_autoincrement(db: sqlite3.Connection, numbered: Collection[AppTable]) -> None:
    """Make tables take their ids from `sqlite_sequence`. Needs the write lock."""
    if lacking := list(filter(lacks_autoincrement, numbered)):
        db.execute("CREATE TABLE meshnode_sequence (no INTEGER PRIMARY KEY AUTOINCREMENT)")  # creates sqlite_sequence
        db.execute("DROP TABLE meshnode_sequence")
        # ALTER TABLE cannot add AUTOINCREMENT, so edit the stored definitions.
        with _editing_schema(db):
            for table in lacking:
                at = sql_text.autoincrement_offset(table.sql)
                sql = table.sql[:at] + AUTOINCREMENT + table.sql[at:]
                db.execute("UPDATE sqlite_master SET sql = ? WHERE type = 'table' AND name = ?", (sql, table.name))


def unwatched_tables(db: sqlite3.Connection) -> set[str]:
    """Return the application's tables that have no capture triggers. Unlike `is_watched`, this parses no SQL."""
    sql = "SELECT tbl_name FROM main.sqlite_master WHERE type = 'trigger' AND name GLOB 'meshnode_capture_*_insert'"
    watched = {name for (name,) in db.execute(sql)}
    return set(schema.application_tables(db)) - watched


def watch(db: sqlite3.Connection, tables: Sequence[AppTable]) -> None:
    """Start noting the writes to new tables, ahead of the `install` that a round does. Needs the write lock."""
    create_own_tables(db, max((len(table.key) for table in tables), default=1))
    for name, sql in (each for table in tables for each in _triggers(table).items()):
        db.execute(f"DROP TRIGGER IF EXISTS main.{name}")
        db.execute(sql)


def remove_autoincrement(db: sqlite3.Connection, table: AppTable) -> None:
    """Take back the AUTOINCREMENT that `install` gave a table. Needs the write lock."""
    if AUTOINCREMENT in table.sql:
        with _editing_schema(db):
            sql = "UPDATE sqlite_master SET sql = replace(sql, ?, '') WHERE type = 'table' AND name = ?"
            db.execute(sql, (AUTOINCREMENT, table.name))


def create_own_tables(db: sqlite3.Connection, key_columns: int) -> None:
    """Create the node's tables if they are missing, with room for keys of this length."""
    for name in _OWN_TABLES:
        if not app_file.has_table(db, name):
            db.execute(_create(name))
    _add_columns(db, app_file.NOTES, [f"k{at}" for at in range(key_columns)])
    _add_columns(db, app_file.POSITION, [_SIGNED])


def _add_columns(db: sqlite3.Connection, table: str, columns: Sequence[str]) -> None:
    existing = {row[1] for row in db.execute(f"PRAGMA main.table_info({table})")}
    for column in columns:
        if column not in existing:
            db.execute(f"ALTER TABLE {table} ADD COLUMN {column}")


def drop_triggers(db: sqlite3.Connection) -> None:
    for (name,) in db.execute("SELECT name FROM main.sqlite_master WHERE type = 'trigger'").fetchall():
        if is_capture_trigger(name):
            db.execute(f"DROP TRIGGER main.{name}")


def uninstall(db: sqlite3.Connection) -> None:
    """Undo `install`. Needs the write lock."""
    drop_triggers(db)
    roots.record(db, {})  # drops the view that records the root folders of the file's paths
    _set_key_indexes(db, app_file.read_catalog(db), ())
    for name in (*_OWN_TABLES, app_file.COMMITS, migration_record.TABLE):
        db.execute(f"DROP TABLE IF EXISTS main.{name}")
    _remove_all_autoincrement(db)


def _remove_all_autoincrement(db: sqlite3.Connection) -> None:
    """Remove each AUTOINCREMENT that adoption added, and `sqlite_sequence` unless the application needs it."""
    edited = "FROM sqlite_master WHERE type = 'table' AND instr(sql, ?)"
    if not db.execute(f"SELECT 1 {edited}", (AUTOINCREMENT,)).fetchall():
        return
    db.execute(f"DELETE FROM sqlite_sequence WHERE name IN (SELECT name {edited})", (AUTOINCREMENT,))  # noqa: S608
    with _editing_schema(db):
        db.execute("UPDATE sqlite_master SET sql = replace(sql, ?, '') WHERE instr(sql, ?)", (AUTOINCREMENT,) * 2)
    definitions = db.execute("SELECT sql FROM sqlite_master WHERE type = 'table'").fetchall()
    if all(isinstance(sql, str) and not sql_tokens.has_keyword(sql, "AUTOINCREMENT") for (sql,) in definitions):
        with _editing_schema(db):  # SQLite refuses to drop this table under its own name
            db.execute(
                "UPDATE sqlite_master SET name = 'meshnode_sequence', tbl_name = 'meshnode_sequence',"
                " sql = 'CREATE TABLE meshnode_sequence (name, seq)' WHERE name = 'sqlite_sequence'"
            )
        db.execute("DROP TABLE meshnode_sequence")


def new_mark(random: bytes) -> int:
    """Return a random `PRAGMA schema_version`, too high to arise by itself, by which to recognize a released file."""
    return _FIRST_MARK + int.from_bytes(random, "big") % _FIRST_MARK


def set_mark(db: sqlite3.Connection, mark: int) -> None:
    """Make a released file recognizable without leaving anything in it. Needs the write lock.

    SQLite only compares the cookie with the one that it last read. Writing rows keeps it, and a schema change
    adds one. So do VACUUM and restoring another database into the file.
    """
    db.execute(f"PRAGMA schema_version = {mark}")


def has_mark(db: sqlite3.Connection, mark: int, *, is_migrated: bool) -> bool:
    """Return whether this is the file whose `schema_version` was set to the random `mark` at its release.

    Each schema change adds one, so a slightly higher number counts if the schema `is_migrated`. A mark of 0 means none.
    """
    return mark > 0 and 0 <= app_file.schema_version(db) - mark <= (_MARK_CHANGES if is_migrated else 0)


def has_any_mark(cookie: int) -> bool:
    """Return whether a `PRAGMA schema_version` shows that the file was once released."""
    return cookie >= _FIRST_MARK


def schema_checksum(catalog: Catalog, without: Collection[str]) -> int:
    """Return a checksum of the application's own schema, which adopting and releasing leave as it is."""
    own = (
        sql.replace(AUTOINCREMENT, "")
        for (_, name), sql in catalog.items()
        if isinstance(sql, str) and name not in without and not str(name).startswith(("sqlite_", "meshnode_"))
    )
    return zlib.crc32(repr(sorted(own)).encode())


def journal_mode(db: sqlite3.Connection) -> str:
    """Return `wal` or `delete`, the only modes that a file remembers, or `memory` for a database there."""
    return str(db.execute("PRAGMA journal_mode").fetchall()[0][0])


def use_wal(db: sqlite3.Connection) -> None:
    """Switch to WAL mode, in which capture does not block the application."""
    if journal_mode(db) not in ("wal", "memory") and db.execute("PRAGMA journal_mode = WAL").fetchall() != [("wal",)]:
        raise BusyError("the database cannot be switched to WAL mode: it must be on a local disk")


def restore_journal_mode(db: sqlite3.Connection, mode: str) -> None:
    """Empty the WAL and return to `mode`, the one before adoption, unless another program has the file open."""
    with suppress(sqlite3.OperationalError):
        db.execute("PRAGMA busy_timeout = 0")
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        if mode == "delete":
            db.execute("PRAGMA journal_mode = DELETE").fetchall()


@contextmanager
def _editing_schema(db: sqlite3.Connection) -> Iterator[None]:
    """Allow edits that leave the stored rows valid (https://www.sqlite.org/lang_altertable.html §7)."""
    version = app_file.schema_version(db)
    db.execute("PRAGMA writable_schema = ON")
    try:
        yield
        db.execute(f"PRAGMA schema_version = {version + 1}")
    finally:
        db.execute("PRAGMA writable_schema = RESET")
    db.execute("SELECT count(*) FROM sqlite_master").fetchall()  # parses the new schema while it can be rolled back


def _create(name: str) -> str:
    return f"CREATE TABLE {name} {_OWN_TABLES[name]}"


def _key_indexes(catalog: Catalog) -> dict[str, str]:
    return {name: sql for (kind, name), sql in catalog.items() if kind == "index" and _KEY_INDEX.fullmatch(str(name))}


def _wanted_indexes(tables: Sequence[AppTable]) -> dict[str, str]:
    """Return an index for each key that has none. It is not UNIQUE, so that it fails no write of the application."""
    loose = {f"meshnode_key_{table.number}": table for table in tables if table.has_loose_key}
    return {
        name: f"CREATE INDEX {name} ON {quote(table.name)} ({table.key_index[0]}) WHERE {table.key_index[1]}"
        for name, table in loose.items()
    }


def _set_key_indexes(db: sqlite3.Connection, catalog: Catalog, tables: Sequence[AppTable]) -> None:
    present = _key_indexes(catalog).items()
    wanted = _wanted_indexes(tables).items()
    for name, _ in sorted(present - wanted):
        db.execute(f"DROP INDEX main.{name}")
    for _, sql in sorted(wanted - present):
        db.execute(sql)


def _has_triggers(catalog: Catalog, table: AppTable) -> bool:
    return all(catalog.get(("trigger", name)) == sql for name, sql in _triggers(table).items())


def _running_earlier(catalog: Catalog, table: AppTable) -> list[str]:
    """Return the application's triggers that run between a write to the table and one of its capture triggers."""
    capture_triggers, name = _triggers(table), fold_case(table.name)
    # The catalog ends with the triggers, oldest first. Those after the first capture trigger are newer, and run first.
    newer = dropwhile(lambda key: key[1] not in capture_triggers, catalog)
    found = (catalog[key] for key in newer if not is_capture_trigger(key[1]))
    texts = (sql if isinstance(sql, str) else bytes(sql).decode(errors="replace") for sql in found)
    return [sql for sql in texts if (trigger := sql_text.split_trigger(sql)).is_after and trigger.table == name]


def _current_triggers(catalog: Catalog, tables: Sequence[AppTable]) -> set[str]:
    """Return the names of the node's triggers that can stay. Those that capture one table are replaced together."""
    intact = (table for table in tables if _has_triggers(catalog, table) and not _running_earlier(catalog, table))
    traces = (name for table in tables for name, sql in _trace(table).items() if catalog.get(("trigger", name)) == sql)
    return {*(name for table in intact for name in _triggers(table)), *traces}


def _wanted_triggers(tables: Sequence[AppTable]) -> dict[str, str]:
    return {name: sql for table in tables for name, sql in (_triggers(table) | _trace(table)).items()}


def _trace(table: AppTable) -> dict[str, str]:
    """Return the trigger that records renames, if the table has columns outside its key."""
    name = f"{_TRACE}{table.number}_update"
    columns = [*table.columns, *table.local]
    names = json.dumps(columns).replace("'", "''")
    event = f"UPDATE OF {', '.join(map(quote, columns))} ON {quote(table.name)}"
    return {name: f"CREATE TRIGGER {name} AFTER {event} WHEN 0 BEGIN SELECT '{names}'; END"} if columns else {}


def _triggers(table: AppTable) -> dict[str, str]:
    """Return a table's capture triggers by name. The `move` trigger notes the old key of a row whose key changes."""
    # UPDATE OF goes by name, and an integer key can also be set through any alias of the rowid.
    keys = [*map(quote, table.key_names), *(("rowid", "oid", "_rowid_") if table.rowid_key else ())]
    moved = " OR ".join(map(_differs, table.key))
    parts = {
        "insert": ("INSERT", "", _note(table, "NEW", app_file.INSERTED)),
        "update": ("UPDATE", "", _note(table, "NEW", app_file.WRITTEN)),
        "move": (f"UPDATE OF {', '.join(keys)}", f"WHEN ({moved}) ", _note(table, "OLD", app_file.DELETED)),
        "delete": ("DELETE", "", _note(table, "OLD", app_file.DELETED)),
    }
    prefix = f"meshnode_capture_{table.number}_"
    return {
        prefix + name: f"CREATE TRIGGER {prefix}{name} AFTER {event} ON {quote(table.name)} {when}BEGIN {note}; END"
        for name, (event, when, note) in parts.items()
    }


def _note(table: AppTable, row: str, kind: int) -> str:
    places = ", ".join(f"k{at}" for at in range(len(table.key)))
    values = ", ".join(f"{row}.{quote(name)}" for name in table.key_names)
    return (
        f"INSERT INTO {app_file.NOTES} (tbl, kind, at, {places}) VALUES ({table.number}, {kind}, julianday(), {values})"  # noqa: S608
    )


def _differs(column: Column) -> str:
    """Build the test for a changed key. Without affinity, types must be compared too, since 1 IS 1.0."""
    name = quote(column.name)
    exact = f" OR typeof(OLD.{name}) <> typeof(NEW.{name})" if column.affinity is Affinity.BLOB else ""
    return f"OLD.{name} IS NOT NEW.{name} COLLATE BINARY{exact}"
