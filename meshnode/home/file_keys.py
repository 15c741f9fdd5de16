"""The keys of applications' files in encrypted homes.

They are registered for the whole process, by path, so that no code can open or create such a file without its key. A
folder's key covers every file in it, which includes the node's copies and temporary files.
"""

import os
import sqlite3
from pathlib import Path

from meshnode.store.sqlite.connection import is_encrypted

_by_path: dict[Path, bytes | None] = {}


def register(path: Path, key: bytes | None) -> None:
    """Set the key of a file or a folder. None says that it belongs to an unencrypted home."""
    if key != at(path):
        _by_path[Path(os.path.realpath(path))] = key


def at(path: Path) -> bytes | None:
    """Return the key that is registered for a path, or for the nearest folder above it."""
    if not _by_path:
        return None
    real = Path(os.path.realpath(path))
    return next((_by_path[each] for each in (real, *real.parents) if each in _by_path), None)


def of_file(path: Path) -> bytes | None:
    """Return the key with which to open a file. One that has not been encrypted yet needs none."""
    key = at(path)
    return None if key is None or is_plain(path) else key


def is_plain(path: Path) -> bool:
    """Return whether a file is an unencrypted database. A missing or empty one is not."""
    return path.is_file() and path.stat().st_size > 0 and not is_encrypted(sqlite3, path)
