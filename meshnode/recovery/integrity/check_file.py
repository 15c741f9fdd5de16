"""Run SQLite's integrity check, and confirm its complaints about values against the table.

SQLite 3.40.0 to 3.41.0 reads the wrong column of a WITHOUT ROWID table whose key is not declared first, and reports
valid rows as damaged.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from types import ModuleType
from typing import Final

from meshnode.recovery.integrity.findings import Findings
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import search_index
from meshnode.store.tables.affinity import reads_as_number
from meshnode.store.tables.definition import quote
from meshnode.store.tables.table_writer import is_row_level

_LINES: Final = 1_000_000  # false positives take a line per row and must not crowd out real errors
_TYPE_COMPLAINT: Final = re.compile(r"(NULL|NUMERIC|TEXT|non-[A-Z]+) value in (.+)\Z", re.DOTALL)
# The results of `typeof()` that confirm each kind of complaint, as in "NULL value in notes.title".
_TYPES: Final = {
    "NULL": ("null",),
    "NUMERIC": ("integer", "real"),
    "TEXT": ("text",),
    "non-INT": ("real", "text", "blob"),
    "non-INTEGER": ("real", "text", "blob"),
    "non-REAL": ("integer", "text", "blob"),
    "non-TEXT": ("integer", "real", "blob"),
    "non-BLOB": ("integer", "real", "text"),
}


def check_file(tx: Tx, sqlite: ModuleType, findings: Findings, unverifiable: Collection[str] = ()) -> bool:
    """Record the faults of a database, except for the entries of the `unverifiable` indexes.

    Return False if the file could be checked only table by table, which leaves some of its pages unchecked.
    """
    query = "SELECT name, rootpage FROM main.sqlite_master WHERE type = 'table' ORDER BY name"
    tables = dict(tx.execute(query).fetchall())
    try:
        lines, is_whole = _complaints(tx, str(_LINES)), True
    except sqlite.Error as error:
        if not is_row_level(error):  # the database failed, not just this statement
            raise
        lines, is_whole = _check_each(tx, sqlite, findings, tables), False
    # From 3.44 on, SQLite checks virtual tables too. An index that its application has left outdated is not damage.
    of_virtual_tables = _check_each(tx, sqlite, Findings(), _applications_virtual_tables(tables)) if lines else []
    false_positives: set[str] = set()  # at most a few per column: the lines name no row
    for line in lines:
        if line in false_positives or any(f"index {name} " in f"{line} " for name in unverifiable):
            continue
        if _is_false_positive(tx, line):
            false_positives.add(line)
        elif line in of_virtual_tables or _is_constraint_violation(line):
            findings.add_difference("", "database file", line)
        else:
            findings.require_rebuild("database file", line)
    return is_whole


def _is_constraint_violation(line: str) -> bool:
    """Return whether the line is about a value in an application's table, which a rebuild would not correct."""
    return " in meshnode_" not in line and (
        line.startswith("CHECK constraint") or _TYPE_COMPLAINT.match(line) is not None
    )


def _applications_virtual_tables(root_pages: Mapping[str, int]) -> list[str]:
    virtual = [name for name, root_page in root_pages.items() if not root_page]
    own, _ = search_index.derived_tables(map(str, root_pages))
    return [name for name in virtual if name not in own]


def _complaints(tx: Tx, table_or_limit: str) -> list[str]:
    return [line for (line,) in tx.execute(f"PRAGMA main.integrity_check({table_or_limit})") if line != "ok"]


def _check_each(tx: Tx, sqlite: ModuleType, findings: Findings, tables: Iterable[str]) -> list[str]:
    """Return SQLite's complaints about some tables, and record those that need an application's code."""
    lines = []
    for name in tables:
        try:
            lines += _complaints(tx, quote(name))
        except sqlite.Error as error:
            if not is_row_level(error):
                raise
            findings.add_difference(name, "database file", f"the table and its indexes cannot be checked here: {error}")
    return lines


def _is_false_positive(tx: Tx, line: str) -> bool:
    """Return whether a line such as "NULL value in notes.title" reports a value that the column does not contain."""
    complaint = _TYPE_COMPLAINT.match(line)
    if complaint is None or complaint[1] not in _TYPES:
        return False
    kind, qualified_column = complaint.groups()
    column = tx.execute(
        "SELECT t.name, c.name FROM pragma_table_list AS t JOIN pragma_table_xinfo(t.name) AS c "
        "WHERE t.schema = 'main' AND t.name || '.' || c.name = ?",
        (qualified_column,),
    ).fetchone()
    if column is None:
        return False
    table, name = map(quote, column)
    types = ", ".join(repr(type_name) for type_name in _TYPES[kind])
    suspect_values = tx.execute(f"SELECT {name} FROM main.{table} NOT INDEXED WHERE typeof({name}) IN ({types})")  # noqa: S608
    # Text in a numeric column is an error only if it could be converted to a number.
    return not any(kind != "TEXT" or (isinstance(value, str) and reads_as_number(value)) for (value,) in suspect_values)
