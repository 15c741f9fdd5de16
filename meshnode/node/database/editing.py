"""`Database.save`: an UPDATE that knows which values its user had read.

A cell is *stale* if it has changed since. Unless its rule merges the two edits here, the commit's boundary lists it,
and the node signs the save as concurrent with that change.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Any, Final

from meshnode.errors import BusyError, NotFoundError, UsageError
from meshnode.features.app_files.app_file import Key
from meshnode.features.app_files.commits import StaleCells
from meshnode.features.app_files.tables import AppTable, Values
from meshnode.features.tables.base_edits import EarlierSaves
from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.collations import fold_case
from meshnode.model.schema_records import MergeRule
from meshnode.node.database.connection import Connection
from meshnode.node.database.own_file import OwnFile
from meshnode.store.tables import queries
from meshnode.store.tables.definition import quote

# What each base object had when it was last used, and what was saved from it.
_EARLIER_BASES: Final = EarlierSaves()
_EARLIER_SAVES: Final = EarlierSaves()


async def save(file: OwnFile, connect: Callable[[], Any], name: str, row: object, base: object) -> None:
    def write(rules: Mapping[str, MergeRule]) -> None:
        with closing(connect()) as db:
            db.row_factory, db.text_factory = None, str  # the application's `setup` may have set others
            _save(db, name, row, base, rules)

    file.refuse_ended()
    tables = follower.copy.session.tables if (follower := file.follower) else []
    bound = next((each for each in tables if fold_case(each.app.name) == fold_case(name)), None)
    if bound is None:  # the table is new
        await asyncio.to_thread(write, {})
    else:
        stored = await file.storage.read(lambda tx: queries.Table(tx, bound.schema, bound.name).destination)
        await asyncio.to_thread(write, stored.merge_rules)


def _save(db: Connection, name: str, row: object, base: object, rules: Mapping[str, MergeRule]) -> None:
    db.execute("BEGIN IMMEDIATE")
    if (recorder := db._recorder) is None:
        raise BusyError(f"{db.file.path} is being migrated or does not sync, so a row cannot be saved with a base")
    table = next((each for each in recorder.tables.values() if fold_case(each.name) == fold_case(name)), None)
    if table is None:
        raise NotFoundError(f"{db.file.path} has no synced table {name!r}")
    wanted, original = _values(table, row), _values(table, base)
    if missing := {*table.key_names, *wanted} - original.keys():
        raise UsageError(f"`base` needs the key and every column of the row, but lacks {min(missing)!r}")
    read = _as_last_saved(base, original)
    if edits := {column: value for column, value in wanted.items() if value != read[column]}:
        recorder.stale = _update(db, table, read, edits, rules)
    db.commit()
    _EARLIER_BASES.add(base, {}, original)
    _EARLIER_SAVES.add(base, {}, read | wanted)


def _as_last_saved(base: object, values: Values) -> Values:
    """Return a base's values after the earlier saves from it, so that the next does not repeat their edits."""
    is_refreshed = _EARLIER_BASES.get(base) != values  # the caller has read the row again into the same object
    return values if is_refreshed else {**values, **_EARLIER_SAVES.get(base)}


def _present_key(db: Connection, table: AppTable, read: Values) -> Key:
    """Return the key of the row that was `read`, which sync may have renumbered since. Raises NotFoundError."""

    def row_under(key: Key | None) -> Values | None:
        found = key and db.execute(table.select_by_key, key).fetchall()
        return dict(zip(table.names, found[0], strict=True)) if found else None

    row = row_under(table.key_of(read))
    if follower := db.file.follower:
        row = row_under(follower.copy.departed.present_key(table, read, row))
    if row is None:
        raise NotFoundError(f"table {table.name!r} no longer has the row {table.named(table.key_of(read))}")
    return table.key_of(row)


def _update(db: Connection, table: AppTable, read: Values, edits: Values, rules: Mapping[str, MergeRule]) -> StaleCells:
    """Write edits to the row that was `read`, and return the stale cells that could not be merged."""
    key, where = _present_key(db, table, read), f"WHERE {table.key_condition}"
    cells, stale = dict(edits), {}
    for column in (name for name in edits if name in table.columns and rules.get(name) is not MergeRule.LATEST):
        # SQL applies sqlite3's adapters and the column's affinity.
        sql = f"SELECT ?, ?, {quote(column)}, {quote(column)} IS ? COLLATE BINARY FROM {table.quoted} {where}"  # noqa: S608
        ((ancestor, ours, theirs, is_unchanged),) = db.execute(sql, (read[column], edits[column], read[column], *key))
        if is_unchanged:
            continue
        merged = merge_values(rules[column], ancestor, ours, theirs) if column in rules else CONFLICT
        if merged is not CONFLICT:
            cells[column] = merged
        elif ours != theirs:
            stale[column] = ancestor
    assignments = ", ".join(f"{quote(column)} = ?" for column in cells)
    db.execute(f"UPDATE {table.quoted} SET {assignments} {where}", (*cells.values(), *key))  # noqa: S608
    return {(table.number, table.key_in_mesh(key)): stale} if stale else {}


def _values(table: AppTable, row: Any) -> Values:
    if isinstance(row, Mapping | sqlite3.Row):
        return dict(row)
    if values := {name: getattr(row, name) for name in (*table.names, *table.local) if hasattr(row, name)}:
        return values
    raise UsageError(f"a row to save must be a mapping, or have the columns of {table.name!r} as attributes")
