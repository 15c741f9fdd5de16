"""Check the renames that a user states, before or after the migration, and add them to a file's options."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from meshnode.errors import UsageError
from meshnode.features.adoption.file.tables import AppTable
from meshnode.features.adoption.migrations.mesh_schema import MeshSchema
from meshnode.features.adoption.sync.bindings import Binding
from meshnode.model.formatting import quoted
from meshnode.model.tokens import is_internal, plain_name
from meshnode.store.tables.adopted_files import FileOptions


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
        """Return why the column `old` cannot have been renamed to `new`, or an empty string.

        `names` has the former and present names of its table.
        """
        names = [name for name in names if name in self.columns]
        if not any(old in self.columns[name] for name in names):
            return "it names neither a synced table nor, as TABLE.COLUMN, a column outside such a table's key"
        table = next((self.in_file[name] for name in names if name in self.in_file), None)
        # There is no new name to check if the file lacks the table, or if the column was dropped (`new` is empty).
        if table is None or not new:
            return ""
        if old in table.columns:  # stated before the migration
            return "the table has both columns" if new in table.names else ""
        return "" if new in table.columns else f"the table has no column {quoted(new)} outside its key"


def add(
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
    # If the migration has already renamed a table, remove its old name from the tables to sync.
    gone = {old for old, new in renames.items() if new in known.in_file and old not in known.in_file}
    return replace(options, stated_renames=stated, tables=[name for name in options.tables if name not in gone])
