"""How collations compare texts: SQLite's own, an application's, and the built-in stand-ins for those."""

import unicodedata
from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import StrEnum
from typing import Any, Final

BUILT_IN: Final = ("BINARY", "NOCASE", "RTRIM")

type Compare = Callable[[str, str], int]


_ASCII_LOWER: Final = {code: code + 32 for code in range(ord("A"), ord("Z") + 1)}


class Collation(StrEnum):
    """An order of texts, by the code points of their sort keys."""

    BINARY = "binary"
    CASEFOLD = "casefold"

    def sort_key(self, text: str) -> str:
        return text.casefold() if self is Collation.CASEFOLD else text

    def compare(self, one: str, other: str) -> int:
        one, other = self.sort_key(one), self.sort_key(other)
        return (one > other) - (one < other)


def fold_case(text: str) -> str:
    """Return a text as SQLite compares names and NOCASE values: only ASCII letters lose their case."""
    return text.translate(_ASCII_LOWER)


def comparable_text(text: str, collation: str) -> str:
    """Return one form for all texts that a collation takes for equal. It is one of `BUILT_IN`, or a `Collation`."""
    if collation == "NOCASE":
        return fold_case(text)
    if collation == "RTRIM":
        return text.rstrip(" ")
    return Collation.CASEFOLD.sort_key(text) if collation == Collation.CASEFOLD else text


def define_collations(connection: Any, stand_ins: Mapping[str, Collation]) -> None:
    """Give a SQLite connection these stand-ins. Do so early: SQLite stops using an index that has lacked one."""
    for name, stand_in in stand_ins.items():
        if name.upper() not in BUILT_IN:
            connection.create_collation(name, stand_in.compare)


def _without_accents(text: str) -> str:
    return "".join(each for each in unicodedata.normalize("NFKD", text) if not unicodedata.combining(each))


_SIMPLIFICATIONS: Final[tuple[Callable[[str], str], ...]] = (
    lambda text: unicodedata.normalize("NFC", text),
    _without_accents,
    str.lower,
    str.casefold,
    str.rstrip,
    str.lstrip,
)


def simplest_equal(text: str, compare: Compare) -> str:
    """Return a text without the case, accents and outer spaces that a collation ignores.

    Texts with one result are equal in the collation. If it ignores more than that, the file itself refuses a duplicate.
    """
    for simplify in _SIMPLIFICATIONS:
        with suppress(Exception):  # the application's function may raise anything
            if (simpler := simplify(text)) != text and compare(simpler, text) == 0:
                text = simpler
    return text
