"""Ask the application's triggers what a checkout's edits would make of the totals, and roll all of it back.

The capture triggers stay on meanwhile, so their notes tell which rows the application's triggers have written.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from meshnode.errors import StoreError
from meshnode.features.app_files import app_file, checkout_schema, write_order, writer
from meshnode.features.app_files.app_file import FileRow, Key, placeholder
from meshnode.features.app_files.tables import AppTable, Values
from meshnode.features.app_files.writer import Edit
from meshnode.merge.counts import is_number
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.table_writer import is_row_level

_RECENT_MS: Final = 60_000
_LARGEST_DAY: Final = 1e7  # a larger number is no Julian day, and may be infinite


class RolledBackError(Exception):
    """A trigger has rolled back the whole transaction."""


class _Concerned(NamedTuple):
    table: AppTable
    key: Key
    stamps: set[str]  # the columns that hold a time, and so are no totals


class KnownError(NamedTuple):
    """A total that the file showed as `shown` when its triggers gave `computed`."""

    table: AppTable
    row: Values
    column: str
    shown: float
    computed: float
    is_undecided: bool  # otherwise it holds only while the total is unchanged


def totals_after(
    db: sqlite3.Connection,
    tables: Sequence[AppTable],
    pages: Callable[[], Iterable[list[Edit]]],
    doubtful: Mapping[RowId, Edit | None],
    errors: Iterable[KnownError],
) -> dict[tuple[str, Key], Values]:
    """Return the rows of totals that the `doubtful` rows concern, as the triggers leave them after all the edits.

    A doubtful row that stays out of the file comes with the edit that would insert it. The result is empty if a trigger
    needs code that the node lacks. This needs the write lock, and replaces the connection's schema.
    """
    checkout_schema.load_for_replay(db)
    with suppress(StoreError):
        if concerned := _concerned(db, tables, pages(), doubtful):
            with _rolled_back(db):
                return _replay(db, pages(), concerned, errors)
    return {}


def _concerned(
    db: sqlite3.Connection,
    tables: Sequence[AppTable],
    pages: Iterable[list[Edit]],
    doubtful: Mapping[RowId, Edit | None],
) -> list[_Concerned]:
    """Return the file's rows of totals that the triggers write for the doubtful rows alone."""
    targets = {name for table in tables if table.firing for name in table.firing.tables}
    after, _ = app_file.last_note(db) or (0, 0.0)
    with _rolled_back(db):
        _write(db, [edit for page in pages for edit in page if edit.row in doubtful])
        for edit in filter(None, doubtful.values()):
            _force_in(db, edit.in_file())
        with_totals = (table for table in tables if table.name in targets and table.totals)
        noted = [(table, row) for table in with_totals for row in app_file.noted_rows(db, table, after)]
    return [_Concerned(table, x.key, _stamps(table, x)) for table, x in noted if app_file.read_row(db, table, x.key)]


def _replay(
    db: sqlite3.Connection, pages: Iterable[list[Edit]], concerned: list[_Concerned], errors: Iterable[KnownError]
) -> dict[tuple[str, Key], Values]:
    by_key = {(each.table.name, each.key): each for each in concerned}
    for error in errors:
        _correct(db, error)
    for page in pages:
        _write(db, page)
        for edit in filter(_takes_key, page):  # such a row brings totals that no trigger here has computed
            by_key.pop((edit.table.name, edit.table.key_of(edit.after or {})), None)
    rows = ((each, app_file.read_row(db, each.table, each.key)) for each in by_key.values())
    return {(x.table.name, x.key): {name: row[name] for name in row.keys() - x.stamps} for x, row in rows if row}


def _stamps(table: AppTable, row: FileRow) -> set[str]:
    """Return the columns in which triggers have just written the time of the row's note."""
    cells, at_ms = row.values or {}, row.note.written_ms if row.note else 0
    return {name for name in table.totals if is_number(cells.get(name)) and _is_time(float(cells[name]), at_ms)}


def _is_time(number: float, at_ms: int) -> bool:
    """Return whether a number is this time, as a Julian day or as a Unix time in any usual unit."""
    readings_ms = [app_file.note_ms(min(abs(number), _LARGEST_DAY)), *(number * 1000 / 1000**x for x in range(4))]
    return any(abs(each - at_ms) < _RECENT_MS for each in readings_ms)


def _takes_key(edit: Edit) -> bool:
    key_of = edit.table.key_of
    return edit.after is not None and (edit.before is None or key_of(edit.before) != key_of(edit.after))


def _write(db: sqlite3.Connection, page: Sequence[Edit]) -> None:
    """Write edits as an application would: it leaves the totals to its triggers, and does not reinsert a row."""
    edits, steps = write_order.plan([edit.in_file()._replace(moves=False) for edit in page], None)
    for at, before, after, *_ in steps:
        edit = edits[at]
        totals = {name: before.get(name) for name in edit.table.totals} if before else {}
        with _unless_refused(db):
            writer.write_row(db, edit._replace(before=before, after=after and {**after, **totals}))


def _force_in(db: sqlite3.Connection, edit: Edit) -> None:
    """Insert a row, even if another has its unique value."""
    table = edit.table
    cells = {**table.blanks, **{name: (edit.after or {}).get(name) for name in table.names}}
    names, places = ", ".join(map(quote, cells)), ", ".join(map(placeholder, cells.values()))
    with _unless_refused(db):
        db.execute(f"REPLACE INTO {table.quoted} ({names}) VALUES ({places})", [*cells.values()])  # noqa: S608


def _correct(db: sqlite3.Connection, error: KnownError) -> None:
    """Take a known error out of a total, or a trigger that adds to it would carry the error on."""
    table, name = error.table, quote(error.column)
    sql = f"UPDATE {table.quoted} SET {name} = {name} - ? + ? WHERE (? OR {name} = ?) AND {table.key_condition}"  # noqa: S608
    key = table.key_in_file(table.key_of(error.row))
    with _unless_refused(db):
        db.execute(sql, (error.shown, error.computed, error.is_undecided, error.shown, *key))


@contextmanager
def _unless_refused(db: sqlite3.Connection) -> Iterator[None]:
    """Skip a write that a constraint refuses, as when a trigger has inserted the row already."""
    try:
        yield
    except sqlite3.Error as error:
        if not is_row_level(error):
            raise
        if not db.in_transaction:
            raise RolledBackError from error


@contextmanager
def _rolled_back(db: sqlite3.Connection) -> Iterator[None]:
    db.execute("SAVEPOINT meshnode_replay")
    try:
        yield
    finally:
        if db.in_transaction:
            db.execute("ROLLBACK TO meshnode_replay")
            db.execute("RELEASE meshnode_replay")
