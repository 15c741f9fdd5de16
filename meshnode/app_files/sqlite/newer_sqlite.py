"""Recognize what the application's SQLite can do and the node's older one cannot.

A file does not say which version it needs, so the evidence is in this SQLite's errors. Such an error is never a row's
fault, nor a sign of damage.
"""

import re
import sqlite3
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from meshnode.app_files.sqlite import missing_code, sql_text
from meshnode.errors import StoreError
from meshnode.model.collations import fold_case
from meshnode.store.sqlite.connection import UPGRADE_SQLITE

_FUNCTIONS: Final = {  # the built-in ones since the oldest supported SQLite, by the minor version that added them
    38: "format|unixepoch",
    41: "unhex",
    42: "json_error_position",
    43: "octet_length|timediff",
    44: "concat|concat_ws|string_agg",
    45: "jsonb|jsonb_[a-z_]+",
    46: "json_pretty",
    48: "if",
    50: "unistr|unistr_quote",
}
_JSONB_SINCE: Final = (3, 45)
_TIME_FUNCTIONS: Final = frozenset(("date", "time", "datetime", "julianday", "unixepoch", "strftime"))
_TIME_MODIFIERS: Final = ("auto", "julianday", "subsec", "subsecond", "ceiling", "floor")
_UNKNOWN_SYNTAX: Final = re.compile(
    r"malformed database schema .* - .*(syntax error|wrong number of arguments|unknown table option|unrecognized token)"
    r"|unsupported file format|invalid fts5 file format",
    re.DOTALL,
)


class NewerSqliteError(StoreError):
    """The file uses something that this SQLite does not have."""

    def __init__(self, path: Path | str, error: object) -> None:
        super().__init__(
            f"the database {path} seems to need a newer SQLite than this Python's {sqlite3.sqlite_version} ({error}): "
            f"{UPGRADE_SQLITE}"
        )


def is_unknown_format(error: sqlite3.Error) -> bool:
    """Return whether an error says that this SQLite cannot parse the file's schema or a full-text index."""
    return _UNKNOWN_SYNTAX.match(str(error)) is not None


def may_be_jsonb(error: sqlite3.Error, values: Iterable[Any]) -> bool:
    """Return whether a row was refused because this SQLite reads JSON only as text."""
    is_old = sqlite3.sqlite_version_info < _JSONB_SINCE
    return is_old and str(error).startswith("malformed JSON") and bytes in map(type, values)


def needed_for(name: str) -> str:
    """Describe the SQLite that a missing function needs, or return an empty string if it is the application's own."""
    for minor, names in _FUNCTIONS.items():
        if sqlite3.sqlite_version_info < (3, minor) and re.fullmatch(names, name, re.IGNORECASE):
            return f"a newer SQLite, 3.{minor} or later, and this Python has {sqlite3.sqlite_version}"
    return ""


def explain(error: sqlite3.Error) -> str:
    """Return an error's text, with the version of SQLite that has the missing function if one does."""
    text = str(error)
    if text.startswith("wrong number of arguments"):
        return f"{text}, which may need a newer SQLite than this Python's {sqlite3.sqlite_version}"
    missing = missing_code.named_in(error)
    needed = needed_for(missing.name) if missing and missing.kind is missing_code.Kind.FUNCTION else ""
    return f"{text}, which needs {needed}" if needed else text


def misread_functions(db: sqlite3.Connection, sql: str) -> set[str]:
    """Return the date functions of a definition if it has a modifier or format for which this SQLite gives null."""
    functions = sql_text.names_in(sql) & _TIME_FUNCTIONS
    for text in sql_text.strings_in(sql) if functions else ():
        is_format = "strftime" in functions and "%" in text and not text.endswith("%")  # unlike most LIKE patterns
        probe = "SELECT strftime(?, 0)" if is_format else "SELECT datetime(0, ?)"
        if (is_format or text.lower() in _TIME_MODIFIERS) and db.execute(probe, (text,)).fetchall() == [(None,)]:
            return functions
    return set()


def check_virtual_tables(db: sqlite3.Connection, path: Path, synced: Iterable[str]) -> None:
    """Raise NewerSqliteError if a trigger of a synced table writes a virtual table whose options are unknown here."""
    tables = set(map(fold_case, synced))
    triggers = sql_text.triggers(db)
    for name in {written for each in triggers if each.table in tables for written, _ in each.steps if written}:
        try:
            # Reading a virtual table's columns makes its module parse the options.
            db.execute("SELECT 1 FROM pragma_table_info(?, 'main')", (name,)).fetchall()
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:  # another problem, such as a lock or damage
                raise
            if not missing_code.is_cause_of(error):
                raise NewerSqliteError(path, f"table {name!r}: {error}") from error
