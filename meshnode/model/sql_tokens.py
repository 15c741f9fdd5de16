"""Split SQL into tokens as SQLite does. All code that reads SQL text uses these tokens, or the patterns for them."""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from meshnode.model.collations import fold_case

FLAGS: Final = re.ASCII | re.DOTALL  # for the patterns; to SQLite, all other characters are letters, even spaces
GAP: Final = r"(?:[\s\ufeff]+|--[^\n]*|/\*.*?(?:\*/|\Z))"  # white space, or one comment
STRING: Final = r"'(?:[^']|'')*'"
# Letters, digits, `_`, `$` and all that is not ASCII. The class is negated, because a wide range is slow to compile.
WORD: Final = r"[^\x00-#%-/:-@\[-^`{-\x7f]+"
NAME: Final = rf"""(?:"(?:[^"]|"")*"|`(?:[^`]|``)*`|\[[^]]*\]|{WORD})"""

_TOKEN: Final = re.compile(rf"(?P<gap>{GAP})|{STRING}|{NAME}|.", FLAGS)


class Token(NamedTuple):
    word: str  # upper case and still quoted, so that only a keyword equals a keyword
    name: str  # unquoted and folded
    start: int
    end: int
    depth: int  # a parenthesis has the depth of its surroundings


def scan(sql: str) -> Iterator[re.Match[str]]:
    """Yield each token's text and place. Unlike `tokenize`, this reads a long script only as far as it is needed."""
    return (match for match in _TOKEN.finditer(sql) if match["gap"] is None)


def tokenize(sql: str) -> list[Token]:
    tokens, depth = [], 0
    for match in scan(sql):
        text = match[0]
        word = text.upper() if text.isascii() else text
        depth -= text == ")"
        tokens.append(Token(word, fold_case(unquoted(text)), match.start(), match.end(), depth))
        depth += text == "("
    return tokens


def has_keyword(sql: str, keyword: str) -> bool:
    """Return whether a word occurs outside strings, comments and quoted names."""
    return keyword in sql.upper() and any(each[0].isascii() and each[0].upper() == keyword for each in scan(sql))


def unquoted(text: str) -> str:
    """Remove any of SQLite's four kinds of quotes. Only square brackets have no escape by doubling."""
    if text[0] in "'\"`":
        return text[1:-1].replace(text[0] * 2, text[0])
    return text[1:-1] if text[0] == "[" else text


def closing_index(tokens: Sequence[Token], opening: int) -> int:
    return next(at for at in range(opening + 1, len(tokens)) if tokens[at].depth == tokens[opening].depth)


def split_tokens(tokens: Sequence[Token], separator: str, depth: int) -> Iterator[list[Token]]:
    part: list[Token] = []
    for token in tokens:
        if token.word == separator and token.depth == depth:
            yield part
            part = []
        else:
            part.append(token)
    if part:
        yield part


def text_of(sql: str, tokens: Sequence[Token]) -> str:
    return sql[tokens[0].start : tokens[-1].end]
