"""Find the synced tables that refer to a table which stays local.

Their rows would reach other devices without their parents, and an application may take them for damage and delete them
on every device.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from meshnode.features.adoption.file.sql_text import fold
from meshnode.features.adoption.file.undeclared import Suspects


class MissingParent(NamedTuple):
    """A column of a synced table, and the local table that it refers to."""

    table: str
    column: str
    parent: str
    evidence: str = ""  # empty if the reference is declared

    @property
    def text(self) -> str:
        refers = f"seems to refer to table {self.parent!r} ({self.evidence})"
        return f"{self.table}.{self.column} {refers if self.evidence else f'refers to table {self.parent!r}'}"


def missing_parents(
    db: sqlite3.Connection, tables: Iterable[str], local: Collection[str], answers: Mapping[str, str]
) -> list[MissingParent]:
    """Return the declared and the likely references from `tables` to the `local` ones."""
    children, parents = set(tables), {fold(name): name for name in local}
    if not (children and parents):
        return []
    sql = 'SELECT "from", "table" FROM pragma_foreign_key_list(?, \'main\') WHERE seq = 0'
    found = [MissingParent(table, *row) for table in children for row in db.execute(sql, (table,)).fetchall()]
    found += [MissingParent(*name.rpartition(".")[::2], parent) for name, parent in answers.items()]
    found += [MissingParent(*each[:2], each.likely, each.evidence) for each in Suspects(db, answers).plausible]
    return sorted(
        each._replace(parent=parents[fold(str(each.parent))])
        for each in found
        if each.table in children and isinstance(each.column, str) and fold(str(each.parent)) in parents
    )
