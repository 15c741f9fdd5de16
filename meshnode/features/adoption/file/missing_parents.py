"""Find the synced tables that refer to a table which stays local.

Their rows would reach other devices without their parents, and an application may take them for damage and delete them
on every device.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable
from typing import NamedTuple

from meshnode.features.adoption.file import foreign_keys
from meshnode.features.adoption.file.undeclared import Suspects
from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile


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
    db: sqlite3.Connection, tables: Iterable[str], local: Collection[str], profile: Profile
) -> list[MissingParent]:
    """Return the declared and the likely references from `tables` to the `local` ones."""
    children, parents = set(tables), {fold_case(name): name for name in local}
    if not (children and parents):
        return []
    keys = [key for table in children for key in foreign_keys.of_table(db, table, profile)]
    found = [MissingParent(key.table, key.columns[0], key.parent) for key in keys]
    # Add the columns that look like references, although no foreign key says so.
    for each in Suspects(db, profile).all:
        # If several tables fit equally well and all are local, it does not matter which is the parent.
        is_local_anyway = each.tied and all(fold_case(name) in parents for name in each.tied)
        parent = each.tied[0] if is_local_anyway else each.likely
        found.append(MissingParent(each.table, each.column, parent, each.evidence))
    return sorted(
        each._replace(parent=parents[fold_case(each.parent)])
        for each in found
        if each.table in children and fold_case(each.parent) in parents
    )
