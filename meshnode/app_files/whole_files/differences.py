"""Find the rows and lines in which two versions differ, in bounded time and memory.

A version may come from any member, so its views, triggers and generated columns are never run.
"""

import io
import sqlite3
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice, zip_longest
from pathlib import Path
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite import page_check
from meshnode.app_files.whole_files import inspection, pages, readable, version_table
from meshnode.app_files.whole_files.versions import PLAIN_BYTES, Stored
from meshnode.errors import CodecError, DamagedError
from meshnode.home.temp_folders import scratch_folder
from meshnode.limits import MIB
from meshnode.model.fingerprint import table_key
from meshnode.model.formatting import pluralize
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote
from meshnode.util import own_connections

QUICK_BYTES: Final = 8 * MIB  # of the versions that a listing compares, which keeps it to a fraction of a second
HIGHLIGHTS: Final = 3  # shown of a table

_VALUE_BYTES: Final = 64 * MIB
_UNPAIRED_CELLS: Final = 500_000
_SAMPLES: Final = 3  # of each kind of change in a table
_SAMPLE_COLUMNS: Final = 6
_RANKED_ROWS: Final = 1000  # with readable text, of each kind of change in a table
_CHARACTERS: Final = 40  # of each end of a long text, since paths and URLs differ only at the last
_STEPS: Final = 1000  # of SQLite's virtual machine between two looks at the clock
_TABLES: Final = """SELECT name, type FROM pragma_table_list
    WHERE type IN ('table', 'shadow') AND name NOT GLOB 'sqlite_*'"""
_COLUMNS: Final = "SELECT name FROM pragma_table_info(?)"
_UNIQUE: Final = """SELECT name FROM pragma_index_info(
    (SELECT name FROM pragma_index_list(?) WHERE "unique" AND NOT partial ORDER BY name))"""

type _Rows = Iterable[Sequence[Any]]  # each starts with its key


class _Cell(NamedTuple):
    """What is kept of a value, which may be large."""

    digest: int
    text: str  # shortened
    is_text: bool  # the value itself is a string


type _Cells = tuple[_Cell, ...]
type _Entry = tuple[int, _Cells]  # the hash of a row's key, and its cells

SCHEMA: Final = "(schema)"  # stands for a table's name


class Changes(NamedTuple):
    """The changes to one table or plain file."""

    text: str  # the counts, and then a line for some rows; empty if nothing has changed
    counts: tuple[tuple[str, int], ...] = ()  # of the rows that were "added", "changed" and "removed"
    highlights: tuple[readable.Highlight, ...] = ()  # the best first, and one more than is shown
    table: tuple[int, str] | None = None  # its file's number, and its key among that file's counts of rows
    is_work_queue: bool = False


@dataclass(frozen=True)
class Comparison:
    """Two versions, of which large files are compared only with a `folder` for their copies."""

    old: Stored = field(hash=False)
    new: Stored = field(hash=False)
    folder: Path | None
    tx: Tx = field(compare=False)
    limit_s: float = 10.0
    progress: pages.Progress = field(default=pages.no_progress, compare=False)
    begun: float = field(default_factory=time.monotonic, compare=False)

    def changes(self) -> Iterator[tuple[str, Changes]]:
        """Yield each table or file with its changes."""
        for file_no, (old, new) in enumerate(zip_longest(self.old.content.files, self.new.content.files)):
            if old is None or new is None or old.is_database != new.is_database:
                yield (new or old).name, Changes("added" if old is None else "removed" if new is None else "replaced")
            elif old.digest != new.digest and new.is_database:
                with ExitStack() as stack:
                    dbs = [self._open(stack, each, file_no) for each in (self.old, self.new)]
                    yield from _compare_databases(dbs, f"{new.name}: " if new.name else "", file_no)
            elif old.digest != new.digest:
                lines = [self._lines(each, file_no) for each in (self.old, self.new)]
                changes = _compare(lines if new.rows else [(), ()], ["text"], "line")._replace(table=(file_no, ""))
                yield new.name, changes if changes.text else Changes("changed")

    def _check_time(self, done: int = 0, total: int = 0) -> None:
        self.progress(done, total)
        if time.monotonic() > self.begun + self.limit_s:
            raise TimeoutError

    def _read(self, stored: Stored, file_no: int) -> bytearray:
        data = bytearray()
        version_table.write_file(self.tx, stored, file_no, data.extend, self._check_time)
        return data

    def _lines(self, stored: Stored, file_no: int) -> _Rows:
        for line in io.BytesIO(self._read(stored, file_no)):
            self._check_time()
            yield line, line.decode(errors="replace").strip()

    def _open(self, stack: ExitStack, stored: Stored, file_no: int) -> sqlite3.Connection:
        if stored.content.files[file_no].size <= PLAIN_BYTES:
            image = self._read(stored, file_no)
            image[pages.JOURNAL_MODE] = b"\1\1"  # a database in memory cannot be in WAL mode
            db: sqlite3.Connection = stack.enter_context(closing(own_connections.connect(":memory:", sqlite3)))
            db.deserialize(image)
        elif self.folder is None:
            raise OverflowError
        else:
            folder = stack.enter_context(scratch_folder(self.folder))
            copy = version_table.write_copy(self.tx, stored, file_no, folder, self._check_time)
            db = stack.enter_context(inspection.open_copy(copy))
        db.text_factory = lambda data: data.decode(errors="surrogateescape")
        db.execute("PRAGMA trusted_schema = OFF")
        db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _VALUE_BYTES)
        db.set_progress_handler(self._check_time, _STEPS)
        return db


@lru_cache(maxsize=64)  # the dashboard shows a conflict or a page of versions again and again
def find(comparison: Comparison) -> tuple[dict[str, Changes], bool]:
    """Return the changes by table or file, and whether everything could be compared within the limits."""
    found: dict[str, Changes] = {}
    with suppress(CodecError, DamagedError, OSError, sqlite3.Error, UnicodeError, OverflowError):
        for name, changes in comparison.changes():
            if changes.text:
                found.setdefault(name, changes)
        return found, True
    return found, False


def _compare_databases(
    dbs: Sequence[sqlite3.Connection], prefix: str, file_no: int = 0
) -> Iterator[tuple[str, Changes]]:
    yield prefix + SCHEMA, Changes(_compare(list(map(_definitions, dbs)), ["name", "value"], "definition").text)
    tables = {db: dict(db.execute(_TABLES).fetchall()) for db in dbs}
    kinds = tables[dbs[0]] | tables[dbs[1]]
    # A virtual table is shown through the first of its shadow tables that differs, if possible that with its rows.
    for table in sorted(kinds, key=lambda each: (not each.endswith("_content"), each)):
        having = [db for db in dbs if table in tables[db]]
        listed = [_names(db, _COLUMNS, table) for db in having]
        columns = [each for each in listed[0] if each in listed[-1]]
        keys = (_names(having[0], sql, table) for sql in (f"{_COLUMNS} WHERE pk", _UNIQUE))
        key = next((each for each in keys if each and set(each) <= set(columns)), ["_rowid_"])
        sql = f"SELECT {', '.join(map(quote, key + columns))} FROM {quote(table)} NOT INDEXED"  # noqa: S608
        rows = [page_check.with_stand_ins(db, sql) if db in having and columns else () for db in dbs]
        name = table.rpartition("_")[0] if kinds[table] == "shadow" else table
        is_queue = inspection.is_work_queue(having[-1], table)
        changes = _compare(rows, columns, "row")
        yield prefix + name, changes._replace(table=(file_no, table_key(table)), is_work_queue=is_queue)


def _names(db: sqlite3.Connection, sql: str, table: str) -> list[str]:
    return [name for (name,) in db.execute(sql, (table,))]


def _definitions(db: sqlite3.Connection) -> _Rows:
    yield from (
        (kind, name, name, sql) for kind, name, _, sql in inspection.schema_of(db) if str(name)[:7] != "sqlite_"
    )
    yield from ((name, name, *db.execute(f"PRAGMA {name}").fetchone()) for name in ("user_version", "application_id"))


def _compare(sides: Sequence[_Rows], columns: Sequence[str], noun: str) -> Changes:
    """Count the rows that were added, changed and removed, and show some of each."""
    surplus = _surplus(sides, len(columns))
    removed = dict((-surplus).keys())
    found: dict[str, list[tuple[_Cells, _Cells]]] = {"added": [], "changed": []}
    for key, cells in list(surplus.elements()):
        old = removed.pop(key, cells)
        found["added" if old is cells else "changed"].append((old, cells))
        surplus[key, old] += 1
    found["removed"] = [(cells, cells) for _, cells in (-surplus).elements()]
    counts = ", ".join(f"{pluralize(len(rows), noun)} {verb}" for verb, rows in found.items() if rows)
    samples = (f"\n{verb}: {_sample(columns, *row)}" for verb, rows in found.items() for row in rows[:_SAMPLES])
    highlights: list[readable.Highlight] = []
    for verb, rows in found.items():
        described = (readable.highlight(verb, _texts(*row)) for row in reversed(rows))  # the newest first
        highlights += islice(filter(None, described), _RANKED_ROWS)
    numbers = tuple((verb, len(rows)) for verb, rows in found.items())
    return Changes(counts + "".join(samples), numbers, tuple(readable.best_first(highlights)[: HIGHLIGHTS + 1]))


def _texts(old: _Cells, new: _Cells) -> Iterator[tuple[str, str]]:
    """Yield the old and the new text of each cell that has changed. An added or removed row has only new ones."""
    for was, now in zip(old, new, strict=True):
        if old is new or was != now:
            yield was.text if was.is_text and old is not new else "", now.text if now.is_text else ""


def _surplus(sides: Sequence[_Rows], width: int) -> Counter[_Entry]:
    """Count how much more often the new side has each key and row. Both are read in step, so that few take memory."""
    surplus = Counter[_Entry]()
    old_rows, new_rows = map(iter, sides)
    old, new = next(old_rows, ()), next(new_rows, ())
    while old or new:
        start = 0 if surplus else -width  # the same rows in the same order may have got new rowids
        if old[start:] == new[start:] and list(map(type, old)) == list(map(type, new)):  # in Python, 1 equals 1.0
            old, new = next(old_rows, ()), next(new_rows, ())
            continue
        old_entry, new_entry = _entry(old, width), _entry(new, width)
        # A side whose row the other has had already is behind. Letting it catch up makes the rest compare quickly.
        is_old_behind, is_new_behind = surplus[old_entry] > 0, surplus[new_entry] < 0
        if old and (is_old_behind or not is_new_behind):
            _count(surplus, old_entry, -1)
            old = next(old_rows, ())
        if new and (is_new_behind or not is_old_behind):
            _count(surplus, new_entry, 1)
            new = next(new_rows, ())
        if len(surplus) * (width + 1) > _UNPAIRED_CELLS:
            raise OverflowError
    return surplus


def _entry(row: Sequence[Any], width: int) -> _Entry:
    return hash(repr(row[:-width])), tuple(map(_cell, row[-width:]))


def _count(surplus: Counter[_Entry], entry: _Entry, step: int) -> None:
    surplus[entry] += step
    if not surplus[entry]:
        del surplus[entry]


def _cell(value: object) -> _Cell:
    if isinstance(value, bytes):
        return _Cell(hash(value), f"({pluralize(len(value), 'byte')})", is_text=False)
    text = "NULL" if value is None else str(value)
    short = text if len(text) <= 2 * _CHARACTERS else f"{text[:_CHARACTERS]}…{text[-_CHARACTERS:]}"
    return _Cell(hash(repr(value)), short, isinstance(value, str))


def _sample(columns: Sequence[str], old: _Cells, new: _Cells) -> str:
    """Describe a row by its first values, and those that have changed."""
    before, after = ([repr(text) if is_text else text for _, text, is_text in cells] for cells in (old, new))
    filled = {name: text for name, text in zip(columns, after, strict=True) if text != "NULL"}
    changed = {name: f"{before[at]} -> {after[at]}" for at, name in enumerate(columns) if old[at] != new[at]}
    shown = dict(list(filled.items())[:2]) | changed if changed else filled
    return ", ".join(f"{name[:_CHARACTERS]}={text}" for name, text in list(shown.items())[:_SAMPLE_COLUMNS])
