"""The statements that write one checked-out row. `write_order` orders them, and `page_writer` runs them.

The local columns and the rowid of a row that is deleted and inserted again are read beforehand and put back afterwards.
"""

import sqlite3
from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite import app_file, missing_code, newer_sqlite
from meshnode.app_files.sqlite.app_file import placeholder
from meshnode.app_files.sqlite.tables import AppTable, Values, differing
from meshnode.model import sql_tokens
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.table_writer import is_row_level

_FIRST_UNUSED: Final = -(2**52)  # a REAL column still tells the numbers from here on apart


class Edit(NamedTuple):
    """One row's change. None means that the file does not show the row."""

    row: RowId
    table: AppTable
    before: Values | None
    after: Values | None
    moves: bool = False  # delete and insert it, because it is remapped or an update cannot free its unique value
    deleted: bool = False  # the row is gone from the store, and not merely hidden
    successor: Values | None = None  # without `after`: the row that references to this one should lead to
    predecessor: Values | None = None  # without `before`: what references to this row have held while it was hidden
    is_remapped: bool = False  # sync has given it another key, which no application asked for
    may_have_moved: bool = False  # it is gone, and whether it was deleted or got another key is unknown
    is_reinserted: bool = False  # it is gone, but the row that takes its key may be the same one
    local: Values | None = None  # what the row has had in the columns that do not sync

    def in_file(self) -> Edit:
        """Return the edit with each `<root>/...` path expanded to this device's folder, as it must be written."""
        if not self.table.paths:
            return self
        rows = (self.before, self.after, self.successor, self.predecessor)
        before, after, successor, predecessor = (row and self.table.paths.in_file(row) for row in rows)
        return self._replace(before=before, after=after, successor=successor, predecessor=predecessor)


class Rowids:
    """Keeps new rows off the rowids that other rows are going to get back."""

    def __init__(self, db: sqlite3.Connection, edits: Sequence[Edit]) -> None:
        self._last: dict[str, int] = {}
        tables = {each.table.name: each.table for each in edits if each.table.rowid in (each.local or ())}
        for table in tables.values():
            if not sql_tokens.has_keyword(table.sql, "AUTOINCREMENT"):
                sql = f"SELECT max({quote(table.rowid)}) FROM {table.quoted}"  # noqa: S608
                self._last[table.name] = db.execute(sql).fetchall()[0][0] or 0

    def assign(self, edit: Edit) -> Edit:
        """Return an insert with a rowid, if SQLite must not choose it."""
        table, local = edit.table, edit.local or {}
        if table.name not in self._last or table.rowid in local:
            return edit
        self._last[table.name] += 1
        return edit._replace(local={**local, table.rowid: self._last[table.name]})


def write_row(db: sqlite3.Connection, edit: Edit) -> None:
    if edit.before and edit.after:
        _update(db, edit)
    elif edit.after:
        _insert(db, edit)
    else:
        _delete(db, edit)


def unused_value(like: Any, number: int) -> Any:
    """Return a temporary value that no row has. It has the type of `like`, which a STRICT table checks."""
    value = _FIRST_UNUSED - number
    if isinstance(like, str | bytes):
        return str(value) if isinstance(like, str) else str(value).encode()
    return float(value) if isinstance(like, float) else value


def read_local(db: sqlite3.Connection, edit: Edit, names: Collection[str]) -> Values:
    """Return what a row has in some columns that do not sync, before its edit."""
    table = edit.table
    sql = f"SELECT {', '.join(map(quote, names))} FROM {table.quoted} WHERE {table.key_condition}"  # noqa: S608
    rows = db.execute(sql, table.key_of(edit.before or {})).fetchall()
    return dict(zip(names, rows[0], strict=True)) if rows else {}


def remove_duplicates(db: sqlite3.Connection, edit: Edit) -> list[Edit]:
    """Delete the duplicates of a link, which would be left with a missing or wrong parent. Return those to insert."""
    table = edit.table
    if not (edit.before and table.is_keyless_link):
        return []
    key, (terms, indexed) = table.key_of(edit.before), table.key_index
    same_key = f"{indexed} AND ({terms}) = ({', '.join('?' * len(key))})"
    count = execute(db, f"DELETE FROM {table.quoted} WHERE {same_key} AND NOT {table.key_condition}", (*key, *key))  # noqa: S608
    after = edit.after or edit.successor
    return [Edit(edit.row, table, None, after)] * count if after else []


def with_local(db: sqlite3.Connection, edits: Sequence[Edit]) -> list[Edit]:
    """Give each row that is inserted the rowid and unsynced columns of the deleted row that it replaces."""
    replaced: dict[tuple[str, tuple[Any, ...]], Edit] = {}  # by the table and key of the replacement
    for edit in sorted(edits, key=lambda edit: edit.moves):  # a row's own values override those of a duplicate
        if (edit.table.local or edit.table.rowid) and (replacement := _replacement(db, edit)):
            replaced[edit.table.name, edit.table.key_of(replacement)] = edit
    completed = list(edits)
    for at, edit in enumerate(edits if replaced else ()):
        table = edit.table
        if edit.after and not edit.local and (old := replaced.get((table.name, table.key_of(edit.after)))):
            names = [*table.local, table.rowid] if table.rowid else [*table.local]
            completed[at] = edit._replace(local=read_local(db, old, names))
    return completed


def _replacement(db: sqlite3.Connection, edit: Edit) -> Values | None:
    """Return the row that inherits the unsynced columns of one that an edit deletes from the file, or None."""
    if edit.after:
        return edit.after if edit.moves else None  # it is deleted and inserted again, or else only updated
    if edit.is_reinserted:
        return edit.before
    # A table with one row is taken to hold settings. If that row is deleted, as in a new file, the mesh's row with the
    # same key inherits from it. Otherwise the `successor` does, which takes over this row's references.
    second_row = f"SELECT 1 FROM {edit.table.quoted} LIMIT 1 OFFSET 1"  # noqa: S608
    return edit.before if edit.deleted and not db.execute(second_row).fetchall() else edit.successor


def execute(db: sqlite3.Connection, sql: str, values: Sequence[Any]) -> int:
    """Run a statement and return its row count. Raises StoreError if it fails through no fault of the row."""
    try:
        return db.execute(sql, values).rowcount
    except sqlite3.OperationalError as error:
        if missing_code.is_cause_of(error):
            raise app_file.missing_code_error(error) from error
        is_unknown = newer_sqlite.is_unknown_format(error) or newer_sqlite.may_be_jsonb(error, values)
        # The error looks like the row's fault, but a statement that does not even compile would fail for any row.
        if is_row_level(error) and (is_unknown or not _compiles(db, sql, values)):
            raise newer_sqlite.NewerSqliteError(db.execute("PRAGMA database_list").fetchall()[0][2], error) from error
        raise


def _compiles(db: sqlite3.Connection, sql: str, values: Sequence[Any]) -> bool:
    try:
        db.execute(f"EXPLAIN {sql}", values).fetchall()
    except sqlite3.OperationalError:
        return False
    return True


def _delete(db: sqlite3.Connection, edit: Edit) -> None:
    table = edit.table
    execute(db, f"DELETE FROM {table.quoted} WHERE {table.key_condition}", table.key_of(edit.before or {}))  # noqa: S608


def _update(db: sqlite3.Connection, edit: Edit) -> None:
    """Write a row's changed columns."""
    table = edit.table
    before = edit.before or {}
    after = edit.after or {}
    names = differing(before, after, table.names)
    if not names:  # only a path's form in the mesh has changed, between absolute and relative
        return
    is_rekeyed = table.has_loose_key and table.key_of(before) != table.key_of(after)
    old_rowid = read_local(db, edit, [table.rowid]) if is_rekeyed else {}
    if not _assign(db, table, before, {name: after.get(name) for name in names}):
        _insert(db, edit)  # the row is missing: the application's REPLACE removed it without firing a trigger
    elif old_rowid:
        _put_first(db, edit, old_rowid[table.rowid])


def _insert(db: sqlite3.Connection, edit: Edit) -> None:
    """Insert the edit's row. Its local columns get their former values, or blanks where NOT NULL requires them."""
    table = edit.table
    local = {**table.blanks, **(edit.local or {})}
    values = [*map((edit.after or {}).get, table.names), *local.values()]
    execute(db, _insert_sql(table.quoted, (*table.names, *local), tuple(map(placeholder, values))), values)
    if table.has_loose_key:
        _put_first(db, edit, db.execute("SELECT last_insert_rowid()").fetchall()[0][0])


@lru_cache(maxsize=64)
def _insert_sql(table: str, names: tuple[str, ...], places: tuple[str, ...]) -> str:
    return f"INSERT INTO {table} ({', '.join(map(quote, names))}) VALUES ({', '.join(places)})"  # noqa: S608


def _put_first(db: sqlite3.Connection, edit: Edit, rowid: int) -> None:
    """Give a written row the lowest rowid among those with its key, in a table whose key no index enforces.

    Only the first such row syncs, so an earlier one would otherwise pass for an edit of the written row.
    """
    table, name = edit.table, quote(edit.table.rowid)
    first = read_local(db, edit._replace(before=edit.after), [table.rowid]).get(table.rowid, rowid)
    if first != rowid:
        ((spare,),) = db.execute(f"SELECT min({name}) - 1 FROM {table.quoted}").fetchall()  # noqa: S608
        for old, new in ((first, spare), (rowid, first), (spare, rowid)):
            execute(db, f"UPDATE {table.quoted} SET {name} = ? WHERE {name} = ?", (new, old))  # noqa: S608


def restore_local(db: sqlite3.Connection, edit: Edit) -> None:
    """Undo what triggers have done to the local values of a row that they took for a new one."""
    table, local = edit.table, edit.local or {}
    current = read_local(db, edit._replace(before=edit.after), table.local)
    if names := differing(current, local, current.keys() & local.keys()):
        _assign(db, table, edit.after or {}, {name: local[name] for name in names})


def _assign(db: sqlite3.Connection, table: AppTable, row: Values, cells: Values) -> int:
    assignments = ", ".join(f"{quote(name)} = {placeholder(value)}" for name, value in cells.items())
    sql = f"UPDATE {table.quoted} SET {assignments} WHERE {table.key_condition}"  # noqa: S608
    return execute(db, sql, (*cells.values(), *table.key_of(row)))
