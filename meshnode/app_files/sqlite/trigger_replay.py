"""Ask the application's triggers what a checkout's edits would make of the totals, and roll all of it back.

The capture triggers stay on meanwhile, so their notes tell which rows the application's triggers have written. First
the doubtful rows run alone, to find the totals that they concern. Then all edits run, to find the values of those.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, NamedTuple

from meshnode.app_files.sqlite import app_file, checkout_schema, write_order, writer
from meshnode.app_files.sqlite.app_file import FileRow, Key, placeholder
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.app_files.sqlite.writer import Edit
from meshnode.errors import StoreError
from meshnode.merge.counts import is_number
from meshnode.store.sqlite.stored_bases import all_loaded
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.table_writer import is_row_level

_RECENT_MS: Final = 60_000
_LARGEST_DAY: Final = 1e7  # a larger number is no Julian day, and may be infinite

type _Place = tuple[str, Key]  # a row's table and key


class CannotRunError(Exception):
    """A trigger needs code that the node lacks, has refused a row, or has rolled back the whole transaction."""


class KnownError(NamedTuple):
    """A total that the file showed as `shown` when its triggers gave `computed`."""

    id: RowId
    table: AppTable
    row: Values
    column: str
    shown: float
    computed: float
    is_undecided: bool  # otherwise it holds only while the total is unchanged
    is_open: bool


class Total(NamedTuple):
    """A row with totals that a doubtful row concerns."""

    table: AppTable
    row: Values  # at least its key
    columns: list[str]  # those to check
    is_serious: bool = False
    is_new: bool = False  # the file lacked it, so its totals have started from zero
    computed: Values | None = None  # None if it has changed its key, or the triggers have deleted it


class Replay(NamedTuple):
    totals: list[Total]
    created: list[tuple[AppTable, Values]]  # rows of totals that the triggers may have inserted


def run(
    db: sqlite3.Connection,
    tables: Sequence[AppTable],
    pages: Callable[[], Iterable[list[Edit]]],
    doubtful: Mapping[RowId, Edit | None],
    serious: Collection[RowId],
    errors: Sequence[KnownError],
) -> Replay:
    """Return the totals that the `doubtful` rows concern, as the triggers leave them after all the edits.

    A doubtful row that stays out of the file comes with the edit that would insert it. This needs the write lock, and
    replaces the connection's schema. Raises CannotRunError.
    """
    checkout_schema.load_for_replay(db)
    try:
        return _Replayer(db, _with_totals(tables), pages).run(doubtful, set(serious), errors)
    except StoreError as error:
        raise CannotRunError from error


def counted_columns(db: sqlite3.Connection, tables: Sequence[AppTable]) -> dict[str, list[str]]:
    """Return, by table, the columns that triggers write, unless the file has something else than numbers there."""

    def may_count(table: AppTable, name: str) -> bool:
        sql = f"SELECT +{quote(name)} FROM {table.quoted} WHERE {quote(name)} NOT NULL LIMIT 1"  # noqa: S608
        return all(is_number(value) for (value,) in db.execute(sql))

    return {table.name: [name for name in table.amounts if may_count(table, name)] for table in _with_totals(tables)}


def _with_totals(tables: Sequence[AppTable]) -> list[AppTable]:
    targets = {name for table in tables if table.firing for name in table.firing.tables}
    return [table for table in tables if table.name in targets and table.amounts]


class _Replayer:
    def __init__(
        self, db: sqlite3.Connection, tables: list[AppTable], pages: Callable[[], Iterable[list[Edit]]]
    ) -> None:
        self._db = db
        self._tables = tables  # those with totals
        self._pages = pages
        self._last_note, _ = app_file.last_note(db) or (0, 0.0)
        names = {each.name for each in tables}
        # The rows of totals that are new to the file or get another key.
        self._arriving = {_place(x): x for x in self._edits() if x.table.name in names and _takes_key(x)}
        self._concerned_tables: set[str] = set()

    def run(self, doubtful: Mapping[RowId, Edit | None], serious: set[RowId], errors: Sequence[KnownError]) -> Replay:
        found = dict(self._still_listed(errors))
        found |= self._concerned({row: each for row, each in doubtful.items() if row not in serious}, is_serious=False)
        found |= self._concerned({row: doubtful[row] for row in doubtful if row in serious}, is_serious=True)
        if not (found or self._concerned_tables):
            return Replay([], [])
        with _rolled_back(self._db):
            for error in errors:
                _correct(self._db, error)
            first = {x.row: _from_zero(x) for place, x in self._arriving.items() if place in found and not x.before}
            _write(self._db, list(first.values()))
            for page in self._pages():
                _write(self._db, [edit for edit in page if edit.row not in first])
            totals = [each._replace(computed=self._computed(place, each)) for place, each in found.items()]
            tallies = [each for each in self._tables if each.is_tally and each.name in self._concerned_tables]
            return Replay(totals, [(table, x.values) for table, x in self._noted(tallies, self._last_note) if x.values])

    def _edits(self) -> Iterator[Edit]:
        return (edit for page in self._pages() for edit in page)

    def _noted(self, tables: Iterable[AppTable], after: int) -> list[tuple[AppTable, FileRow]]:
        return [(table, row) for table in tables for row in app_file.noted_rows(self._db, table, after)]

    def _still_listed(self, errors: Sequence[KnownError]) -> Iterator[tuple[_Place, Total]]:
        """Yield the listed totals that the edits change, so that their conflicts keep offering the right value.

        That is unknown if the application has changed one meanwhile: its triggers may have added to it or replaced it.
        """
        listed = defaultdict[RowId, list[KnownError]](list)
        for error in (each for each in errors if each.is_open):
            listed[error.id].append(error)
        for edit in self._edits() if listed else ():
            if edit.row not in listed or edit.before is None or edit.after is None or _takes_key(edit):
                continue
            columns = [each.column for each in listed[edit.row] if (edit.before.get(each.column) or 0) == each.shown]
            yield _place(edit), Total(edit.table, all_loaded(edit.after), columns)

    def _concerned(self, rows: Mapping[RowId, Edit | None], *, is_serious: bool) -> dict[_Place, Total]:
        """Return the totals that the triggers write for these rows alone. Only serious ones concern arriving totals."""
        db = self._db
        if not rows:
            return {}
        with _rolled_back(db):
            _write(db, [each for each in self._arriving.values() if is_serious and each.row not in rows])
            after, _ = app_file.last_note(db) or (0, 0.0)
            is_written = _write(db, [edit for edit in self._edits() if edit.row in rows])
            are_inserted = [_force_in(db, edit.in_file()) for edit in rows.values() if edit]
            if is_serious and not (is_written and all(are_inserted)):
                raise CannotRunError
            noted = self._noted(self._tables, after)
        self._concerned_tables.update(table.name for table, _ in noted if is_serious)
        found = {}
        for table, row in noted:
            place = table.name, row.key
            is_new = place in self._arriving
            if is_serious if is_new else app_file.read_row(db, table, row.key):
                found[place] = Total(table, table.named(row.key), _without_stamps(table, row), is_serious, is_new)
        return found

    def _computed(self, place: _Place, total: Total) -> Values | None:
        is_rekeyed = place in self._arriving and self._arriving[place].before  # its triggers may count its rows again
        return None if is_rekeyed else app_file.read_row(self._db, total.table, place[1])


def _place(edit: Edit) -> _Place:
    return edit.table.name, edit.table.key_of(edit.after or {})


def _takes_key(edit: Edit) -> bool:
    key_of = edit.table.key_of
    return edit.after is not None and (edit.before is None or key_of(edit.before) != key_of(edit.after))


def _from_zero(insert: Edit) -> Edit:
    row = insert.after or {}
    return insert._replace(after=row | {name: 0 for name in insert.table.amounts if is_number(row.get(name))})


def _without_stamps(table: AppTable, row: FileRow) -> list[str]:
    """Return a table's totals, except the columns in which triggers have just written the time of the row's note."""
    cells, at_ms = row.values or {}, row.note.written_ms if row.note else 0
    return [name for name in table.amounts if not (is_number(cells.get(name)) and _is_time(float(cells[name]), at_ms))]


def _is_time(number: float, at_ms: int) -> bool:
    """Return whether a number is this time, as a Julian day or as a Unix time in any usual unit."""
    readings_ms = [app_file.note_ms(min(abs(number), _LARGEST_DAY)), *(number * 1000 / 1000**x for x in range(4))]
    return any(abs(each - at_ms) < _RECENT_MS for each in readings_ms)


def _write(db: sqlite3.Connection, page: Sequence[Edit]) -> bool:
    """Write edits as an application would, and return whether none was refused.

    An application leaves the totals to its triggers, and does not reinsert a row.
    """
    edits, steps = write_order.plan([edit.in_file()._replace(moves=False) for edit in page], None)
    is_complete = True
    for at, before, after, *_ in steps:
        totals = {name: before.get(name) for name in edits[at].table.amounts} if before else {}
        step = edits[at]._replace(before=before, after=after and {**after, **totals})
        is_complete &= _attempt(db, partial(writer.write_row, db, step))
    return is_complete


def _force_in(db: sqlite3.Connection, edit: Edit) -> bool:
    """Insert a row, even if another has its unique value. Return False if it is refused all the same."""
    table = edit.table
    cells = {**table.blanks, **{name: (edit.after or {}).get(name) for name in table.names}}
    names, places = ", ".join(map(quote, cells)), ", ".join(map(placeholder, cells.values()))
    sql = f"REPLACE INTO {table.quoted} ({names}) VALUES ({places})"  # noqa: S608
    return _attempt(db, partial(writer.execute, db, sql, [*cells.values()]))


def _correct(db: sqlite3.Connection, error: KnownError) -> None:
    """Take a known error out of a total, or a trigger that adds to it would carry the error on."""
    table, name = error.table, quote(error.column)
    sql = f"UPDATE {table.quoted} SET {name} = {name} - ? + ? WHERE (? OR {name} = ?) AND {table.key_condition}"  # noqa: S608
    key = table.key_in_file(table.key_of(error.row))
    _attempt(db, partial(writer.execute, db, sql, (error.shown, error.computed, error.is_undecided, error.shown, *key)))


def _attempt(db: sqlite3.Connection, write: Callable[[], object]) -> bool:
    """Return False if a constraint refuses a write, as when a trigger has inserted the row already."""
    try:
        write()
    except sqlite3.Error as error:
        if not is_row_level(error):
            raise
        if not db.in_transaction:
            raise CannotRunError from error
        return False
    return True


@contextmanager
def _rolled_back(db: sqlite3.Connection) -> Iterator[None]:
    db.execute("SAVEPOINT meshnode_replay")
    try:
        yield
    finally:
        if db.in_transaction:
            db.execute("ROLLBACK TO meshnode_replay")
            db.execute("RELEASE meshnode_replay")
