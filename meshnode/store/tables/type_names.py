"""Recognize type names that SQLite treats as numeric only because it does not know them."""

from __future__ import annotations

from difflib import get_close_matches
from typing import Final

from meshnode.model.formatting import quoted
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import Column

_NUMERIC: Final = frozenset(
    ("BIT", "BOOL", "BOOLEAN", "DATE", "DATETIME", "DEC", "DECIMAL", "NUM", "NUMBER", "NUMERIC", "TIME", "TIMESTAMP")
)
_OTHER_LANGUAGES: Final = {"BINARY": "BLOB", "BYTEA": "BLOB", "BYTES": "BLOB", "VARBINARY": "BLOB", "LONG": "INTEGER"}
_SUGGESTED: Final = ("TEXT", "INTEGER", "REAL", "BLOB", "NUMERIC", "BOOLEAN", "DECIMAL", "FLOAT", "DOUBLE")


def type_warning(column: Column) -> str:
    """Return a warning if the column's type turns text into numbers by accident, or an empty string."""
    word = column.declared.upper().replace("(", " ").partition(" ")[0]
    if column.affinity is not Affinity.NUMERIC or word in _NUMERIC:
        return ""
    suggestion = _OTHER_LANGUAGES.get(word) or next(iter(get_close_matches(word, _SUGGESTED, n=1, cutoff=0.7)), "TEXT")
    return (
        f"column {quoted(column.name)} has the type {column.declared}, which SQLite treats as numeric, so the text "
        f"'007' is stored as 7; the intended type is probably {suggestion}"
    )
