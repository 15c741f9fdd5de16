"""Predict how SQLite stores a value, given a column's affinity or STRICT type (protocol §5).

The rules are in https://www.sqlite.org/datatype3.html §3 and https://www.sqlite.org/stricttables.html. The tests check
the predictions against SQLite.
"""

import re
from enum import StrEnum
from typing import Final

from meshnode.model.blobs import LargeValue
from meshnode.model.event import Cell, KeyValue


class Affinity(StrEnum):
    INTEGER = "INTEGER"
    TEXT = "TEXT"
    BLOB = "BLOB"
    REAL = "REAL"
    NUMERIC = "NUMERIC"


_RULES: Final = (
    (("INT",), Affinity.INTEGER),
    (("CHAR", "CLOB", "TEXT"), Affinity.TEXT),
    (("BLOB",), Affinity.BLOB),
    (("REAL", "FLOA", "DOUB"), Affinity.REAL),
)
# SQLite's numeric text: ASCII digits with optional surrounding whitespace, and no hexadecimal or underscores.
_NUMBER: Final = re.compile(r"[ \t\n\v\f\r]*[+-]?(?:[0-9]++\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?[ \t\n\v\f\r]*\Z")
_STRICT_TYPES: Final = ("INTEGER", "REAL", "TEXT", "BLOB")
_INT_MIN: Final = -(2**63)
_INT_MAX: Final = 2**63 - 1


def affinity_of(declared: str, *, strict: bool) -> Affinity:
    """Return the affinity of a declared type. ANY in a STRICT table converts nothing."""
    if not declared or (strict and declared.upper() == "ANY"):
        return Affinity.BLOB
    folded = declared.upper()
    for parts, affinity in _RULES:
        if any(part in folded for part in parts):
            return affinity
    return Affinity.NUMERIC


def reads_as_number(text: str) -> bool:
    """Return whether a numeric affinity would convert this text to a number."""
    return _NUMBER.match(text) is not None


def key_survives(value: KeyValue, affinity: Affinity, *, strict: str | None, rowid: bool) -> bool:
    """Return whether the column stores a key value with its type and value unchanged.

    `strict` is the STRICT type, or None in an ordinary table. A `rowid` alias accepts only integers.
    """
    if type(value) is int:
        # TEXT and REAL would convert an integer. A STRICT BLOB column refuses it.
        return affinity in (Affinity.INTEGER, Affinity.NUMERIC) or (affinity is Affinity.BLOB and strict != "BLOB")
    if rowid:
        return False
    if type(value) is bytes:
        return strict in (None, "BLOB", "ANY")
    if affinity is Affinity.TEXT:
        return True
    if affinity is Affinity.BLOB:
        return strict != "BLOB"
    # Text survives a numeric column only if it does not look like a number, and the table is not STRICT.
    # Newer versions of SQLite ignore what follows a NUL, and devices must agree whichever they have.
    return strict is None and not reads_as_number(str(value).partition("\0")[0])


def strict_accepts(value: Cell, strict: str) -> bool:
    """Return whether a column of this STRICT type accepts the value after affinity conversion."""
    if value is None or strict == "ANY":
        return True
    if isinstance(value, LargeValue):
        return strict == ("TEXT" if value.is_text else "BLOB")
    if isinstance(value, bytes):
        return strict == "BLOB"
    if strict == "TEXT":  # numbers are converted to text
        return True
    if strict == "BLOB":
        return False
    # The column is INTEGER or REAL.
    if isinstance(value, str):
        if not reads_as_number(value):
            return False
        return strict == "REAL" or _reads_as_integer(value)
    return strict == "REAL" or isinstance(value, int) or _is_integral(value)


def acceptance(value: Cell) -> int:
    """Return a bitmask of the STRICT types that accept the value. Ordinary and ANY columns accept everything."""
    return sum(1 << at for at, strict in enumerate(_STRICT_TYPES) if strict_accepts(value, strict))


def _reads_as_integer(text: str) -> bool:
    """Return whether SQLite converts numeric text, such as "7", "7.0" or "7e2", to a 64-bit integer."""
    try:
        return _INT_MIN <= int(text) <= _INT_MAX or _is_integral(float(text))
    except ValueError:
        return _is_integral(float(text))


def _is_integral(value: float) -> bool:
    """Return whether SQLite would store this float as an integer, which excludes the two 64-bit limits."""
    return value == value // 1 and _INT_MIN < value < _INT_MAX
