"""Judge a table's events from the viewpoint of one file: by the version at which they were written, and by their cause.

A `seems_` answer is a guess. It may choose the value that is shown, but never justifies leaving out a conflict.
"""

from collections.abc import Container, Iterable
from typing import Any

from meshnode.app_files.sqlite.tables import is_time_or_random, same_value
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.schema_records import Unconverted
from meshnode.model.tokens import is_internal
from meshnode.tables.definitions.mesh_schema import MeshTable
from meshnode.tables.definitions.versions import AppVersion, Order, Versions


class Provenance:
    """Judges the events of one table. `own` is the version of the file, and `previous` the one before."""

    def __init__(
        self, versions: Versions, table: MeshTable, own: AppVersion | None, previous: AppVersion | None
    ) -> None:
        self.filled = table.fillers.keys()  # the columns that some member's migration has filled
        self.rewritten = table.rewritten_by.keys()  # and those that one has rewritten
        self.unconverted = table.unconverted.keys()  # and those in which one has missed a hidden row
        self._versions = versions
        self._table = table
        self._own = own
        self._previous = previous
        self._any_ahead = versions.any_ahead_of(own)

    def order(self, rank: Rank) -> Order:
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

    def predates_rewrite(self, column: str, rank: Rank) -> bool:
        """Return whether a write is older than one of this file's migrations that have rewritten the column."""
        return self._predates(rank, self._table.rewritten_by.get(column, ()))

    def predates_computation(self, column: str, rank: Rank) -> bool:
        """Return whether a write is older than a migration that added the column, and may have computed it."""
        return self._predates(rank, self._table.computed_by.get(column, ()))

    def _predates(self, rank: Rank, migrations: Iterable[AppVersion]) -> bool:
        compare = self._versions.compare
        had = (each for each in migrations if not compare(each, self._own).is_ahead)
        return any(compare(self._version(rank), each) is Order.OLDER for each in had)

    def may_convert(self, rank: Rank, earlier: Rank) -> bool:
        """Return whether a write came with a migration that this file has had too, and that followed `earlier`."""
        is_later = self._versions.compare(self._version(earlier), self._version(rank)) is Order.OLDER
        # An edit made just before an undeclared migration counts as the new version, so compare their clocks instead.
        is_later |= earlier < rank[: len(earlier)] and self._table.period(earlier) == self._table.period(rank)
        return is_later and self.came_with_migration(rank) and not self.order(rank).is_ahead

    def is_unconverted(self, column: str, rank: Rank) -> bool:
        """Return whether a member has reported that a write missed a migration which this file has had."""
        missed = self._table.unconverted.get(column, {}).get(Unconverted.short_id(rank), b"")
        return self._versions.compare(self._versions.by_id.get(missed), self._own) in (Order.OLDER, Order.SAME)

    def came_with_migration(self, rank: Rank) -> bool:
        return self._table.came_with_migration(rank)

    def is_peers_result(self, history: Iterable[Event], column: str, value: Any, own_site: bytes) -> bool:
        """Return whether a row's events show that another device's migration has given a cell this value."""
        writes = (each for each in history if same_value((each.columns or {}).get(column, ...), value))
        return any(each.site != own_site and self.came_with_migration(each.rank) for each in writes)

    def may_be_computed_default(self, history: Iterable[Event], column: str, value: Any) -> bool:
        """Return whether a value is null or the default, in a cell for which some migration has computed another."""
        others = (each for each in history if not same_value((each.columns or {}).get(column, value), value))
        return self.is_default(column, value) and any(self.came_with_migration(each.rank) for each in others)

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

    def is_default(self, column: str, value: Any) -> bool:
        """Return whether a value is null, or the column's default at some member."""
        columns = (each for definition in self._table.by_site.values() for each in definition.columns)
        return value is None or any(each.name == column and same_value(value, each.default) for each in columns)

    def columns_beyond(self, own: Container[str]) -> set[tuple[bytes, str]]:
        """Return the site and name of each column that a member has, except those in `own`."""
        columns = ((site, each.name) for site, table in self._table.by_site.items() for each in table.columns)
        return {(site, name) for site, name in columns if name not in own and not is_internal(name)}

    def missing_columns(self, own: Container[str]) -> set[str]:
        """Return the columns beyond `own` that other files have, unless those are at an older version."""
        versions = ((site, self._table.version_at(site)) for site, _, _ in self._table.in_files())
        sites = {site for site, version in versions if self._versions.compare(version, self._own) is not Order.OLDER}
        return {name for site, name in self.columns_beyond(own) if site in sites}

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

    def _version(self, rank: Rank) -> AppVersion | None:
        period = self._table.period(rank)
        return period and period.version
