"""Read a profile from TOML, and say on which line a mistake is."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from meshnode.errors import UsageError
from meshnode.features.adoption.profiles.mistakes import KeyPath, ProfileError, checked
from meshnode.model.profiles import Profile
from meshnode.util.toml_text import load_toml

TESTED: Final = "tested_tables"
"""A shipped profile's record of its tests. It is no part of `Profile`, since 0.2.0 refuses one with an unknown key."""
_ENDINGS: Final = ("", "]", "]}", "]}]")  # what may still be open at the end of a line


def parse(text: str, source: str = "the profile") -> Profile:
    """Return the profile in a text. Raises UsageError."""
    try:
        data = load_toml(text + "\n")  # without a line break, an error in the last line has no line number
    except ValueError as error:
        raise UsageError(f"{source} is not valid TOML: {error}") from error
    data.pop(TESTED, None)
    with naming_lines(text, source):
        return checked(data)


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
