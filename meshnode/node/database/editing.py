"""`Database.save`: an UPDATE that knows which values its user had read.

A cell is *stale* if it has changed since. Unless its rule merges the two edits here, the commit's boundary lists it,
and the node signs the save as concurrent with that change.

If the row has been deleted since, the file has no place for the edit. It then goes to the store, like a typed table's.
"""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import closing
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite.app_file import Key
from meshnode.app_files.sqlite.commits import StaleCells
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.errors import BusyError, NotFoundError, UsageError
from meshnode.merge.counts import may_count
from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.collations import fold_case
from meshnode.model.schema_records import MergeRule
from meshnode.node.database.connection import Connection
from meshnode.node.database.own_file import OwnFile
from meshnode.store.tables import queries
from meshnode.store.tables.definition import quote
from meshnode.tables.typed.base_edits import EarlierSaves
from meshnode.tables.typed.row_writes import Intent, RequestedWrite
from meshnode.tables.typed.save_bases import fields_as_read
from meshnode.tables.typed.seen_rows import Source
from meshnode.util import own_connections

type WriteRows = Callable[[Sequence[RequestedWrite]], Awaitable[object]]

# What each object had when it was last saved or was a base, and what was saved from it.
_EARLIER_VALUES: Final = EarlierSaves()
_EARLIER_SAVES: Final = EarlierSaves()
_UNKNOWN_VALUE: Final = b"\0meshnode: unknown"  # no write has it, so an edit of it replaces none


class _Edit(NamedTuple):
    """A save of one row."""

    table: AppTable
    read: Values  # the row that the user started from
    wanted: Values
    stated: Values  # what the base has now, in the columns that the save concerns
    maybe_reread: Collection[str]  # the columns that the caller may have read again, rather than edited

    @property
    def cells(self) -> Values:
        return {column: value for column, value in self.wanted.items() if value != self.read[column]}


class _Remainder(NamedTuple):
    """The synced columns of an edit whose row is gone, in the form that the store has."""

    key: Values
    base: Values
    cells: Values


async def save(
    file: OwnFile, connect: Callable[[], Any], write_rows: WriteRows, name: str, row: object, base: object
) -> None:
    def write(rules: Mapping[str, MergeRule]) -> tuple[_Edit, _Remainder | None]:
        with closing(connect()) as db:
            db.row_factory, db.text_factory = None, str  # the application's `setup` may have set others
            return _save(db, name, row, base, rules)

    file.refuse_ended()
    tables = follower.copy.session.tables if (follower := file.follower) else []
    bound = next((each for each in tables if fold_case(each.app.name) == fold_case(name)), None)
    if bound is None:  # the table is new
        edit, remainder = await asyncio.to_thread(write, {})
    else:
        stored = await file.storage.read(lambda tx: queries.Table(tx, bound.schema, bound.name).destination)
        edit, remainder = await asyncio.to_thread(write, stored.merge_rules)
    if remainder is None:
        return
    if bound is None or not remainder.cells:
        raise _no_row(edit)
    put = RequestedWrite(bound.schema, bound.name, Intent.PUT, remainder.cells, remainder.key, base=remainder.base)
    try:
        await write_rows([put])
    except NotFoundError as error:  # the store has never had the row
        raise _no_row(edit) from error
    _remember(edit, row, base)


def _save(
    db: Connection, name: str, row: object, base: object, rules: Mapping[str, MergeRule]
) -> tuple[_Edit, _Remainder | None]:
    """Write an edit to the file, or return its remainder if the row has been deleted."""
    db.execute("BEGIN IMMEDIATE")
    if (recorder := db._recorder) is None:
        raise BusyError(f"{db.file.path} is being migrated or does not sync, so a row cannot be saved with a base")
    table = next((each for each in recorder.tables.values() if fold_case(each.name) == fold_case(name)), None)
    if table is None:
        raise NotFoundError(f"{db.file.path} has no synced table {name!r}")
    edit = _edit_of(Source.of(db.file.path, table.name), table, row, base)
    if edit.cells:
        if (key := _present_key(db, edit)) is None:
            return edit, _remainder(db, edit)
        recorder.stale = _update(db, edit, key, rules)
    db.commit()
    _remember(edit, row, base)
    return edit, None


def _edit_of(source: Source, table: AppTable, row: object, base: object) -> _Edit:
    """Compare a row with its base, which the caller may have edited in place or have saved from before."""
    wanted, present = _values(table, row), _values(table, base)
    if missing := {*table.key_names, *wanted} - present.keys():
        raise UsageError(f"`base` needs the key and every column of the row, but lacks {min(missing)!r}")
    earlier = _EARLIER_VALUES.get(base) or fields_as_read(source, base)
    if any(earlier.get(name, present[name]) != present[name] for name in table.key_names):
        earlier = {}  # the object now stands for another row
    if row is base and not earlier:
        raise UsageError("`base` is the row itself, so no edit would show; edit a copy of it")
    changed = {name for name, value in present.items() if earlier.get(name, value) != value}
    # A save does not repeat the edits of earlier saves from its base, unless the caller has read that again since.
    saved = _EARLIER_SAVES.get(base) if earlier else {}
    read = present | {name: each for name, each in saved.items() if name not in changed}
    in_place = [name for name in changed if name in wanted and wanted[name] == present[name]]
    read |= {name: earlier[name] for name in in_place}
    stated = present | {name: earlier[name] for name in changed - wanted.keys()}
    # In another object than the row, such a value may have been read again rather than edited.
    return _Edit(table, read, wanted, stated, () if row is base else in_place)


def _remember(edit: _Edit, row: object, base: object) -> None:
    """Note what was saved, for the next save from the same base or from the saved row."""
    saved = edit.read | edit.wanted
    _EARLIER_VALUES.add(base, {}, edit.stated)
    _EARLIER_SAVES.add(base, {}, saved)
    _EARLIER_VALUES.add(row, {}, edit.wanted)
    _EARLIER_SAVES.add(row, {}, edit.wanted)


def _present_key(db: Connection, edit: _Edit) -> Key | None:
    """Return the key of the edited row, which sync may have renumbered, or None if the row has been deleted.

    Raises NotFoundError if another row has taken its key too.
    """
    table = edit.table

    def row_under(key: Key | None) -> Values | None:
        found = key and db.execute(table.select_by_key, key).fetchall()
        return dict(zip(table.names, found[0], strict=True)) if found else None

    row = holder = row_under(table.key_of(edit.read))
    if follower := db.file.follower:
        row = row_under(follower.copy.departed.present_key(table, edit.read, holder))
    if row is None and holder is not None:
        raise _no_row(edit)
    return None if row is None else table.key_of(row)


def _no_row(edit: _Edit) -> NotFoundError:
    table = edit.table
    return NotFoundError(f"table {table.name!r} no longer has the row {table.named(table.key_of(edit.read))}")


def _remainder(db: Connection, edit: _Edit) -> _Remainder:
    def in_mesh(values: Values, names: Collection[str]) -> Values:
        # SQL applies sqlite3's adapters.
        adapted = {name: db.execute("SELECT ?", [values[name]]).fetchone()[0] for name in names if name in values}
        return edit.table.paths.in_mesh(adapted)

    key_names, columns = edit.table.key_names, edit.table.columns
    return _Remainder(in_mesh(edit.read, key_names), in_mesh(edit.read, columns), in_mesh(edit.cells, columns))


def _update(db: Connection, edit: _Edit, key: Key, rules: Mapping[str, MergeRule]) -> StaleCells:
    """Write an edit to the row with this key, and return the stale cells that could not be merged."""
    table, read, edits = edit.table, edit.read, edit.cells
    where = f"WHERE {table.key_condition}"
    cells, stale = dict(edits), {}
    unadapted = own_connections.binder_of(sqlite3).unadapted  # for values that are in their stored form
    for column in (name for name in edits if name in table.columns and rules.get(name) is not MergeRule.LATEST):
        # SQL applies sqlite3's adapters and the column's affinity.
        sql = f"SELECT ?, ?, {quote(column)}, {quote(column)} IS ? COLLATE BINARY FROM {table.quoted} {where}"  # noqa: S608
        ((ancestor, ours, theirs, is_unchanged),) = db.execute(
            sql, (read[column], edits[column], read[column], *unadapted(key))
        )
        if is_unchanged:
            continue
        if column in edit.maybe_reread:  # a rule would count the other edit twice
            ancestor = _UNKNOWN_VALUE
        can_merge = column in rules and column not in edit.maybe_reread
        merged = merge_values(rules[column], ancestor, ours, theirs) if can_merge else CONFLICT
        if merged is not CONFLICT:
            (cells[column],) = unadapted([merged])
        elif ours != theirs or (may_count(ours) and column not in edit.maybe_reread):  # equal changes may both count
            stale[column] = ancestor
    assignments = ", ".join(f"{quote(column)} = ?" for column in cells)
    db.execute(f"UPDATE {table.quoted} SET {assignments} {where}", (*cells.values(), *unadapted(key)))  # noqa: S608
    return {(table.number, table.key_in_mesh(key)): stale} if stale else {}


def _values(table: AppTable, row: Any) -> Values:
    if isinstance(row, Mapping | sqlite3.Row):
        return dict(row)
    if values := {name: getattr(row, name) for name in (*table.names, *table.local) if hasattr(row, name)}:
        return values
    raise UsageError(f"a row to save must be a mapping, or have the columns of {table.name!r} as attributes")
