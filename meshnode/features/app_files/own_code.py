"""Keep the functions, collations and extensions that an application's `setup` defines, for use outside its file.

Constraints are evaluated in an empty copy of a table. `setup` itself cannot run there, since it may read the file.
"""

from __future__ import annotations

import sqlite3
import unicodedata
from collections.abc import Callable
from contextlib import suppress
from operator import methodcaller
from typing import Any, Final, TypeAlias

Compare: TypeAlias = Callable[[str, str], int]


class OwnCode:
    """What `setup` has defined on one connection."""

    def __init__(self) -> None:
        self.calls: list[Callable[[sqlite3.Connection], object]] = []
        self.collations: dict[str, Compare] = {}  # by their names in upper case

    def define(self, db: sqlite3.Connection) -> None:
        for call in self.calls:
            call(db)


class RecordingConnection(sqlite3.Connection):
    """A connection that adds its definitions to `recording`, while that is set."""

    recording: OwnCode | None = None
    code: OwnCode | None = None  # the finished recording

    def create_function(self, *args: Any, **options: Any) -> None:
        self._call("create_function", *args, **options)

    def create_collation(self, name: str, compare: Any, /) -> None:
        self._call("create_collation", name, compare)
        if self.recording:
            self.recording.collations[name.upper()] = compare

    if hasattr(sqlite3.Connection, "load_extension"):  # applications test for it

        def load_extension(self, *args: Any, **options: Any) -> None:
            if self.recording:
                self.recording.calls.append(methodcaller("enable_load_extension", True))
            self._call("load_extension", *args, **options)

    def _call(self, method: str, *args: Any, **options: Any) -> None:
        getattr(super(), method)(*args, **options)
        if self.recording:
            self.recording.calls.append(methodcaller(method, *args, **options))


def of_connection(db: sqlite3.Connection) -> OwnCode | None:
    """Return a connection's definitions, or None if its file has no `setup`."""
    return db.code if isinstance(db, RecordingConnection) else None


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
