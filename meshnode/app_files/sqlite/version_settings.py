"""Find the schema version that an application keeps in an ordinary table, by its name.

Such a table syncs, since it usually has the user's settings too. The value counts towards the file's version, so what a
migrated device writes waits on the others, the new value included. `showing/version_rows.py` protects the row itself.

| Form                                          | Example                                       |
|-----------------------------------------------|-----------------------------------------------|
| A row of a table of names and values          | `settings` has `('schema_version', '3')`      |
| A column of a table with one row              | `app_info.db_version`, or `library.version`   |
| The length of an unknown tool's ledger        | `kysely_migration` lists 3 migrations         |

Data that passes for a version would make the other devices wait for an upgrade that never comes. So `version` alone is
not enough in a table that has other data.
"""

import re
import sqlite3
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from meshnode.app_files.sqlite import app_file, foreign_keys
from meshnode.app_files.sqlite.naming import split_words
from meshnode.app_files.sqlite.schema import column_names
from meshnode.model.collations import fold_case
from meshnode.model.schema_records import MAX_SETTINGS, VersionSetting
from meshnode.store.tables.definition import quote

SETTINGS_COLUMNS: Final = 4  # an id, a name, a value, and a time or a comment
SETTINGS_ROWS: Final = 1000  # the rows that are searched for a version

_OTHER_ROWS: Final = 64  # and those of a table whose name does not suggest settings. Every round reads them
_NAME_CHARS: Final = 60
_VERSION: Final = re.compile(
    r"(\w+ ){0,2}(db|database|schema|migration) ?(version|ver|revision|rev|level)( major| minor| number)?"
    r"|(\w+ )?(data|model|format|storage|structure) ?version"
    r"|user version|(last|current|latest) migration"
)
_IN_SETTINGS: Final = ("version", "schema")  # these count only in a table that is named like one of settings
_IN_ANY_NAME: Final = ("ver", "rev", "migration", "level", "schema")  # lets SQLite skip most rows
_SETTINGS_TABLE: Final = re.compile(r"meta|config|setting|system|info|propert|pref|option|state|schema|^_*kv|key.?val")
_INCIDENTAL: Final = re.compile(r"id|.*\b(at|on|time|timestamp|date|created|updated|modified)")
_NUMBERS: Final = re.compile(r"[\"v]?(\d{1,18}(?:[._-]\d{1,18}){0,3})(?!\d)", re.ASCII)


class Search(NamedTuple):
    """A query for the pairs of a name and a value that may be a table's version."""

    table: str
    sql: str
    is_named: bool  # the query's names are known to be those of versions


def numbers_in(value: object) -> tuple[int, ...]:
    """Return the numbers with which a version such as 3, '3' or 'v1.10' starts, or none for any other value."""
    match = _NUMBERS.match(str(value)) if isinstance(value, int | float | str) else None
    return tuple(map(int, re.split(r"\D", match[1]))) if match else ()


def searches(db: sqlite3.Connection, table: str) -> Iterator[Search]:
    """Yield the queries for the versions that a table may have. They hold until the schema changes."""
    with app_file.if_readable():  # a table that needs the application's code stays local, and so does its version
        for search in _searches(db, table):
            db.execute(f"EXPLAIN {search.sql}").close()
            yield search


def _searches(db: sqlite3.Connection, table: str) -> Iterator[Search]:
    columns, source = column_names(db, table), f"main.{quote(table)}"
    if len(table) > _NAME_CHARS or foreign_keys.declared(db, table):
        return
    has_settings = bool(_SETTINGS_TABLE.search(fold_case(table)))
    significant = [name for name in columns if not _INCIDENTAL.fullmatch(_words(name))]
    pair = columns if len(columns) == 2 else significant[:2]  # the first of two may be called `id`
    for name in significant:
        is_alone = len(significant) == 1
        if (is_alone and fold_case(name) == "version") or ((is_alone or has_settings) and _is_version(name)):
            # A merge of two files leaves the row of each, so all that counts is that the rows agree.
            values = f"SELECT {_plain(name)} AS value FROM {source} NOT INDEXED LIMIT {_OTHER_ROWS}"  # noqa: S608
            sql = f"SELECT {_literal(name)}, min(value) FROM ({values}) HAVING min(value) = max(value)"  # noqa: S608
            yield Search(table, sql, is_named=True)
    if len(pair) == 2 and len(columns) <= SETTINGS_COLUMNS + has_settings:
        sql = _pairs_query(source, pair[0], pair[1], SETTINGS_ROWS if has_settings else _OTHER_ROWS)
        yield Search(table, sql, is_named=False)


def _pairs_query(source: str, name_column: str, value_column: str, limit: int) -> str:
    """Return a query for the likely names among a table's first rows, with their values. It reads no other value."""
    name, value = _plain(name_column), _plain(value_column)
    is_text = f"typeof({quote(name_column)}) = 'text'"
    likely = " OR ".join(f"{name} LIKE '%{each}%'" for each in _IN_ANY_NAME)
    is_likely = f"{is_text} AND length({name}) <= {_NAME_CHARS} AND ({likely})"
    # A subquery with a limit computes its columns for each row, so the conditions must be inside it.
    cells = f"iif({is_text}, {name}, NULL), iif({is_likely}, substr({value}, 1, {_NAME_CHARS}), NULL) AS start"
    return f"SELECT * FROM (SELECT {cells} FROM {source} NOT INDEXED LIMIT {limit}) WHERE start NOT NULL"  # noqa: S608


def length_of(table: str, query: str) -> Search:
    """Return the search that counts the migrations which a ledger's query lists."""
    return Search(table, f"SELECT '', count(*) FROM (SELECT DISTINCT * FROM ({query}))", is_named=True)  # noqa: S608


def read(db: sqlite3.Connection, searches: Iterable[Search]) -> tuple[VersionSetting, ...]:
    """Return the file's version settings, in order."""
    found: dict[tuple[str, str], tuple[int, ...]] = {}
    for table, sql, is_named in searches:
        for name, value in db.execute(sql).fetchall():
            if isinstance(name, str) and (is_named or _is_version_row(table, name)) and (numbers := numbers_in(value)):
                found[table, name] = max(numbers, found.get((table, name), ()))
    return tuple(VersionSetting(*place, numbers) for place, numbers in sorted(found.items()))[:MAX_SETTINGS]


def _is_version_row(table: str, name: str) -> bool:
    return _is_version(name) or (fold_case(name) in _IN_SETTINGS and bool(_SETTINGS_TABLE.search(fold_case(table))))


def _is_version(name: str) -> bool:
    return len(name) <= _NAME_CHARS and bool(_VERSION.fullmatch(_words(name)))


def _words(name: str) -> str:
    return " ".join(split_words(name))


def _plain(column: str) -> str:
    """Return a column without its collation, which may be the application's own."""
    return f"{quote(column)} COLLATE BINARY"


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
