"""Write checked-out rows to the file, through a connection that has loaded the schema of `checkout_schema`.

SQLite checks UNIQUE after each row, so the order matters although the final state is valid. Deletes come first, then
updates, then inserts. A row that takes another's unique value is deleted and inserted again, which lets two rows swap
values. Its local columns are read beforehand and put back afterwards.

The file may still reject a row, for example in a trigger. The caller then rolls back, and plans again without it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from meshnode.features.app_files import newer_sqlite
from meshnode.features.app_files.app_file import placeholder
from meshnode.features.app_files.tables import AppTable, Values, differing
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.table_writer import is_row_level


class Edit(NamedTuple):
    """One row's change. None means that the file does not show the row."""

    row: RowId
    table: AppTable
    before: Values | None
    after: Values | None
    moves: bool = False  # delete and insert it, because it is remapped or takes another row's unique value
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


def write_edits(db: sqlite3.Connection, edits: Sequence[Edit]) -> dict[RowId, str]:
    """Apply the edits, parents first, and return why the file rejected some. Commit only if it rejected none."""
    rejected, edits = {}, _with_local(db, edits)
    deletes = [(_delete, edit) for edit in reversed(edits) if edit.before and (edit.moves or not edit.after)]
    updates = [(_update, edit) for edit in edits if edit.before and edit.after and not edit.moves]
    inserts = [(_insert, edit) for edit in edits if edit.after and (edit.moves or not edit.before)]
    # A row that gets its rowid back goes first, or a new row might take that.
    inserts.sort(key=lambda each: each[1].table.rowid not in (each[1].local or ()))
    restores = [(_restore_local, edit) for _, edit in inserts if edit.local and edit.table.local]
    duplicates = [(_insert, copy) for edit in edits for copy in _remove_duplicates(db, edit)]
    for write, edit in (*deletes, *updates, *inserts, *restores, *duplicates):
        try:
            write(db, edit)
        except sqlite3.Error as error:
            # Only a row that is written can be rejected. Other errors, such as a lock or a full disk, end the checkout.
            if write is _delete or not is_row_level(error):
                raise
            rejected[edit.row] = str(error)
            if not db.in_transaction:  # a trigger has rolled everything back
                break
    return rejected


def read_local(db: sqlite3.Connection, edit: Edit, names: Collection[str]) -> Values:
    """Return what a row has in some columns that do not sync, before its edit."""
    table = edit.table
    sql = f"SELECT {', '.join(map(quote, names))} FROM {table.quoted} WHERE {table.key_condition}"  # noqa: S608
    rows = db.execute(sql, table.key_of(edit.before or {})).fetchall()
    return dict(zip(names, rows[0], strict=True)) if rows else {}


def _remove_duplicates(db: sqlite3.Connection, edit: Edit) -> list[Edit]:
    """Delete the duplicates of a link, which would be left with a missing or wrong parent. Return those to insert."""
    table = edit.table
    if not (edit.before and table.is_keyless_link):
        return []
    key, (terms, indexed) = table.key_of(edit.before), table.key_index
    same_key = f"{indexed} AND ({terms}) = ({', '.join('?' * len(key))})"
    count = _execute(db, f"DELETE FROM {table.quoted} WHERE {same_key} AND NOT {table.key_condition}", (*key, *key))  # noqa: S608
    after = edit.after or edit.successor
    return [Edit(edit.row, table, None, after)] * count if after else []


def _with_local(db: sqlite3.Connection, edits: Sequence[Edit]) -> list[Edit]:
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


def _execute(db: sqlite3.Connection, sql: str, values: Sequence[Any]) -> int:
    """Run a statement and return its row count. Raises NewerSqliteError if it fails through no fault of the row."""
    try:
        return db.execute(sql, values).rowcount
    except sqlite3.OperationalError as error:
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
    _execute(db, f"DELETE FROM {table.quoted} WHERE {table.key_condition}", table.key_of(edit.before or {}))  # noqa: S608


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
    names, places = ", ".join(map(quote, (*table.names, *local))), ", ".join(map(placeholder, values))
    _execute(db, f"INSERT INTO {table.quoted} ({names}) VALUES ({places})", values)  # noqa: S608
    if table.has_loose_key:
        _put_first(db, edit, db.execute("SELECT last_insert_rowid()").fetchall()[0][0])


def _put_first(db: sqlite3.Connection, edit: Edit, rowid: int) -> None:
    """Give a written row the lowest rowid among those with its key, in a table whose key no index enforces.

    Only the first such row syncs, so an earlier one would otherwise pass for an edit of the written row.
    """
    table, name = edit.table, quote(edit.table.rowid)
    first = read_local(db, edit._replace(before=edit.after), [table.rowid]).get(table.rowid, rowid)
    if first != rowid:
        ((spare,),) = db.execute(f"SELECT min({name}) - 1 FROM {table.quoted}").fetchall()  # noqa: S608
        for old, new in ((first, spare), (rowid, first), (spare, rowid)):
            _execute(db, f"UPDATE {table.quoted} SET {name} = ? WHERE {name} = ?", (new, old))  # noqa: S608


def _restore_local(db: sqlite3.Connection, edit: Edit) -> None:
    """Undo what triggers have done to the local values of a row that they took for a new one."""
    table, local = edit.table, edit.local or {}
    current = read_local(db, edit._replace(before=edit.after), table.local)
    if names := differing(current, local, current.keys() & local.keys()):
        _assign(db, table, edit.after or {}, {name: local[name] for name in names})


def _assign(db: sqlite3.Connection, table: AppTable, row: Values, cells: Values) -> int:
    assignments = ", ".join(f"{quote(name)} = {placeholder(value)}" for name, value in cells.items())
    sql = f"UPDATE {table.quoted} SET {assignments} WHERE {table.key_condition}"  # noqa: S608
    return _execute(db, sql, (*cells.values(), *table.key_of(row)))
