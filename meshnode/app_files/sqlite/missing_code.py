"""Recognize the errors with which SQLite reports that a statement needs the application's own code.

They have no result code of their own, so only their text tells them from other errors.
"""

import re
import sqlite3
from enum import StrEnum
from typing import Final, NamedTuple

_NAMED: Final = re.compile(r"(?:no such|unknown) (collation sequence|function|tokenizer): (.*?)(?:\(\))?", re.DOTALL)
# A module, a table that the application attaches, or its own version of a built-in function.
_OTHER: Final = ("no such", "wrong number of arguments")


class Kind(StrEnum):
    COLLATION = "collation sequence"
    FUNCTION = "function"
    TOKENIZER = "tokenizer"


class Missing(NamedTuple):
    kind: Kind
    name: str


def named_in(error: sqlite3.Error) -> Missing | None:
    """Return the collation, function or tokenizer that an error says is missing."""
    match = _NAMED.fullmatch(str(error))
    return Missing(Kind(match[1]), match[2]) if match else None


def is_cause_of(error: sqlite3.Error) -> bool:
    """Return whether a statement failed for lack of the application's function, collation, module or tokenizer."""
    return named_in(error) is not None or str(error).startswith(_OTHER)
