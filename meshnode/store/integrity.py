"""Checks the structure of a database that may also hold an application's tables."""

from __future__ import annotations

from types import ModuleType

from meshnode.store.database import Tx


def first_defect(tx: Tx, sqlite: ModuleType) -> str | None:
    """Return the first defect that SQLite's integrity check finds, or None.

    Tables that need a collation, function or module of the application cannot be checked and are skipped.
    """
    tx.execute("PRAGMA ignore_check_constraints = ON")
    result = _check(tx, sqlite, "1")
    if result is not None:
        return None if result == "ok" else result
    tables = tx.execute("SELECT quote(name) FROM sqlite_master WHERE type = 'table'").fetchall()
    results = (_check(tx, sqlite, name) for (name,) in tables)
    return next((each for each in results if each not in (None, "ok")), None)


def _check(tx: Tx, sqlite: ModuleType, argument: str) -> str | None:
    try:
        return " ".join(str(tx.execute(f"PRAGMA integrity_check({argument})").fetchall()[0][0]).split())
    except sqlite.OperationalError as error:
        if str(error).startswith(("no such ", "unknown function")):
            return None
        raise
