"""Map SQLite errors to errors that name the cause and the fix: a full disk, missing permissions or damage.

Errors are classified by result code (sqlite.org/rescode.html), or by message if the DB-API module has no codes.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from meshnode.errors import DamagedError, NoRoomError, NotAllowedError, StoreError

FULL_BYTES: Final = 128 * 1024  # with less free space than this (two WAL index chunks), an I/O error means a full disk

_KINDS: Final[tuple[tuple[type[StoreError], str, tuple[int, ...], tuple[str, ...]], ...]] = (
    (
        NoRoomError,
        "the disk is full: free some space and try again; earlier writes are safe (`meshnode doctor disk` shows "
        "the free space)",
        (13,),
        ("is full",),
    ),
    (
        NotAllowedError,
        "this user has no permission to write the file or its folder: run `meshnode doctor home disk` for details",
        (3, 8, 14),
        ("readonly", "unable to open", "access permission denied"),
    ),
    (
        DamagedError,
        "it is damaged: `meshnode check --repair` rebuilds it (`meshnode doctor` gives details)",
        (11, 26),
        ("malformed", "not a database"),
    ),
)
_FULL: Final = 13
_PERHAPS_FULL: Final = ((10, "disk I/O error"), (14, "unable to open"))  # a full disk can also cause these
_DATABASE_MOVED: Final = 8 | 4 << 8  # SQLITE_READONLY_DBMOVED, which is not a permission problem


def map_sqlite_error(path: Path, what: str, error: Exception) -> StoreError:
    """Convert an SQLite error into a StoreError that suggests a fix. `what` describes the failed operation."""
    text = str(error)
    extended = getattr(error, "sqlite_errorcode", 0)
    if extended == _DATABASE_MOVED:
        return StoreError(f"{what}: {text}; the file was moved or replaced while it was open")
    code = extended & 0xFF
    # SQLite reports a full disk under other codes too, so the free space decides.
    if any(code == each or (not code and words in text) for each, words in _PERHAPS_FULL) and _is_full(path):
        code = _FULL
    for kind, advice, codes, words in _KINDS:
        if code in codes or (not code and any(word in text for word in words)):
            return kind(f"{what}: {text}; {advice}")
    return StoreError(f"{what}: {text}")


def _is_full(path: Path) -> bool:
    from shutil import disk_usage  # imported lazily to keep startup fast

    try:
        return disk_usage(path.parent).free < FULL_BYTES
    except OSError:
        return False
