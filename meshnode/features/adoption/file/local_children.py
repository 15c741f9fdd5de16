"""Keep the foreign keys of local tables right when a checkout deletes or renumbers their parents.

SQLite's own actions are off during a checkout, because their effects on synced tables arrive as events.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from meshnode.features.adoption.file.app_file import needs_application_code
from meshnode.features.adoption.file.sql_text import fold
from meshnode.features.adoption.file.tables import AppTable, Values
from meshnode.features.adoption.file.writer import Edit
from meshnode.store.tables.definition import quote

_PARKED: Final = -(2**62)  # ids are moved below this first, so that two rows can swap theirs under a UNIQUE index


class _ForeignKey(NamedTuple):
    table: str  # quoted, like the columns
    columns: list[str]
    parent: AppTable
    parent_columns: list[str]
    on_delete: str


def follow_parents(db: sqlite3.Connection, edits: Sequence[Edit], synced: Sequence[AppTable]) -> None:
    """Apply ON DELETE actions for deleted rows, and follow rows whose key changed. Hiding a row changes nothing."""
    edits = [edit for edit in edits if edit.deleted or edit.moves]
    for key in list(_foreign_keys(db, synced)) if edits else ():
        changes = [(edit.before or {}, edit.after) for edit in edits if edit.table is key.parent]
        try:
            _on_delete(db, key, [before for before, after in changes if after is None])
            if key.parent.rowid_key and key.parent_columns == list(key.parent.key_names):
                name = key.parent_columns[0]
                _renumber(db, key, [(old[name], new[name]) for old, new in changes if new and old[name] != new[name]])
        except sqlite3.OperationalError as error:
            if not needs_application_code(error):
                raise


def _foreign_keys(db: sqlite3.Connection, synced: Sequence[AppTable]) -> Iterator[_ForeignKey]:
    parents = {fold(table.name): table for table in synced}
    rows = db.execute(
        'SELECT name, id, "table", on_delete, "from", "to" FROM main.sqlite_master, pragma_foreign_key_list(name,'
        " 'main') WHERE type = 'table' AND sql NOT LIKE 'CREATE VIRTUAL%' ORDER BY name, id, seq"
    ).fetchall()
    for (table, _, parent_name, on_delete), parts in groupby(rows, lambda row: tuple(row[:4])):
        columns, targets = zip(*(row[4:] for row in parts), strict=True)
        if not all(isinstance(name, str) for name in (table, parent_name, *columns)):
            continue
        if fold(table) not in parents and (parent := parents.get(fold(parent_name))):
            names = {fold(name): name for name in parent.names}
            wanted = [names.get(fold(name), "") for name in (parent.key_names if None in targets else targets)]
            if all(wanted) and len(wanted) == len(columns):
                yield _ForeignKey(f"main.{quote(table)}", list(map(quote, columns)), parent, wanted, on_delete)


def _on_delete(db: sqlite3.Connection, key: _ForeignKey, parents: list[Values]) -> None:
    action = {
        "CASCADE": f"DELETE FROM {key.table}",  # noqa: S608
        "SET NULL": f"UPDATE OR IGNORE {key.table} SET {', '.join(f'{name} = NULL' for name in key.columns)}",  # noqa: S608
    }.get(key.on_delete)
    if action is not None:
        where = " AND ".join(f"{name} = ?" for name in key.columns)
        db.executemany(f"{action} WHERE {where}", [[*map(row.get, key.parent_columns)] for row in parents])


def _renumber(db: sqlite3.Connection, key: _ForeignKey, moves: list[tuple[Any, Any]]) -> None:
    sql = f"UPDATE {key.table} SET {key.columns[0]} = ? WHERE {key.columns[0]} = ?"  # noqa: S608
    db.executemany(sql, [(_PARKED - at, old) for at, (old, _) in enumerate(moves)])
    db.executemany(sql, [(new, _PARKED - at) for at, (_, new) in enumerate(moves)])
