"""Converts the values in a file to the types of their columns."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from meshnode.api.column_values import affinity, parse_column_value, take_key
from meshnode.api.interface import values_size
from meshnode.api.json_values import validate_values
from meshnode.api.views.common import ColumnView, TableView, Values
from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.limits import IMPORTED_ROW_BYTES
from meshnode.review.table_files.cell_text import (
    BLOB_LITERAL,
    BOOLEANS,
    EXACT_FLOAT,
    PLACEHOLDER,
    SIMPLE_INTEGER,
    SIMPLE_REAL,
    plain_number,
    whole_part,
)
from meshnode.review.table_files.records import BadCell, MarkedText, RawRow, UnreadableError, is_blank

# Such as 1/3/24, 1 Mar 2024, 2024/03/01 or a spreadsheet's day number.
_LOCAL_DATE: Final = re.compile(r"[0-9]{1,2}[./ -]+\w+[./ -]+[0-9]{2}|[0-9]{4}/|[3-6][0-9]{4}($|[.,])")
# By affinity: a test for text that is certain to convert to a valid value, and the conversion.
_SIMPLE: Final[dict[str, tuple[Callable[[str], object], type]]] = {
    "text": (str.isascii, str),
    "any": (str.isascii, str),
    "integer": (SIMPLE_INTEGER.fullmatch, int),
    "real": (SIMPLE_REAL.fullmatch, float),
}


def holds_numbers(column: ColumnView) -> bool:
    """Return whether a column is meant for numbers. Dates have NUMERIC affinity too, but are not."""
    kind = affinity(column.type)
    return kind in ("integer", "real") or (kind == "numeric" and bool(re.search("NUM|DEC|MONEY", column.type.upper())))


class Converter:
    """`marks` has each column's decimal mark, if it is known. With `implies_point`, `1.234` needs none."""

    def __init__(
        self, table: TableView, options: ImportOptions, marks: Mapping[str, str | None], *, implies_point: bool
    ) -> None:
        self._table, self._options, self._marks, self._implies_point = table, options, marks, implies_point
        self._columns = {column.name: (column, affinity(column.type)) for column in (*table.key, *table.columns)}
        self._key_names = [column.name for column in table.key]
        self._simple = {name: _SIMPLE.get(kind) for name, (_, kind) in self._columns.items()}
        for name, (_, kind) in self._columns.items():
            has_point = marks[name] == "." or (implies_point and not marks[name])
            if options.mixed_types or (kind == "real" and not has_point):
                self._simple[name] = None

    def convert(self, row: RawRow) -> tuple[Values, Values, int]:
        """Return a row's key, its other columns and its size.

        Raises UnreadableError if a flag must decide what a value means, and UsageError if the row is invalid.
        """
        for name in self._key_names:  # only a typed row can mean an empty string as a key
            if not row.typed and is_blank(row.values[name]):
                raise UsageError(f"the key column {name!r} is empty")
        values, others, null = {}, {}, self._options.null
        for name, raw in row.values.items():
            if type(raw) is str and (simple := self._simple[name]) and simple[0](raw) and raw.strip() not in null:
                values[name] = simple[1](raw)
            else:
                values[name] = others[name] = self._value(name, raw, row)
        if others:
            validate_values(others)
        if (size := values_size(values)) > IMPORTED_ROW_BYTES:
            raise UsageError(f"the row is larger than the limit of {IMPORTED_ROW_BYTES} bytes")
        return take_key(self._table, values), values, size

    def _value(self, name: str, raw: Any, row: RawRow) -> Any:
        column, kind = self._columns[name]
        if isinstance(raw, BadCell):
            raise UsageError(f"column {name!r}: {raw.problem}")
        if isinstance(raw, MarkedText):
            return None if raw.text.strip() in self._options.null else raw.text
        if isinstance(raw, str):
            if raw.strip() in self._options.null:
                return None
            # A JSON string is parsed only for an INTEGER or REAL column, and not with --mixed-types.
            is_parsed = not row.typed or (kind in ("integer", "real") and not self._options.mixed_types)
            if kind in ("text", "any") or not is_parsed:
                return raw
            if PLACEHOLDER.fullmatch(raw.strip()) and holds_numbers(column) and not self._options.mixed_types:
                raise UnreadableError(row.line, not_a_number(raw, name))
        is_date = kind == "numeric" and "DATE" in column.type.upper()
        if is_date and not (row.typed or self._options.mixed_types) and _LOCAL_DATE.match(str(raw).strip()):
            problem = f"the date {raw!r:.40} in column {name!r} can be read in several ways"
            raise UnreadableError(row.line, f"{problem}: write it as YYYY-MM-DD, or pass --mixed-types to store it")
        try:
            return self._parse(raw, column, row.line) if isinstance(raw, str) else self._fit(raw, column, row)
        except UsageError as error:
            if self._options.mixed_types and not isinstance(error, UnreadableError):
                return raw
            raise

    def _parse(self, text: str, column: ColumnView, line: int) -> Any:
        """Convert text for a column whose affinity is not text. Blank text is null."""
        bare, kind = text.strip(), affinity(column.type)
        if not bare:
            return None
        if kind == "blob":
            literal = BLOB_LITERAL.fullmatch(bare)
            return parse_column_value(literal[1] if literal else bare, column)
        if bare.lower() in BOOLEANS and (kind == "integer" or "BOOL" in column.type.upper()):
            return int(BOOLEANS[bare.lower()])
        number = self._number(bare, column, line) if holds_numbers(column) else None
        return parse_column_value(number or text, column)

    def _number(self, text: str, column: ColumnView, line: int) -> str | None:
        """Return a plain number, or None if the text is none with either decimal mark."""
        point, comma = plain_number(text, "."), plain_number(text, ",")
        if point is None and comma is None:
            return None
        mark, is_integer = self._marks[column.name], affinity(column.type) == "integer"
        if is_integer:
            point, comma = whole_part(point), whole_part(comma)
        number, other = (comma, point) if mark == "," else (point, comma)
        is_certain = mark or (self._implies_point and "," not in text and not is_integer)
        if other not in (None, number) and not (number and is_certain) and self._options.decimal is None:
            raise UnreadableError(
                line,
                f"{text[:40]!r} in column {column.name!r} depends on the decimal mark: pass --decimal comma if the "
                "file writes 1.234,5 or --decimal point if it writes 1,234.5",
            )
        if number is None:
            wanted = "an integer" if is_integer else "a finite number"
            raise UsageError(f"column {column.name!r} takes {wanted}, not {text[:40]!r}")
        return number

    def _fit(self, value: Any, column: ColumnView, row: RawRow) -> Any:
        """Convert a value other than text."""
        kind = affinity(column.type)
        is_whole = isinstance(value, float) and value.is_integer() and abs(value) <= EXACT_FLOAT
        if kind == "text" and isinstance(value, int | float) and not row.typed:  # as the worksheet shows it
            return str(value).upper() if isinstance(value, bool) else str(int(value) if is_whole else value)
        # A key must have its column's type, so even a JSON integer becomes text here.
        if kind == "text" and type(value) is int and column.name in self._key_names:
            return str(value)
        if kind == "integer" and is_whole:
            return int(value)
        if kind == "integer" and isinstance(value, float):
            raise UsageError(
                f"column {column.name!r} takes an integer, not {value!r}; --mixed-types stores it as it is"
            )
        if kind == "blob" and isinstance(value, int | float) and not row.typed:
            raise UsageError(f"column {column.name!r} holds bytes: write them as x'00ff'")
        return value


def not_a_number(text: str, name: str) -> str:
    """Describe text in a column of numbers, with the flags that decide what it means."""
    shown = repr(text.strip()[:40])
    null = f"--null={shown}" if text.strip().startswith("-") else f"--null {shown}"
    return f"column {name!r} has {shown} among numbers: pass {null} if it means no value, or --mixed-types to store it"
