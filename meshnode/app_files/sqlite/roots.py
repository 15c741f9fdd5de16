"""Record in a file which roots its paths are under, and move them when a root is set or changed.

The record commits with the moved paths and is part of every copy. So neither a crash, nor a backup from before the
change, nor another device's file is read against the wrong folder. It is a view, because a change to the schema makes
a round describe the tables again.
"""

import sqlite3
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from meshnode.app_files.sqlite import app_file, checkout_schema, foreign_keys, sql_text
from meshnode.app_files.sqlite.paths import Root
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.errors import StoreError
from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile
from meshnode.store.tables.definition import quote

VIEW: Final = "meshnode_roots"

type Roots = dict[str, dict[str, Root]]
"""By table and column."""


class PathsClashError(StoreError):
    """The moved paths would break one of the file's constraints."""


def recorded(db: sqlite3.Connection) -> Roots:
    """Return the roots that the file's paths are under."""
    found = db.execute("SELECT sql FROM main.sqlite_master WHERE type = 'view' AND name = ?", (VIEW,)).fetchall()
    try:
        # The view's only string literal holds them as JSON.
        return msgspec.json.decode(sql_text.strings_in(found[0][0])[0], type=Roots) if found else {}
    except (msgspec.DecodeError, IndexError, TypeError) as error:
        raise StoreError(f"the view {VIEW} is not the node's: rename or drop it") from error


def wanted(db: sqlite3.Connection, tables: Sequence[str], profile: Profile, folders: Mapping[str, str]) -> Roots:
    """Return the root of each path column, by table and column. `folders` maps root names to this device's folders."""
    by_column: dict[tuple[str, str], Root] = {}
    names = {}  # the spelling of each table and column, by their case-folded names
    keys = {}  # the key columns of each table
    for table in tables if folders else ():
        columns = db.execute("SELECT name, pk FROM pragma_table_info(?, 'main') ORDER BY pk", (table,)).fetchall()
        keys[fold_case(table)] = [name for name, in_key in columns if in_key] or [*profile.table(table).key]
        for name in (name for name, _ in columns if isinstance(name, str)):
            names[fold_case(table), fold_case(name)] = (table, name)
            if (root := profile.table(table).paths.get(name, "")) in folders:
                by_column[fold_case(table), fold_case(name)] = Root.at(root, folders[root])
    links = [
        ((fold_case(table), fold_case(column)), (fold_case(key.parent), fold_case(target)))
        for table in (tables if by_column else ())
        for key in foreign_keys.of_table(db, table, profile)
        for column, target in zip(key.columns, key.parent_columns or keys.get(fold_case(key.parent), ()), strict=False)
    ]
    while more := {
        child: by_column[parent] for child, parent in links if parent in by_column and child not in by_column
    }:
        by_column.update(more)
    roots: Roots = {}
    for place, (table, name) in names.items():
        if place in by_column:
            roots.setdefault(table, {})[name] = by_column[place]
    return roots


def move(db: sqlite3.Connection, roots: Roots, synced: Sequence[AppTable]) -> None:
    """Rewrite the file's paths for these roots, unseen by capture. Needs the write lock. Raises PathsClashError."""
    before, by_name = recorded(db), {table.name: table for table in synced}
    checkout_schema.load(db, synced)  # without the capture triggers
    for table, columns in roots.items():
        for column, root in columns.items():
            if (old := before.get(table, {}).get(column)) == root:
                continue
            ((encoding,),) = db.execute("PRAGMA encoding").fetchall()
            db.create_function("meshnode_moved", 2, partial(_moved, old, root, encoding))
            app = by_name.get(table)  # None if the table does not sync
            # `count_rows` counts a repeated key once, so the count drops if two paths become one key.
            distinct_keys = app and app_file.count_rows(db, app)
            try:
                _update(db, table, column)
                if app and app_file.count_rows(db, app) != distinct_keys:  # a profile's key may have no index
                    raise sqlite3.IntegrityError(f"a key of table {table!r} would repeat")
            except sqlite3.IntegrityError as error:
                raise PathsClashError(
                    f"the root {root.name!r} cannot be set to {root.folder} yet ({error}): if two rows would name one "
                    "file, remove one of them in the application"
                ) from error
            if app and column in app.key_names:  # uncaptured notes name the row by its old path
                _update(db, "meshnode_notes", f"k{app.key_names.index(column)}", f"tbl = {app.number}")
    record(db, roots)


def record(db: sqlite3.Connection, roots: Roots) -> None:
    """Replace the record. A file without roots has none."""
    db.execute(f"DROP VIEW IF EXISTS main.{VIEW}")
    if roots:
        text = msgspec.json.encode(roots).decode().replace("'", "''")
        db.execute(f"CREATE VIEW {VIEW} AS SELECT '{text}' AS roots")


def _update(db: sqlite3.Connection, table: str, column: str, condition: str = "1") -> None:
    """Rewrite a column with the SQL function `meshnode_moved`, which gives null for a path that stays."""
    name = quote(column)
    moved = f"meshnode_moved(typeof({name}), CAST({name} AS BLOB))"  # Python refuses text that is not UTF-8
    db.execute(f"UPDATE OR ABORT main.{quote(table)} SET {name} = {moved} WHERE {condition} AND {moved} NOT NULL")  # noqa: S608


def _moved(old: Root | None, new: Root, encoding: str, kind: str, value: Any) -> Any:
    """Return a path under the new root, or None if it stays.

    `value` is the cell cast to a blob, `kind` its `typeof`, and `encoding` the database's. `old` is the column's former
    root, if any.
    """
    try:
        value = (value or b"").decode(encoding) if kind == "text" else value
    except UnicodeDecodeError:
        return None
    # Convert through the mesh's form: /old/a.ogg becomes <music>/a.ogg, and then /new/a.ogg.
    moved = new.in_file(old.in_mesh(value) if old and old.name == new.name else value)
    return None if moved == value else moved
