"""Convert between floats and text as a column's affinity does, but alike under every SQLite (protocol §5.3).

SQLite writes a float with 15 significant digits up to 3.52, and with up to 17 from 3.53. The last digit, and the last
bit of a float that it reads from text, also depend on the version and the processor. So values are converted before
SQLite sees them. It is left only the conversions that are exact: of integers, and of floats that are whole numbers.
"""

import math
import re
from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import Any, Final

from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.affinity import Affinity, reads_as_number
from meshnode.store.tables.definition import quote
from meshnode.util import decimals

_FIFTEEN_DIGITS: Final = decimals.context(15)
_PLAIN_EXPONENTS: Final = range(-4, 15)  # other floats are written with an exponent
_INTEGER: Final = re.compile(r"\s*+([+-]?)0*([0-9]{1,19})\s*\Z")
_TOLERANCE: Final = 1e-14  # relative; a little more than rounding to 15 digits loses


def float_text(value: float) -> str:
    """Return a float with 15 significant digits, in the notation of SQLite before 3.53."""
    if math.isinf(value):
        return "Inf" if value > 0 else "-Inf"
    rounded = _FIFTEEN_DIGITS.normalize(_FIFTEEN_DIGITS.create_decimal_from_float(value or 0.0))  # no -0.0
    is_plain = rounded.adjusted() in _PLAIN_EXPONENTS
    digits, _, exponent = format(rounded, "f" if is_plain else "e").partition("e")
    return digits + ("" if "." in digits else ".0") + ("" if is_plain else f"e{int(exponent):+03}")


def convert(value: Any, affinity: Affinity) -> Any:
    """Return the value to give SQLite for a column with this affinity."""
    if affinity is Affinity.TEXT:
        return float_text(value) if type(value) is float else value
    if type(value) is not str or affinity is Affinity.BLOB or not reads_as_number(value):
        return value
    if (digits := _INTEGER.match(value)) and -(2**63) <= (integer := int(digits[1] + digits[2])) < 2**63:
        return integer
    return float(value)


def convert_rows(rows: list[tuple[Any, ...]], affinities: Sequence[Affinity]) -> list[tuple[Any, ...]]:
    """Convert the first values of each row for columns with these affinities. Usually there is nothing to do."""
    for at, affinity in enumerate(affinities):
        converted: type = float if affinity is Affinity.TEXT else str
        if affinity is not Affinity.BLOB and converted in map(type, map(itemgetter(at), rows)):
            rows = [(*row[:at], convert(row[at], affinity), *row[at + 1 :]) for row in rows]
    return rows


def convert_copied(tx: Tx, source: str, target: str, key: Sequence[str], retyped: Mapping[str, Affinity]) -> None:
    """Redo the conversions that SQLite made in copying a table to one with other types. Both names are SQL."""
    names, where = ", ".join(map(quote, key)), " AND ".join(f"{quote(name)} = ?" for name in key)
    for name, affinity in retyped.items():
        if affinity is not Affinity.BLOB:
            column, kind = quote(name), "real" if affinity is Affinity.TEXT else "text"
            found = tx.execute(f"SELECT {column}, {names} FROM {source} WHERE typeof({column}) = '{kind}'")  # noqa: S608
            rows = ((new, *row_key) for old, *row_key in found if (new := convert(old, affinity)) is not old)
            tx.executemany(f"UPDATE {target} SET {column} = ? WHERE {where}", rows)  # noqa: S608


def convert_default(default: str | None, affinity: Affinity) -> str | None:
    """Return a DEFAULT expression, as a string constant if it is a float that a TEXT column would convert."""
    if affinity is Affinity.TEXT and type(number := convert(default, Affinity.NUMERIC)) is float:
        return f"'{float_text(number)}'"
    return default


def sqlite_may_store(value: Any, affinity: Affinity, stored: Any) -> bool:
    """Return whether some SQLite converts `value` to `stored`. Releases up to 0.4.0 left the conversion to SQLite."""
    if affinity is Affinity.TEXT:
        number = convert(stored, Affinity.NUMERIC)
        return type(value) is float and type(stored) is str and type(number) is float and _is_close(value, number)
    if type(value) is not str or affinity is Affinity.BLOB:
        return False
    # Only newer versions ignore what follows a NUL. They cannot be made to keep such text, so older ones may.
    number = convert(value.partition("\0")[0], affinity)
    if type(stored) is str:
        return "\0" in value and stored == value
    if type(number) is float:
        return type(stored) in (int, float) and _is_close(number, stored)
    return type(number) is int and stored == (float(number) if affinity is Affinity.REAL else number)


def _is_close(one: float, other: float) -> bool:
    return math.isclose(one, other, rel_tol=_TOLERANCE, abs_tol=math.ulp(0.0))
