"""Converts the values in a file to the types of their columns, or infers a new table's types from them."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any, Final

from meshnode.api.column_values import affinity, parse_column_value, take_key
from meshnode.api.interface import values_size
from meshnode.api.json_values import INTEGER_HIGH, INTEGER_LOW, validate_values
from meshnode.api.views.common import ColumnView, RowChange, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.features.table_files.cell_text import (
    BOOLEANS,
    SIMPLE_INTEGER,
    SIMPLE_REAL,
    has_currency,
    plain_number,
    whole_part,
)
from meshnode.features.table_files.columns import ColumnMatcher
from meshnode.features.table_files.records import BadCell, MarkedText, RawRow, is_blank
from meshnode.features.table_files.text_input import check_decoded
from meshnode.limits import IMPORTED_ROW_BYTES

BLOB_LITERAL: Final = re.compile(r"[xX]'((?:[0-9a-fA-F]{2})*+)'")
EXACT_FLOAT: Final = 2**53  # a larger float may be a rounded integer
_NULL_WORDS: Final = frozenset({"null", "none", "na", "n/a", "#n/a", "nan", "\\n", "-"})
_CODE: Final = re.compile(r"[-+(]?0[0-9]|[0-9]+[eE][0-9]+$")  # postal codes, hex ids
_LIKE_PHONE: Final = re.compile(r"[+＋(]|.*-$|.*[0-9] [0-9]")  # but amounts are written so too: +40, (3), 3-, 1 200
_AMOUNT: Final = re.compile(r"[+-]?(?:0?\.[0-9]+|[0-9]+\.[0-9]{1,4})")  # +1.5550100 is a phone number
_PROSE_CELLS: Final = 100  # after this many other texts, a column is no longer searched for a currency
_TYPES: Final = {"integer": "INTEGER", "large": "INTEGER", "real": "REAL", "blob": "BLOB"}


def holds_numbers(column: ColumnView) -> bool:
    """Return whether a column is meant for numbers. Dates have NUMERIC affinity too, but are not."""
    kind = affinity(column.type)
    return kind in ("integer", "real") or (kind == "numeric" and bool(re.search("NUM|DEC|MONEY", column.type.upper())))


class Converter:
    def __init__(self, table: TableView, options: ImportOptions) -> None:
        self._table = table
        self._options = options
        self._columns = {column.name: (column, affinity(column.type)) for column in (*table.key, *table.columns)}
        self._key_names = [column.name for column in table.key]
        # By affinity: a test for text that is certain to convert to a valid value, and the conversion.
        simple: dict[str, tuple[Callable[[str], object], type]] = dict.fromkeys(("text", "any"), (str.isascii, str))
        if not options.mixed_types:
            simple["integer"] = SIMPLE_INTEGER.fullmatch, int
        if not options.mixed_types and options.decimal != ",":
            simple["real"] = SIMPLE_REAL.fullmatch, float
        self._simple = {name: simple.get(kind) for name, (_, kind) in self._columns.items()}

    def convert(self, row: RawRow) -> tuple[RowChange, int]:
        """Return the change that a row stands for, and its size. Raises UsageError if it is invalid."""
        for name in self._key_names:  # only a typed row can mean an empty string as a key
            if not row.typed and (row.values[name] is None or is_blank(row.values[name])):
                raise UsageError(f"the key column {name!r} is empty")
        values, others, null = {}, {}, self._options.null
        for name, raw in row.values.items():
            if type(raw) is str and (simple := self._simple[name]) and simple[0](raw) and raw.strip() not in null:
                values[name] = simple[1](raw)
            else:
                values[name] = others[name] = self._value(name, raw, typed=row.typed)
        if others:
            validate_values(others)
        if (size := values_size(values)) > IMPORTED_ROW_BYTES:
            raise UsageError(f"the row is larger than the limit of {IMPORTED_ROW_BYTES} bytes")
        return RowChange(key=take_key(self._table, values), columns=values), size

    def _value(self, name: str, raw: Any, *, typed: bool) -> Any:
        column, kind = self._columns[name]
        if isinstance(raw, BadCell):
            raise UsageError(f"column {name!r}: {raw.problem}")
        if isinstance(raw, MarkedText):  # the file marks it as text, whatever the column's type
            check_decoded(raw.text, name)  # raises if the file had bytes that its encoding cannot decode
            return None if raw.text.strip() in self._options.null else raw.text
        if isinstance(raw, str):
            check_decoded(raw, name)
            if raw.strip() in self._options.null:
                return None
            # A JSON string is parsed only for an INTEGER or REAL column, and not with --mixed-types.
            if kind in ("text", "any") or (typed and (self._options.mixed_types or kind not in ("integer", "real"))):
                return raw
        try:
            return self._parse(raw, column, kind) if isinstance(raw, str) else self._fit(raw, column, kind, typed=typed)
        except UsageError as error:
            if self._options.mixed_types:
                return raw
            if isinstance(raw, str) and raw.strip().lower() in _NULL_WORDS:
                raise UsageError(f"{error}: pass --null {raw.strip()!r} if it stands for no value") from error
            if typed or not isinstance(raw, str):
                raise UsageError(f"{error}; --mixed-types stores it as it is") from error
            raise

    def _parse(self, text: str, column: ColumnView, kind: str) -> Any:
        """Convert text for a column whose affinity, `kind`, is not text. Blank text is null. Raises UsageError."""
        bare = text.strip()
        if not bare:
            return None
        if kind == "blob":
            literal = BLOB_LITERAL.fullmatch(bare)
            return parse_column_value(literal[1] if literal else bare, column)
        if bare.lower() in BOOLEANS and (kind == "integer" or "BOOL" in column.type.upper()):
            return int(BOOLEANS[bare.lower()])
        if not holds_numbers(column):  # such as a DATE column
            return parse_column_value(text, column)
        number = plain_number(bare, self._options.decimal or ".")
        if kind == "integer":
            number = whole_part(number)
        # A NUMERIC column also takes text, but a number with the wrong decimal mark is a mistake.
        if number is None and (kind != "numeric" or plain_number(bare, ",") or plain_number(bare, ".")):
            wanted = "an integer" if kind == "integer" else "a finite number"
            raise UsageError(f"column {column.name!r} takes {wanted}, not {text[:40]!r}")
        return parse_column_value(number or text, column)

    def _fit(self, value: Any, column: ColumnView, kind: str, *, typed: bool) -> Any:
        """Convert a value other than text for a column of the affinity `kind`. Raises UsageError."""
        is_key = column.name in self._key_names
        is_whole = isinstance(value, float) and value.is_integer() and abs(value) <= EXACT_FLOAT
        if kind == "text" and isinstance(value, int | float) and not typed:  # as the worksheet shows it
            return str(value).upper() if isinstance(value, bool) else str(int(value) if is_whole else value)
        # A key must have its column's type, so even a JSON integer becomes text here.
        if kind == "text" and is_key and type(value) is int:
            return str(value)
        if kind == "integer" and is_whole:
            return int(value)
        if kind == "integer" and isinstance(value, float):
            raise UsageError(f"column {column.name!r} takes an integer, not {value!r}")
        if kind == "blob" and isinstance(value, int | float) and not typed and not self._options.mixed_types:
            raise UsageError(f"column {column.name!r} holds bytes: write them as x'00ff'")
        return value


class TypeInference:
    """Chooses for each column the narrowest type that keeps all its values."""

    def __init__(self, options: ImportOptions) -> None:
        self._options = options
        self._kinds: defaultdict[str, set[str]] = defaultdict(set)
        self._typed = False
        self._like_phones: dict[str, int] = {}  # by column, the first line with a number that may be a phone number
        self._amounts: set[str] = set()  # the columns with a number that no phone has
        self._currencies: dict[str, int] = {}  # by column, the first line with an amount that names its currency
        self._other_texts = Counter[str]()  # by column, the texts without one

    def add(self, row: RawRow) -> None:
        self._typed = row.typed
        for name, value in row.values.items():
            kinds = self._kinds[name]
            # One text makes a column TEXT, except in typed rows, where mixed kinds make it untyped.
            is_decided = "text" in kinds and not row.typed
            if not is_decided and (kind := self._kind(value, typed=row.typed)):
                kinds.add(kind)
                if kind in ("integer", "large", "real") and name not in self._amounts:
                    self._note_spelling(name, str(value).strip(), kind, row.line)
            if "text" in kinds and name not in self._currencies and self._other_texts[name] < _PROSE_CELLS:
                self._note_currency(name, value, row.line)

    def warnings(self) -> Iterator[tuple[int, str]]:
        """Yield a line and a message for each column that stays text, although it may be meant for numbers."""
        for name, line in self._like_phones.items():
            if name not in self._amounts and "text" not in self._kinds[name]:
                advice = "to calculate with it, import into a table with a numeric column"
                yield line, f"column {name!r} may hold phone numbers or codes, so it stays text: {advice}"
        for name, line in self._currencies.items():  # a number would lose its currency
            advice = "to calculate with it, remove the currency from the file or give it a column of its own"
            yield line, f"column {name!r} has amounts with a currency, which stay text: {advice}"

    def _note_currency(self, name: str, value: Any, line: int) -> None:
        if isinstance(value, str) and has_currency(value):
            self._currencies[name] = line
        elif isinstance(value, str) and value.strip():
            self._other_texts[name] += 1

    def _note_spelling(self, name: str, text: str, kind: str, line: int) -> None:
        """Note whether a number may be a phone number, or shows that its column holds amounts."""
        if text.startswith(("-", "−")) or (kind == "real" and _AMOUNT.fullmatch(self._number(text) or "")):
            self._amounts.add(name)
        elif _LIKE_PHONE.match(text):
            self._like_phones.setdefault(name, line)

    def table(self, columns: ColumnMatcher) -> TableView:
        """Return the table for the columns that the file named. A key cannot be REAL, so it becomes TEXT."""
        key = [ColumnView(name=name, type=self._type(name).replace("REAL", "TEXT")) for name in columns.key_names]
        names = (name for name in columns.by_name if name not in columns.key_names)
        others = [ColumnView(name=name, type=self._type(name)) for name in names]
        return TableView(table=columns.table.table, key=key, columns=others)

    def _type(self, name: str) -> str:
        if name in self._like_phones and name not in self._amounts:
            return "TEXT"
        kinds = self._kinds[name]
        types = {_TYPES.get(kind, "TEXT") for kind in kinds} or {"TEXT"}
        if len(types) == 1:
            return types.pop()
        if kinds == {"integer", "real"}:  # but not "large" integers, which would lose digits
            return "REAL"
        return "" if self._typed else "TEXT"  # an untyped column keeps each JSON value's own type

    def _kind(self, value: Any, *, typed: bool) -> str | None:
        """Classify a value, or return None if it says nothing. A "large" integer would lose digits as a REAL."""
        if value is None or isinstance(value, BadCell):
            return None
        if isinstance(value, str):
            if value.strip() in self._options.null:
                return None
            return "text" if typed else self._text_kind(value.strip())
        if isinstance(value, int) and INTEGER_LOW <= value <= INTEGER_HIGH:
            return "integer" if abs(value) <= EXACT_FLOAT else "large"
        return "real" if isinstance(value, float) else "blob" if isinstance(value, bytes) else "text"

    def _text_kind(self, text: str) -> str | None:
        """Classify stripped text by the value that it spells, or return None if it is empty."""
        if not text:
            return None
        if self._options.decimal != "," and SIMPLE_REAL.fullmatch(text):
            return "real" if "." in text else "integer"
        if text.lower() in ("true", "false"):
            return "integer"
        number = self._number(text)
        # Postal codes and long ids would lose characters as numbers.
        if number is None or _CODE.match(text) or len(number) > 24:
            return "text"
        return self._kind(int(number), typed=False) if whole_part(number) == number else "real"

    def _number(self, text: str) -> str | None:
        """Return a plain number. Without --decimal either mark makes one, so that the check then asks for the flag."""
        return next(filter(None, (plain_number(text, mark) for mark in self._options.decimal or ".,")), None)
