"""Helpers for paths, such as those that are passed to the public API."""

import os
from collections.abc import Iterable
from pathlib import Path

from meshnode.errors import UsageError


def database_path(database: str | os.PathLike[str] | None) -> Path | None:
    """Return the absolute path of a database, so that a later change of directory does not affect it."""
    return None if database is None else path_of(database, "database").absolute()


def path_of(given: str | os.PathLike[str], what: str) -> Path:
    """Convert the argument named `what` to a Path with `~` expanded, or raise UsageError."""
    try:
        return Path(os.path.expanduser(given))
    except TypeError as error:
        raise UsageError(f"`{what}` must be a path, not {given!r}") from error


def paths_of(given: Iterable[str | os.PathLike[str]], what: str) -> list[Path]:
    """Convert the argument named `what` to absolute paths, or raise UsageError."""
    if isinstance(given, str) or not isinstance(given, Iterable):
        raise UsageError(f"`{what}` must be a list of paths, not {given!r}")
    return [Path(os.path.abspath(path_of(each, what))) for each in given]


def absolute_as_written(given: str | os.PathLike[str], what: str) -> str:
    """Make the argument named `what` absolute. One that already is keeps its separators, which Windows lets differ."""
    path = path_of(given, what)
    return os.fspath(given) if Path(given).is_absolute() else os.path.abspath(path)


def inode(path: Path) -> int:
    """Return the number that tells the file from one that replaces it, or 0 if it is unknown."""
    try:
        return path.stat().st_ino % 2**63
    except OSError:
        return 0


def file_size(path: Path) -> int:
    """Return a file's size, or 0 if it is missing or inaccessible."""
    try:
        return path.stat().st_size
    except OSError:
        return 0
