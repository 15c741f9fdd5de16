"""What a statement in a migration block fills from local data is local.

The copies are listed in the file's migration record before the statement runs. So the list is rolled back with them,
and outlasts a block that is killed. The next round moves it to the file's layout, as `local_renames` describes.
"""

import sqlite3
from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.declarations import local_names
from meshnode.app_files.sqlite.migration_record import Copies
from meshnode.model.collations import fold_case
from meshnode.store.tables.adopted_files import FileOptions, LocalName, TableLayout


class Flow(NamedTuple):
    """A column that a statement fills, or a table that it gives rows, and the columns that it takes them from."""

    target: LocalName
    sources: list[LocalName]


def existing(db: sqlite3.Connection, copies: Copies) -> Copies:
    """Return the copies that have not been dropped or renamed. Their names are free for other data."""
    found = {}
    for table, origins in copies.items():
        rows = db.execute("SELECT lower(name) FROM pragma_table_info(?)", (table,)).fetchall()
        if rows:
            names = {"", *(name for (name,) in rows)}
            found[table] = {column: origin for column, origin in origins.items() if column in names}
    return found


def with_flows(options: FileOptions, copies: Copies, flows: Iterable[Flow]) -> Copies:
    """Return the copies after a statement. One local source makes a column local, but a table needs all to be."""
    after = {table: dict(origins) for table, origins in copies.items()}
    for target, sources in flows:
        origins = [_origin(options, after, source) for source in sources]
        origin = next(filter(None, origins), None)
        if origin and (target.column or all(origins)):
            after.setdefault(fold_case(target.table), {})[fold_case(target.column)] = origin
    return after


def with_origins(name: str, table: TableLayout, copies: Copies) -> TableLayout:
    """Return a table with the origins of those of its parts that are copies."""
    origins = copies.get(fold_case(name), {})
    if "" in origins:  # listing the table in `synced` then shares all of it
        return replace(table, origin=table.origin or origins[""])
    columns = {column: origins[fold_case(column)] for column in table.columns if fold_case(column) in origins}
    return replace(table, column_origins=columns | table.column_origins)


def _origin(options: FileOptions, copies: Copies, source: LocalName) -> LocalName | None:
    """Return the name for whose sake a column or its table is local, or None if it syncs."""
    known = options.layout.get(source.table, TableLayout())
    copied = copies.get(fold_case(source.table), {})
    for name, earlier in (LocalName(source.table), known.origin), (source, known.column_origins.get(source.column)):
        if local_names.is_stated(options, name):
            return name
        origin = copied.get(fold_case(name.column), earlier)
        if origin and not local_names.is_shared(options, name):
            return origin
    return None
