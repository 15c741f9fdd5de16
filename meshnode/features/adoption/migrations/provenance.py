"""Judge a table's events from the viewpoint of one file: by the version at which they were written, and by their cause.

docs/working-copies.md has the rules that use these answers.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from meshnode.features.adoption.file.tables import same_value
from meshnode.features.adoption.migrations.mesh_schema import MeshTable
from meshnode.features.adoption.migrations.versions import Order, Version, Versions
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import Rank, hlc_of_rank


class Provenance:
    """Answers for one table. `own` is the version of the file, and `previous` the one before."""

    def __init__(self, versions: Versions, table: MeshTable, own: Version | None, previous: Version | None) -> None:
        self.filled = table.fillers.keys()  # the columns that some member's migration has filled
        self.rewritten = table.rewritten_by.keys()  # and those that one has rewritten
        self._versions = versions
        self._table = table
        self._own = own
        self._previous = previous
        self._any_ahead = versions.any_ahead_of(own)

    def order(self, rank: Rank) -> Order:
        """Return how an event's version relates to the file's."""
        return self._versions.compare(self._version(rank), self._own)

    def waiting_cells(self, state: RowState) -> list[str] | None:
        """Return the cells that the file must be migrated for, or None if that holds for the row's very existence."""
        if not self._any_ahead:
            return []
        ahead = [name for name, rank in state.columns.items() if self.order(rank).is_ahead]
        deciding = [state.tombstone, *([state.upsert] if state.exists and len(ahead) == len(state.columns) else [])]
        return None if any(rank is not None and self.order(rank).is_ahead for rank in deciding) else ahead

    def is_outdated(self, column: str, rank: Rank, *, already: bool = False) -> bool:
        """Return whether a value lacks a rewrite that the file's values have had, and its author has yet to run.

        With `already`, the file's latest migration does not count.
        """
        compare = self._versions.compare
        return any(
            compare(self._version(rank), rewrite) is Order.OLDER
            and compare(self._table.version_at(rank[SITE_OF_RANK]), rewrite) is Order.OLDER
            and compare(rewrite, self._previous if already else self._own) in (Order.OLDER, Order.SAME)
            for rewrite in self._table.rewritten_by.get(column, ())
        )

    def awaits_author(self, rank: Rank) -> bool:
        """Return whether an event's author has yet to migrate to the file's version."""
        return self._versions.compare(self._table.version_at(rank[SITE_OF_RANK]), self._own) is Order.OLDER

    def has_just_rewritten(self, rewritten_by: Collection[bytes]) -> bool:
        """Return whether the file's latest migration is among those that rewrote a column here."""
        return self._own is not None and self._own.id in rewritten_by

    def came_with_migration(self, rank: Rank) -> bool:
        """Return whether an event was captured together with a migration. It may still be something a user typed."""
        period = self._table.period(rank)
        return period is not None and period.starts_with(hlc_of_rank(rank))

    def came_with_exact_migration(self, rank: Rank) -> bool:
        """Return whether an event was captured together with a migration, and with nothing that a user typed."""
        period = self._table.period(rank)
        return period is not None and period.change.exact and period.starts_with(hlc_of_rank(rank))

    def is_generated(self, column: str, rank: Rank, value: Any) -> bool:
        """Return whether a value was made by a migration, and not by a user, so that nothing is lost without it."""
        period = self._table.period(rank) if column in self._table.rewritten_by else None
        if period is not None and period.change.exact and period.version in self._table.rewritten_by[column]:
            return period.starts_with(hlc_of_rank(rank))
        return self.is_filler(column, rank, value)

    def is_filler(self, column: str, rank: Rank, value: Any) -> bool:
        """Return whether an event gave a new column the value that its author's migration put in every row."""
        filler = self._table.fillers.get(column, {}).get(rank[SITE_OF_RANK])
        return filler is not None and same_value(value, filler) and self.came_with_migration(rank)

    def left_null(self, state: RowState, columns: Iterable[str]) -> list[str]:
        """Return the columns that have no event although an author of the row has them. An insert omits its nulls."""
        sites = {rank[SITE_OF_RANK] for rank in (state.upsert, *state.columns.values()) if rank is not None}
        definitions = (self._table.by_site[site] for site in sites & self._table.by_site.keys())
        known = {column.name for definition in definitions for column in definition.columns}
        return [name for name in columns if name in known and name not in state.columns]

    def fillers(self, column: str) -> list[Any]:
        """Return the values with which members' migrations have filled a column, in the same order on every device."""
        return [value for _, value in sorted(self._table.fillers.get(column, {}).items())]

    def _version(self, rank: Rank) -> Version | None:
        period = self._table.period(rank)
        return period and period.version
