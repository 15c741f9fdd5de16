"""Read a profile from TOML, and say on which line a mistake is."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from msgspec import Struct

from meshnode.errors import UsageError
from meshnode.features.adoption.profiles.mistakes import KeyPath, ProfileError, checked
from meshnode.model.profiles import Profile
from meshnode.util.toml_text import load_toml

_ENDINGS: Final = ("", "]", "]}", "]}]")  # what may still be open at the end of a line


class Companion(Struct, frozen=True):
    """A column of ids in a second database. `where` is SQL that selects the rows which refer to the table `?1`."""

    file: str
    table: str
    column: str
    where: str


class ShippedKeys(Struct, frozen=True):
    """The keys that only shipped profiles have. They are not published, since 0.2.0 refuses an unknown key."""

    tested_tables: tuple[str, ...] = ()
    lookup_tables: tuple[str, ...] = ()  # the application adds a row when it needs one, and deletes unused ones
    ignore: tuple[str, ...] = ()  # patterns for further files that no file-sync tool may copy
    companion: Companion | None = None


def parse(text: str, source: str = "the profile") -> Profile:
    """Return the profile in a text. Raises UsageError."""
    try:
        data = load_toml(text + "\n")  # without a line break, an error in the last line has no line number
    except ValueError as error:
        raise UsageError(f"{source} is not valid TOML: {error}") from error
    with naming_lines(text, source):
        return checked({key: value for key, value in data.items() if key not in ShippedKeys.__struct_fields__})


@contextmanager
def naming_lines(text: str, source: str) -> Iterator[None]:
    """Add its place in the text to a ProfileError from the block."""
    try:
        yield
    except ProfileError as error:
        raise UsageError(f"{source}, line {_line_of(text, error.path)}: {error}") from error


def _line_of(text: str, path: KeyPath) -> int:
    """TOML parsers keep no positions, so find the shortest beginning of the text that has the value."""
    lines = [line + "\n" for line in text.split("\n")]
    return bisect_left(range(len(lines)), True, key=lambda count: _has("".join(lines[:count]), path))


def _has(beginning: str, path: KeyPath) -> bool:
    """Return whether the first lines of a document define a key. `_ENDINGS` closes what they leave open."""
    for ending in _ENDINGS:
        with suppress(ValueError, LookupError):
            value: Any = load_toml(beginning + ending)
            for part in path:
                value = value[part]
            return True
    return False
