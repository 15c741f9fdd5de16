"""Keep `FileState.unsynced` true: one entry for each cause that keeps rows or values of a table on this device.

Every row that capture reads or a checkout writes passes through here. An entry has the keys of a few *examples*, and
lasts while the file still has one of them with that cause. So a commit costs one lookup per entry. A table is searched
only when the last example has gone and there may be other rows.

A key is not kept if it is forgotten, too large, or cannot be looked up. If an entry has only such rows, the table is
searched when one of them is deleted, and at each start or migration.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, dropwhile, filterfalse, islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity.new_rows import mesh_key
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.left_behind import deferred_rows, unsynced_warning
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, limits, repeated_keys
from meshnode.app_files.sqlite.app_file import FileRow, Key
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.app_files.sqlite.writer import Edit
from meshnode.engine.apply.local_writes import is_writer
from meshnode.limits import KIB
from meshnode.model.unsynced import NOTICE_KINDS, Cause, notice_kind
from meshnode.store.log import held, notices
from meshnode.store.sqlite.database import UnreadableText
from meshnode.store.tables.adopted_files import FileState, Unsynced

EXAMPLES: Final = 16
_EXAMPLE_BYTES: Final = 2 * KIB  # no key is added beyond this, because every round reads them
_PAGE_ROWS: Final = 1024


class _Subject(NamedTuple):
    """What identifies an entry."""

    table_no: int
    cause: Cause
    column: str


class UnsyncedRows:
    """Collects the causes in one snapshot or checkout. Nothing is stored before `save`."""

    def __init__(self, session: Session, db: sqlite3.Connection) -> None:
        self._session, self._db = session, db
        self._entries = {_Subject(each.table_no, each.cause, each.column): each for each in session.state.unsynced}
        self._has_unkept: dict[_Subject, bool] = {}  # whether any row seen, whose key is not kept, still exists
        self.has_met_one = False  # an examined row has a cause, or may have had one

    def examine(self, table: BoundTable, rows: Iterable[FileRow]) -> None:
        """Take rows that have or had a cause as examples. Those that no longer have it are dropped by `save`."""
        app, to_look_up = table.app, []
        of_values = [each for each in self._session.state.unsynced if each.table_no == table.no and each.column]
        for row in rows:
            key = app.key_of(row.values) if row.values else row.key
            if of_values and any(each.has_more or key in each.examples for each in of_values):
                self.has_met_one = True
            for cause, column in self._causes(app, key, row.values):
                self._add(table, _Subject(table.no, cause, column), key, row)
            if self._session.has_forgotten and limits.is_valid_key(key):
                to_look_up.append(row)
        for row in self._session.run(partial(_forgotten, table, to_look_up)) if to_look_up else ():
            if (subject := _Subject(table.no, Cause.FORGOTTEN, "")) in self._entries or row.values:
                self._add(table, subject, row.key, row)

    def examine_edits(self, edits: Sequence[Edit]) -> None:
        """Examine what a checkout has written. A row that was hidden comes back with the values that only it has."""
        by_table = defaultdict[int, list[Edit]](list)
        for edit in edits:
            by_table[edit.row.table_no].append(edit)
        for table in (each for each in self._session.tables if each.no in by_table):
            own = by_table[table.no]
            self.examine(
                table, (FileRow(table.app.key_of(each.after or each.before or {}), each.after) for each in own)
            )

    def save(self, written: Collection[int], *, thorough: bool = False) -> None:
        """Check the entries of the `written` tables, or with `thorough` all, and store them if they have changed."""
        session = self._session
        tables = {table.no: table for table in session.tables}
        for subject in [*self._entries]:
            if subject.table_no not in tables:  # it no longer syncs at all
                del self._entries[subject]
            elif subject.cause is not Cause.READER_EDIT and (thorough or subject.table_no in written):
                self._check(tables[subject.table_no], subject, thorough=thorough)
        entries = [_described(tables[each.table_no].app, each) for _, each in sorted(self._entries.items())]
        if entries != session.state.unsynced or (thorough and not session.state.has_listed_unsynced):
            session.update(partial(_store, session, entries, is_complete=thorough))

    def _causes(self, table: AppTable, key: Key, values: Values | None) -> Iterator[tuple[Cause, str]]:
        """Yield what keeps a row, or some of its values, out of events. Each cause comes with its column, if any."""
        if cause := limits.key_problem(key):
            yield cause, ""
        elif values is not None:
            key_bytes = limits.size_of((*key, *table.key_names))
            for name in table.columns:
                if cause := limits.value_problem(values.get(name), name, key_bytes):
                    yield cause, name
            if table.has_loose_key and repeated_keys.count(self._db, table, key) > 1:
                yield Cause.REPEATED_KEY, ""

    def _add(self, table: BoundTable, subject: _Subject, key: Key, row: FileRow) -> None:
        self.has_met_one = True
        entry = self._entries.get(subject) or Unsynced(table.no, table.app.name, subject.cause, subject.column)
        if subject.cause is Cause.FORGOTTEN or not _can_keep(table.app, key):
            # A row that cannot be looked up has no values, so only its note says whether it exists.
            exists = row.values is not None or (row.note is not None and row.note.deleted_ms is None)
            self._has_unkept[subject] = exists or self._has_unkept.get(subject, False)
            if exists and subject.cause is not Cause.FORGOTTEN:
                entry = replace(entry, row=repeated_keys.key_text(table.app, key))
            entry = replace(entry, has_more=True)
        elif key not in entry.examples:
            has_room = len(entry.examples) < EXAMPLES and limits.size_of(chain(*entry.examples)) < _EXAMPLE_BYTES
            entry = replace(entry, examples=(*entry.examples, key)) if has_room else replace(entry, has_more=True)
        self._entries[subject] = entry

    def _check(self, table: BoundTable, subject: _Subject, *, thorough: bool) -> None:
        """Drop an entry's examples up to the first that still has its cause, and the entry if no row has."""
        entry, has_unkept = self._entries.pop(subject), self._has_unkept.get(subject)
        drop = filterfalse if self._session.state.erase else dropwhile  # no forgotten key may remain
        examples = tuple(drop(lambda key: not self._has_cause(table.app, subject, key), entry.examples))
        is_in_doubt = entry.examples or (thorough if has_unkept is None else not has_unkept)
        if examples or (entry.has_more and not is_in_doubt):
            self._entries[subject] = replace(entry, examples=examples)
        elif entry.has_more:
            for row in self._search(table, subject):
                self._add(table, subject, row.key, row)
                if self._entries[subject].has_more:
                    break

    def _has_cause(self, table: AppTable, subject: _Subject, key: Key) -> bool:
        if len(key) != len(table.key):  # a migration has changed the key
            return False
        if subject.cause is Cause.NULL_KEY:
            return repeated_keys.count(self._db, table, key) > 0
        values = app_file.read_row(self._db, table, key)
        causes = self._causes(table, table.key_of(values), values) if values else ()
        return (subject.cause, subject.column) in causes

    def _search(self, table: BoundTable, subject: _Subject) -> Iterator[FileRow]:
        """Yield the rows of a table that have a cause."""
        rows, wanted = app_file.all_rows(self._db, table.app), (subject.cause, subject.column)
        if subject.cause is not Cause.FORGOTTEN:
            yield from (row for row in rows if wanted in self._causes(table.app, row.key, row.values))
            return
        only_keys = (FileRow(row.key, table.app.named(row.key)) for row in rows if limits.is_valid_key(row.key))
        while page := list(islice(only_keys, _PAGE_ROWS)):
            yield from self._session.run(partial(_forgotten, table, page))


def _described(table: AppTable, entry: Unsynced) -> Unsynced:
    """Return an entry with the table's present names, and its present example."""
    row = repeated_keys.key_text(table, entry.examples[0]) if entry.examples else entry.row
    details = {Cause.NULL_KEY: ", ".join(table.key_names), Cause.REPEATED_KEY: row}
    return replace(entry, table=table.name, row=row, detail=details.get(entry.cause, ""))


def _can_keep(table: AppTable, key: Key) -> bool:
    is_unindexed = table.has_loose_key and key[0] is None
    return not is_unindexed and UnreadableText not in map(type, key) and limits.size_of(key) <= limits.KEY_BYTES


def _forgotten(table: BoundTable, rows: list[FileRow], workspace: Workspace) -> list[FileRow]:
    """Return the rows whose keys are forgotten. One that gets a token of its own is a new row."""
    if table.has_own_token or not held.any_forgotten(workspace.tx, table.no):
        return []
    keys = (mesh_key(workspace, table, row.values or table.app.named(row.key)) for row in rows)
    pairs = zip(rows, map(table.encode_key, keys), strict=True)
    return [row for row, key in pairs if held.is_forgotten(workspace.tx, table.no, key)]


def follow_reader_edits(session: Session) -> None:
    """List the tables with edits that wait for the right to write. The signing queue has those, so no row is read."""
    others = [each for each in session.state.unsynced if each.cause is not Cause.READER_EDIT]

    def job(workspace: Workspace, state: FileState) -> None:
        entries, file = [*others], session.read_file(workspace.tx)
        for table in () if is_writer(workspace.context) else session.tables:
            edited = (base for base, is_edit in deferred_rows(workspace.tx, file, table.no) if is_edit)
            if base := next(edited, None):
                row = repeated_keys.key_text(table.app, table.app.key_of(base.file_row))
                entries.append(Unsynced(table.no, table.app.name, Cause.READER_EDIT, row=row))
        entries.sort(key=lambda each: (each.table_no, each.cause, each.column))
        if entries != state.unsynced:
            _store(session, entries, workspace, state)

    if session.has_deferred or others != session.state.unsynced:
        session.update(job)


def _store(
    session: Session, entries: list[Unsynced], workspace: Workspace, state: FileState, *, is_complete: bool = False
) -> None:
    """Replace the entries. Record a notice for each new one, and end those of the causes that are over."""
    known = {(each.table_no, each.cause, each.column) for each in state.unsynced}
    for each in entries:
        if (each.table_no, each.cause, each.column) not in known:
            text = unsynced_warning(session.path, each).text
            workspace.notice(notice_kind(each.cause), workspace.tables[each.table_no], text)
    lasting = {(each.table_no, notice_kind(each.cause)) for each in entries}
    for table_no in {*workspace.tables, *(each.table_no for each in state.unsynced)}:
        name = workspace.context.tables.numbered(workspace.tx, table_no).text
        for kind in (each for each in NOTICE_KINDS if (table_no, each) not in lasting):
            notices.end(workspace.tx, kind, table=name)
    state.unsynced = entries
    state.has_listed_unsynced |= is_complete
