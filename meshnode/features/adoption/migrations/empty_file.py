"""Give a file that was adopted empty the tables of the other members' files.

The SQL is built here from names, type names and values. No text of a peer's is run as SQL.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, Final

from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.collations import fold_case
from meshnode.model.event import is_reserved
from meshnode.model.schema_records import ColumnDefinition, FileTable, TableDefinition
from meshnode.model.tokens import is_internal
from meshnode.store.tables.definition import quote

RUN_APPLICATION: Final = (
    "the other devices' files record which migrations have run, so this one cannot be filled: run the application "
    "once, so that it creates its tables"
)


def missing_tables(workspace: Workspace, schema: str, taken: Collection[str]) -> list[str] | None:
    """Return the statements that create the mesh's other tables, or None if only the application can create them.

    `taken` has the names that the file already uses.
    """
    context = workspace.context
    statements = []
    names = set(map(fold_case, taken))
    for (its_schema, name), table in workspace.mesh.tables.items():
        entry = context.tables.entry(workspace.tx, its_schema, name)
        if its_schema != schema or not entry.registered or entry.no in context.adopted:
            continue  # another schema, not replicated here, or already in an adopted file
        # The (site, definition, file) of each other member whose adopted file has the table.
        sources = [each for each in table.in_files() if each[0] != context.site]
        # A version shows that the application has migrations, which it would then run on tables that exist already.
        if any((version := table.version_at(site)) and (version.number or version.steps) for site, _, _ in sources):
            return None
        if sources:
            _, definition, file = max(sources, key=lambda source: source[1].issued)
            if fold_case(file.name) not in names and not is_reserved(schema, file.name):
                names.add(fold_case(file.name))
                statements.append(_create_table(definition, file))
    return statements


def _create_table(definition: TableDefinition, file: FileTable) -> str:
    """Build CREATE TABLE from a member's definition, without the node's internal columns.

    The definition is untrusted, so constraints on columns that it lacks are left out.
    """
    key = [each.name for each in definition.key if not is_internal(each.name)]
    columns = [each for each in (*definition.key, *definition.columns) if not is_internal(each.name)]
    known = {each.name for each in columns}
    parts = [*map(_column, columns), f"PRIMARY KEY ({_names(key)})"]
    parts += [f"UNIQUE ({_names(each)})" for each in file.uniques if known.issuperset(each)]
    parts += [
        f"FOREIGN KEY ({_names(each.columns)}) REFERENCES {quote(each.parent)} ({_names(each.parent_columns)})"
        f" ON DELETE {each.on_delete}"
        for each in file.references
        if known.issuperset(each.columns) and each.parent_columns
    ]
    # An INTEGER PRIMARY KEY would become the rowid, which it is not in the original.
    aliases_rowid = len(key) == 1 and columns[0].type.upper() == "INTEGER"
    suffix = " WITHOUT ROWID" if aliases_rowid and not file.rowid_key else ""
    return f"CREATE TABLE {quote(file.name)} ({', '.join(parts)}){suffix}"


def _column(column: ColumnDefinition) -> str:
    default = "" if column.default is None else f"DEFAULT {_literal(column.default)}"
    return " ".join(filter(None, [quote(column.name), column.type, "NOT NULL" * column.not_null, default]))


def _literal(value: Any) -> str:
    """Return a value as an SQL constant. SQL text cannot contain NUL, so such a string is written in hex."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, str):
        return f"(CAST(x'{value.encode().hex()}' AS TEXT))" if "\0" in value else "'" + value.replace("'", "''") + "'"
    return repr(value + 0)  # the addition turns a bool into an int


def _names(names: Iterable[str]) -> str:
    return ", ".join(map(quote, names))
