"""How spreadsheets write numbers and booleans, and which text needs a mark to stay text."""

from __future__ import annotations

import re
import unicodedata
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
# An amount with something before or after it, such as -$5, US$ 5, (5,00 €) or 5 CHF.
_AFFIXED: Final = re.compile(r"[-−+(\s]*([^-−+(\d\s]{0,4})[-−+(\s]*[.,]?\d[\d.,'’\s]*+[-–)\s]*([^-)\d\s]{0,4})[-)\s]*")
_CURRENCY_NAMES: Final = re.compile(
    r"USD|EUR|GBP|JPY|CNY|CHF|CAD|AUD|NZD|HKD|SGD|SEK|NOK|DKK|PLN|CZK|HUF|RON|TRY|RUB|UAH|INR|KRW|BRL|MXN|ZAR|ILS|AED"
    r"|([Kk]r|S?Fr|Rs|Rp|руб|грн)\.?|zł|Kč|Ft|lei|円|元|원"
)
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


def has_currency(text: str) -> bool:
    """Return whether a text is an amount with a currency sign, or with a common currency's code or abbreviation."""
    found = _AFFIXED.fullmatch(text) if len(text) <= 64 else None
    return found is not None and any(
        _CURRENCY_NAMES.fullmatch(affix) or "Sc" in map(unicodedata.category, affix) for affix in found.groups()
    )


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
