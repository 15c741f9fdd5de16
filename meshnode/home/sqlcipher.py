"""Lazy import of the optional `sqlcipher3` package."""

import importlib
from types import ModuleType

from meshnode.errors import UsageError


def sqlcipher() -> ModuleType:
    """Return SQLCipher's DB-API module. Raises UsageError if it is not installed."""
    try:
        return importlib.import_module("sqlcipher3.dbapi2")
    except ImportError as error:
        raise UsageError("encryption support is missing; install the extra `meshnode[encrypted]`") from error
