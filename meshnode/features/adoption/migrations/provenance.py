"""Judge a table's events from the viewpoint of one file: by the version at which they were written, and by their cause.

docs/internals/working-copies.md has the rules that use these answers. A `seems_` answer is a guess. It may choose the
value that is shown, but never justifies leaving out a conflict.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from meshnode.features.adoption.file.tables import is_time_or_random, same_value
from meshnode.features.adoption.migrations.mesh_schema import MeshTable
from meshnode.features.adoption.migrations.versions import AppVersion, Order, Versions
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import Rank, hlc_of_rank


class Provenance:
    """Judges the events of one table. `own` is the version of the file, and `previous` the one before."""

    def __init__(
        self, versions: Versions, table: MeshTable, own: AppVersion | None, previous: AppVersion | None
    ) -> None:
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
        """Return the cells written at a later version than the file's, or None if the whole row must wait for it."""
        if not self._any_ahead:  # no member has had a later version
            return []
        if state.tombstone is not None and self.order(state.tombstone).is_ahead:
            return None  # it was deleted at that version
        ahead = [name for name, rank in state.columns.items() if self.order(rank).is_ahead]
        is_all_ahead = state.exists and len(ahead) == len(state.columns)
        if is_all_ahead and state.upsert is not None and self.order(state.upsert).is_ahead:
            return None  # it was inserted at that version
        return ahead

    def is_outdated(self, column: str, rank: Rank, *, already: bool = False) -> bool:
        """Return whether a value predates a migration that has rewritten the column here, but not yet at its author.

        An example is a price in euros, when this file has converted its prices to cents. With `already`, return whether
        that was so even before this file's latest migration.
        """
        compare = self._versions.compare
        for rewrite in self._table.rewritten_by.get(column, ()):
            written_before = compare(self._version(rank), rewrite) is Order.OLDER
            if written_before and compare(self._table.version_at(rank[SITE_OF_RANK]), rewrite) is Order.OLDER:
                file_version = self._previous if already else self._own
                if compare(rewrite, file_version) in (Order.OLDER, Order.SAME):
                    return True
        return False

    def awaits_author(self, rank: Rank) -> bool:
        """Return whether an event's author has yet to migrate to the file's version."""
        return self._versions.compare(self._table.version_at(rank[SITE_OF_RANK]), self._own) is Order.OLDER

    def own_sweep(self, column: str, site: bytes) -> bytes | None:
        """Return the id of the file's version if this site's migration to it swept a column, or else None."""
        return self._sweep(column, site, self._own)

    def sweep_of(self, column: str, rank: Rank) -> bytes | None:
        """Return the id of the version whose sweep wrote an event, or None if another statement may have."""
        is_exact = column in self._table.sweeps and self.came_with_exact_migration(rank)
        return self._sweep(column, rank[SITE_OF_RANK], self._version(rank)) if is_exact else None

    def is_confirmed(self, column: str, sweep: bytes | None) -> bool:
        """Return whether two devices have swept a column, so that no user did it. `sweep` is the version's id."""
        return sweep is not None and len(self._table.sweeps.get(column, {}).get(sweep, ())) > 1

    def came_with_migration(self, rank: Rank) -> bool:
        """Return whether an event was captured together with a migration. It may still be something a user typed."""
        period = self._table.period(rank)
        return period is not None and period.starts_with(hlc_of_rank(rank))

    def came_with_exact_migration(self, rank: Rank) -> bool:
        """Return whether an event was captured together with a migration, and with no sign of other writes."""
        period = self._table.period(rank)
        return period is not None and period.change.exact and period.starts_with(hlc_of_rank(rank))

    def is_generated(self, column: str, rank: Rank, value: Any) -> bool:
        """Return whether a value is known to be a migration's. It may still be a converted edit."""
        return self.is_confirmed(column, self.sweep_of(column, rank)) or self.is_filler(column, rank, value)

    def seems_generated(self, column: str, rank: Rank, value: Any) -> bool:
        """Return whether a value is more likely a migration's than a user's."""
        # A migration rewrote this column, and the event was captured with it, with no sign of a user's writes.
        if self.came_with_exact_migration(rank) and self._version(rank) in self._table.rewritten_by.get(column, ()):
            return True
        return self.seems_filler(column, rank, value) or self.is_generated(column, rank, value)

    def is_filler(self, column: str, rank: Rank, value: Any) -> bool:
        """Return whether an event is known to have only filled a new column."""
        return self.seems_filler(column, rank, value) and self.fills(column, value)

    def seems_filler(self, column: str, rank: Rank, value: Any) -> bool:
        """Return whether an event gave a new column the value that its author found in most rows."""
        defined = self._table.fillers.get(column, {}).get(rank[SITE_OF_RANK])
        if defined is None or 0 < defined.filled_ms < hlc_of_rank(rank).physical:
            return False  # its author has reported no filler, or had filled the column before this event
        return same_value(value, defined.filler) and self.came_with_migration(rank)

    def fills(self, column: str, value: Any) -> bool:
        """Return whether the migration that adds a column is known to give this value to the existing rows."""
        defined = self._table.fillers.get(column, {}).values()
        if value is not None and any(same_value(value, each.default) for each in defined):
            return True  # ADD COLUMN gives every row the default
        agreeing = [each for each in defined if same_value(value, each.filler)]
        if not any(each.filled_all for each in agreeing):
            return False  # no device has seen it in every row
        if len(defined) == 1:  # one device's report is enough only if the migration had to supply a value
            return agreeing[0].not_null and agreeing[0].default is None
        # Two devices must agree on the value, or each have filled in a time or a random value of its own.
        varying = sum(each.filled_all and is_time_or_random(each.filler) for each in defined)
        return len(agreeing) > 1 or (varying > 1 and is_time_or_random(value))

    def gained_since_release(self, site: bytes, columns: Iterable[str]) -> list[str]:
        """Return those of `columns` that a site's file lacked when `meshnode release` stopped syncing it.

        A file that is adopted again has never shown the mesh's values in these columns. The site's removed table
        definition lists the columns that it had, so the result is empty once the site publishes a new definition.
        """
        definition = self._table.by_site.get(site)
        if definition is None or not definition.removed:
            return []
        had = {column.name for column in definition.columns}
        return [name for name in columns if name not in had]

    def left_null(self, state: RowState, columns: Iterable[str]) -> list[str]:
        """Return those of `columns` that no event has written, although an author of the row has them.

        Those cells are null rather than unknown, because an insert omits its nulls.
        """
        sites = {rank[SITE_OF_RANK] for rank in (state.upsert, *state.columns.values()) if rank is not None}
        definitions = (self._table.by_site[site] for site in sites & self._table.by_site.keys())
        known = {column.name for definition in definitions for column in definition.columns}
        return [name for name in columns if name in known and name not in state.columns]

    def fillers(self, column: str) -> list[Any]:
        """Return the values with which members' migrations have filled a column, in the same order on every device."""
        return [each.filler for _, each in sorted(self._table.fillers.get(column, {}).items())]

    def _sweep(self, column: str, site: bytes, version: AppVersion | None) -> bytes | None:
        """Return a version's id if a site's migration to it swept the column, or else None."""
        return version.id if version and site in self._table.sweeps.get(column, {}).get(version.id, ()) else None

    def _version(self, rank: Rank) -> AppVersion | None:
        """Return the version at which an event was written, or None if its author has published none."""
        period = self._table.period(rank)
        return period and period.version
