"""Turn a filter that a user has typed into an SQL condition.

SQLite compares by a column's declared type, and orders every number before every text. A user sees only the values, so
each cell is compared as what it looks like: a number, an ISO 8601 date or text. Different kinds never match.
"""

import re
import unicodedata
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from meshnode.errors import UsageError
from meshnode.store.tables.affinity import reads_as_number
from meshnode.store.tables.definition import quote

IS_EMPTY: Final = "is empty"  # the only test that takes no text

_TYPED_DATE: Final = re.compile(r"(\d{4}(?:-\d\d){0,2})(?:[ T](\d[\d:.]*)(?:Z|[+-][\d:]+)?)?", re.ASCII)
_OTHER_NOTATION: Final = re.compile(r"[+-]?\d[\d\s.,/-]*")  # such as 1,500 or 1/2/2020, whose meaning varies by country
_YEAR: Final = "[0-9]" * 4  # a GLOB pattern


class Clause(NamedTuple):
    sql: str
    params: list[str]


def condition(columns: Sequence[str], test: str, typed: str) -> Clause:
    """Return the condition that at least one of the columns passes a test in `TESTS`. Raises UsageError."""
    clauses = [clause for name in columns for clause in TESTS[test](quote(name), typed)]
    # A list, unlike a chain of ORs, stays within SQLite's expression depth on wide tables.
    terms = ", ".join(f"({each.sql})" for each in clauses)
    return Clause(f"1 IN ({terms})", [value for each in clauses for value in each.params])


def _contains(column: str, typed: str) -> list[Clause]:
    return [Clause(f"CAST({column} AS TEXT) GLOB ?", [f"*{each}*"]) for each in _patterns(typed)]


def _equals(column: str, typed: str) -> list[Clause]:
    """Match the same text, number or period. Text such as a postcode is not read as a number, so 7 is not 007."""
    clauses = [Clause(f"trim(CAST({column} AS TEXT)) GLOB ?", [each]) for each in _patterns(typed)]
    if reads_as_number(typed):
        clauses.append(Clause(f"typeof({column}) IN ('integer', 'real') AND CAST({column} AS NUMERIC) = ?", [typed]))
    return [*clauses, *_compare_dates("=", column, typed)]


def _compare(operator: str, column: str, typed: str) -> list[Clause]:
    clauses = _compare_dates(operator, column, typed)
    if reads_as_number(typed):
        clauses.append(Clause(f"{_is_number(column)} AND CAST({column} AS NUMERIC) {operator} ?", [typed]))
    if clauses:
        return clauses
    if _OTHER_NOTATION.fullmatch(typed):
        raise UsageError("enter a number such as 1500.5, or a date such as 2020-01-31")
    is_text = f"typeof({column}) = 'text' AND {column} != '' AND NOT ({_is_number(column)} OR {_is_date(column)})"
    return [Clause(f"{is_text} AND {column} {operator} ? COLLATE NOCASE", [typed])]


def _compare_dates(operator: str, column: str, typed: str) -> list[Clause]:
    """Compare dates as precisely as the user has typed one, so that "is at most 1999" includes all of that year."""
    date = _TYPED_DATE.fullmatch(typed)
    if date is None:
        return []
    day, time = date.groups("")
    parts = f"substr({column}, 1, {len(day)}), substr({column}, 12, {len(time)})"  # a space or T is between them
    return [Clause(f"{_is_date(column)} AND ({parts}) {operator} (?, ?)", [day, time])]


def _is_number(column: str) -> str:
    return f"CAST({column} AS NUMERIC) = {column}"  # the comparison converts any text that is a number


def _is_date(column: str) -> str:
    return f"({column} GLOB '{_YEAR}' OR {column} GLOB '{_YEAR}-[0-9][0-9]*')"


def _is_empty(column: str, _typed: str) -> list[Clause]:
    return [Clause(f"coalesce({column}, '') = ''", [])]


def _patterns(text: str) -> list[str]:
    """Return the GLOB patterns of a text in any case, with its accents as part of their letters or apart.

    SQLite's LIKE and `lower` know only the cases of ASCII letters.
    """
    forms = dict.fromkeys((text, unicodedata.normalize("NFC", text), unicodedata.normalize("NFD", text)))
    return ["".join(map(_any_case, each)) for each in forms]


def _any_case(character: str) -> str:
    upper = character.upper()
    # Lowering a capital at the end of a word gives the final form that Greek has.
    cases = {character, upper, character.lower(), upper.lower(), f"A{upper}".lower()[1:]}
    letters = "".join(sorted(each for each in cases if len(each) == 1))
    return f"[{letters}]" if len(letters) > 1 or character in "*?[" else character


TESTS: Final[dict[str, Callable[[str, str], list[Clause]]]] = {  # each returns alternatives
    "contains": _contains,
    "equals": _equals,
    "is at least": partial(_compare, ">="),
    "is at most": partial(_compare, "<="),
    IS_EMPTY: _is_empty,
}
