"""Converts text to column values, applying SQLite's type affinities strictly."""

import difflib
import math
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from meshnode.api.json_values import INTEGER_HIGH, INTEGER_LOW, validate_value
from meshnode.api.views.common import ColumnView, TableView, Values
from meshnode.errors import UsageError

_INTEGER = re.compile(r"[+-]?[0-9]{1,19}", re.ASCII)
_REAL = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?", re.ASCII)
_TRUTHS = {"true": True, "false": False}


@lru_cache(maxsize=256)  # imports and exports ask for every cell
def affinity(declared: str) -> str:
    """Return the affinity of a declared type: integer, text, blob, real, numeric, or any if it is untyped."""
    name = declared.upper()
    if not name or name == "ANY":
        return "any"
    if "INT" in name:
        return "integer"
    if any(part in name for part in ("CHAR", "CLOB", "TEXT")):
        return "text"
    if "BLOB" in name:
        return "blob"
    return "real" if any(part in name for part in ("REAL", "FLOA", "DOUB")) else "numeric"


def parse_column_value(text: str, column: ColumnView) -> Any:
    """Convert text to the column's type. Raises UsageError if it does not fit."""
    match affinity(column.type):
        case "integer":
            return _integer(text, column)
        case "real":
            return _real(text, column)
        case "blob":
            return _blob(text, column)
        case "numeric":
            return _numeric(text, column)
        case _:
            return validate_value(text)


def split_key(table: TableView, values: Mapping[str, Any]) -> tuple[Values, Values]:
    """Split values into (key, other columns). Raises UsageError for an unknown column or an incomplete key."""
    known = {column.name for column in (*table.key, *table.columns)}
    for name in values:
        if name not in known:
            raise UsageError(f"table {table.table} has no column {name!r}{suggestion(name, known)}")
    columns = dict(values)
    return take_key(table, columns), columns


def take_key(table: TableView, values: Values) -> Values:
    """Remove the key from a row's values and return it. Raises UsageError if it is incomplete or invalid."""
    key = {column.name: values.pop(column.name, None) for column in table.key}
    for name, value in key.items():
        if value is None:
            raise UsageError(f"the key column {name!r} of table {table.table} is missing")
        if isinstance(value, bool | float):
            raise UsageError(
                f"the key column {name!r} takes an integer, text or bytes: SQLite treats 1.0 and true as 1"
            )
    return key


def _integer(text: str, column: ColumnView) -> int:
    if not _INTEGER.fullmatch(text):
        raise UsageError(f"column {column.name!r} takes an integer, not {text[:40]!r}")
    value = int(text)
    if not INTEGER_LOW <= value <= INTEGER_HIGH:
        raise UsageError(f"column {column.name!r}: {text} does not fit a signed 64-bit integer")
    return value


def _real(text: str, column: ColumnView) -> float:
    if not _REAL.fullmatch(text) or not math.isfinite(float(text)):
        raise UsageError(f"column {column.name!r} takes a finite number, not {text[:40]!r}")
    return float(text)


def _blob(text: str, column: ColumnView) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError as error:
        raise UsageError(f"column {column.name!r} holds bytes: write them as hex digits") from error


def _numeric(text: str, column: ColumnView) -> Any:
    """Parse a number if possible, else keep the text: dates, decimals and booleans all have NUMERIC affinity."""
    if _INTEGER.fullmatch(text):
        return _integer(text, column)
    if _REAL.fullmatch(text):
        return _real(text, column)
    if "BOOL" in column.type.upper() and text.lower() in _TRUTHS:
        return _TRUTHS[text.lower()]
    return validate_value(text)


def suggestion(name: str, known: Mapping[str, Any] | set[str]) -> str:
    """Return a clause that suggests the closest known name, or an empty string."""
    near = difflib.get_close_matches(name, list(known), n=1)
    return f", did you mean {near[0]!r}?" if near else ""
