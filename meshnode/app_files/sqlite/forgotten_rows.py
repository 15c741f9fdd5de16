"""Find a forgotten row in a SQLite file, and erase it from a copy or from indexes that no trigger maintains."""

import sqlite3
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from meshnode.app_files.sqlite import app_file, index_documents, remnants
from meshnode.app_files.sqlite.index_documents import IndexedRow, words_in
from meshnode.home import application_setup, encrypted_sqlite3, file_keys
from meshnode.home.application_setup import Setup
from meshnode.mesh.retention.forgotten_row import ForgottenRow
from meshnode.store.sqlite.connection import connect
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.tables.definition import quote
from meshnode.util.sqlite_uri import sqlite_uri


class CopyResult(NamedTuple):
    is_doubtful: bool = False  # a row with the key is left, because it may be another row
    remnants: Collection[str] = ()  # the tables that may still hold the row's values


def has_key(path: Path, tables: Collection[str], row: ForgottenRow) -> bool:
    """Return whether a file has a row with the key. Raises StoreError if it cannot be searched."""
    uri = sqlite_uri(path, "ro", immutable=True)  # or SQLite might discard the WAL of a damaged copy
    key = file_keys.of_file(path)
    with app_file.store_errors(path), closing(connect(encrypted_sqlite3, uri, key, uri=True)) as db:
        tx = Tx(db, no_fault)
        return any(_select(tx, table, row.key) for table in _tables_with_key(tx, tables, row))


def erase_from_copy(path: Path, tables: Collection[str], row: ForgottenRow, setup: Setup | None) -> CopyResult:
    """Delete a row from a copy, with its words and its free pages. Raises StoreError if the copy cannot be changed.

    `setup` is that of the original file.
    """
    with app_file.open_file(path) as db:
        if setup:
            application_setup.apply(db, setup)
        tx = Tx(db, no_fault)
        if not (tables := _tables_with_key(tx, tables, row)):
            return CopyResult()
        is_doubtful, erased = False, []
        with app_file.transaction(db, write=True):
            for table in tables:
                found = _find(tx, table, row)
                is_doubtful |= not found and bool(_select(tx, table, row.key))
                _remove_documents(tx, sqlite3, table, row, found)
                for each in found:
                    _delete(tx, table, {name: each[name] for name in row.key})
                    erased.append(table)
        # Even without the row, its earlier values may be in free pages or an index.
        suspects = remnants.erase_and_vacuum(db, erased)
    return CopyResult(is_doubtful, sorted({name for names in suspects.values() for name in names}))


def remove_from_indexes(tx: Tx, sqlite: ModuleType, tables: Collection[str], row: ForgottenRow) -> None:
    """Remove a row from the full-text indexes that its delete will not change. Call this before the delete."""
    for table in _tables_with_key(tx, tables, row):
        if remnants.unmaintained_indexes(tx, table):
            _remove_documents(tx, sqlite, table, row, _find(tx, table, row))


def remove_from_indexes_in(path: Path, tables: Collection[str], row: ForgottenRow) -> None:
    """Call `remove_from_indexes` for an application's file. One without such an index is not locked."""
    with app_file.open_file(path) as db:
        tx = Tx(db, no_fault)
        if any(remnants.unmaintained_indexes(tx, table) for table in _tables_with_key(tx, tables, row)):
            with app_file.transaction(db, write=True):
                remove_from_indexes(tx, sqlite3, tables, row)


def _remove_documents(tx: Tx, sqlite: ModuleType, table: str, row: ForgottenRow, found: list[dict[str, Any]]) -> None:
    indexes = remnants.unmaintained_indexes(tx, table)
    if not indexes:
        return
    indexed = _describe(tx, sqlite, table, row, found)
    for index in indexes:
        # An index that needs the application's tokenizer stays as it is, and `remnants.erase` names it.
        with suppress(sqlite.OperationalError), tx.savepoint():
            index_documents.remove(tx, index, indexed)


def _describe(tx: Tx, sqlite: ModuleType, table: str, row: ForgottenRow, found: list[dict[str, Any]]) -> IndexedRow:
    """Return what tells the row's documents from those of the table's other rows."""
    versions = [*found, *({**row.key, **each} for each in row.versions)]
    own_texts = {text for each in versions for text in _texts(each)}
    own_words = words_in(text for text in own_texts if isinstance(text, str))
    for other in _rows(tx, table, {}):
        if other not in found:
            own_texts -= _texts(other)
            own_words -= words_in(text for text in other.values() if isinstance(text, str))
    ids = set[object]()
    for key in [{name: each[name] for name in row.key} for each in found] or [dict(row.key)]:
        if len(key) == 1:
            ids.update(key.values())
        sql = f"SELECT rowid FROM main.{quote(table)} WHERE {_condition(key)}"  # noqa: S608
        with suppress(sqlite.OperationalError):  # the table may be WITHOUT ROWID
            ids.update(rowid for (rowid,) in tx.execute(sql, tuple(key.values())))
    return IndexedRow(versions, ids, own_texts, own_words)


def _find(tx: Tx, table: str, row: ForgottenRow) -> list[dict[str, Any]]:
    """Return the rows that are the forgotten one. A numbered key proves nothing, so then the values decide."""
    with_key = _select(tx, table, row.key)
    if not row.is_numbered:
        return with_key
    # References are renumbered with their parents.
    references = {name for (name,) in tx.execute("""SELECT "from" FROM pragma_foreign_key_list(?)""", (table,))}
    versions = [{name: each[name] for name in each.keys() - references} for each in row.versions]
    texts = _texts(row.key).union(*map(_texts, versions))
    if same := [each for each in with_key if texts & _texts(each) or any(_equals(each, old) for old in versions)]:
        return same
    candidates = (each for each in _rows(tx, table, {}) if texts & _texts(each))
    return [each for each in candidates if any(_equals(each, old) for old in versions)]


def _equals(values: Mapping[str, Any], version: Mapping[str, Any]) -> bool:
    """Return whether a row has a version's values in the columns that both have."""
    shared = values.keys() & version.keys()
    return bool(shared) and all(values[name] == version[name] for name in shared)


def _texts(values: Mapping[str, Any]) -> set[str | bytes]:
    return {value for value in values.values() if value and isinstance(value, str | bytes)}


def _tables_with_key(tx: Tx, tables: Collection[str], row: ForgottenRow) -> list[str]:
    """Return those of the tables that exist and have the key's columns."""
    sql = "SELECT name FROM pragma_table_info(?, 'main')"
    return [each for each in sorted(tables) if row.key.keys() <= {name for (name,) in tx.execute(sql, (each,))}]


def _select(tx: Tx, table: str, key: Mapping[str, Any]) -> list[dict[str, Any]]:
    return list(_rows(tx, table, key))


def _rows(tx: Tx, table: str, key: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the rows with a key, or with an empty one all rows."""
    cursor = tx.execute(f"SELECT * FROM main.{quote(table)} WHERE {_condition(key)}", tuple(key.values()))  # noqa: S608
    names = [name for name, *_ in cursor.description]
    return (dict(zip(names, values, strict=True)) for values in cursor)


def _delete(tx: Tx, table: str, key: Mapping[str, Any]) -> None:
    tx.execute(f"DELETE FROM main.{quote(table)} WHERE {_condition(key)}", tuple(key.values()))  # noqa: S608


def _condition(key: Mapping[str, Any]) -> str:
    return " AND ".join(f"{quote(name)} = ?" for name in key) or "1"
