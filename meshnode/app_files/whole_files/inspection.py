"""Check and describe the node's own copies of files, which nothing else uses."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from meshnode.app_files.sqlite import fingerprints, page_check
from meshnode.app_files.whole_files import pages
from meshnode.app_files.whole_files.state import Defect, Reading
from meshnode.app_files.whole_files.versions import COUNTED_ROWS, MAX_TABLES, PLAIN_BYTES, Content
from meshnode.errors import StoreError
from meshnode.model.fingerprint import Fingerprint, table_key
from meshnode.store.sqlite.database import read_text
from meshnode.store.tables.definition import quote
from meshnode.util import own_connections
from meshnode.util.paths import file_size
from meshnode.util.sqlite_uri import sqlite_uri

_DAMAGE: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_LEAKED_PAGE: Final = re.compile(r"Page (\d+)(?::| is) never used")
_MAX_FAULTS: Final = 1_000_000  # that are read from one check
_QUEUE_NAME: Final = re.compile("dirty|dirtied|queue|pending", re.IGNORECASE)


def open_copy(copy: Path) -> closing[sqlite3.Connection]:
    """Open a database that nothing else uses."""
    db = own_connections.connect(sqlite_uri(copy, "ro", immutable=True), sqlite3, uri=True)
    db.text_factory = read_text
    return closing(db)


def examine(copy: Path, max_tables: int = MAX_TABLES) -> Reading:
    """Describe a database that nothing else uses, or say why it cannot be a version."""
    if defect := defect_of(copy):
        return defect
    with open_copy(copy) as db:
        counts = {key: _count_rows(db, name) for key, name in sorted(table_names(db).items())[:max_tables]}
    rows = {key: min(count, COUNTED_ROWS) for key, count in counts.items()}
    all_rows = {key: count for key, count in counts.items() if count >= COUNTED_ROWS}
    page_size = pages.page_size_of(header_of(copy))
    return Content(pages.digest_of(chunks_of(copy)), file_size(copy), page_size, rows, all_rows)


def defect_of(copy: Path) -> Defect | None:
    if not file_size(copy):
        return Defect.EMPTY if copy.exists() else Defect.MISSING
    if not (page_size := pages.page_size_of(header_of(copy))) or file_size(copy) % page_size:
        return Defect.DAMAGED
    try:
        with open_copy(copy) as db:
            return _check(db, copy)
    except sqlite3.Error as error:
        if is_damage(error):
            return Defect.DAMAGED
        raise StoreError(f"cannot check the copy {copy}: {error}") from error


def leaked_pages(copy: Path) -> set[int]:
    """Return the pages that are neither in use nor free, or none if a database may have any other fault."""
    with suppress(sqlite3.DatabaseError), open_copy(copy) as db:
        leaks = list(map(_LEAKED_PAGE.fullmatch, page_check.faults(db, copy, _MAX_FAULTS)))
        if all(leaks) and len(leaks) < _MAX_FAULTS:
            return {int(each[1]) for each in leaks if each}
    return set()


def as_plain_file(copy: Path, as_database: Reading) -> Content | None:
    """Describe a small file that is not a database, or is one without tables."""
    if as_database not in (Defect.EMPTY, Defect.DAMAGED) or file_size(copy) > PLAIN_BYTES:
        return None
    data = copy.read_bytes()
    if as_database is Defect.DAMAGED and data.startswith(pages.MAGIC):
        return None
    lines = {} if b"\0" in data else {"": min(data.count(b"\n"), COUNTED_ROWS)}
    return Content(pages.hash_of([data]), len(data), 0, lines)


def header_of(copy: Path) -> bytes:
    with copy.open("rb") as file:
        return file.read(pages.HEADER_BYTES)


def chunks_of(copy: Path) -> Iterator[bytes]:
    """Yield the content of one of the node's own copies."""
    with copy.open("rb") as file:
        yield from iter(partial(file.read, pages.CHUNK_BYTES), b"")


def schema_of(db: sqlite3.Connection) -> list[tuple[Any, ...]]:
    """Return the type, name, root page and SQL of everything that a database defines."""
    db.execute("PRAGMA writable_schema = ON")  # skips the definitions that this SQLite cannot parse
    return db.execute("SELECT type, name, rootpage, sql FROM sqlite_master").fetchall()


def format_of(copy: Path) -> str:
    """Return a digest of what an application's upgrade changes in a database: its schema and `user_version`."""
    with suppress(sqlite3.Error), open_copy(copy) as db:
        definitions = sorted(ascii(sql) for _, name, _, sql in schema_of(db) if str(name)[:7] != "sqlite_")
        return pages.hash_of([ascii([definitions, *db.execute("PRAGMA user_version")]).encode()])
    return ""  # any member may have written it, and the next reading reports the damage


def fingerprint_of(copy: Path) -> Fingerprint | None:
    """Describe the schema of an intact database, unless this SQLite cannot read it."""
    with suppress(sqlite3.Error), open_copy(copy) as db:
        return fingerprints.read(db)
    return None


def is_work_queue(db: sqlite3.Connection, table: str) -> bool:
    """Return whether a table is named like a queue, and each row has only one integer apart from its id."""
    if not _QUEUE_NAME.search(table):  # a user's ratings or favorites have the same columns
        return False
    columns = db.execute("SELECT upper(type), pk FROM pragma_table_info(?)", (table,)).fetchall()
    has_id = sum(pk for _, pk in columns) == 1
    return 0 < len(columns) <= 1 + has_id and all("INT" in kind for kind, _ in columns)


def table_names(db: sqlite3.Connection) -> dict[str, str]:
    """Return the tables with the application's rows, by hash. Those do not include the indexes of a virtual table."""
    db.execute("PRAGMA writable_schema = ON")
    sql = """SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage AND name NOT GLOB 'sqlite_*'
        AND (name GLOB '*_content' OR name GLOB '*_docsize' OR name GLOB '*_rowid'
            OR name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow'))"""
    return {table_key(name): name for (name,) in db.execute(sql) if type(name) is str}


def _check(db: sqlite3.Connection, copy: Path) -> Defect | None:
    if page_check.faults(db, copy):
        return Defect.DAMAGED
    return None if schema_of(db) else Defect.EMPTY


def _count_rows(db: sqlite3.Connection, table: str) -> int:
    sql = f"SELECT count(*) FROM {quote(table)} NOT INDEXED"  # noqa: S608
    try:
        return int(page_check.with_stand_ins(db, sql).fetchone()[0])
    except sqlite3.DatabaseError:  # a table that cannot be read here may have rows
        return 1


def is_damage(error: BaseException | None) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in _DAMAGE
