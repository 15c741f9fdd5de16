"""Decide whether a past value is in the format that this device writes, given the application's data migrations.

A revert is a new write at the version of this device's file. If a migration turned euros into cents, then euros written
by a migrated device are never converted, and cents written by an unmigrated one are converted twice.
"""

from __future__ import annotations

from functools import cache

from meshnode.features.adoption.migrations.mesh_schema import MeshSchema
from meshnode.features.adoption.migrations.versions import AppVersion, Order
from meshnode.features.history.table_history import TableHistory
from meshnode.model.hlc import Rank, hlc_of_rank


class ConvertedColumns:
    """The data migrations of one table, as they concern writes by `site`."""

    def __init__(self, history: TableHistory, site: bytes) -> None:
        mesh, entry = MeshSchema(history.tx), history.rows.entry
        self._versions = mesh.versions
        self._first_run = cache(mesh.versions.first_run)  # it reads every version change, and is needed for each cell
        self._table = mesh.table(entry.schema, entry.name)
        self._own = self._table.version_at(site)

    def may_differ_in_format(self, column: str, rank: Rank | None) -> bool:
        """Return whether a migration makes it unsafe to write a cell's value again. `rank` is None if it had none."""
        return any(rank is None or self._separates(each, rank) for each in self._table.rewritten_by.get(column, ()))

    def _separates(self, migration: AppVersion, rank: Rank) -> bool:
        """Return whether an event predates a migration, or only one of its file and this device's had been migrated."""
        # Compare whole clocks: a migration's results are dated within the millisecond of the write before them.
        if hlc_of_rank(rank) <= self._first_run(migration):
            return True
        period = self._table.period(rank)
        written, own = (self._versions.compare(migration, each) for each in (period and period.version, self._own))
        return Order.UNKNOWN not in (written, own) and written.is_ahead != own.is_ahead
