"""How spreadsheets write numbers and booleans, and which text needs a mark to stay text."""

import re
from collections.abc import Sequence
from typing import Final

from meshnode.api.column_values import affinity
from meshnode.api.views.common import ColumnView

BOOLEANS: Final = {
    **dict.fromkeys(["true", "yes", "wahr", "vrai", "verdadero", "verdadeiro", "vero", "waar"], True),
    **dict.fromkeys(["false", "no", "falsch", "faux", "falso", "onwaar"], False),
}
# Numbers that need no rewriting and are always in range. Most numbers in most files are like this.
SIMPLE_INTEGER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,14})")
SIMPLE_REAL: Final = re.compile(SIMPLE_INTEGER.pattern + r"(?:\.[0-9]{1,7})?")
_PLAIN: Final = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
_GROUPED: Final = re.compile(
    r"[+-]?[1-9][0-9]{0,2}([,'’ \u00a0\u202f])(?:[0-9]{2},)*[0-9]{3}(?:\1[0-9]{3})*(\.[0-9]*)?"
)
_WHOLE: Final = re.compile(r"([+-]?[0-9]+)(\.0*)?")
_ACCOUNTING: Final = re.compile(r"\(([0-9].*)\)|([0-9].*)-")  # negative numbers as (3) or 3-
_TO_ASCII: Final = str.maketrans("０１２３４５６７８９．，＋－−", "0123456789.,+--")
_SWAP_MARKS: Final = str.maketrans(".,", ",.")
BLOB_LITERAL: Final = re.compile(r"[xX]'((?:[0-9a-fA-F]{2})*+)'")
# What programs write for a missing number, including a spreadsheet's errors.
PLACEHOLDER: Final = re.compile(
    r"null|none|nil|n[./]?a\.?|nan|\\n|[-–—.?]{1,3}|#[^\W\d][\w/ ]{1,14}[!?]|#n/?[av]", re.I
)
EXACT_FLOAT: Final = 2**53  # a larger float may be a rounded integer
MARK: Final = "'"
FORMULA: Final = re.compile(r"[\t\r\n]|\s*[=+\-@＝＋－＠]")
TOTALS_LABEL: Final = re.compile(
    r"\s*(grand |sub-?)?(totals?|totale|totaal|sum|summe|somme|suma|gesamt|gesamtsumme|итого|合计|合計)"
    r"\s*(\(.*\))?:?\s*",
    re.I,
)


def plain_number(text: str, decimal: str) -> str | None:
    """Rewrite a number with a decimal point and without thousands separators. Return None if it is not a number."""
    text = text.strip()
    if not text.isascii():
        text = text.translate(_TO_ASCII)
    if negative := _ACCOUNTING.fullmatch(text):  # such as (3) or 3-
        text = f"-{negative[1] or negative[2]}"
    if decimal == ",":
        text = text.translate(_SWAP_MARKS)
    if _PLAIN.fullmatch(text):
        return text
    grouped = _GROUPED.fullmatch(text)  # group 1 is the thousands separator
    return text.replace(grouped[1], "") if grouped else None


def whole_part(number: str | None) -> str | None:
    """Return the digits of a plain number without a fraction, such as `1.0`, or else None."""
    whole = _WHOLE.fullmatch(number or "")
    return whole[1] if whole else None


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
