"""Find the *totals*: the columns of synced tables that triggers write, and which writes fire those triggers.

A trigger runs only on the device that made the change. If two devices' triggers arrive at one number, each has missed
the other's change, so that is a conflict even in a new row, or with only 0 and 1 (`merge/counts.py`).

SQLite tells its authorizer of each write as it compiles a statement, with the trigger that makes it, however nested.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Final, NamedTuple

from meshnode.app_files.sqlite import schema, sql_text
from meshnode.app_files.sqlite.sql_text import Trigger
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.model import sql_tokens
from meshnode.model.collations import fold_case
from meshnode.model.schema_records import Firing
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.definition import quote

_ROWID: Final = (("rowid",), ("oid",), ("_rowid_",))
_VERBS: Final = {sqlite3.SQLITE_INSERT: "INSERT", sqlite3.SQLITE_UPDATE: "UPDATE", sqlite3.SQLITE_DELETE: "DELETE"}


class _Write(NamedTuple):
    """A trigger's write to a synced column or row."""

    table: str
    column: str | None  # None for a delete, or a key column
    verb: str
    is_stamp: bool  # it sets something like a modification time, in the row that fired the trigger


def with_totals(db: sqlite3.Connection, tables: Sequence[AppTable]) -> list[AppTable]:
    """Return the tables with their `totals`, `firing` and `trigger_verbs`."""
    triggers = _Triggers(db, tables)
    written = {each for table, verb in triggers.events for each in triggers.writes(table, verb)}
    return [
        replace(
            table,
            totals=frozenset(each.column for each in written if each.table == table.name and each.column),
            firing=_firing(triggers, table, tables) if written else None,
            trigger_verbs=frozenset(each.verb for each in written if each.table == table.name),
        )
        for table in tables
    ]


def _firing(triggers: _Triggers, table: AppTable, tables: Sequence[AppTable]) -> Firing | None:
    def written(source: str, verb: str, column: str | None = None) -> set[str]:
        return {each.table for each in triggers.writes(fold_case(source), verb, column) if not each.is_stamp}

    by_insert, by_update = written(table.name, "INSERT"), written(table.name, "UPDATE")
    by_delete = {name for each in _deleted_with(table, tables) for name in written(each, "DELETE")}
    if not (targets := by_insert | by_update | by_delete):
        return None
    columns = tuple(name for name in table.columns if by_update and written(table.name, "UPDATE", name))
    return Firing(tuple(sorted(targets)), bool(by_insert), bool(by_delete), columns)


def _deleted_with(table: AppTable, tables: Sequence[AppTable]) -> list[str]:
    """Return a table's name, and those of the tables to which a delete cascades from it."""
    names = [table.name]
    for parent in names:
        children = (x for x in tables for each in x.references if (each.parent, each.on_delete) == (parent, "CASCADE"))
        names += {each.name for each in children}.difference(names)
    return names


class _Triggers:
    """The application's triggers. Tables and views are given by their folded names."""

    def __init__(self, db: sqlite3.Connection, tables: Sequence[AppTable]) -> None:
        self._db = db
        self._synced = {fold_case(each.name): each for each in tables}
        self._by_name = {
            name: sql_text.split_trigger(sql)
            for _, _, name, sql in sql_text.stored_triggers(db)
            if isinstance(sql, str) and not is_capture_trigger(name)
        }
        self.events = {(each.table, _verb_of(each)) for each in self._by_name.values()}
        self.writes = cache(self._find_writes)

    def _find_writes(self, table: str, verb: str, column: str | None = None) -> set[_Write]:
        """Return what a statement's triggers write. An UPDATE sets one column, or else all."""
        if (table, verb) not in self.events:
            return set()
        try:
            return self._compile(self._statement(table, verb, column))
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_ERROR:
                raise
            # A trigger needs the application's own code, so any column that it can reach may be a total.
            return set(self._reachable(table))

    def _statement(self, table: str, verb: str, column: str | None) -> str:
        if verb == "INSERT":
            return f"INSERT INTO {quote(table)} DEFAULT VALUES"
        if verb == "DELETE":
            return f"DELETE FROM {quote(table)}"  # noqa: S608
        names = [column] if column else schema.column_names(self._db, table)
        return f"UPDATE {quote(table)} SET {', '.join(f'{quote(name)} = NULL' for name in names)}"  # noqa: S608

    def _compile(self, statement: str) -> set[_Write]:
        """Compile a statement without running it, and return what its triggers would write."""
        written = set[_Write]()

        def note(action: int, table: str | None, column: str | None, _database: str | None, name: str | None) -> int:
            if name and table and action in _VERBS:
                written.update(self._synced_part(self._by_name.get(name), fold_case(table), _VERBS[action], column))
            return sqlite3.SQLITE_OK

        self._db.set_authorizer(note)
        try:
            self._db.execute(f"EXPLAIN {statement}").close()
        finally:
            self._db.set_authorizer(None)
        return written

    def _reachable(self, table: str) -> Iterator[_Write]:
        """Yield the targets that a table's triggers name, and those that their triggers name in turn."""
        reached = [table]
        for source in reached:
            for trigger in (each for each in self._by_name.values() if each.table == source):
                for target, step in ((name, sql) for name, sql in trigger.steps if name):
                    for column in self._assigned(target, step):
                        yield from self._synced_part(trigger, target, sql_text.verb(step), column)
                    if target not in reached:
                        reached.append(target)

    def _assigned(self, target: str, step: str) -> Sequence[str | None]:
        """Return the columns that an UPDATE of a synced table sets. None stands for all that another step writes."""
        if target not in self._synced or sql_text.verb(step) != "UPDATE":
            return [None]
        names = {*map(fold_case, self._synced[target].names)}
        whole = sql_text.only_assigning(step, names)
        return [name for name in names if sql_text.only_assigning(step, names - {name}) != whole]

    def _synced_part(self, trigger: Trigger | None, target: str, verb: str, column: str | None) -> list[_Write]:
        """Return what syncs of a trigger's write to one column, or else to whole rows."""
        if (table := self._synced.get(target)) is None:
            return []
        is_stamp = trigger is not None and trigger.table == target and _only_stamps(trigger, table)
        names = [each for each in table.names if column is None or fold_case(each) == fold_case(column)]
        columns = [name if name in table.columns and verb != "DELETE" else None for name in names]
        verbs = [verb] if verb in ("UPDATE", "DELETE") else _verbs_of_insert(trigger, table)
        return [_Write(table.name, name, each, is_stamp) for name in columns for each in verbs]


def _verbs_of_insert(trigger: Trigger | None, table: AppTable) -> list[str]:
    """Return INSERT, and UPDATE too if a trigger's insert may take the place of a row, which SQLite does not tell."""
    steps = [step for target, step in trigger.steps if target == fold_case(table.name)] if trigger else []
    replaces = any(sql_tokens.has_keyword(step, word) for step in steps for word in ("REPLACE", "UPDATE", "DELETE"))
    return ["INSERT", "UPDATE"] if replaces or sql_tokens.has_keyword(table.sql, "REPLACE") else ["INSERT"]


def _verb_of(trigger: Trigger) -> str:
    return next(verb for verb in ("INSERT", "DELETE", "UPDATE") if sql_tokens.has_keyword(trigger.header, verb))


def _only_stamps(trigger: Trigger, table: AppTable) -> bool:
    """Return whether a trigger writes its own table only to stamp the row that fired it."""
    keys = [*_ROWID, *([*map(fold_case, each.columns)] for each in table.uniques if each.columns)]
    columns = [*map(fold_case, table.columns)]
    return all(sql_text.is_stamp(step, keys, columns) for target, step in trigger.steps if target == trigger.table)
