"""Run SQLite's integrity check, and confirm its complaints about values against the table.

SQLite 3.40.0 to 3.41.0 reads the wrong column of a WITHOUT ROWID table whose key is not declared first, and reports
valid rows as damaged.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from types import ModuleType
from typing import Final

from meshnode.features.integrity.findings import Findings
from meshnode.store.sqlite.database import Tx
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


def check_file(tx: Tx, sqlite: ModuleType, findings: Findings, unverifiable: Collection[str] = ()) -> None:
    """Record the faults of a database, except for the entries of the `unverifiable` indexes."""
    false_positives: set[str] = set()  # at most a few per column: the lines name no row
    for line in _run_integrity_check(tx, sqlite, findings):
        if line == "ok" or line in false_positives or any(f"index {name} " in f"{line} " for name in unverifiable):
            continue
        if _is_false_positive(tx, line):
            false_positives.add(line)
        elif _is_constraint_violation(line):
            findings.add_difference("", "database file", line)
        else:
            findings.require_rebuild("database file", line)


def _is_constraint_violation(line: str) -> bool:
    """Return whether the line is about a value in an application's table, which a rebuild would not correct."""
    return " in meshnode_" not in line and (
        line.startswith("CHECK constraint") or _TYPE_COMPLAINT.match(line) is not None
    )


def _run_integrity_check(tx: Tx, sqlite: ModuleType, findings: Findings) -> list[str]:
    """Return SQLite's findings. Check table by table if an index needs an application's function or collation."""
    try:
        return [line for (line,) in tx.execute(f"PRAGMA integrity_check({_LINES})")]
    except sqlite.Error as error:
        if not is_row_level(error):  # the database failed, not just this statement
            raise
    lines = []
    for (name,) in tx.execute("SELECT name FROM main.sqlite_master WHERE type = 'table' ORDER BY name").fetchall():
        try:
            lines += [line for (line,) in tx.execute(f"PRAGMA main.integrity_check({quote(name)})")]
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
