"""Copy one committed state of an application's file, and examine the copy.

Only SQLite opens the application's file. The application may run in this process, and closing any other descriptor of
the file would drop its POSIX locks.
"""

from __future__ import annotations

import re
import sqlite3
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

from meshnode.errors import StoreError, UsageError
from meshnode.features.adoption.file import access, app_file, newer_sqlite
from meshnode.features.whole_files import pages
from meshnode.features.whole_files.state import Defect, Identity, Reading, Stamp
from meshnode.features.whole_files.versions import MAX_TABLES, Content
from meshnode.home.database_file import create_private
from meshnode.limits import ATTACHMENT_BYTES
from meshnode.store.sqlite.database import read_text
from meshnode.store.tables.definition import quote
from meshnode.util import file_use
from meshnode.util.sqlite_uri import sqlite_uri

Progress: TypeAlias = Callable[[int, int], object]  # gets the bytes done and the total, and may raise to stop the work

_COPY_PAGES: Final = 4096
_COUNTED_ROWS: Final = 10_000  # per table, so that counting does not scan a large file
_DAMAGE: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_MISSING_CODE: Final = re.compile(r"no such collation sequence: (.+)|(?:unknown|no such) function: (.+?)(?:\(\))?")
_TICK_S: Final = 0.02  # two writes within one tick of the kernel's clock get the same time
_COARSE_TICK_S: Final = 2.0  # of FAT, the coarsest of the file systems that store whole seconds
_COMMIT_S: Final = 1.0  # a commit becomes visible only after its WAL is on disk


def stamp_of(path: Path) -> Stamp:
    """Return a database's stamp, without opening it."""

    def part(file: Path) -> tuple[int, ...]:
        try:
            found = file.stat()
        except OSError:
            return ()
        return found.st_ino % 2**63, found.st_size, found.st_mtime_ns, found.st_ctime_ns

    path = path.resolve()
    wal = part(Path(f"{path}-wal"))
    return Stamp(part(path), wal[:3] if wal and wal[1] else ())  # SQLite changes the ctime of a WAL by opening it


def settles_in_s(stamp: Stamp) -> float:
    """Return how long it takes until a further write is certain to change a stamp, and earlier ones are visible."""
    waits = [0.0]
    for part, least_s in ((stamp.database, _TICK_S), (stamp.wal, _COMMIT_S)):
        if part:
            needed_s = least_s if part[2] % 10**9 else _COARSE_TICK_S
            age_s = time.time() - part[2] / 1e9
            waits.append(needed_s - age_s if age_s > -needed_s else 0.0)  # a later write cannot get a date far ahead
    return max(waits)


def take(path: Path, copy: Path, progress: Progress, *, only_if_closed: bool = False) -> Reading:
    """Copy a database to a new file, with the commits in its WAL, and describe it. Raises BusyError or StoreError.

    Like any connection, this rolls back a hot journal, and checkpoints a WAL that no other connection uses.
    """
    try:
        if not path.stat().st_size:  # SQLite would delete its WAL
            return Defect.EMPTY
    except (FileNotFoundError, NotADirectoryError):
        return Defect.MISSING
    try:
        with ExitStack() as stack:
            try:
                db = stack.enter_context(access.open_if_closed(path, access.Timing().lease_s))
            except access.InUseError:
                if only_if_closed:
                    raise
                db = stack.enter_context(app_file.open_file(path))
            _copy(db, path, copy, progress)
    except StoreError as error:
        if _is_damage(error.__cause__):
            return Defect.DAMAGED
        raise
    return examine(copy)


def examine(copy: Path) -> Reading:
    """Describe a database that nothing else uses, or say why it cannot be a version."""
    try:
        with closing(sqlite3.connect(sqlite_uri(copy, "ro", immutable=True), uri=True)) as db:
            db.text_factory = read_text
            if defect := _check(db):
                return defect
            rows = {f"{zlib.crc32(ascii(name).encode()):08x}": _count_rows(db, name) for name in stored_tables(db)}
            page_size = db.execute("PRAGMA page_size").fetchone()[0]
    except sqlite3.Error as error:
        if _is_damage(error):
            return Defect.DAMAGED
        raise StoreError(f"cannot check the copy {copy}: {error}") from error
    size = copy.stat().st_size
    if size % page_size:
        return Defect.DAMAGED
    return Content(pages.digest_of(chunks_of(copy)), size, page_size, dict(sorted(rows.items())[:MAX_TABLES]))


def identity_of(copy: Path, birth: str) -> Identity:
    """Return the identity of a file, given one of the node's own copies of it."""
    header = next(chunks_of(copy))
    return Identity(birth, int.from_bytes(header[pages.CHANGE_COUNTER]), header[pages.JOURNAL_MODE] == b"\2\2")


def chunks_of(copy: Path) -> Iterator[bytes]:
    """Yield the content of one of the node's own copies."""
    with copy.open("rb") as file:
        yield from iter(partial(file.read, pages.CHUNK_BYTES), b"")


def with_stand_ins(db: sqlite3.Connection, sql: str) -> sqlite3.Cursor:
    """Run a query, after defining a substitute for each collation and function that only the application has."""
    defined = set()
    while True:
        try:
            return db.execute(sql)
        except sqlite3.OperationalError as error:
            missing = _MISSING_CODE.fullmatch(str(error))
            if missing is None or missing[0] in defined:
                raise
            defined.add(missing[0])
            if missing[1]:
                db.create_collation(missing[1], lambda left, right: (left > right) - (left < right))
            else:
                db.create_function(missing[2], -1, lambda *_: 0, deterministic=True)


def stored_tables(db: sqlite3.Connection) -> list[str]:
    """Return the tables with the application's rows. Of a virtual table's shadow tables, those are not its indexes."""
    sql = """SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage AND name NOT GLOB 'sqlite_*'
        AND (name GLOB '*_content' OR name GLOB '*_docsize' OR name GLOB '*_rowid'
            OR name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow'))"""
    return [name for (name,) in db.execute(sql) if type(name) is str]


def _copy(db: sqlite3.Connection, path: Path, copy: Path, progress: Progress) -> None:
    """Copy the pages. The copy is not flushed, because that would prolong the lock."""
    with app_file.transaction(db):
        cookie = app_file.schema_version(db)  # also pins the snapshot, or every commit would restart the copy
        page_size = db.execute("PRAGMA page_size").fetchone()[0]
        if (size := path.stat().st_size) > ATTACHMENT_BYTES:
            raise UsageError(f"a file that syncs whole can have at most {ATTACHMENT_BYTES:,} bytes, not {size:,}")
        counter = file_use.read_start(path, pages.CHANGE_COUNTER.stop)[pages.CHANGE_COUNTER]
        create_private(copy)
        with closing(sqlite3.connect(copy)) as target:
            target.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
            db.backup(
                target,
                pages=_COPY_PAGES,
                progress=lambda _, left, total: progress((total - left) * page_size, total * page_size),
            )
    with copy.open("r+b") as file:  # the backup API has replaced both fields
        for field, value in ((pages.CHANGE_COUNTER, counter), (pages.SCHEMA_COOKIE, cookie.to_bytes(4, signed=True))):
            file.seek(field.start)
            file.write(value)


def _check(db: sqlite3.Connection) -> Defect | None:
    """Return a database's defect, if any. What only the application can check is no damage."""
    is_parsed = True
    try:
        app_file.load_schema(db)
    except sqlite3.DatabaseError as error:
        if not newer_sqlite.is_unknown_format(error):
            raise
        is_parsed = False
        db.execute("PRAGMA writable_schema = ON")  # skips the definitions that this SQLite cannot parse
    if not db.execute("SELECT 1 FROM sqlite_master").fetchone():
        return Defect.EMPTY
    db.execute("PRAGMA ignore_check_constraints = ON")
    try:
        # Structural damage is reported first, under a heading. Other rows are about the application's constraints.
        (report,) = with_stand_ins(db, "PRAGMA quick_check").fetchone()
        faults = str(report).splitlines()[1:] if str(report).startswith("***") else []
        if any(is_parsed or not each.endswith("never used") for each in faults):  # as a skipped table's pages are
            return Defect.DAMAGED
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_ERROR:
            raise
    return None


def _count_rows(db: sqlite3.Connection, table: str) -> int:
    sql = f"SELECT count(*) FROM (SELECT 1 FROM {quote(table)} LIMIT {_COUNTED_ROWS})"  # noqa: S608
    try:
        return int(with_stand_ins(db, sql).fetchone()[0])
    except sqlite3.OperationalError:  # a table that cannot be read here may have rows
        return 1


def _is_damage(error: BaseException | None) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in _DAMAGE
