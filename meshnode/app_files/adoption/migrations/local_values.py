"""Recognize a copy of local data by its values, where the node has not seen the statement that made it.

A new column is a copy if it has a sample of a local column's values, and no column that synced before has them. A
local column that has vanished leaves no sample, so it may be in any synced column whose values are all new.
"""

import sqlite3
from collections.abc import Collection, Mapping
from typing import Final

from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import LocalName
from meshnode.store.tables.definition import quote

_SAMPLE_VALUES: Final = 8
_SHORTEST_BYTES: Final = 8  # shorter values, such as defaults, are too often equal by chance
_COMPARED_BYTES: Final = 256


def find_copies(
    db: sqlite3.Connection, local: Mapping[LocalName, LocalName], synced: Collection[LocalName], new: list[LocalName]
) -> dict[LocalName, LocalName]:
    """Return the origin of each `new` column that is a copy. `local` has the origin of each local column."""
    if not new:
        return {}
    samples = {name: sample for name in local if (sample := _sample(db, name))}
    wanted = set[bytes]().union(*samples.values())
    copies = {}
    for name in new:
        found = _find(db, name, wanted)
        for source, sample in samples.items():
            if sample <= found and not any(_find(db, each, sample) == sample for each in synced):
                copies[name] = local[source]
    return copies


def has_only_new_values(session: Session, db: sqlite3.Connection, name: LocalName, former: LocalName) -> bool:
    """Return whether a column has values, and the store has none of them under the column's `former` name."""
    table_no = next((no for no, each in session.bindings.items() if each.name == former.table), None)
    if table_no is None or former.column not in session.bindings[table_no].columns:
        return False

    def read_store(workspace: Workspace) -> set[bytes]:
        table = workspace.context.tables.numbered(workspace.tx, table_no).text
        return _values(workspace.tx, LocalName(table, former.column), "value NOT NULL", ())

    values = _values(db, name, "value NOT NULL", ())
    return bool(values) and values.isdisjoint(session.run(read_store))


def _sample(db: sqlite3.Connection, name: LocalName) -> set[bytes]:
    return _values(db, name, f"length(value) >= {_SHORTEST_BYTES} LIMIT {_SAMPLE_VALUES}", ())


def _find(db: sqlite3.Connection, name: LocalName, values: Collection[bytes]) -> set[bytes]:
    """Return those of the values that a column has."""
    if not values:
        return set()
    marks = ", ".join("?" * len(values))
    return _values(db, name, f"value IN ({marks})", values)


def _values(db: sqlite3.Connection | Tx, name: LocalName, condition: str, parameters: Collection[bytes]) -> set[bytes]:
    value = f"substr(CAST({quote(name.column)} AS BLOB), 1, {_COMPARED_BYTES})"
    rows = f"SELECT {value} AS value FROM main.{quote(name.table)} NOT INDEXED"  # noqa: S608
    with app_file.if_readable():  # a table may need the application's collation
        found = db.execute(f"SELECT DISTINCT value FROM ({rows}) WHERE {condition}", tuple(parameters))  # noqa: S608
        return {each for (each,) in found}
    return set()
