"""The node's connection to an application's file, and the reads that capture needs.

Notes are numbered, and an argument `after` is the number of the last one already read. `until` is the last to read.

File paths in keys and rows are passed and returned in the mesh's form. A value that is too large to sync is returned as
`OVERSIZED`.
"""

import sqlite3
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite import newer_sqlite
from meshnode.app_files.sqlite.setup_calls import RecordingConnection, SetupCalls
from meshnode.app_files.sqlite.tables import OVERSIZED_MARK, AppTable, Values
from meshnode.errors import BusyError, NotFoundError, StoreError
from meshnode.home import application_setup, file_keys
from meshnode.home.encrypted_sqlite3 import with_key
from meshnode.model.problems import Problem
from meshnode.store.sqlite.connection import allow_schema_edits, defer_checkpoints, flush_fully
from meshnode.store.sqlite.database import UnreadableText, read_text
from meshnode.store.sqlite.oversized import OVERSIZED
from meshnode.store.tables.adopted_files import Position
from meshnode.store.tables.definition import quote
from meshnode.store.tables.table_writer import is_row_level
from meshnode.util.file_use import end_lease
from meshnode.util.sqlite_uri import sqlite_uri

NOTES: Final = "meshnode_notes"
POSITION: Final = "meshnode_position"
COMMITS: Final = "meshnode_commits"
NO_END: Final = 2**63 - 1
WRITTEN, INSERTED, DELETED = range(3)  # the kinds of note
_IN_BLOCK: Final = 4  # added to the kind of a note that was left inside a migration block
_KIND: Final = f"kind % {_IN_BLOCK}"
_RANGE: Final = "meshnode_notes WHERE seq > ? AND seq <= ?"
BUSY_S: Final = 1.0  # how long one attempt waits for the application's lock

QUIET_S: Final = 0.25  # the usual longest pause between the transactions of a migration

_BUSY_APP_S: Final = 1.0
_BULK_NOTES: Final = 20
_EPOCH_JULIAN_DAY: Final = 2440587.5
_DAY_MS: Final = 86_400_000
type Key = tuple[Any, ...]
type NoteId = tuple[int, float]  # its number and time


class Note(NamedTuple):
    """What the capture triggers recorded about one key, in milliseconds. None means that it did not happen."""

    written_ms: int
    inserted_ms: int | None = None  # the first insert
    deleted_ms: int | None = None  # the last delete
    seq: int = 0  # the number of the last note
    first_ms: int | None = None  # the first note
    is_edit: bool = False  # some note is from outside every migration block
    is_seeded: bool = False  # a migration block has inserted the key
    stale: Values | None = None  # what an editor had read, in the cells that had changed when it saved them
    may_cancel_out: bool = False  # triggers may have changed the row's totals by amounts that add up to zero


class FileRow(NamedTuple):
    """What the file has under one key."""

    key: tuple[Any, ...]
    values: Values | None  # None if no row has the key now
    note: Note | None = None  # None if a scan found the row, rather than a trigger


class Stamp(NamedTuple):
    """The content of the file's position table."""

    mesh_id: bytes
    position: Position
    at_ms: int  # the time of the last checkout
    signed: bytes | None = None  # the clock of its device's last event then; None if some write may have had none yet


@contextmanager
def open_file(path: Path, busy_s: float = BUSY_S) -> Iterator[sqlite3.Connection]:
    """Open the file for writing, without creating it. Turns SQLite's errors in the block into StoreError.

    A read-only connection that closes last would leave a WAL, which SQLite replays over a file restored later.
    """
    with store_errors(path), closing(connect(path, busy_s)) as db:
        yield db


def connect(path: Path, busy_s: float = BUSY_S) -> sqlite3.Connection:
    """Open the file like `open_file`, for one thread at a time. The caller closes it, and handles SQLite's errors."""
    if not path.is_file():
        raise NotFoundError(f"there is no database {path}")
    end_lease()  # or this thread would wait for its own file lease
    uri = sqlite_uri(path, "rw")
    connection_class = with_key(RecordingConnection, file_keys.of_file(path))
    db = connection_class(uri, uri=True, timeout=busy_s, isolation_level=None, check_same_thread=False)
    try:
        db.text_factory = read_text
        db.execute("PRAGMA foreign_keys = OFF")
        flush_fully(db)  # on macOS, a plain fsync leaves data in the drive's cache
        defer_checkpoints(db)  # checkpoints by two connections can trigger SQLite's WAL-reset bug
        if setup := application_setup.of_file(path):
            db.recording = SetupCalls()
            application_setup.apply(db, setup)
            db.code, db.recording = db.recording, None
    except BaseException:
        db.close()
        raise
    return db


@contextmanager
def store_errors(path: Path) -> Iterator[None]:
    """Turn SQLite's errors in the block into StoreError."""
    try:
        yield
    except sqlite3.Error as error:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            raise BusyError(f"the database {path} is locked by another program") from error
        if newer_sqlite.is_unknown_format(error):
            raise newer_sqlite.NewerSqliteError(path, error) from error
        raise StoreError(f"the database {path} cannot be used: {error}") from error


@contextmanager
def transaction(db: sqlite3.Connection, *, write: bool = False) -> Iterator[None]:
    """Hold a snapshot, or with `write` the application's write lock. A write is on disk when the block ends."""
    if write:
        allow_schema_edits(db)  # adding or removing AUTOINCREMENT edits `sqlite_master`
        db.execute("PRAGMA synchronous = EXTRA")  # FULL is not durable with a rollback journal
        db.execute("PRAGMA secure_delete = ON")  # a row that `forget` erases must not stay in free pages
    db.execute("BEGIN IMMEDIATE" if write else "BEGIN")
    try:
        yield
        if db.in_transaction:  # the block or a trigger may have rolled back
            db.execute("COMMIT")
    finally:
        db.rollback()


def read_catalog(db: sqlite3.Connection) -> dict[tuple[str, Any], Any]:
    """Return the SQL of every schema object, by type and name. Triggers come oldest first, and their order counts."""
    found = db.execute("SELECT type, name, sql FROM main.sqlite_master ORDER BY (type = 'trigger') * rowid, name")
    return OrderedDict(((kind, name), sql) for kind, name, sql in found)


def load_schema(db: sqlite3.Connection | sqlite3.Cursor) -> None:
    """Have SQLite parse the schema now, rather than in the first query."""
    db.execute("SELECT 1 FROM main.sqlite_master LIMIT 0")


def schema_version(db: sqlite3.Connection | sqlite3.Cursor) -> int:
    return int(db.execute("PRAGMA main.schema_version").fetchall()[0][0])


def wait_until_quiet(db: sqlite3.Connection, pause: Callable[[float], None], quiet_s: float = QUIET_S) -> None:
    """Wait until nothing has been committed for `quiet_s`, sleeping with `pause`.

    A busy application may never stop writing, so it is also enough if the schema has not changed for somewhat longer.
    """
    previous, same_data_s, same_schema_s = None, 0.0, 0.0
    while True:
        versions = (schema_version(db), db.execute("PRAGMA main.data_version").fetchall())
        same_data_s = same_data_s + QUIET_S if versions == previous else 0.0
        same_schema_s = same_schema_s + QUIET_S if previous is not None and versions[0] == previous[0] else 0.0
        if same_data_s >= quiet_s or same_schema_s >= quiet_s + _BUSY_APP_S:
            return
        previous = versions
        pause(QUIET_S)


def missing_code_error(error: sqlite3.Error) -> StoreError:
    """Return the error of a checkout that cannot keep the file's local data right without the application's code."""
    text = "other devices' changes wait, because a trigger or a local table needs the application's own code"
    advice = "pass `setup` to `node.database`, or release the file and sync it whole"
    return StoreError(Problem("needs-application-code", text, detail=f"{newer_sqlite.explain(error)}; {advice}"))


@contextmanager
def if_readable() -> Iterator[None]:
    """End the block if one of its statements cannot run here, as without the application's code.

    A failure of the file itself, such as a lock, damage or an I/O error, is raised.
    """
    try:
        yield
    except sqlite3.OperationalError as error:
        if not is_row_level(error):
            raise


def modified_ms(path: Path) -> int:
    """Return when the file was last written. An empty WAL is created by merely opening it."""
    found = (each.stat() for each in (path, path.with_name(path.name + "-wal")) if each.exists())
    return max((each.st_mtime_ns // 1_000_000 for each in found if each.st_size), default=0)


def is_empty(db: sqlite3.Connection) -> bool:
    """Return whether the file has no tables, apart from SQLite's own."""
    sql = "SELECT 1 FROM main.sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*' LIMIT 1"
    return not db.execute(sql).fetchall()


def has_table(db: sqlite3.Connection, name: str) -> bool:
    sql = "SELECT 1 FROM main.sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
    return bool(db.execute(sql, (name,)).fetchall())


def rows_if_present(db: sqlite3.Connection, query: str, parameters: Sequence[Any] = ()) -> list[Any]:
    """Return a query's rows, or none if it names a missing table. Unlike `has_table`, this scans no catalog."""
    try:
        return db.execute(query, parameters).fetchall()
    except sqlite3.OperationalError as error:
        if not str(error).startswith("no such table"):
            raise
        return []


def read_stamp(db: sqlite3.Connection) -> Stamp | None:
    """Return the file's position, or None if it lacks one of the node's tables."""
    sql = "SELECT meshnode_position.* FROM meshnode_position LEFT JOIN meshnode_notes ON seq = 0"
    rows = rows_if_present(db, sql)  # the join is only there to fail if that table is missing
    return Stamp(rows[0][0], Position(*rows[0][1:4]), *rows[0][4:]) if rows else None


def write_stamp(db: sqlite3.Connection, stamp: Stamp) -> None:
    position = stamp.position
    db.execute("DELETE FROM meshnode_position")
    db.execute(
        "INSERT INTO meshnode_position VALUES (?, ?, ?, ?, ?, ?)",
        (stamp.mesh_id, position.file_id, position.count, position.random, stamp.at_ms, stamp.signed),
    )


def last_note(db: sqlite3.Connection | sqlite3.Cursor, up_to: int = NO_END) -> NoteId | None:
    """Return the number and time of the newest note. The time tells it from a lost note with the same number."""
    sql = "SELECT +seq, +at FROM main.meshnode_notes WHERE seq <= ? ORDER BY seq DESC LIMIT 1"
    rows = db.execute(sql, (up_to,)).fetchall()
    return (rows[0][0], rows[0][1]) if rows else None


def first_note_ms(db: sqlite3.Connection, after: int) -> int | None:
    """Return the time of the note that follows this one, or None if there is none."""
    rows = db.execute("SELECT at FROM meshnode_notes WHERE seq > ? ORDER BY seq LIMIT 1", (after,)).fetchall()
    return note_ms(rows[0][0]) if rows else None


def has_bulk_update(db: sqlite3.Connection, after: int) -> bool:
    """Return whether one statement has updated several rows since this note, or several statements many."""
    sql = f"SELECT tbl, at FROM meshnode_notes WHERE seq > ? AND kind = {WRITTEN} LIMIT {_BULK_NOTES}"  # noqa: S608
    updates = db.execute(sql, (after,)).fetchall()
    return len(updates) == _BULK_NOTES or len(set(updates)) < len(updates)  # the notes of one statement share a time


def noted_tables(db: sqlite3.Connection, after: int, until: int = NO_END) -> set[int]:
    sql = f"SELECT DISTINCT tbl FROM {_RANGE}"  # noqa: S608
    return {number for (number,) in db.execute(sql, (after, until))}


def has_repeated_notes(db: sqlite3.Connection, table: AppTable, after: int, until: int) -> bool:
    """Return whether a row was written more than once since this note, so that capture missed a version of it."""
    key = ", ".join(f"k{at}" for at in range(len(table.key)))
    sql = f"SELECT 1 FROM {_RANGE} AND tbl = ? GROUP BY {key} HAVING count(*) > 1 LIMIT 1"  # noqa: S608
    return bool(db.execute(sql, (after, until, table.number)).fetchall())


def statement_sizes(db: sqlite3.Connection, table: AppTable, kind: int, after: int, until: int) -> dict[int, int]:
    """Return the time of each statement that has inserted or deleted several rows, with their number.

    A statement's notes have one time. Quick statements may share it, so a note of the opposite kind also ends one.
    """
    opposite = DELETED if kind == INSERTED else INSERTED
    runs = f"SELECT at, kind, sum({_KIND} = ?) OVER (ORDER BY seq) AS run FROM {_RANGE} AND tbl = ?"  # noqa: S608
    sql = f"SELECT at, count(*) AS size FROM ({runs}) WHERE {_KIND} = ? GROUP BY at, run HAVING size > 1 ORDER BY size"  # noqa: S608
    return {note_ms(at): size for at, size in db.execute(sql, (opposite, after, until, table.number, kind))}


def noted_rows(db: sqlite3.Connection, table: AppTable, after: int, until: int = NO_END) -> Iterator[FileRow]:
    """Yield each row that has notes after this one, once, in the order of their first notes."""
    key = ", ".join(f"k{at}" for at in range(len(table.key)))
    found = db.execute(
        f"SELECT max(at), min(CASE {_KIND} WHEN {INSERTED} THEN at END), max(CASE {_KIND} WHEN {DELETED} THEN at END),"  # noqa: S608
        f" max(seq), min(at), min(kind) < {_IN_BLOCK}, max(kind = {_IN_BLOCK + INSERTED}), {key}"
        f" FROM {_RANGE} AND tbl = ? GROUP BY {key} ORDER BY min(seq)",
        (after, until, table.number),
    )
    for written, inserted, deleted, seq, first, is_edit, is_seeded, *values in found:
        times = inserted and note_ms(inserted), deleted and note_ms(deleted)
        note = Note(note_ms(written), *times, seq, note_ms(first), bool(is_edit), bool(is_seeded))
        row_key = table.key_in_mesh(values)
        yield FileRow(row_key, read_row(db, table, row_key), note)


def flag_notes(db: sqlite3.Connection, after: int) -> None:
    """Record that a migration block has left the notes after this one."""
    db.execute("UPDATE meshnode_notes SET kind = kind | ? WHERE seq > ?", (_IN_BLOCK, after))


def add_note(db: sqlite3.Connection, table: AppTable, key: Sequence[Any], at_ms: int, kind: int = INSERTED) -> None:
    """Record a row as if the application had written it."""
    names = "".join(f", k{at}" for at in range(len(key)))
    places = ", ?" * len(key)
    values = (table.number, kind, at_ms / _DAY_MS + _EPOCH_JULIAN_DAY, *table.key_in_file(key))
    db.execute(f"INSERT INTO meshnode_notes (tbl, kind, at{names}) VALUES (?, ?, ?{places})", values)  # noqa: S608


def read_row(db: sqlite3.Connection | sqlite3.Cursor, table: AppTable, key: Sequence[Any]) -> Values | None:
    """Return the row with exactly this key, or None."""
    key = table.key_in_file(key)
    rows = db.execute(table.select_syncable_by_key, key).fetchall()
    if not rows or rows[0][: len(key)] != key:  # with NOCASE, 'A' finds 'a'
        return None
    return _named(db, table, rows[0])


def _named(db: sqlite3.Connection | sqlite3.Cursor, table: AppTable, row: Sequence[Any]) -> Values:
    """Return a result of `select_syncable` by column, in the mesh's form."""
    values = dict(zip(table.names, row, strict=True))
    marked = [name for name in table.columns if values[name] == OVERSIZED_MARK] if OVERSIZED_MARK in row else ()
    for name in marked:
        is_number = f"typeof({quote(name)}) IN ('integer', 'real')"  # then it is the application's own value
        sql = f"SELECT 1 FROM {table.quoted} WHERE {table.key_condition} AND {is_number}"  # noqa: S608
        if not db.execute(sql, row[: len(table.key)]).fetchall():
            values[name] = OVERSIZED
    return table.paths.in_mesh(values)


def all_rows(db: sqlite3.Connection, table: AppTable, *, last_first: bool = False) -> Iterator[FileRow]:
    """Yield a table's rows, one for each key."""
    order = f"ORDER BY {table.quoted}.{quote(table.key_names[0])} DESC" if last_first else ""
    for row in db.execute(f"{table.select_syncable} NOT INDEXED {table.without_repeats} {order}"):
        yield FileRow(table.key_in_mesh(row[: len(table.key)]), _named(db, table, row))


def has_rows(db: sqlite3.Connection, table: AppTable) -> bool:
    return bool(db.execute(f"SELECT 1 FROM {table.quoted} LIMIT 1").fetchall())  # noqa: S608


def count_without_key(db: sqlite3.Connection, table: AppTable) -> int:
    where = " OR ".join(f"{quote(name)} IS NULL" for name in table.key_names)
    return int(db.execute(f"SELECT count(*) FROM {table.quoted} WHERE {where}").fetchall()[0][0])  # noqa: S608


def count_rows(db: sqlite3.Connection, table: AppTable) -> int:
    """Count the rows of `all_rows`."""
    return int(db.execute(f"SELECT count(*) FROM {table.quoted} {table.without_repeats}").fetchall()[0][0])  # noqa: S608


def placeholder(value: Any) -> str:
    return "CAST(? AS TEXT)" if isinstance(value, UnreadableText) else "?"


def note_ms(julian_day: float) -> int:
    """Convert the time of a note to milliseconds since the Unix epoch."""
    return round((julian_day - _EPOCH_JULIAN_DAY) * _DAY_MS)


# --- Key changes


class KeyChange(NamedTuple):
    """The row under `key` had the first of the `former` keys that existed before the notes."""

    key: Key
    former: list[Key]
    was_taken: bool  # the notes show another row under the key; one from before them leaves no trace here


def key_changes(db: sqlite3.Connection, table: AppTable, after: int, until: int = NO_END) -> list[KeyChange]:
    """Return each row that may have changed its key since note number `after`, with its possible former keys.

    Updating a key leaves two notes in a row, with one time: the old key was deleted, and the new one was written. That
    is proof if the new key was free. Otherwise it may be an UPDATE OR REPLACE, or a DELETE and an unrelated UPDATE.
    """
    any_pair = (
        "SELECT 1 FROM meshnode_notes AS old JOIN meshnode_notes AS new ON new.seq = old.seq + 1 WHERE old.seq > ?"  # noqa: S608
        f" AND old.seq < ? AND (old.tbl, old.{_KIND}, new.tbl, new.{_KIND}, new.at) = (?, ?, old.tbl, ?, old.at)"
    )
    # Usually no delete is followed at once by a write, and the notes need not be read.
    if not db.execute(f"{any_pair} LIMIT 1", (after, until, table.number, DELETED, WRITTEN)).fetchall():
        return []
    columns = ", ".join(f"k{at}" for at in range(len(table.key)))
    notes = f"SELECT seq, at, {_KIND}, {columns} FROM {_RANGE} AND tbl = ? ORDER BY seq"  # noqa: S608
    keys_of: dict[Key, list[Key] | None] = {}  # the keys that each row may have had at the start; None once deleted
    last_delete: tuple[int, float] | None = None  # its number and time
    deleted_keys: list[Key] = []  # the keys that its row may have had at the start
    taken: set[Key] = set()  # new keys that another row had at the time
    for seq, at, kind, *values in db.execute(notes, (after, until, table.number)):
        key = table.key_in_mesh(values)
        if kind == DELETED:
            last_delete = (seq, at)
            deleted_keys = keys_of.get(key, [key]) or []
            keys_of[key] = None
        elif kind == INSERTED:
            keys_of[key] = keys_of.get(key) or []  # REPLACE continues the row
        else:
            follows_delete = last_delete == (seq - 1, at)
            moved_from = deleted_keys if follows_delete else []
            if moved_from and keys_of.get(key) is not None:
                taken.add(key)
            keys_of[key] = [*(keys_of.get(key, [key]) or ()), *moved_from]
    changes = (KeyChange(key, [k for k in had or () if k != key], key in taken) for key, had in keys_of.items())
    return [each for each in changes if each.former]
