"""Decide whether a value that a migration wrote can be replaced without a conflict.

It is not enough that a migration wrote it. It may be the converted form of an edit that the other writer never saw.

For example, a migration turns a price of 5 into 500 cents. A concurrent write, the *rival*, may replace the 500
silently only if its author had seen the 5. A filler holds no edit.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any

from meshnode.engine.core.ancestry_periods import periods
from meshnode.features.adoption.file.tables import Values, same_value
from meshnode.features.adoption.sync.store_rows import StoreRow, written_ms
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.merge.heads import Kind, Write
from meshnode.model.ancestry import NOTHING
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import CLOCK_BYTES, Rank, hlc_of_rank
from meshnode.store.log import history_gaps
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import HeadReader


class Conversions:
    """Answers from the log of one row, which is read only if needed."""

    def __init__(self, workspace: Workspace, row: RowId, stored: StoreRow) -> None:
        self._workspace, self._row, self._stored = workspace, row, stored
        self._table = workspace.tables[row[0]]
        self._provenance = workspace.provenance(self._table)

    def yields_to_file(self, column: str, rank: Rank, value: Any, shown: Values) -> bool:
        """Return whether the file's value may silently replace `value`, which the event `rank` wrote.

        It may if a migration produced `value`, from no edit that is missing in `shown`, the row as the file had it.
        """
        if self._provenance.is_filler(column, rank, value):
            return True
        return self._provenance.is_generated(column, rank, value) and self.started_from(column, rank, shown)

    def yields_to_event(self, column: str, rank: Rank, value: Any, rival: Rank) -> bool:
        """Return whether the concurrent write `rival` may silently replace `value`, which the event `rank` wrote.

        It may if a migration produced `value`, from no edit that the rival's author had missed.
        """
        if self._provenance.is_filler(column, rank, value) or self.was_reproduced(column, rank, value, rival):
            return True
        return self._provenance.is_generated(column, rank, value) and self.shares_input(column, rank, rival)

    def shares_input(self, column: str, rank: Rank, rival: Rank) -> bool:
        """Return whether a migration's event converted no edit that the rival's author had missed."""
        return self._has_seen_input(column, rank, self._writes.get(rival))

    def was_reproduced(self, column: str, rank: Rank, value: Any, rival: Rank) -> bool:
        """Return whether the rival's author got the same value from its own migration, and has replaced it."""
        came_with_migration, rival_site = self._provenance.came_with_migration, rival[SITE_OF_RANK]
        if not came_with_migration(rank) or rival_site == rank[SITE_OF_RANK]:
            return False
        replaced = (each for each in self._upserts(column) if each.site == rival_site and each.rank < rival)
        return any(came_with_migration(each.rank) and same_value(each.cells[column], value) for each in replaced)

    def started_from(self, column: str, rank: Rank, shown: Values) -> bool:
        """Return whether the row version `shown` includes every edit that the migration's event `rank` converted."""
        # The latest write with the shown value tells which edits that version includes.
        equal = [each for each in self._upserts(column) if same_value(each.cells[column], shown.get(column))]
        return self._has_seen_input(column, rank, equal[0] if equal else None)

    def is_lost_value(self, rank: Rank) -> bool:
        """Return whether an event is an annotation, which records a losing value without writing the cell."""
        return rank in self._writes and self._writes[rank].kind is Kind.ANNOTATION

    def _has_seen_input(self, column: str, rank: Rank, viewer: Write | None) -> bool:
        """Return whether the write `viewer` includes every edit that the migration's event at `rank` started from.

        `viewer` is None for a value in this device's file that matches no logged write. The answer is no if the log may
        be incomplete.
        """
        converted, ranks = self._writes.get(rank), self._stored.state.columns
        if converted is None or converted.kind is not Kind.UPSERT:
            return False
        seen = NOTHING if viewer is None else viewer.included(column)
        if any(clock not in seen for clock in self._missing_inputs(converted, column)):
            return False
        inputs = [
            each
            for each in self._upserts(column)
            if each is not converted
            and _includes(converted, each, column)
            and not self._provenance.is_generated(column, each.rank, each.cells[column])
        ]
        if self._may_lack_events(inputs[0].rank if inputs else min(self._writes), rank):
            return False
        if inputs:
            return viewer is not None and all(_includes(viewer, each, column) for each in inputs)
        # The column is new, and may be computed from dropped ones. The viewer has seen their values only if they
        # came with the row's insert, or are its own.
        dropped = (each for name, each in ranks.items() if name not in self._table.cells)
        insert = min(self._writes)
        site = self._workspace.context.site if viewer is None else viewer.site
        return all(each == insert or each[SITE_OF_RANK] == site for each in dropped)

    def _missing_inputs(self, converted: Write, column: str) -> set[bytes]:
        """Return the clocks of the writes that an event's ancestry names, and that have not arrived or are gone."""
        included = converted.included(column)
        latest = {site: included.last_of(site) for site in self._workspace.context.membership.by_site}
        # A reading and its site form the first CLOCK_BYTES of a rank. It is 0 if no write of that site is included.
        clocks = {reading.to_bytes(SITE_OF_RANK.start) + site for site, reading in latest.items() if reading}
        return clocks - {rank[:CLOCK_BYTES] for rank in self._writes}

    def _may_lack_events(self, after: Rank, before: Rank) -> bool:
        """Return whether the log may lack a write between these two, because some device has left it out."""
        if history_gaps.is_arriving(self._workspace.tx):
            return True  # a catch-up sends superseded writes last
        # A cut matters if it was issued after both writes, and covers the earlier one.
        cuts = self._workspace.cuts_with_missing_events(self._table)
        return any(cut.issued >= hlc_of_rank(before) and cut.until_ms >= written_ms(after) for cut in cuts)

    def _upserts(self, column: str) -> list[Write]:
        """Return the row's writes to a column that are still in the log, latest first."""
        writes = self._writes.values()
        return [each for each in writes if each.kind is Kind.UPSERT and each.is_logged and column in each.cells]

    @cached_property
    def _writes(self) -> dict[Rank, Write]:
        """The row's writes, latest first."""
        context, tx = self._workspace.context, self._workspace.tx
        table = context.destination(tx, context.tables.numbered(tx, self._row[0]))
        if table is None:
            return {}
        heads = HeadReader(tx, context.sites, table, periods(context, tx)).of_history(self._row[1], self._stored.state)
        return {each.rank: each for each in heads.writes}


def _includes(write: Write, other: Write, column: str) -> bool:
    """Return whether a write's author had seen another write to a column. Without ancestry, the clocks decide."""
    if write.claims is None or other.claims is None:
        return other.rank <= write.rank
    return other.rank in write.included(column)
