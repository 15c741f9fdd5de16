"""Infers the column types of a new table from all the values in a file."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import Any, Final

from meshnode.api.json_values import INTEGER_HIGH, INTEGER_LOW
from meshnode.api.views.common import ColumnView, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.features.table_files.cells import EXACT_FLOAT
from meshnode.features.table_files.columns import ColumnMatcher
from meshnode.features.table_files.numbers import SIMPLE_REAL, plain_number, whole_part
from meshnode.features.table_files.records import BadCell, RawRow

_CODE: Final = re.compile(r"[+(]|.*-$|-?0[0-9]|.*[0-9] [0-9]|[0-9]+[eE][0-9]+$")  # phone numbers, postal codes, hex ids
_TYPES: Final = {"integer": "INTEGER", "large": "INTEGER", "real": "REAL", "blob": "BLOB"}


class TypeInference:
    """Chooses for each column the narrowest type that keeps all its values."""

    def __init__(self, options: ImportOptions) -> None:
        self._options = options
        self._kinds: defaultdict[str, set[str]] = defaultdict(set)
        self._typed = False

    def add(self, row: RawRow) -> None:
        self._typed = row.typed
        for name, value in row.values.items():
            kinds = self._kinds[name]
            # One text makes a column TEXT, except in typed rows, where mixed kinds make it untyped.
            is_decided = "text" in kinds and not row.typed
            if not is_decided and (kind := self._kind(value, typed=row.typed)):
                kinds.add(kind)

    def table(self, columns: ColumnMatcher) -> TableView:
        """Return the table for the columns that the file named. A key cannot be REAL, so it becomes TEXT."""
        key = [ColumnView(name=name, type=self._type(name).replace("REAL", "TEXT")) for name in columns.key_names]
        names = (name for name in columns.by_name if name not in columns.key_names)
        others = [ColumnView(name=name, type=self._type(name)) for name in names]
        return TableView(table=columns.table.table, key=key, columns=others)

    def _type(self, name: str) -> str:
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
        # Without --decimal, either mark makes a number here, so that the check of the file then asks for the flag.
        number = next(filter(None, (plain_number(text, mark) for mark in self._options.decimal or ".,")), None)
        # Phone numbers, postal codes and long ids would lose characters as numbers.
        if number is None or _CODE.match(text) or len(number) > 24:
            return "text"
        return self._kind(int(number), typed=False) if whole_part(number) == number else "real"
