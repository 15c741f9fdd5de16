"""Find out what a statement does before it runs, and share SQLite's one authorizer with the application.

The first keyword settles most statements, and is all that sqlite3 goes by when it begins a transaction. For the others,
the statement is compiled under an authorizer. That is not left installed, because it would take the GIL for each column
of every new statement, and a cached statement would not call it anyway.
"""

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple, Self

from meshnode.app_files.sqlite import app_file, sql_text
from meshnode.home.encrypted_sqlite3 import base_class, encrypted_cursor_class
from meshnode.store.tables.adopted_files import LocalName, is_capture_trigger
from meshnode.util import own_connections

type Authorizer = Callable[[int, str | None, str | None, str | None, str | None], int]

ROW_VERBS: Final = frozenset({"INSERT", "UPDATE", "DELETE", "REPLACE", "WITH"})
NO_BEGIN: Final = ";"  # before a write, it keeps sqlite3 from beginning a transaction
_READ_VERBS: Final = frozenset({"SELECT", "VALUES", "EXPLAIN"})
_SCHEMA_VERBS: Final = frozenset({"CREATE", "DROP", "ALTER", "ATTACH", "DETACH"})
_WRITE_ACTIONS: Final = frozenset({sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})
_REPORTING_PRAGMAS: Final = frozenset(  # their argument is not a new value
    {"foreign_key_check", "foreign_key_list", "integrity_check", "quick_check"}
    | {"index_info", "index_list", "index_xinfo", "table_info", "table_list", "table_xinfo"}
)
_CAPTURE_ACTIONS: Final = frozenset(  # what the node's triggers do, apart from reading keys
    {
        (sqlite3.SQLITE_INSERT, app_file.NOTES, None),
        (sqlite3.SQLITE_SELECT, None, None),
        (sqlite3.SQLITE_FUNCTION, None, "julianday"),
        (sqlite3.SQLITE_FUNCTION, None, "typeof"),
    }
)
# A literal. It cannot cover the written table's name, which comes first or after the parenthesis that ends a WITH.
_VALUE: Final = re.compile(r"(?<=[(,=<>])\s*(?:'[^')]*'|-?[0-9][0-9.]*)")
REMEMBERED: Final = 256  # statements

_BINDER: Final = own_connections.binder_of(sqlite3)


class Statement(NamedTuple):
    """What a statement does."""

    verb: str  # its first keyword. That is SELECT for any read, so WITH is a write
    writes_rows: bool = False  # of the main file, rather than only of `temp` or an attached one
    is_dml: bool = False  # sqlite3 begins an implicit transaction for it
    pragma: str = ""  # the setting that it changes, for the main file or the whole connection
    value: str = ""  # in lower case, like `pragma`


READ: Final = Statement("SELECT")


class Write(NamedTuple):
    """A write that a statement may make, by itself or through a trigger or a foreign key."""

    action: int  # such as SQLITE_INSERT
    schema: str
    table: str
    column: str  # only for an update
    is_by_trigger: bool


class Statements:
    """One connection's knowledge of its statements. It does not keep the connection from being collected."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._base = base_class(db)
        self._cursors = _CURSORS if self._base is sqlite3.Connection else tuple(map(encrypted_cursor_class, _CURSORS))
        self._known: dict[str, Statement] = {}
        self._has_other_schemas = False
        self._is_schema_uncommitted = False
        self._application: Authorizer | None = None
        self._is_own = False  # the node's own statement is running

    @property
    def authorizer(self) -> Authorizer | None:
        """The application's own."""
        return self._application

    def describe(self, db: sqlite3.Connection, sql: str) -> Statement:
        """Return what a statement is about to do."""
        if self._is_schema_uncommitted and not db.in_transaction:
            self.end_transaction()
        if known := self._known.get(sql):
            return known
        verb = sql_text.verb(sql)
        if verb in _READ_VERBS:
            return self._remember(sql, READ)
        if verb == "PRAGMA":
            return self._compile(db, verb, sql, key=sql)
        if verb == "WITH" or (verb in ROW_VERBS and self._has_other_schemas):
            key = without_values(sql)
            return self._known.get(key) or self._compile(db, verb, sql, key)
        if verb in _SCHEMA_VERBS:
            self._known.clear()  # a name may come to mean another schema's table
            self._is_schema_uncommitted = True
            if verb == "ATTACH" or (verb == "CREATE" and not self._has_other_schemas and self._is_temp(db, sql)):
                self._has_other_schemas = True
        elif verb != "ROLLBACK":
            return self._remember(sql, _by_keyword(verb, sql))
        elif self._is_schema_uncommitted:
            self._known.clear()
        return Statement(verb)

    def end_transaction(self) -> None:
        """Forget what was learned under a schema that a rollback may have undone."""
        if self._is_schema_uncommitted:
            self._known.clear()
            self._is_schema_uncommitted = False

    def _compile(self, db: sqlite3.Connection, verb: str, sql: str, key: str) -> Statement:
        assumed, found = _by_keyword(verb, sql), None
        may_be_read = verb == "WITH"  # without that, a newer SQLite compiles an INSERT's list of VALUES first

        def is_settled(action: int, name: str | None, value: str | None, schema: str | None) -> bool:
            nonlocal found, may_be_read
            if action == sqlite3.SQLITE_SELECT and may_be_read:
                found = READ
            elif action == sqlite3.SQLITE_PRAGMA and verb == "PRAGMA":  # stop it, as many take effect when compiled
                found = _pragma(str(name).lower(), value, schema)
            elif action in _WRITE_ACTIONS and schema == "main" and name != "sqlite_master":
                found = assumed  # opening any virtual table compiles an update of `sqlite_master`
            may_be_read = False
            return found is not None

        with suppress(sqlite3.Error), self.stopping_when(db, is_settled):
            db(sql)  # compiles it, and bypasses the statement cache
            found = assumed._replace(writes_rows=False)
        if found is None:  # running it will raise the error, unless another connection changes the schema first
            return assumed
        return self._remember(key, found)

    def writes(self, db: sqlite3.Connection, sql: str) -> list[Write]:
        """Return the writes that a statement may make, or none if it does not compile."""
        found = []

        def collect(action: int, name: str | None, column: str | None, schema: str | None, source: str | None) -> int:
            if action in _WRITE_ACTIONS and name != "sqlite_master":
                found.append(Write(action, schema or "", name or "", column or "", source is not None))
            return sqlite3.SQLITE_OK

        return found if self._compiles(db, sql, collect) else []

    def reads(self, db: sqlite3.Connection, sql: str) -> list[LocalName] | None:
        """Return the columns that a statement reads, in order, or None if it does not compile."""
        found = []

        def collect(action: int, name: str | None, column: str | None, _schema: str | None, _source: str | None) -> int:
            if action == sqlite3.SQLITE_READ and name and column:
                found.append(LocalName(name, column))
            return sqlite3.SQLITE_OK

        return found if self._compiles(db, sql, collect) else None

    def _compiles(self, db: sqlite3.Connection, sql: str, authorizer: Authorizer) -> bool:
        self._base.set_authorizer(db, authorizer)
        try:
            db(sql)
        except sqlite3.Error:
            return False
        finally:
            self.set_authorizer(db, self._application)
        return True

    def _remember(self, sql: str, statement: Statement) -> Statement:
        if len(self._known) >= REMEMBERED:
            self._known.clear()
        self._known[sql] = statement
        return statement

    def _is_temp(self, db: sqlite3.Connection, create: str) -> bool:
        schemas: set[str | None] = set()

        def is_settled(action: int, _name: str | None, _detail: str | None, schema: str | None) -> bool:
            schemas.update([schema] if action in _WRITE_ACTIONS else [])
            return bool(schemas)

        with suppress(sqlite3.Error), self.stopping_when(db, is_settled):
            db(create)
        return "temp" in schemas

    # --- The authorizer

    @contextmanager
    def stopping_when(
        self, db: sqlite3.Connection, should_stop: Callable[[int, str | None, str | None, str | None], bool]
    ) -> Iterator[None]:
        """Have SQLite compile the enclosed statements anew, and refuse an action for which `should_stop` is true."""

        def authorize(action: int, name: str | None, detail: str | None, schema: str | None, source: str | None) -> int:
            if should_stop(action, name, detail, schema):
                return sqlite3.SQLITE_DENY
            return self._authorize(action, name, detail, schema, source)

        self._base.set_authorizer(db, authorize)
        try:
            yield
        finally:
            self.set_authorizer(db, self._application)

    def set_authorizer(self, db: sqlite3.Connection, application: Authorizer | None) -> None:
        self._base.set_authorizer(db, None if application is None else self._authorize)
        self._application = application

    def _authorize(
        self, action: int, name: str | None, detail: str | None, schema: str | None, source: str | None
    ) -> int:
        """Ask the application's authorizer, except about the node's steps, which it could otherwise switch off."""
        if self._application is None or self._is_own:
            return sqlite3.SQLITE_OK
        if not is_capture_trigger(source):
            return self._application(action, name, detail, schema, source)
        if (action, name, detail) in _CAPTURE_ACTIONS:
            return sqlite3.SQLITE_OK
        # A subquery can take a trigger's name, so reads need permission. But an ignored key would be noted as null.
        answer = self._application(action, name, detail, schema, source)
        return sqlite3.SQLITE_DENY if answer == sqlite3.SQLITE_IGNORE else answer

    def own_cursor(self, db: sqlite3.Connection) -> sqlite3.Cursor:
        """Return a cursor for the node's statements. It has no row factory or adapters, and needs no authorization."""
        quickest, plain, own = self._cursors
        if self._application is not None:
            return own(db, self)
        return plain(db) if _BINDER.adapted_types() else quickest(db)


class _PlainCursor(sqlite3.Cursor):
    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        _BINDER.execute(super().execute, sql, parameters)
        return self


class _OwnCursor(_PlainCursor):
    def __init__(self, db: sqlite3.Connection, statements: Statements) -> None:
        super().__init__(db)
        self._statements = statements

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._statements._is_own = True
        try:  # with another text, the application's statement cannot find this one in the cache, already authorized
            return super().execute(f"{sql} -- meshnode", parameters)
        finally:
            self._statements._is_own = False


_CURSORS: Final[tuple[Callable[..., sqlite3.Cursor], ...]] = (sqlite3.Cursor, _PlainCursor, _OwnCursor)


def without_values(sql: str) -> str:
    """Return a cache key, so that a program that formats values into its SQL compiles it only once."""
    return _VALUE.sub(" ?", sql)


def _by_keyword(verb: str, sql: str) -> Statement:
    is_write = verb in ROW_VERBS
    return Statement(verb, writes_rows=is_write, is_dml=is_write and verb != "WITH" and not sql.startswith(NO_BEGIN))


def _pragma(name: str, value: str | None, schema: str | None) -> Statement:
    if value is None or name in _REPORTING_PRAGMAS:
        return READ
    is_for_main = schema in (None, "main") or name == "defer_foreign_keys"  # that one ignores the schema
    return Statement("PRAGMA", pragma=name, value=value.lower()) if is_for_main else Statement("PRAGMA")
