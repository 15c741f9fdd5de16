"""Classification of SQLite errors as row-level or database-level, with and without result codes."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshnode.errors import DamagedError, NoRoomError, NotAllowedError, NotFoundError, StoreError
from meshnode.store.sqlite.connection import FULL_BYTES, map_sqlite_error
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.tables.table_writer import is_row_level


def _raised(work: Callable[[sqlite3.Connection], object]) -> sqlite3.Error:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a NOT NULL)")
        with pytest.raises(sqlite3.Error) as caught:
            work(connection)
        return caught.value


def _full(connection: sqlite3.Connection) -> None:
    connection.execute("PRAGMA max_page_count = 3")
    connection.execute("INSERT INTO t VALUES (1, zeroblob(100000))")


def _read_only(connection: sqlite3.Connection) -> None:
    connection.execute("PRAGMA query_only = ON")
    connection.execute("INSERT INTO t VALUES (1, 1)")


def _trigger(action: str) -> Callable[[sqlite3.Connection], object]:
    def work(connection: sqlite3.Connection) -> None:
        connection.execute(f"CREATE TRIGGER g BEFORE INSERT ON t BEGIN {action}; END")
        connection.execute("INSERT INTO t VALUES (1, 1)")

    return work


ROW = {
    "not null": lambda c: c.execute("INSERT INTO t VALUES (1, NULL)"),
    "mismatch": lambda c: c.execute("INSERT INTO t VALUES ('x', 1)"),
    "too big": lambda c: c.execute("INSERT INTO t VALUES (1, zeroblob(2000000000))"),
    "abort": _trigger("SELECT RAISE(ABORT, 'no')"),
    "rollback": _trigger("SELECT RAISE(ROLLBACK, 'no')"),
    "broken trigger": _trigger("INSERT INTO nowhere VALUES (1)"),
    "no such table": lambda c: c.execute("INSERT INTO nowhere VALUES (1)"),
}
DATABASE = {"full": _full, "read only": _read_only}


class OperationalError(Exception):
    """An error from a DB-API module without result codes."""


class IntegrityError(Exception):
    """An error from a DB-API module without result codes."""


class DataError(Exception):
    """An error from a DB-API module without result codes."""


def _without_code(error: sqlite3.Error) -> Exception:
    kinds = {each.__name__: each for each in (OperationalError, IntegrityError, DataError)}
    return kinds[type(error).__name__](str(error))


@pytest.mark.parametrize("name", ROW)
def test_row_level_errors(name: str) -> None:
    error = _raised(ROW[name])
    assert is_row_level(error)
    assert is_row_level(_without_code(error))


@pytest.mark.parametrize("name", DATABASE)
def test_database_level_errors(name: str) -> None:
    error = _raised(DATABASE[name])
    assert not is_row_level(error)
    assert not is_row_level(_without_code(error))


def test_a_failed_batch_leaves_no_cursor_that_blocks_writes(tmp_path: Path) -> None:
    database = Database(tmp_path / "node.db", sqlite=sqlite3)
    with database.transaction() as tx:
        tx.execute("CREATE TABLE t (n)")
        tx.executemany("INSERT INTO t VALUES (?)", [(1,), (2,)])

    def fail(tx: Tx) -> None:
        rows = tx.execute("SELECT n FROM t")
        next(rows)
        raise NotFoundError("in the middle")

    with pytest.raises(NotFoundError) as kept, database.transaction() as tx:  # keeps the traceback's frames alive
        fail(tx)
    with closing(sqlite3.connect(tmp_path / "node.db")) as another, another:
        another.execute("INSERT INTO t VALUES (3)")
    with database.transaction() as tx:
        assert tx.execute("SELECT count(*) FROM t").fetchone() == (3,)
    assert kept.value
    database.close()


class _ByText(Exception):
    """An error from a DB-API module without result codes."""


def _coded(text: str, code: int) -> Exception:
    error = sqlite3.OperationalError(text)
    error.sqlite_errorcode = code
    return error


IO_ERROR = 10 | 19 << 8  # SQLITE_IOERR_SHMSIZE
TROUBLES: dict[str, tuple[Exception, int, type[StoreError], str]] = {  # error, free bytes, type, advice
    "full": (_raised(_full), 0, NoRoomError, "free some space"),
    "full by its text": (_ByText("database or disk is full"), 2**40, NoRoomError, "free some space"),
    "full beside the file": (_coded("disk I/O error", IO_ERROR), FULL_BYTES - 1, NoRoomError, "free some space"),
    "a disk that fails": (_coded("disk I/O error", IO_ERROR), FULL_BYTES, StoreError, "disk I/O error"),
    "not to be written": (_raised(_read_only), 0, NotAllowedError, "doctor home disk"),
    "not to be made": (_ByText("unable to open database file"), FULL_BYTES, NotAllowedError, "doctor home disk"),
    "replaced": (_coded("readonly", 8 | 4 << 8), 0, StoreError, "moved or replaced"),
    "damaged": (_ByText("database disk image is malformed"), 0, DamagedError, "meshnode doctor"),
    "no database": (_coded("file is not a database", 26), 0, DamagedError, "meshnode doctor"),
}


@pytest.mark.parametrize("case", TROUBLES)
def test_database_errors_map_to_a_type_and_advice(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    error, free, kind, todo = TROUBLES[case]
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=free))
    met = map_sqlite_error(Path("/n/meshnode.db"), "the database failed", error)
    assert type(met) is kind
    assert todo in str(met)
