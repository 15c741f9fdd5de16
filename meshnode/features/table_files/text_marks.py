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
    """Return False if `needs_mark` is false for all these texts. This is much faster than asking for each."""
    if affinity(column.type) not in ("text", "any"):
        return True
    # A first character that is a letter or digit rules out a formula.
    if not "".join([text[:1] for text in texts]).isalnum() and any(FORMULA.match(each.lstrip(MARK)) for each in texts):
        return True
    if not is_key:
        return False
    bare = [text.lstrip(MARK) for text in texts]
    return not all(map(str.strip, bare)) or column.name in bare or any(map(TOTALS_LABEL.fullmatch, bare))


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
