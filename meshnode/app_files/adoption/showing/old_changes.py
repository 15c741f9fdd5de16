"""Keep an older version's changes out of a file whose application cannot read them, until they are converted.

`state.conversions` says which writes are *awaited*. The file shows a row as if those had yet to arrive, so the other
transactions that wrote it appear whole. The row is then *held* in the queue, and is not read again until it changes
or a verdict may have.

Suppose that `desk` is at version 1 and switched off, and that `lap` has converted all it got from there to version 2:

| `desk`'s later write           | A file at version 2                                                        |
|--------------------------------|----------------------------------------------------------------------------|
| Edits or deletes a row         | Shows the row as it was, with any edits of the newer version               |
| Inserts a row                  | Lacks the row                                                              |
| Inserts one that `tab` edits   | Lacks `tab`'s whole transaction too: the row *blocks* it (see `batches`)   |
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import starmap
from typing import Final, NamedTuple

from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.conversions import Conversions
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.model.changeset import mark_of
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.store.sqlite import row_hashes
from meshnode.store.tables import pending_rows, whole_rows
from meshnode.store.tables.adopted_files import FileState
from meshnode.store.tables.pending_rows import RowId

UNCONVERTED: Final = "unconverted"
"""The notice kind for changes that are shown although the release does not accept their version."""


class Readable(NamedTuple):
    """A row without its awaited writes."""

    row: StoreRow | None  # None if the file must keep what it has
    authors: frozenset[bytes] = frozenset()  # of the awaited writes
    blocks: bool = False  # the row has other changes, which cannot be shown without those writes


class OldChanges:
    """The waiting rows of one file. They are remembered between checkouts, since they may wait for weeks."""

    def __init__(self, workspace: Workspace, state: FileState) -> None:
        self.conversions = Conversions(workspace, state)
        self.blocked: set[RowId] = set()  # the rows that block, and those that share a changeset with them
        self.authors: set[bytes] = set()  # the devices whose upgrade the file waits for
        self._blocking_authors: set[bytes] = set()

    @classmethod
    def current(cls, workspace: Workspace, state: FileState, earlier: OldChanges | None) -> OldChanges:
        """Return `earlier` if it still holds. Queue the rows whose writes may now get another verdict."""
        is_current = earlier is not None and earlier.conversions.is_current(workspace, state)
        changes = earlier if earlier and is_current and not state.erase else cls(workspace, state)
        if changes.conversions.digest != state.conversions:
            state.conversions = changes.conversions.digest
            _queue_held_rows(workspace)
            pending_rows.add(workspace.tx, file_conflicts.active_rows(workspace.tx))
            for table in workspace.tables.values():
                if changes.conversions.rewritten(table) or table.no in changes.conversions.final:
                    pending_rows.add_table(workspace.tx, table.no)
        return changes

    @property
    def may_exist(self) -> bool:
        return bool(self.conversions.unsettled)

    def block(self, rows: Iterable[RowId], authors: Iterable[bytes]) -> None:
        self.blocked.update(rows)
        self._blocking_authors.update(authors)

    def update_authors(self, workspace: Workspace) -> None:
        """Find the devices that the file waits for. Call it after a checkout has been planned."""
        members = workspace.context.membership.by_site if self.may_exist else ()
        self.authors = self._blocking_authors.copy()
        for site in members:
            if pending_rows.any_row_of(workspace.tx, pending_rows.HELD + site, workspace.tables):
                self.authors.add(site)

    def load(self, workspace: Workspace, row: RowId) -> Readable:
        """Return the version of a row that the file may show."""
        table = workspace.tables[row.table_no]
        return self.readable(workspace, row, store_rows.load(workspace.tx, table, row.key))

    def readable(self, workspace: Workspace, row: RowId, stored: StoreRow | None) -> Readable:
        """Take the awaited writes out of the store's version of a row."""
        if stored is None or row.table_no not in self.conversions.unsettled:
            return Readable(stored)
        tx, table, conversions = workspace.tx, workspace.tables[row.table_no], self.conversions
        unreadable = {rank for rank in stored.state.ranks() if conversions.is_unreadable(table, rank)}
        if not unreadable:
            return Readable(stored)
        base = base_rows.get(tx, row)
        unshown = unreadable.intersection(rank for rank, _ in store_rows.unshown_writes(tx, table, base, stored))
        # A file without the row may have shown its delete. If not, the row is queued with the changeset that wrote it.
        if base is None and (deleted := stored.state.tombstone) in unreadable and pending_rows.changesets_of(tx, row):
            unshown.add(deleted)
        authors = frozenset(rank[SITE_OF_RANK] for rank in unshown if conversions.is_awaited(table, rank))
        if not authors:
            self._report_unconverted(workspace, table, unshown if base or stored.state.exists else ())
            return Readable(stored)
        if conversions.awaits_history:  # the earlier writes are on their way
            return Readable(None, authors, blocks=True)
        return self._earlier(workspace, table, base, stored, whole_rows.history(tx, *row))._replace(authors=authors)

    def _earlier(
        self, workspace: Workspace, table: BoundTable, base: BaseRow | None, stored: StoreRow, history: Sequence[Event]
    ) -> Readable:
        """Rebuild a row from what the file has, and from the writes in its history that are not awaited."""
        shown = store_rows.shown_clocks(workspace.tx, table, base, stored) if base else {}

        def is_readable(rank: Rank) -> bool:
            return rank[:CLOCK_BYTES] in shown.values() or not self.conversions.is_awaited(table, rank)

        events = [each for each in history if is_readable(each.rank)]
        earlier = store_rows.rebuild(table, stored, events, base, shown) if events else None
        if earlier is None or base is not None or not earlier.state.exists:
            return Readable(earlier)
        deleted = earlier.state.tombstone or b""
        insert = next(each for each in history if each.rank > deleted)
        if not is_readable(insert.rank):
            return Readable(None, blocks=True)
        return Readable(None if self._may_lack_writes(workspace, table, stored, earlier) else earlier)

    def _may_lack_writes(self, workspace: Workspace, table: BoundTable, stored: StoreRow, earlier: StoreRow) -> bool:
        """Return whether a rebuilt row may be wrong, because the log has lost a value that an awaited write replaced.

        If 5 euros became 500 cents and then 6 euros, the 500 may be gone, and the 5 must not pass for converted.
        """
        if not workspace.open_cuts(table):
            return False
        ranks, rewritten = earlier.state.columns, self.conversions.rewritten(table)
        for name in stored.state.columns if stored.state.exists else table.app.columns:
            if name not in ranks:
                return True
            is_replaced = ranks[name] != stored.state.columns.get(name)
            if is_replaced and name in rewritten and workspace.provenance(table).predates_rewrite(name, ranks[name]):
                return True
        return False

    def _report_unconverted(self, workspace: Workspace, table: BoundTable, ranks: Iterable[Rank]) -> None:
        """Record a notice for writes that no device will migrate, if it is not known which columns need it."""
        if not all(self.conversions.knows_column(table, rank) for rank in ranks):
            sample = f"table {table.app.name!r} shows changes of an old version that no device has migrated: check them"
            workspace.notice(UNCONVERTED, table, sample)


def _queue_held_rows(workspace: Workspace) -> None:
    """Queue the held rows with their changesets again, so that those appear or wait whole."""
    tx, by_changeset = workspace.tx, defaultdict[bytes, list[RowId]](list)
    for row in pending_rows.held(tx, workspace.file_no):
        marks = starmap(mark_of, row_hashes.clocks(tx, *row))
        for changeset in sorted({mark.changeset for mark in marks if mark}) or [pending_rows.ALONE]:
            by_changeset[changeset].append(row)
    for changeset, rows in by_changeset.items():
        pending_rows.add(tx, rows, changeset)
