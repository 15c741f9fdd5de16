"""Looks at all of a column's values to find its decimal mark and, in a new table, its type."""

import re
from collections import Counter, defaultdict
from typing import Any, Final

from meshnode.api.json_values import INTEGER_HIGH, INTEGER_LOW
from meshnode.api.views.common import ColumnView, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.review.table_files.cell_text import BOOLEANS, EXACT_FLOAT, PLACEHOLDER, SIMPLE_INTEGER, plain_number
from meshnode.review.table_files.cells import holds_numbers, not_a_number
from meshnode.review.table_files.columns import ColumnMatcher
from meshnode.review.table_files.records import BadCell, MarkedText, RawRow, UnreadableError

# The kinds of value. A "large" integer would lose digits as a REAL. "whole", "." and "," are like 1.0, 1.234 and 1,234.
_NUMBERS: Final = {"integer", "large", "real", "whole", ".", ","}
# Such as NA, $5 and any other text. The remaining kinds are "blob", and "code" for text such as 007 or 12a.
_STRAY_TEXT: Final = {"placeholder", "money", "words"}
_COMMON_FRACTION: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,8})\.(?:[0-9]{1,2}|[0-9]{4,9})")  # certain to have a point
# As numbers, these would lose characters: 01234, the hex id 12e5, and more digits than a REAL has.
_LOSES_CHARACTERS: Final = re.compile(r"[-+(]?0[0-9]|[0-9]+[eE][0-9]+$|-?[0-9]{16,}[.,]|.{25}")
_LONG_WITH_PLUS_OR_SPACE: Final = re.compile(r"(?=.*[+ ])\+?([0-9] ?){7,}")  # which a number would lose
_DIALING_CODE: Final = re.compile(r"\+[0-9]+|\([0-9]+\)")
_CODE: Final = re.compile(r"(?=\S*[0-9])[^\W_]\S*")
_CURRENCY: Final = re.compile(r"[A-Z]{0,2}[$¢-¥₠-₿]|USD|EUR|GBP|CHF|JPY|CAD|AUD|SEK|NOK|DKK|PLN|[Kk]r\.?|zł|Kč|Ft")
_FRACTIONS_KEPT: Final = 10_000  # per column, to find two spellings of one number
_WORDS_SEEN: Final = 100  # a column holds text once it has this many words, and fewer other values


class Survey:
    def __init__(self, columns: ColumnMatcher, options: ImportOptions) -> None:
        self._columns, self._options = columns, options
        self._settled = {name for name, each in columns.by_name.items() if not (columns.growing or holds_numbers(each))}
        self._kinds = defaultdict[str, Counter[str]](Counter)  # by column
        self._marks = defaultdict[str, set[str]](set)  # by column, the decimal marks that its numbers prove
        self._strays: dict[str, tuple[int, str, str]] = {}  # by column, the line, kind and text of its first stray text
        self._fractions = defaultdict[str, dict[str, int]](dict)  # by column, the first line of each spelling
        self._with_amount: set[str] = set()  # the columns with a number that cannot be a dialing code
        self._typed = False

    def add(self, row: RawRow) -> None:
        self._typed = row.typed
        for name, value in row.values.items():
            if name in self._settled or not (kind := self._kind(name, value)):
                continue
            kinds = self._kinds[name]
            kinds[kind] += 1
            if kind in _NUMBERS:
                self._note_spelling(name, value, kind, row.line)
                continue
            if kind in _STRAY_TEXT and name not in self._strays:
                self._strays[name] = row.line, kind, (value.text if isinstance(value, MarkedText) else value)[:80]
            is_text = kind == "code" or kinds["words"] > max(_WORDS_SEEN, kinds.total() // 2)
            if is_text and self._columns.growing and not row.typed:  # in JSON, a later number makes it untyped
                self._settled.add(name)

    def _note_spelling(self, name: str, value: Any, kind: str, line: int) -> None:
        text = value.strip() if isinstance(value, str) else ""
        if not _DIALING_CODE.fullmatch(text):
            self._with_amount.add(name)
        if text and kind == "real" and len(self._fractions[name]) < _FRACTIONS_KEPT:
            self._fractions[name].setdefault(text, line)

    def decimal_marks(self, delimiter: str | None) -> dict[str, str | None]:
        """Return each column's decimal mark, or None if neither its own numbers nor the other columns' agree on one."""
        numeric = [name for name in self._marks if not self._columns.growing or self._is_numeric(name)]
        in_file = set[str]().union(*(self._marks[name] for name in numeric))
        if delimiter == ";" and in_file == {"."}:  # in such a locale, 24.12 may be a date beside the amount 1.200
            in_file.clear()
        marks: dict[str, str | None] = {}
        for name in self._columns.by_name:
            found = "".join(self._marks[name] or in_file)
            is_certain = found == "." or (found == "," and delimiter not in (None, ","))  # elsewhere, 1,5 may be a list
            marks[name] = self._options.decimal or (found if is_certain else None)
        return marks

    def table(self, marks: dict[str, str | None]) -> TableView:
        """Return the new table, with the narrowest types that keep all values. Raises UnreadableError."""
        for name in self._options.text:
            if self._columns.find(name) is None:
                raise UnreadableError(1, f"--text names {name!r}, which is not a column of the file")
        keys = len(self._columns.table.key)  # they come first
        columns = [ColumnView(name=name, type=self._type(name, marks[name])) for name in self._columns.by_name]
        return TableView(table=self._columns.table.table, key=columns[:keys], columns=columns[keys:])

    def _is_numeric(self, name: str) -> bool:
        """Return whether a new column has more numbers than words, and no code. A key must have only integers."""
        kinds, column = self._kinds[name], self._columns.by_name[name]
        if column in map(self._columns.find, self._options.text) or kinds["code"] or kinds["blob"]:
            return False
        if column in self._columns.table.key:
            return bool(kinds) and kinds.keys() <= {"integer", "large", "whole"}
        return sum(kinds[kind] for kind in (*_NUMBERS, "money")) > kinds["words"]

    def _type(self, name: str, mark: str | None) -> str:
        kinds, column = self._kinds[name].keys(), self._columns.by_name[name]
        if kinds == {"blob"}:
            return "BLOB"
        is_text = not kinds & {*_NUMBERS, "blob"} or column in map(self._columns.find, self._options.text)
        other = "" if self._typed and not is_text else "TEXT"  # an untyped column keeps each JSON value's own type
        if not self._is_numeric(name) or not (is_text or name in self._with_amount):
            return other
        self._check_spellings(name)
        if name in self._strays and not self._options.mixed_types:
            line, kind, text = self._strays[name]
            problem = not_a_number(text, name)
            if kind == "money":
                problem = f"column {name!r} has the amount {text!r}: remove the currency to import numbers"
            raise UnreadableError(line, f"{problem}; or pass --text {name!r} to import the column as text")
        if is_text:  # it has only amounts with a currency
            return other
        if kinds & {"real", "whole", *(mark or ".,")} and column not in self._columns.table.key:
            return other if "large" in kinds else "REAL"
        return "INTEGER"

    def _check_spellings(self, name: str) -> None:
        """Raise UnreadableError if two values would become one number, as the versions 3.1 and 3.10 would."""
        fractions = {} if self._options.decimal else self._fractions[name]
        for text, line in fractions.items():
            if (shorter := text.rstrip("0")) != text and shorter in fractions:
                raise UnreadableError(
                    line,
                    f"column {name!r} has both {shorter} and {text}: pass --text {name!r} to keep them apart, or "
                    "--decimal point or comma if they are one number",
                )

    def _kind(self, name: str, value: Any) -> str | None:
        """Classify a value, or return None if it says nothing."""
        if isinstance(value, MarkedText) or (self._typed and isinstance(value, str)):  # never a number
            text = (value if isinstance(value, str) else value.text).strip()
            kind = "placeholder" if PLACEHOLDER.fullmatch(text) else "code"
            return None if text in self._options.null else kind
        if isinstance(value, str):
            text = value.strip()
            return self._text_kind(name, text) if text and text not in self._options.null else None
        if value is None or isinstance(value, BadCell):
            return None
        if isinstance(value, int):
            return _integer_kind(value)
        if isinstance(value, float):
            return "whole" if value.is_integer() and abs(value) <= EXACT_FLOAT else "real"
        return "blob" if isinstance(value, bytes) else "code"

    def _text_kind(self, name: str, text: str) -> str:
        """Classify text by the value that it spells, and note the decimal mark that it proves."""
        if SIMPLE_INTEGER.fullmatch(text):
            return "integer"
        if self._options.decimal != "," and _COMMON_FRACTION.fullmatch(text):
            self._marks[name].add(".")
            return "whole" if text.endswith(".0") else "real"
        point, comma = (plain_number(text, self._options.decimal or mark) for mark in ".,")
        number = point or comma
        if number is None:
            return _other_kind(text)
        if _LOSES_CHARACTERS.match(text):
            return "code"
        if _LONG_WITH_PLUS_OR_SPACE.fullmatch(text):
            return "words"
        if point and comma and point != comma:
            return "," if "." in comma else "."
        if comma is None or (point is None and "." in comma):  # 1.234.567 alone may be a version or an address
            self._marks[name].add("." if point else ",")
        return _integer_kind(int(number)) if number.lstrip("+-").isdigit() else "real"


def _integer_kind(value: int) -> str:
    return "integer" if abs(value) <= EXACT_FLOAT else "large" if INTEGER_LOW <= value <= INTEGER_HIGH else "code"


def _other_kind(text: str) -> str:
    """Classify text that is not a number."""
    if text.lower() in BOOLEANS and text.lower() not in ("yes", "no"):  # those are also ordinary answers
        return "integer"
    if PLACEHOLDER.fullmatch(text):
        return "placeholder"
    if any(plain_number(_CURRENCY.sub("", text[:80], count=1), mark) for mark in ".,"):
        return "money"
    return "code" if _CODE.fullmatch(text) else "words"
