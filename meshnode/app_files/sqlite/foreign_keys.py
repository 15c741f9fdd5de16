"""Read a table's foreign keys: those that it declares, and those that its profile states."""

import sqlite3
from itertools import groupby
from typing import NamedTuple

from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile, parents_of


class ForeignKey(NamedTuple):
    """One foreign key, with its names as they were written. SQLite checks none of the parent's."""

    table: str
    columns: tuple[str, ...]
    parent: str
    parent_columns: tuple[str, ...] = ()  # empty for its primary key
    on_delete: str = ""  # both actions are empty if the schema does not declare the key
    on_update: str = ""
    is_alternative: bool = False  # the parent is one of several tables that the column may refer to


def declared(db: sqlite3.Connection, table: str) -> list[ForeignKey]:
    """Return the foreign keys in a table's definition, except those with a name that is not UTF-8."""
    rows = db.execute(
        'SELECT id, "table", on_delete, on_update, "from", "to" FROM pragma_foreign_key_list(?, \'main\')'
        " ORDER BY id, seq",
        (table,),
    ).fetchall()
    keys = []
    for (_, parent, *actions), parts in groupby(rows, lambda row: tuple(row[:4])):
        columns, targets = zip(*(row[4:] for row in parts), strict=True)
        targets = () if None in targets else targets  # no columns named: the parent's primary key
        if all(isinstance(name, str) for name in (parent, *columns, *targets)):
            keys.append(ForeignKey(table, columns, parent, targets, *actions))
    return keys


def of_table(db: sqlite3.Connection, table: str, profile: Profile) -> list[ForeignKey]:
    """Return the declared foreign keys that the profile does not contradict, and then those that it states."""
    section = profile.table(table)
    stated = [
        ForeignKey(table, (column,), parent, is_alternative=section.references[column] != parent)
        for column, parent in parents_of(section)
    ]
    return [*(key for key in declared(db, table) if not _is_corrected(db, key, stated)), *stated]


def _is_corrected(db: sqlite3.Connection, key: ForeignKey, stated: list[ForeignKey]) -> bool:
    """Return whether the profile contradicts a declared key, which may be wrong if it is never enforced."""
    parents = {fold_case(each.parent) for each in stated if each.columns == key.columns}
    if fold_case(key.parent) not in parents:
        return bool(parents)
    # The parent is the same, but a stated reference always leads to its primary key.
    primary = db.execute("SELECT lower(name) FROM pragma_table_info(?, 'main') WHERE pk", (key.parent,)).fetchall()
    return len(primary) == len(key.parent_columns) == 1 and primary[0][0] != fold_case(key.parent_columns[0])
