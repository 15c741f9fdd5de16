"""Numbers and booleans as spreadsheets write them."""

from __future__ import annotations

import re
from typing import Final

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
