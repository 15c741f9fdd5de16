"""The leading apostrophe that marks a CSV or TSV cell as text, as it does in a spreadsheet."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from meshnode.api.column_values import affinity
from meshnode.api.views.common import ColumnView
from meshnode.features.table_files.numbers import BOOLEANS, plain_number

MARK: Final = "'"
FORMULA: Final = re.compile(r"[\t\r\n]|\s*[=+\-@＝＋－＠]")
TOTALS_LABEL: Final = re.compile(
    r"\s*(grand |sub-?)?(totals?|totale|totaal|sum|summe|somme|suma|gesamt|gesamtsumme|итого|合计|合計)"
    r"\s*(\(.*\))?:?\s*",
    re.I,
)


def may_need_marks(texts: Sequence[str], column: ColumnView, *, is_key: bool) -> bool:
    """Return whether `needs_mark` may be true for one of these texts. This is much faster than asking for each."""
    if affinity(column.type) not in ("text", "any"):
        return True
    if is_key and (column.name in texts or any(map(TOTALS_LABEL.fullmatch, texts))):
        return True
    # A first character that is a letter or digit rules out a formula, a blank and an existing mark.
    return any(needs_mark(text, column, is_key=is_key) for text in texts if not text[:1].isalnum())


def needs_mark(text: str, column: ColumnView, *, is_key: bool) -> bool:
    """Return whether a spreadsheet would run the text, or `import` would read it as something else.

    Existing apostrophes are ignored, so that removing one mark always restores the original.
    """
    text = text.lstrip(MARK)
    if FORMULA.match(text):
        return True
    if is_key and (not text.strip() or text == column.name or TOTALS_LABEL.fullmatch(text)):
        return True  # it would pass for a blank row, a repeated header or a totals row
    kind = affinity(column.type)
    if kind != "numeric":
        return kind not in ("text", "any")  # in INTEGER, REAL and BLOB columns, `import` parses all text
    # In a NUMERIC column, `import` converts blanks, booleans, and numbers with either decimal mark.
    return text.strip().lower() in ("", *BOOLEANS) or any(plain_number(text, mark) for mark in ".,")
