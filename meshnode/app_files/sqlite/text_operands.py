"""Find the parts of an SQL expression whose values SQLite may turn into text."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final

from meshnode.model.sql_tokens import Token, closing_index, split_tokens, text_of, tokenize
from meshnode.store.tables.affinity import Affinity, affinity_of

_PATTERNS: Final = frozenset(("LIKE", "GLOB", "REGEXP", "MATCH"))
_COMPARISONS: Final = frozenset(("=", "<", ">", "!", "IS", "IN", "BETWEEN"))
_OPERATOR_WORDS: Final = frozenset(("NOT", *_COMPARISONS))
_KEYWORDS: Final = frozenset(("AND", "OR", "NOT", "CASE", "WHEN", "THEN", "ELSE", "FROM", "ESCAPE"))
_OPERAND_ENDS: Final = frozenset(("|", *_PATTERNS, *_COMPARISONS, *_KEYWORDS))
# The functions that are known to leave numbers as they are. Any other may read an argument as text.
_NUMERIC_FUNCTIONS: Final = frozenset(
    """abs coalesce if ifnull iif likelihood likely max min nullif round sign typeof unlikely
    date datetime julianday strftime time timediff unixepoch
    acos acosh asin asinh atan atan2 atanh ceil ceiling cos cosh degrees exp floor ln log log10 log2 mod pow power
    radians sin sinh sqrt tan tanh trunc""".split()  # noqa: SIM905
)


def find(sql: str, text_columns: Collection[str], is_expression: Callable[[str], bool]) -> Iterator[str]:
    """Yield those parts, except for strings and the folded `text_columns`. In doubt, it yields too much."""
    tokens = tokenize(sql)

    def is_text_column(at: int) -> bool:
        return 0 <= at < len(tokens) and tokens[at].name in text_columns and tokens[at].word[0] != "'"

    for at, token in enumerate(tokens):
        parts: list[Sequence[Token]] = []
        is_arrow = token.word == "-" and sql.startswith("->", token.start)
        is_compared = token.word in _COMPARISONS
        # Comparing with a TEXT column gives the other side its affinity. An operator may have two tokens.
        if token.word == "|" or token.word in _PATTERNS or is_arrow or (is_compared and is_text_column(at + 1)):
            before = at - (tokens[at - 1].word in _OPERATOR_WORDS)
            parts += _operands(sql, (tokens[start:before] for start in reversed(range(before))), 0, is_expression)
        if token.word == "|" or token.word in _PATTERNS or (is_compared and is_text_column(at - 1)):
            after = at + 1 + any(each.word in _OPERATOR_WORDS for each in tokens[at + 1 : at + 2])
            parts += _operands(sql, (tokens[after : end + 1] for end in range(after, len(tokens))), -1, is_expression)
        if token.word == "(" and at:
            parts += _text_arguments(tokens[at - 1], tokens[at + 1 : closing_index(tokens, at)])
        for part in parts:
            if len(part) > 1 or not (part[0].word[0] == "'" or part[0].word.isdigit() or part[0].name in text_columns):
                yield text_of(sql, part)


def _operands(
    sql: str, runs: Iterable[Sequence[Token]], edge: int, is_expression: Callable[[str], bool]
) -> Iterator[Sequence[Token]]:
    """Yield the expressions among ever longer runs beside an operator. `edge` is the index of a run's newest token."""
    depth, has_found = None, False
    for run in runs:
        token = run[edge]
        depth = token.depth if depth is None else depth
        if token.depth < depth or (token.depth == depth and token.word == ","):
            return
        is_other_bar = token.word == "|" and len(run) == 1  # `||` is two tokens
        if is_other_bar or (has_found and token.depth == depth and token.word in _OPERAND_ENDS):
            return
        if token.depth == depth and is_expression(text_of(sql, run)):
            has_found = True
            yield run


def _text_arguments(name: Token, inner: Sequence[Token]) -> list[Sequence[Token]]:
    """Return what a call or a CAST may read as text, given the token before its parentheses and those inside."""
    depth = name.depth + 1
    if name.word == "CAST":
        at = max(at for at, token in enumerate(inner) if token.word == "AS" and token.depth == depth)
        type_name = " ".join(token.name for token in inner[at + 1 :])
        return [inner[:at]] if affinity_of(type_name, strict=False) in (Affinity.TEXT, Affinity.BLOB) else []
    is_function = name.name[:1].isalpha() and (name.word in _PATTERNS or name.word not in _OPERAND_ENDS)
    return list(split_tokens(inner, ",", depth)) if is_function and name.name not in _NUMERIC_FUNCTIONS else []
