"""Decide whether a new column continues one that is gone, and check the renames that the user states.

A false rename shows one column's values in another, while a missed one only delays an older device's edits until it has
migrated too. So a rename needs proof, and anything else is a drop and an add:

- The user has stated it.
- ALTER TABLE has left its trace in the node's triggers (`app_files/sqlite/setup.py`).
- A member has published it.
"""

import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable, register, stated_columns
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.tables import AppTable, Values, same_value
from meshnode.errors import UsageError
from meshnode.model.collations import fold_case
from meshnode.model.formatting import quoted
from meshnode.model.tokens import is_internal, plain_name
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.tables.definitions.mesh_schema import MeshSchema

_SAMPLE_ROWS: Final = 64

type _Rows = Sequence[tuple[Values, Values]]  # each row before and after the migration


def find_columns(session: Session, db: sqlite3.Connection, table: BoundTable) -> dict[str, str]:
    """Return the former name of each new column that has one, apart from those that the user has stated."""
    binding = session.bindings[table.no]
    published = session.run(lambda workspace: workspace.reported_renames(table))
    free = binding.lost_columns.difference(stated_columns(session.options, table.app.name))
    found = dict[str, str]()
    for name, former in (*binding.traced.items(), *published):
        if name in binding.added and name not in (*binding.renamed, *found) and former in free:
            found[name] = former
            free.remove(former)
    rows = _sample(session, db, table) if found else []
    return {name: former for name, former in found.items() if not _is_converted(rows, former, name)}


def _sample(session: Session, db: sqlite3.Connection, table: BoundTable) -> _Rows:
    """Return some of a table's rows, as its base has them from before the migration and as they are now."""
    page = session.run(lambda workspace: base_rows.page(workspace.tx, table.no, b"", _SAMPLE_ROWS))
    before = (base.file_row for _, base in page if not base.hidden)
    return [(old, new) for old in before if (new := app_file.read_row(db, table.app, table.app.key_of(old)))]


def _is_converted(rows: _Rows, former: str, name: str) -> bool:
    """Return whether the migration also rewrote the column, so that an old value means nothing under the new name."""
    non_null = [(old[former], new[name]) for old, new in rows if old.get(former) is not None]
    non_zero = [(old, new) for old, new in non_null if old]  # a conversion may well leave zero as it is
    return any(2 * sum(same_value(*each) for each in part) < len(part) for part in (non_null, non_zero))


def add_former_columns(workspace: Workspace) -> bool:
    """Give the store's tables the columns that members have renamed and this file never had.

    Conflicts are found only in the columns that the store has, and every device must list the same ones. Returns
    whether a column was added.
    """
    context, tx, has_added = workspace.context, workspace.tx, False
    for table in workspace.tables.values():
        if (stored := context.destination(tx, context.tables.numbered(tx, table.no))) is None:
            continue
        taken = set(map(fold_case, (*stored.key_names, *stored.columns)))
        if missed := {old: new for new, old in workspace.reported_renames(table) if fold_case(old) not in taken}:
            register(context, tx, table, missed)
            has_added = True
    return has_added


# --- Stated renames, which may come before or after the migration


class _KnownTables:
    """The tables that the file has or had, or that a member has, under each of their names."""

    def __init__(self, schema: str, tables: Sequence[AppTable], bindings: Iterable[Binding], mesh: MeshSchema) -> None:
        self.in_file = {table.name: table for table in tables}
        self.keys: dict[str, list[str]] = {}
        self.columns: dict[str, set[str]] = {}
        for table in tables:
            self._add(table.name, table.key_names, table.columns)
        for binding in bindings:
            self._add(binding.name, binding.key, (*binding.columns, *binding.once_dropped))
        for (its_schema, replicated), defined in mesh.tables.items():
            for _, definition, file in defined.in_files() if its_schema == schema else ():
                key = [each.name for each in definition.key if not is_internal(each.name)]
                for name in (file.name, plain_name(replicated)):
                    self._add(name, key, (each.name for each in definition.columns))

    def _add(self, table: str, key: Sequence[str], columns: Iterable[str]) -> None:
        self.keys.setdefault(table, list(key))
        self.columns.setdefault(table, set()).update(columns)

    def table_problem(self, old: str, new: str) -> str:
        """Return why the table `old` cannot have been renamed to `new`, or an empty string."""
        if old in self.in_file:  # stated before the migration
            return "the file has both tables" if new in self.in_file else ""
        if new and new not in self.in_file:  # an empty name says that the table was dropped
            return f"the file has no table {quoted(new)} that can sync"
        return "the two tables have different keys" if new and self.keys[old] != self.keys[new] else ""

    def column_problem(self, names: Iterable[str], old: str, new: str) -> str:
        """Return why the column `old` cannot have been renamed to `new`, or an empty string."""
        names = [name for name in names if name in self.columns]
        if not any(old in self.columns[name] for name in names):
            return "it names neither a synced table nor, as TABLE.COLUMN, a column outside such a table's key"
        table = next((self.in_file[name] for name in names if name in self.in_file), None)
        if table is None or not new:
            return ""
        if old in table.columns:  # stated before the migration
            return "the table has both columns" if new in table.names else ""
        return "" if new in table.columns else f"the table has no column {quoted(new)} outside its key"


def add_stated(
    options: FileOptions,
    renames: Mapping[str, str],
    tables: Sequence[AppTable],
    bindings: Iterable[Binding],
    mesh: MeshSchema,
) -> FileOptions:
    """Return the options with more stated renames. `tables` are the file's. Raises UsageError.

    `renames` maps `TABLE` or `TABLE.COLUMN` to its new name, or to "" if it was dropped.
    """
    known = _KnownTables(options.schema, tables, bindings, mesh)
    stated = {**options.stated_renames, **renames}
    pairs = [*stated.items(), *options.renamed.items()]
    for old, new in renames.items():
        table, _, column = old.rpartition(".")
        names = [table, *(name for pair in pairs if table in pair for name in pair)]  # it may be renamed too
        problem = known.table_problem(old, new) if old in known.keys else known.column_problem(names, column, new)
        siblings = (other for other in stated if other != old and other.rpartition(".")[0] == table)
        if new and any(stated[other] == new for other in siblings):
            problem = f"another rename to {quoted(new)} was stated"
        if problem:
            raise UsageError(f"invalid rename {quoted(f'{old}={new}')}: {problem}")
    gone = {old for old, new in renames.items() if new in known.in_file and old not in known.in_file}
    return replace(options, stated_renames=stated, tables=[name for name in options.tables if name not in gone])
