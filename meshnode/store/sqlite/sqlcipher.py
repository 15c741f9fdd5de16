"""Open encrypted files with the optional `sqlcipher3` package.

SQLCipher protects each database, WAL and journal page with AES-256 and a MAC. Temporary data stays in memory.

It is a second SQLite library in the process. POSIX locks belong to the whole process, so if the standard library
opened and closed a file that SQLCipher has open, SQLCipher would lose its locks (sqlite.org/howtocorrupt.html §2.2).
"""

import importlib
import threading
import weakref
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from meshnode.errors import StoreError, UsageError
from meshnode.util import own_connections

KEY_BYTES: Final = 32

type _Inode = tuple[int, int]

_open_here: Final[Counter[_Inode]] = Counter()  # connections per file
_opening: Final = threading.RLock()


def sqlcipher() -> ModuleType:
    """Return SQLCipher's DB-API module. Raises UsageError if it is not installed."""
    try:
        return importlib.import_module("sqlcipher3.dbapi2")
    except ImportError as error:
        raise UsageError("encryption support is missing; install the extra `meshnode[encrypted]`") from error


def open_encrypted(target: str, key: bytes, factory: Any, **options: Any) -> Any:
    """Open a connection of one of SQLCipher's classes. Raises its DatabaseError if the key does not fit."""
    connection = own_connections.connect(target, sqlcipher(), factory=_tracked_class(factory), **options)
    try:
        connection.execute("PRAGMA cipher_log_level = NONE")  # SQLCipher logs to stderr by default
        connection.execute(f"PRAGMA key = {key_literal(key)}")
        connection.execute("PRAGMA cipher_store_pass = 1")  # or ATTACH would reuse this file's salt too
        connection.register()  # before it takes a lock
        connection.execute("PRAGMA temp_store = MEMORY")
        connection.execute("PRAGMA recursive_triggers = OFF")  # match sqlite3's default
        connection.execute("SELECT count(*) FROM sqlite_master").fetchone()  # the first read checks the key
    except BaseException:
        connection.close()
        raise
    return connection


def key_literal(key: bytes) -> str:
    """Format a raw key literal, which bypasses SQLCipher's key derivation."""
    if len(key) != KEY_BYTES:
        raise StoreError(f"a database key must be {KEY_BYTES} bytes, got {len(key)}")
    return f"\"x'{key.hex()}'\""


@contextmanager
def holding_off(path: Path) -> Iterator[bool]:
    """Yield whether SQLCipher has the file open in this process. If not, it cannot open it during the block."""
    with _opening:
        yield _inode(path) in _open_here


class _Tracked:
    """A connection mixin that counts it in `_open_here` while it is open."""

    unregister: weakref.finalize[Any, Any]

    def register(self) -> None:
        inode = _inode(Path(self.execute("PRAGMA database_list").fetchone()[2]))  # type: ignore[attr-defined]
        with _opening:
            _open_here[inode] += 1
        self.unregister = weakref.finalize(self, _forget, inode)

    def close(self) -> None:
        super().close()  # type: ignore[misc]
        if hasattr(self, "unregister"):  # one that failed to open may not be registered
            self.unregister()


def _forget(inode: _Inode) -> None:
    with _opening:
        _open_here[inode] -= 1
        if not _open_here[inode]:
            del _open_here[inode]


def _inode(path: Path) -> _Inode:
    status = path.stat()
    return status.st_dev, status.st_ino


@lru_cache(maxsize=4)
def _tracked_class(base: type[Any]) -> type[Any]:
    return type("Connection", (_Tracked, base), {})
