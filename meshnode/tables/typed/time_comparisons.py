"""Refuse to compare a date or datetime parameter with values in another form.

SQL compares them as text, in which a day comes before each of its times, and after every number. So `at <= ?` with a
date would leave out that day. SQLite has no such types, so a column's form is that of its field, or else of one value.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime
from enum import StrEnum
from itertools import pairwise, product
from typing import Any, Final, NamedTuple

from meshnode.errors import UsageError
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote
from meshnode.tables.typed.decimal_sql import bound_tokens
from meshnode.tables.typed.field_types import FIELD_CODECS
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_fields import Field


class _Form(StrEnum):
    DATE = "dates"
    UTC_TIME = "times"  # as a datetime is stored
    PLAIN_TIME = "times without a zone"
    OTHER_TIME = "times in another form"
    NUMBER = "numbers"


_DAY: Final = r"\d{4}-\d\d-\d\d"
_PATTERNS: Final = {  # the first that matches counts
    _Form.DATE: re.compile(_DAY),
    _Form.UTC_TIME: re.compile(rf"{_DAY}T[\d:.]+(?:Z|\+00:00)"),
    _Form.PLAIN_TIME: re.compile(rf"{_DAY}[T ][\d:.]+"),
    _Form.OTHER_TIME: re.compile(rf"{_DAY}[T ]\d.*"),
}
_OF_FIELD: Final = {FIELD_CODECS[date].name: _Form.DATE, FIELD_CODECS[datetime].name: _Form.UTC_TIME}
_OF_FUNCTION: Final = {
    "date": _Form.DATE,
    "current_date": _Form.DATE,
    "datetime": _Form.PLAIN_TIME,
    "current_timestamp": _Form.PLAIN_TIME,
    "julianday": _Form.NUMBER,
    "unixepoch": _Form.NUMBER,
}
_CHOOSING: Final = frozenset({"", "min", "max", "coalesce", "ifnull", "nullif"})  # these return one of their arguments
_OPERATOR_PARTS: Final = frozenset({"<", ">", "=", "!", "is", "not", "in", "between"})
_BEFORE_GROUP: Final = frozenset({"and", "or", "where", "on", "having", "when", "then", "else", "select", "from", "as"})
_MIRRORED: Final = str.maketrans("<>", "><")
_DEPTH: Final = 100  # of parentheses; comparisons further in are not checked
_ADVICE: Final = {
    _Form.DATE: "pass datetimes for the start of that day and of the next, or compare `date({}, 'localtime')` with it",
    _Form.UTC_TIME: "pass a date if you mean a day, or write `julianday({}) >= julianday(?)`",
}


class _Term(NamedTuple):
    """A token, an operator, or a call or parenthesis with its content."""

    word: str  # in lower case; empty for a parenthesis
    name: str = ""  # of the column that it may be
    form: _Form | None = None  # if it is a date or datetime parameter
    inner: list[_Term] | None = None
    is_operator: bool = False


class _Comparison(NamedTuple):
    """A comparison, with the parameter on the right."""

    term: _Term
    operator: str
    parameter: _Form


def check_times(
    tx: Tx,
    cache: ReadCache,
    sql: str,
    params: Sequence[Any] | Mapping[str, Any],
    table: str = "",
    fields: Sequence[Field] = (),
) -> None:
    """Check a query, or a condition on a `table` whose row type has these `fields`. Raises UsageError."""
    values = params.items() if isinstance(params, Mapping) else enumerate(params)
    if forms := tuple((key, _parameter_form(value)) for key, value in values if isinstance(value, date)):
        declared = {each.column.lower(): _OF_FIELD[each.kind.name] for each in fields if each.kind.name in _OF_FIELD}
        key = _TimeCheck, sql, forms, table, tuple(declared.items())
        cache.plan(key, lambda: _TimeCheck(sql, params, table, declared)).run(tx)


class _TimeCheck:
    """The comparisons of one statement that have yet to be checked, because their columns have had no value."""

    def __init__(
        self, sql: str, params: Sequence[Any] | Mapping[str, Any], table: str, declared: dict[str, _Form]
    ) -> None:
        terms = [_Term(each.word, each.name, _parameter_form(value)) for each, value in bound_tokens(sql, params)]
        self._declared = declared
        self._names = {table.lower(), *(term.name for term in terms)}
        self._aliased = _aliased_names(terms)
        self._unchecked = list(_comparisons(_grouped(iter(terms))))

    def run(self, tx: Tx) -> None:
        for comparison in list(self._unchecked):
            if forms := self._forms(tx, comparison.term):
                _check(comparison, forms)
                self._unchecked.remove(comparison)

    def _forms(self, tx: Tx, term: _Term) -> list[_Form | None]:
        """Return the form of each column that a term may mean. That is None for text other than a time."""
        if term.word in _OF_FUNCTION and (term.inner is not None or term.word.startswith("current_")):
            return [_OF_FUNCTION[term.word]]
        if term.inner is not None:
            return [None]
        if term.name in self._declared:
            return [self._declared[term.name]]
        return [_value_form(value) for table, column in self._columns(tx, term) for value in _sample(tx, table, column)]

    def _columns(self, tx: Tx, term: _Term) -> list[tuple[str, str]]:
        qualifier = term.word.rpartition(".")[0].rpartition(".")[2].strip('"`[]')
        listed = tx.execute("SELECT name FROM sqlite_master WHERE type IN ('table', 'view')").fetchall()
        tables = [name for (name,) in listed if name.lower() in self._names]
        tables = [name for name in tables if name.lower() in (qualifier, *self._aliased[qualifier])] or tables
        found = [
            (name, row[1]) for name in tables for row in tx.execute(f"PRAGMA table_xinfo({quote(name)})").fetchall()
        ]
        named = [each for each in found if each[1].lower() == term.name]
        return named or [each for each in found if each[1].lower() in self._aliased[term.name]]


def _check(comparison: _Comparison, forms: list[_Form | None]) -> None:
    """Raise UsageError unless the comparison is right for one of these forms."""
    term, operator, parameter = comparison
    # A time without a zone has a day of its own, and text puts it on the right side of that day's start.
    is_start_of_day = parameter is _Form.DATE and operator in (">=", "<")
    if not any(form in (None, parameter) or (form is _Form.PLAIN_TIME and is_start_of_day) for form in forms):
        given = "a date" if parameter is _Form.DATE else "a datetime"
        name = term.word if term.inner is None else f"{term.word}(…)"
        advice = "convert it in the same way" if term.inner or forms[0] is _Form.NUMBER else _ADVICE[parameter]
        raise UsageError(f"cannot compare {name}, which has {forms[0]}, with {given}: {advice.format(name)}")


def _parameter_form(value: object) -> _Form | None:
    if isinstance(value, datetime):
        return _Form.UTC_TIME
    return _Form.DATE if isinstance(value, date) else None


def _value_form(value: object) -> _Form | None:
    if isinstance(value, str):
        return next((form for form, pattern in _PATTERNS.items() if pattern.fullmatch(value)), None)
    return _Form.NUMBER if isinstance(value, int | float) else None


def _sample(tx: Tx, table: str, column: str) -> list[Any]:
    """Return one of a column's values, if it has any. Applications also use '' and 0 for "no date"."""
    sql = f"SELECT {quote(column)} FROM {quote(table)} WHERE {quote(column)} NOT IN ('', 0) LIMIT 1"  # noqa: S608
    return [value for (value,) in tx.execute(sql).fetchall()]


# --- Finding the comparisons


def _aliased_names(terms: list[_Term]) -> defaultdict[str, set[str]]:
    """Return the names that each may be an alias of, which are those just before it."""
    aliased = defaultdict[str, set[str]](set)
    for before, term in pairwise(each for each in terms if each.word != "as"):
        if before.name and term.name:
            aliased[term.name].add(before.name)
    return aliased


def _grouped(tokens: Iterator[_Term], depth: int = 0) -> list[_Term]:
    """Read tokens up to a closing parenthesis. Join those of each operator, call and parenthesis."""
    terms: list[_Term] = []
    for token in tokens:
        last = terms[-1] if terms else _Term("")
        if token.word == ")" and depth:
            break
        if token.word == "(" and depth < _DEPTH:
            is_call = last.name and last.word not in _BEFORE_GROUP
            terms.append(_Term(terms.pop().word if is_call else "", inner=_grouped(tokens, depth + 1)))
        elif token.word in _OPERATOR_PARTS:
            terms.append(_Term((terms.pop().word if last.is_operator else "") + token.word, is_operator=True))
        else:
            terms.append(token)
    return terms


def _comparisons(terms: list[_Term]) -> Iterator[_Comparison]:
    for at, term in enumerate(terms):
        if term.inner:
            yield from _comparisons(term.inner)
        elif term.is_operator and term.word != "not" and 0 < at < len(terms) - 1:
            left, right = terms[at - 1], terms[at + 1]
            if term.word.endswith("between"):
                yield from _of_operands(left, ">=", right)
                yield from _of_operands(left, "<=", terms[min(at + 3, len(terms) - 1)])
            else:
                yield from _of_operands(left, term.word, right)


def _of_operands(left: _Term, operator: str, right: _Term) -> Iterator[_Comparison]:
    """Yield the comparisons of one operand's parameters with the other's columns and calls."""
    if _is_row_value(left) and _is_row_value(right):
        pairs: Iterator[tuple[_Term, _Term]] = zip(left.inner or (), right.inner or (), strict=False)
    else:
        pairs = product(_sources(left), _sources(right))
    for one, other in pairs:
        if other.form and (one.name or one.inner):
            yield _Comparison(one, operator, other.form)
        elif one.form and (other.name or other.inner):
            yield _Comparison(other, operator.translate(_MIRRORED), one.form)


def _is_row_value(term: _Term) -> bool:
    return not term.word and any(each.word == "," for each in term.inner or ())


def _sources(term: _Term) -> Iterator[_Term]:
    """Yield the terms whose value an operand may have."""
    if term.inner is None or term.word not in _CHOOSING:
        yield term
        return
    # Only a whole argument or result column counts, and not one that is part of an expression.
    for before, each, after in zip([None, *term.inner], term.inner, [*term.inner[1:], None], strict=False):
        if each.word == "from":
            return
        if (before is None or before.word in (",", "select")) and (after is None or after.word in (",", "from")):
            yield from _sources(each)
