"""Converts `COLUMN=TEXT` arguments and CSV cells to values, applying SQLite's type affinities strictly."""

from __future__ import annotations

import difflib
import math
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from meshnode.api.interface import Operations
from meshnode.api.json_values import INTEGER_HIGH, INTEGER_LOW, parse_value, validate_value
from meshnode.api.views.common import ColumnView, TableView, Values, parse_table, table_text
from meshnode.errors import NotFoundError, UsageError

if TYPE_CHECKING:
    from meshnode.node.read_only import ReadOnlyNode

_INTEGER = re.compile(r"[+-]?[0-9]{1,19}", re.ASCII)
_REAL = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]+)?", re.ASCII)
_TRUTHS = {"true": True, "false": False}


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
    key_names = [column.name for column in table.key]
    known = {column.name for column in (*table.key, *table.columns)}
    for name in values:
        if name not in known:
            raise UsageError(f"table {table.table} has no column {name!r}{_nearest(name, known)}")
    for name in key_names:
        if values.get(name) is None:
            raise UsageError(f"the key column {name!r} of table {table.table} is missing")
        if isinstance(values[name], bool | float):
            raise UsageError(
                f"the key column {name!r} takes an integer, text or bytes: SQLite treats 1.0 and true as 1"
            )
    key = {name: values[name] for name in key_names}
    return key, {name: value for name, value in values.items() if name not in key}


def parse_fields(fields: list[str], table: TableView) -> Values:
    """Parse `column=text` and `column:=json`. Raises UsageError, or NotFoundError for an unknown column."""
    types = {column.name: column for column in (*table.key, *table.columns)}
    values: Values = {}
    for field in fields:
        name, equals, text = field.partition("=")
        if not equals or name in ("", ":"):
            raise UsageError(f"invalid field {field!r}: use COLUMN=TEXT or COLUMN:=JSON")
        is_json = name.endswith(":") and name not in types
        name = name[:-1] if is_json else name
        if name in values:
            raise UsageError(f"the column {name!r} is given twice")
        if name not in types:
            raise NotFoundError(f"table {table.table} has no column {name!r}{_nearest(name, types)}")
        values[name] = _json_field(name, text) if is_json else parse_column_value(text, types[name])
    return values


async def find_table(operations: Operations | ReadOnlyNode, text: str) -> TableView:
    """Return the registered table. Raises NotFoundError, suggesting the closest name."""
    wanted = table_text(*parse_table(text))
    tables = {table.table: table for table in await operations.tables()}
    if wanted not in tables:
        hint = _nearest(wanted, tables) or "; see `meshnode table list`"
        raise NotFoundError(f"no table {wanted!r} in the mesh{hint}")
    if tables[wanted].unusable:
        raise NotFoundError(f"table {wanted!r} cannot be used: {tables[wanted].unusable}")
    return tables[wanted]


async def find_key(
    operations: Operations | ReadOnlyNode, text: str, fields: list[str], command: str
) -> tuple[str, Values]:
    """Return the name of a registered table and the row key in `fields`. Raises UsageError for a non-key column."""
    table = await find_table(operations, text)
    key, others = split_key(table, parse_fields(fields, table))
    if others:
        raise UsageError(f"{command} takes key columns only; not part of the key: {', '.join(others)}")
    return table.table, key


def _json_field(name: str, text: str) -> Any:
    try:
        return parse_value(text)
    except UsageError as error:
        raise UsageError(f"column {name!r}: {error}") from error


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


def _nearest(name: str, known: Mapping[str, Any] | set[str]) -> str:
    near = difflib.get_close_matches(name, list(known), n=1)
    return f", did you mean {near[0]!r}?" if near else ""
