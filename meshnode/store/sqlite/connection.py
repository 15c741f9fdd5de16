"""Open, configure and copy database files, and explain the errors.

Errors are classified by result code (sqlite.org/rescode.html), or by message if the DB-API module has no codes.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from meshnode.errors import REPAIR_ADVICE, DamagedError, NoRoomError, NotAllowedError, StoreError
from meshnode.limits import MIB
from meshnode.store.sqlite.sqlcipher import holding_off, key_literal, open_encrypted, sqlcipher
from meshnode.util import own_connections
from meshnode.util.sqlite_uri import sqlite_uri

NO_DATABASE: Final = "SQLITE_NOTADB"
UPGRADE_SQLITE: Final = "use a newer Python build, such as one from python.org, uv or conda-forge"
WAL_RESET_ADVICE: Final = "use a Python with SQLite 3.51.3 or later, in the application too"
MEMORY_COPY_BYTES: Final = 256 * MIB
_SIZE_PRAGMAS: Final = ("page_count", "freelist_count", "page_size")
_OLDEST_SQLITE: Final = (3, 37)  # for STRICT tables and `PRAGMA table_list`
_DEFERRED_CHECKPOINT_PAGES: Final = 16_000
_DBCONFIG_DEFENSIVE: Final = 1010
_COPY_PAGES: Final = 1024  # pages copied between progress reports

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

CHECKPOINT_PAGES: Final = 240  # for each MiB of the size limit; the rest is for the commit that crosses the threshold
WAL_KEPT_BYTES: Final = 16 * MIB  # the highest size limit


def is_encrypted(sqlite: ModuleType, path: Path) -> bool:
    """Return whether the file exists and the plain `sqlite` module does not recognize it as a database.

    SQLite does the check, reading only page one and ignoring the WAL and locks. Opening and closing the file directly
    would drop all of this process's locks on it (sqlite.org/howtocorrupt.html §2.2). So would opening it with a second
    SQLite library, which is why files already open in SQLCipher are not read. Raises StoreError if the file is
    unreadable.
    """
    if not path.exists():
        return False
    if not path.is_file():
        raise StoreError(f"cannot read the database {path}: it is not a regular file")
    try:
        with holding_off(path) as is_open_in_sqlcipher:
            if is_open_in_sqlcipher:
                return True
            with closing(own_connections.connect(sqlite_uri(path, "ro", immutable=True), sqlite, uri=True)) as plain:
                plain.execute("PRAGMA schema_version").fetchone()
    except sqlite.DatabaseError as error:
        name = getattr(error, "sqlite_errorname", "")
        if name.startswith("SQLITE_CANTOPEN"):
            raise map_sqlite_error(path, f"cannot read the database {path}", error) from error
        return bool(name == NO_DATABASE)
    return False


def connect(sqlite: ModuleType, target: str, key: bytes | None, *, adapts: bool = False, **options: Any) -> Any:
    """Open a connection with a DB-API module. `key` is None for an unencrypted file. Only one that `adapts` applies the
    module's adapters, for an application's own SQL. A key needs SQLCipher's module or `encrypted_sqlite3`.

    Raises the module's DatabaseError if the file cannot be read, and StoreError if the module is too old.
    """
    if problem := version_problem(sqlite.sqlite_version_info):
        raise StoreError(f"{problem}: {UPGRADE_SQLITE}")
    factory: Any = sqlite.Connection if adapts else own_connections.connection_class(sqlite)
    if key is None:
        return flush_fully(own_connections.connect(target, sqlite, factory=factory, **options))
    if sqlite.Connection is sqlcipher().Connection:
        return flush_fully(open_encrypted(target, key, factory, **options))
    return flush_fully(own_connections.connect(target, sqlite, factory=sqlite.with_key(factory, key), **options))


@contextmanager
def vacuum_on_disk(connection: Any) -> Iterator[None]:
    """Let VACUUM build its copy of an encrypted database in a temporary file, which SQLCipher encrypts too.

    The setting drops temporary tables. While other work has some, a small database is copied in memory instead, and a
    large one raises the connection's OperationalError.
    """
    if connection.execute("SELECT 1 FROM temp.sqlite_master").fetchall():
        pages, free, size = (int(connection.execute(f"PRAGMA {name}").fetchone()[0]) for name in _SIZE_PRAGMAS)
        if (pages - free) * size > MEMORY_COPY_BYTES:
            raise connection.OperationalError("a large encrypted database cannot be rewritten during a catch-up")
        yield
        return
    connection.execute("PRAGMA temp_store = FILE")
    try:
        yield
    finally:
        connection.execute("PRAGMA temp_store = MEMORY")


def version_problem(version: tuple[int, ...]) -> str:
    """Return why a version of SQLite cannot be used, or an empty string."""
    found, needed = (".".join(map(str, each)) for each in (version, _OLDEST_SQLITE))
    return f"this Python has SQLite {found}, and meshnode needs {needed} or later" if version < _OLDEST_SQLITE else ""


def has_wal_reset_fix(version: tuple[int, ...]) -> bool:
    """Return whether a SQLite has the fix for the WAL-reset bug (sqlite.org/wal.html), or a backport of it."""
    return version >= (3, 51, 3) or (3, 44, 6) <= version < (3, 45) or (3, 50, 7) <= version < (3, 51)


def allow_schema_edits(connection: Any) -> None:
    """Take a connection out of defensive mode, in which `writable_schema` fails and `schema_version` cannot be set.

    The system library of macOS starts in that mode. SQLCipher's never does.
    """
    if hasattr(connection, "setconfig"):
        with suppress(connection.NotSupportedError):
            connection.setconfig(_DBCONFIG_DEFENSIVE, False)


def flush_fully(connection: Any) -> Any:
    """Make a connection's syncs flush the drive's cache, which `fsync` does not on macOS. Return the connection."""
    connection.execute("PRAGMA fullfsync = ON")
    connection.execute("PRAGMA checkpoint_fullfsync = ON")
    return connection


def defer_checkpoints(connection: Any) -> None:
    """Leave checkpoints to the program that owns the database, unless it has let the WAL grow large.

    SQLite's WAL-reset bug needs a checkpoint that starts after another has copied the whole WAL. That cannot happen
    while a single connection checkpoints, right after its own commits.
    """
    connection.execute(f"PRAGMA wal_autocheckpoint = {_DEFERRED_CHECKPOINT_PAGES}")


def rekey(connection: Any, key: bytes) -> None:
    """Re-encrypt every page with a new key, atomically."""
    connection.execute(f"PRAGMA rekey = {key_literal(key)}")


def copy_pages(
    sqlite: ModuleType,
    source: Any,
    path: Path,
    key: bytes | None,
    progress: Callable[[int, int], object] = lambda _done, _total: None,
) -> None:
    """Copy one snapshot of the connection `source` into an empty file. Raises StoreError.

    Pages are copied as they are: VACUUM INTO would need the application's collations and functions.
    """
    try:
        source.execute("BEGIN")
        source.execute("PRAGMA schema_version").fetchall()  # pin the snapshot, or every commit restarts the copy
        size = int(source.execute("PRAGMA page_size").fetchone()[0])

        def report(_status: int, left: int, total: int) -> None:
            progress((total - left) * size, total * size)

        with closing(connect(sqlite, str(path), key, isolation_level=None)) as copy:
            source.backup(copy, pages=_COPY_PAGES, progress=report)
    except (sqlite.Error, OSError) as error:
        raise map_sqlite_error(path, f"cannot copy the database into {path}", error) from error
    finally:
        source.rollback()


def unreadable_error(path: Path, error: Exception, key: bytes | None) -> StoreError:
    """Build the error for a database that fails to open. SQLCipher cannot tell a wrong key from damage."""
    mapped = map_sqlite_error(path, f"cannot open the database {path}", error)
    if key is None or isinstance(mapped, NoRoomError | NotAllowedError):
        return mapped
    return DamagedError(
        f"cannot open the database {path}: {error}; it is damaged, or was not encrypted with this home's "
        f"key: {REPAIR_ADVICE}, or `meshnode restore FILE`"
    )


def map_sqlite_error(path: Path, what: str, error: Exception) -> StoreError:
    """Convert an SQLite error into a StoreError that suggests a fix. `what` describes the failed operation."""
    text = str(error)
    extended = getattr(error, "sqlite_errorcode", 0)
    if extended == _DATABASE_MOVED:
        return StoreError(f"{what}: {text}; the file was moved or replaced while it was open")
    code = extended & 0xFF
    # SQLite reports a full disk under other codes too, so the free space decides.
    if any(code == each or (not code and words in text) for each, words in _PERHAPS_FULL) and is_disk_full(path):
        code = _FULL
    for kind, advice, codes, words in _KINDS:
        if code in codes or (not code and any(word in text for word in words)):
            return kind(f"{what}: {text}; {advice}")
    return StoreError(f"{what}: {text}")


def is_disk_full(path: Path) -> bool:
    from shutil import disk_usage  # imported lazily to keep startup fast

    try:
        return disk_usage(path.parent).free < FULL_BYTES
    except OSError:
        return False


def wal_limit_mib(database_bytes: int) -> int:
    """Return the WAL size limit that suits the database: a quarter of its size.

    Each checkpoint costs two more fsyncs and rewrites the pages that every batch touches, so a large database gets a
    long WAL. In a small one, that WAL would take more space than the data.
    """
    return min(database_bytes // 4, WAL_KEPT_BYTES) // MIB or 1


def set_wal_limit(connection: Any, mib: int) -> None:
    """Checkpoint just below this size, so that the file is reused, and truncate a WAL that has grown past it."""
    connection.execute(f"PRAGMA wal_autocheckpoint = {mib * CHECKPOINT_PAGES}").fetchall()
    connection.execute(f"PRAGMA journal_size_limit = {mib * MIB}").fetchall()
