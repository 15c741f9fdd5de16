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
from meshnode.features.adoption.file.tables import AppTable, Values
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
            _save(db, name, row, base, rules)

    file.refuse_ended()
    tables = follower.copy.session.tables if (follower := file.follower) else []
    bound = next((each for each in tables if fold_case(each.app.name) == fold_case(name)), None)
    stored = bound and await file.storage.read(lambda tx: queries.Table(tx, bound.schema, bound.name).destination)
    await asyncio.to_thread(write, stored.merge_rules if stored else {})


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
    # Saving twice from one base must not repeat the first edit. The caller may have refreshed that object, though.
    is_same_base = _EARLIER_BASES.add(base, {}, {}) == original
    read = {**original, **(_EARLIER_SAVES.add(base, {}, {}) if is_same_base else {})}
    key, cells = table.key_of(read), {column: value for column, value in wanted.items() if value != read[column]}
    stale: Values = {}
    for column in cells:  # the values come back as sqlite3 has adapted them
        sql = f"SELECT ?, ?, {quote(column)}, {quote(column)} IS ? COLLATE BINARY FROM {table.quoted}"  # noqa: S608
        parameters = read[column], cells[column], read[column], *key
        if not (found := db.execute(f"{sql} WHERE {table.key_condition}", parameters).fetchall()):
            raise NotFoundError(f"table {name!r} no longer has the row {table.named(key)}")
        ((ancestor, value, current, is_unchanged),) = found
        if is_unchanged or column not in table.columns or rules.get(column) is MergeRule.LATEST:
            continue
        merged = merge_values(rules[column], ancestor, value, current) if column in rules else CONFLICT
        if merged is not CONFLICT:
            cells[column] = merged
        elif value != current:
            stale[column] = ancestor
    if stale:
        stored_key = db.execute(table.select_by_key, key).fetchall()[0][: len(key)]
        recorder.stale[table.number, table.key_in_mesh(stored_key)] = stale
    if assignments := ", ".join(f"{quote(column)} = ?" for column in cells):
        db.execute(f"UPDATE {table.quoted} SET {assignments} WHERE {table.key_condition}", (*cells.values(), *key))  # noqa: S608
    db.commit()
    _EARLIER_BASES.add(base, {}, original)
    _EARLIER_SAVES.add(base, {}, read | wanted)


def _values(table: AppTable, row: Any) -> Values:
    if isinstance(row, Mapping | sqlite3.Row):
        return dict(row)
    if values := {name: getattr(row, name) for name in (*table.names, *table.local) if hasattr(row, name)}:
        return values
    raise UsageError(f"a row to save must be a mapping, or have the columns of {table.name!r} as attributes")
