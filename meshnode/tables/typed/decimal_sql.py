"""Make SQL compare Decimals, which are stored as text, as exact numbers.

A typed view gives a Decimal column a collation. SQLite drops that from the result of a function, a CASE or a subquery,
and a parameter has none, so those expressions are *marked*. The mark's CAST turns a number on the other side of a
comparison into text, and its collation then compares the two.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from meshnode.model.sql_tokens import FLAGS, GAP, NAME, STRING, WORD

COLLATION: Final = "meshnode_decimal"

_BEFORE, _AFTER = " CAST(/*decimal*/", f" AS TEXT) COLLATE {COLLATION} "
_COLLATE: Final = f" COLLATE {COLLATION} "
# SQLite trims the spaces at the ends of a column's name.
_MARKS: Final = re.compile(rf" ?CAST\(/\*decimal\*/|(?: AS TEXT\))? COLLATE {COLLATION} ?")
# The groups are the preceding space and comments, the term, and the last part of a name such as `items.price`.
_TERM: Final = re.compile(rf"({GAP}*+)({STRING}|\?\d{{0,9}}|[:@$]{WORD}|(?:{NAME}\.)*({NAME})|.|$)", FLAGS)
_IN_MAIN: Final = re.compile(rf"""["`[]?main["`\]]?\.({NAME})""", FLAGS | re.IGNORECASE)
# The functions that return one of their arguments.
_COMPARING: Final = frozenset({"min", "max", "nullif"})
_CHOOSING: Final = _COMPARING | {"coalesce", "ifnull", "iif", "lag", "lead", "first_value", "last_value", "nth_value"}
_CLAUSES: Final = frozenset({"select", "from", "where", "by", "having"})
_BEFORE_TABLE: Final = frozenset({"from", "join", "in", "exists", "as", "materialized"})
_DEPTH: Final = 100  # of parentheses; expressions further in are not marked


class _Term(NamedTuple):
    """A token, or a whole call, CASE or parenthesis."""

    gap: str  # the space and comments before it
    text: str
    name: str = ""  # of the column whose value it may have, in lowercase
    is_compound: bool = False

    @property
    def word(self) -> str:
        return self.text.lower()


def mark_parameters(sql: str, params: Sequence[Any] | Mapping[str, Any], kind: type = Decimal) -> str:
    """Mark the placeholders whose values are Decimals, or of another `kind`."""
    if not any(isinstance(value, kind) for value in (params.values() if isinstance(params, Mapping) else params)):
        return sql
    terms = []
    for term, value in bound_tokens(sql, params):
        terms.append(term._replace(text=_BEFORE + term.text + _AFTER) if isinstance(value, kind) else term)
    return _joined(terms)


def bound_tokens(sql: str, params: Sequence[Any] | Mapping[str, Any]) -> Iterator[tuple[_Term, Any]]:
    """Yield each token with its parameter's value, or with None unless it is a placeholder."""
    values: Mapping[Any, Any] = params if isinstance(params, Mapping) else dict(enumerate(params, 1))
    numbers, highest = dict[str, int](), 0
    for term in _tokens(sql):
        number = 0  # as SQLite numbers placeholders
        if term.text.startswith("?"):
            number = int(term.text[1:] or highest + 1)
        elif term.text.startswith((":", "@", "$")):
            number = numbers.setdefault(term.text, highest + 1)
        highest = max(highest, number)
        yield term, values.get(number, values.get(term.text[1:])) if number else None


def texts_before(sql: str, params: Sequence[Any] | Mapping[str, Any], kind: type) -> list[str]:
    """Return the SQL that leads up to each placeholder whose value is of this kind."""
    return mark_parameters(sql, params, kind).split(_BEFORE)[:-1]


def mark_expressions(sql: str, decimals: Collection[str], other_columns: Collection[str] = ()) -> str:
    """Mark the expressions that pass on the value of one of the columns `decimals`."""
    if not decimals:
        return sql
    marker = _Marker({name.lower() for name in decimals}, {name.lower() for name in other_columns})
    marker.terms(_tokens(sql))  # finds the aliases, which an outer SELECT uses before an inner one defines them
    return _joined(marker.terms(_tokens(sql)))


def without_schema(sql: str, tables: Collection[str]) -> str:
    """Remove `main.` from the names of these tables and their columns, because it would bypass their typed views."""
    folded, terms = {name.lower() for name in tables}, []
    for term in _tokens(sql):
        found = _IN_MAIN.match(term.text)
        is_bypass = found and _bare(found[1]) in folded
        terms.append(term._replace(text=term.text.partition(".")[2]) if is_bypass else term)
    return _joined(terms)


def without_marks(text: str) -> str:
    """Restore marked SQL, or the name that SQLite has given to a marked result column."""
    return _MARKS.sub("", text)


class _Marker:
    def __init__(self, decimals: set[str], others: set[str]) -> None:
        self._decimals = decimals  # the names of columns and aliases
        self._others = others

    def terms(self, tokens: Iterator[_Term], end: str | None = None, depth: int = 0, clause: str = "") -> list[_Term]:
        """Read terms up to and including the token `end`, and mark them. They begin within `clause`."""
        terms: list[_Term] = []
        for token in tokens:
            before = terms[-1].word if terms else ""
            clause = token.word if token.word in _CLAUSES else clause
            if token.word not in ("(", "case") or depth == _DEPTH:
                terms.append(token)
                if token.word == end:
                    break
                continue
            is_table = before in _BEFORE_TABLE or (clause == "from" and before in ("", ","))
            closing = ")" if token.word == "(" else "end"
            inner = [token, *self.terms(tokens, closing, depth + 1, "from" if is_table else "")]
            if token.word == "case":
                name = self._decimal_between(inner, ("then", "else"), ("when", "else", "end"))
            elif before in _CHOOSING:
                name = self._decimal_between(inner, (",",) if before == "iif" else ("(", ",", "distinct"), (",", ")"))
                if before in _COMPARING and name and name not in self._others:
                    inner = _with_marked_arguments(inner)
                inner.insert(0, terms.pop())
            else:
                name = "" if is_table else self._selected(inner)
            terms.append(_Term(inner[0].gap, inner[0].text + _joined(inner[1:]), name, is_compound=True))
        terms = _with_windows(terms)
        self._note_aliases(terms)
        return [self._marked(term) if term.is_compound and term.name else term for term in terms]

    def _decimal_between(self, terms: list[_Term], starts: Collection[str], ends: Collection[str]) -> str:
        """Return the name of a Decimal that stands alone between such tokens, or an empty string."""
        for before, term, after in zip(terms, terms[1:], terms[2:], strict=False):
            if before.word in starts and after.word in ends and term.name in self._decimals:
                return term.name
        return ""

    def _selected(self, terms: list[_Term]) -> str:
        """Return the name of the Decimal that is a subquery's only result column, or an empty string."""
        words = [term.word for term in terms]
        columns = terms[: words.index("from") + 1] if "from" in words else []
        return "" if "," in words[: len(columns)] else self._decimal_between(columns, ("select",), ("from", "as"))

    def _note_aliases(self, terms: list[_Term]) -> None:
        """Note which names the result columns among these terms give to Decimals, and which to other values."""
        terms = [term for term in terms if term.word != "as"]
        for before, value, alias, after in zip(terms, terms[1:], terms[2:], terms[3:], strict=False):
            is_value = value.is_compound or (value.name and value.word not in (*_CLAUSES, "distinct"))
            if is_value and alias.name and not alias.is_compound and after.word in (",", "from"):
                is_decimal = value.name in self._decimals and before.word in ("select", "distinct", ",")
                if is_decimal:
                    self._decimals.add(alias.name)
                if not is_decimal or value.name in self._others:
                    self._others.add(alias.name)

    def _marked(self, term: _Term) -> _Term:
        """If the name may also mean a number, a CAST would change the result, so add only the collation."""
        return term._replace(text=term.text + _COLLATE if term.name in self._others else _BEFORE + term.text + _AFTER)


def _with_marked_arguments(terms: list[_Term]) -> list[_Term]:
    """Mark each of several arguments, because a function does not convert a number to compare it with text."""
    marked = {"(": f"({_BEFORE}", ",": f"{_AFTER},{_BEFORE}", ")": f"{_AFTER})"}
    has_several = any(term.text == "," for term in terms)
    return [term._replace(text=marked.get(term.text, term.text)) for term in terms] if has_several else terms


def _with_windows(terms: list[_Term]) -> list[_Term]:
    """Join each call with its FILTER and OVER clauses."""
    joined: list[_Term] = []
    for term in terms:
        is_argument = term.word not in (",", "from")  # otherwise the keyword was an alias
        if len(joined) > 1 and joined[-2].is_compound and joined[-1].word in ("filter", "over") and is_argument:
            clause = _joined([joined.pop(), term])
            joined[-1] = joined[-1]._replace(text=joined[-1].text + clause)
        else:
            joined.append(term)
    return joined


def _tokens(sql: str) -> Iterator[_Term]:
    return (_Term(gap, text, _bare(name)) for gap, text, name in _TERM.findall(sql))


def _bare(name: str) -> str:
    return name.strip('"`[]').lower()


def _joined(terms: Sequence[_Term]) -> str:
    return "".join(term.gap + term.text for term in terms)
