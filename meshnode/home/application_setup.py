"""The `setup` of `node.database`: an application's function that prepares each connection to its file.

It is registered for the whole process, by the file's path, so that no code can open the file without it.
"""

import os
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from meshnode.errors import StoreError
from meshnode.model.problems import Problem

type Setup = Callable[[sqlite3.Connection], object]

# The node's statements depend on these settings. Others, such as `recursive_triggers`, stay as the function sets them.
_PRAGMAS: Final = (
    "busy_timeout",
    "checkpoint_fullfsync",
    "count_changes",
    "foreign_keys",
    "fullfsync",
    "ignore_check_constraints",
    "query_only",
    "reverse_unordered_selects",
    "synchronous",
    "wal_autocheckpoint",
)
_ATTRIBUTES: Final = ("row_factory", "text_factory", "isolation_level", "autocommit")  # sqlcipher3 lacks the last
_SHARED_MODES: Final = {"journal_mode": "wal", "locking_mode": "normal"}

_by_path: dict[str, Setup] = {}


def register(path: Path, setup: Setup | None) -> None:
    """Set a file's function, or remove it."""
    if setup is None:
        _by_path.pop(os.path.realpath(path), None)
    else:
        _by_path[os.path.realpath(path)] = setup


def of_file(path: Path) -> Setup | None:
    return _by_path.get(os.path.realpath(path)) if _by_path else None


def apply(db: sqlite3.Connection, setup: Setup) -> None:
    """Run the function on one of the node's connections, and undo what would change how the node's statements work.

    Raises StoreError from the function's error, unless the file was only locked.
    """
    pragmas = {name: value for name in _PRAGMAS for (value,) in db.execute(f"PRAGMA {name}").fetchall()}
    attributes = {name: getattr(db, name) for name in _ATTRIBUTES if hasattr(db, name)}
    db.set_authorizer(keep_file_shared)
    try:
        db.text_factory = str
        setup(db)
    except Exception as error:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY:
            raise
        raise StoreError(Problem("setup-failed", "the application's `setup` failed", detail=repr(error))) from error
    db.set_authorizer(None)
    db.set_progress_handler(None, 0)
    if db.in_transaction:
        db.execute("COMMIT")
    for name, value in attributes.items():
        setattr(db, name, value)
    for name, value in pragmas.items():
        db.execute(f"PRAGMA {name} = {value}").fetchall()


def keep_file_shared(action: int, name: Any, value: Any, database: str | None, _trigger: object) -> int:
    """Authorize the function's statements, but skip the pragmas with which it would lock out the other connections."""
    if action != sqlite3.SQLITE_PRAGMA or value is None or database not in (None, "main"):
        return sqlite3.SQLITE_OK
    required = _SHARED_MODES.get(name.lower())
    return sqlite3.SQLITE_OK if required in (None, value.lower()) else sqlite3.SQLITE_IGNORE
