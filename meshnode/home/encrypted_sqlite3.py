"""The `sqlite3` module, with a connection and a cursor for files that SQLCipher encrypts.

`sqlcipher3` is a fork of an old `sqlite3`, with its own exceptions, rows, adapters and transaction rules. These classes
derive from the standard ones and forward to it, so code for plain files, in the node or in an ORM, works unchanged.
`with_key` puts them between any subclass and its base.

The standard connection itself is never opened, so a method that is not forwarded raises instead of doing nothing.
"""

import os
import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import islice
from sqlite3 import LEGACY_TRANSACTION_CONTROL
from typing import Any, ClassVar, Final, Literal, NoReturn, Self

from meshnode.store.sqlite.sqlcipher import open_encrypted, sqlcipher
from meshnode.util import own_connections

# The statements before which sqlite3 begins a transaction, and for which it counts rows.
_DML: Final = re.compile(r"(?:\s|--[^\n]*|/\*.*?\*/)*+(?:INSERT|UPDATE|DELETE|REPLACE)", re.IGNORECASE | re.DOTALL)
_ISOLATION_LEVELS: Final = (None, "", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")
_LIMITS: Final = (  # in the order of their numbers
    *("LENGTH", "SQL_LENGTH", "COLUMN", "EXPR_DEPTH", "COMPOUND_SELECT", "VDBE_OP", "FUNCTION_ARG", "ATTACHED"),
    *("LIKE_PATTERN_LENGTH", "VARIABLE_NUMBER", "TRIGGER_DEPTH", "WORKER_THREADS"),
)


def __getattr__(name: str) -> Any:
    """Supply the rest of the DB-API module."""
    if name == "__path__":  # or this would pass for a package
        raise AttributeError(name)
    return getattr(sqlite3, name)


def _call(function: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    """Call into `sqlcipher3`, and raise its errors as those of `sqlite3`."""
    try:
        return function(*args, **options)
    except Exception as error:
        if type(error).__module__ != "sqlcipher3.dbapi2":
            raise
        raise _standard_error(error) from None


def _standard_error(error: Exception) -> Exception:
    name = type(error).__name__
    # The old module has other classes for several statements in one call, and for an unsupported parameter.
    kind = sqlite3.ProgrammingError if name in ("Warning", "InterfaceError") else getattr(sqlite3, name)
    standard: Exception = kind(*error.args)
    vars(standard).update(vars(error))  # the result code
    return standard


def _forwarded(name: str) -> Any:
    return lambda self, *args, **options: _call(getattr(self._inner, name), *args, **options)


def _forwarded_attribute(name: str) -> Any:
    return property(
        lambda self: _call(getattr, self._inner, name), lambda self, value: setattr(self._inner, name, value)
    )


def _unsupported(name: str) -> Any:
    def refuse(*_args: object, **_options: object) -> NoReturn:
        raise sqlite3.NotSupportedError(f"a connection to an encrypted database has no `{name}`")

    return refuse


class EncryptedConnection(sqlite3.Connection):
    """A connection with the arguments of `sqlite3.connect`. Use it through `with_key`."""

    _key: ClassVar[bytes]

    def __init__(
        self,
        database: str | bytes | os.PathLike[str],
        timeout: float = 5.0,
        detect_types: int = 0,
        isolation_level: str | None = "",
        check_same_thread: bool = True,
        factory: object = None,  # `sqlite3.connect` passes it on
        cached_statements: int = 128,
        uri: bool = False,
        *,
        autocommit: int = LEGACY_TRANSACTION_CONTROL,
    ) -> None:
        self._inner = _call(
            open_encrypted,
            os.fsdecode(database),
            self._key,
            sqlcipher().Connection,
            timeout=timeout,
            detect_types=detect_types,
            isolation_level=None,  # transactions are begun here
            check_same_thread=check_same_thread,
            cached_statements=cached_statements,
            uri=uri,
        )
        self._column_names = own_connections.connect(":memory:", sqlite3, check_same_thread=False)  # see `_describe`
        self._converts = bool(detect_types)
        self._autocommit: int = LEGACY_TRANSACTION_CONTROL
        self.row_factory = None
        self.isolation_level = isolation_level
        self.autocommit = autocommit

    __call__ = _forwarded("__call__")
    create_aggregate = _forwarded("create_aggregate")
    create_collation = _forwarded("create_collation")
    create_function = _forwarded("create_function")
    create_window_function = _forwarded("create_window_function")
    enable_load_extension = _forwarded("enable_load_extension")
    interrupt = _forwarded("interrupt")
    load_extension = _forwarded("load_extension")
    set_authorizer = _forwarded("set_authorizer")
    set_progress_handler = _forwarded("set_progress_handler")
    set_trace_callback = _forwarded("set_trace_callback")

    in_transaction = _forwarded_attribute("in_transaction")
    text_factory = _forwarded_attribute("text_factory")
    total_changes = _forwarded_attribute("total_changes")

    DatabaseError = sqlite3.DatabaseError
    DataError = sqlite3.DataError
    Error = sqlite3.Error
    IntegrityError = sqlite3.IntegrityError
    InterfaceError = sqlite3.InterfaceError
    InternalError = sqlite3.InternalError
    NotSupportedError = sqlite3.NotSupportedError
    OperationalError = sqlite3.OperationalError
    ProgrammingError = sqlite3.ProgrammingError
    Warning = sqlite3.Warning

    blobopen = _unsupported("blobopen")
    deserialize = _unsupported("deserialize")
    getconfig = _unsupported("getconfig")
    serialize = _unsupported("serialize")
    setconfig = _unsupported("setconfig")
    setlimit = _unsupported("setlimit")

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        cursor = (encrypted_cursor_class(factory) if isinstance(factory, type) else factory)(self)
        cursor.row_factory = self.row_factory or cursor.row_factory
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return EncryptedConnection.cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Any:
        return EncryptedConnection.cursor(self).executemany(sql, parameters)

    def executescript(self, sql: str, /) -> Any:
        return EncryptedConnection.cursor(self).executescript(sql)

    def getlimit(self, category: int, /) -> int:
        sql = "SELECT compile_options FROM pragma_compile_options WHERE compile_options GLOB ?"
        (option,) = _call(self._inner.execute, sql, [f"MAX_{_LIMITS[category]}=*"]).fetchall()[0]
        return int(os.fsdecode(option).partition("=")[2])

    def iterdump(self, **options: Any) -> Any:
        from sqlite3.dump import _iterdump  # type: ignore[attr-defined]

        return _iterdump(self, **options)

    def backup(self, target: sqlite3.Connection, **options: Any) -> None:
        if not isinstance(target, EncryptedConnection):
            raise sqlite3.NotSupportedError("an encrypted database has no plain `backup`: copy it with VACUUM INTO")
        _call(self._inner.backup, target._inner, **options)

    def close(self) -> None:
        _call(self._inner.close)
        self._column_names.close()

    # --- Transactions, by the rules of sqlite3. Like its own, these do not call a subclass's `commit` or `rollback`.

    @property
    def isolation_level(self) -> Any:
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: Any) -> None:
        level = level.upper() if isinstance(level, str) else level
        if level not in _ISOLATION_LEVELS:
            raise ValueError("isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'")
        self._isolation_level = level
        if level is None:
            self._end_transaction("COMMIT")

    @property
    def autocommit(self) -> int:
        return self._autocommit

    @autocommit.setter
    def autocommit(self, mode: int) -> None:
        if not isinstance(mode, bool) and mode != LEGACY_TRANSACTION_CONTROL:
            raise ValueError("autocommit must be True, False, or sqlite3.LEGACY_TRANSACTION_CONTROL")
        self._autocommit = mode
        if mode is True and self.in_transaction:
            _call(self._inner.execute, "COMMIT")
        elif mode is False and not self.in_transaction:
            _call(self._inner.execute, "BEGIN")

    def commit(self) -> None:
        self._end_transaction("COMMIT")

    def rollback(self) -> None:
        self._end_transaction("ROLLBACK")

    def __enter__(self) -> Self:
        _call(self._inner.__enter__)  # raises if it is closed
        return self

    def __exit__(self, kind: object, _error: object, _traceback: object, /) -> Literal[False]:
        try:
            self._end_transaction("COMMIT" if kind is None else "ROLLBACK")
        except sqlite3.Error:
            self._end_transaction("ROLLBACK")
            raise
        return False

    def _end_transaction(self, verb: str) -> None:
        if self._autocommit is False:
            _call(self._inner.execute, verb)
            _call(self._inner.execute, "BEGIN")
        elif self.in_transaction and self._autocommit is not True:
            _call(self._inner.execute, verb)

    def _begin_implicitly(self, sql: str) -> None:
        has_implicit_transactions = self._autocommit == LEGACY_TRANSACTION_CONTROL and self._isolation_level is not None
        if has_implicit_transactions and not self.in_transaction:
            _call(self._inner, sql)  # a statement that does not compile begins nothing
            _call(self._inner.execute, f"BEGIN {self._isolation_level}")


class EncryptedCursor(sqlite3.Cursor):
    """A cursor of an `EncryptedConnection`."""

    def __init__(self, connection: EncryptedConnection, /) -> None:
        self._inner = _call(connection._inner.cursor)
        super().__init__(connection._column_names)
        self._connection = connection
        self._rows_left: Iterator[Any] = self._inner
        self._is_dml = False
        self._returned = 0  # the rows of RETURNING, which `sqlcipher3` leaves out of `rowcount`

    lastrowid = _forwarded_attribute("lastrowid")

    @property
    def connection(self) -> Any:
        return self._connection

    @property
    def rowcount(self) -> int:
        return self._returned or self._inner.rowcount if self._is_dml else -1

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._start(sql)
        _call(self._inner.execute, sql, _adapted(parameters))
        if self._inner.description:
            self._describe()
            if self._is_dml:
                rows = _call(self._inner.fetchall)
                self._rows_left, self._returned = iter(rows), len(rows)
        return self

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        self._start(sql)
        _call(self._inner.executemany, sql, map(_adapted, parameters))
        return self

    def executescript(self, sql: str, /) -> sqlite3.Cursor:
        _call(self._inner.executescript, sql)
        return self

    def _start(self, sql: str) -> None:
        self._rows_left, self._returned = self._inner, 0
        if self.description:
            sqlite3.Cursor.execute(self, "")  # clears it
        self._is_dml = _DML.match(sql) is not None
        if self._is_dml:
            self._connection._begin_implicitly(sql)
        if self._connection._converts:
            sqlcipher().converters.update(sqlite3.converters)

    def _describe(self) -> None:
        """Set `description` through the standard cursor, because `sqlite3.Row` reads the column names from there."""
        sqlite3.Cursor.execute(self, _empty_select(self._inner.description))

    def __next__(self) -> Any:
        row = _call(next, self._rows_left)
        return row if self.row_factory is None else self.row_factory(self, row)

    def fetchone(self) -> Any:
        return next(self._remaining(), None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        return list(islice(self._remaining(), self.arraysize if size is None else size))

    def fetchall(self) -> list[Any]:
        return _call(list, self._rows_left) if self.row_factory is None else list(self._remaining())

    def _remaining(self) -> Iterator[Any]:
        return iter(lambda: EncryptedCursor.__next__(self), object())  # a subclass may define its own by `fetchone`

    def close(self) -> None:
        self._rows_left = self._inner
        _call(self._inner.close)


@lru_cache(maxsize=256)
def _empty_select(description: tuple[tuple[Any, ...], ...]) -> str:
    names = (name.replace('"', '""') for name, *_ in description)
    return f"SELECT {', '.join(f'NULL AS "{name}"' for name in names)} WHERE 0"


def _adapt(value: object) -> object:
    return sqlite3.adapt(value, sqlite3.PrepareProtocol, value)


class _AdaptedByName(dict[str, object]):
    """Named parameters, each adapted when the statement asks for it."""

    def __init__(self, parameters: Mapping[str, object]) -> None:
        self._parameters = parameters

    def __missing__(self, name: str) -> object:
        return _adapt(self._parameters[name])


def _adapted(parameters: Any) -> Any:
    """Apply the adapters that are registered with `sqlite3`."""
    if isinstance(parameters, dict):
        return _AdaptedByName(parameters)
    if hasattr(parameters, "__getitem__"):
        return [_adapt(parameters[index]) for index in range(len(parameters))]
    raise sqlite3.ProgrammingError("parameters are of unsupported type")


@lru_cache(maxsize=64)
def encrypted_cursor_class(cursor: type) -> type:
    """Return a cursor class with `EncryptedCursor` between it and `sqlite3.Cursor`."""
    return EncryptedCursor if cursor is sqlite3.Cursor else type(cursor.__name__, (cursor, EncryptedCursor), {})


@lru_cache(maxsize=64)
def _keyed_class(connection: type, key: bytes) -> type:
    bases = (EncryptedConnection,) if connection is sqlite3.Connection else (connection, EncryptedConnection)
    return type(connection.__name__, bases, {"_key": key})


def with_key[C: sqlite3.Connection](connection: type[C], key: bytes | None) -> type[C]:
    """Return a connection class for files that have this key. Without one, that is the class itself."""
    base: type = connection
    return base if key is None else _keyed_class(base, key)


def base_class(connection: sqlite3.Connection) -> type[sqlite3.Connection]:
    """Return the class whose methods reach SQLite, whatever a subclass overrides."""
    return EncryptedConnection if isinstance(connection, EncryptedConnection) else sqlite3.Connection
