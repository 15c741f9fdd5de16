"""Say in the events what a file had seen, so that every device lists the conflicts that signing finds.

If the file's value wins, its event leaves out the write that the file never showed, which makes the two concurrent. If
it loses, it is signed as a *lost value*, which travels in an event without changing its cell. A conflict that cannot be
signed in either way is listed only on this device, as with an earlier release's write that has no ancestry.

Suppose that the file shows the title A, the store has since received B from `lap`, and the user types C:

| The later edit | This device signs                                    | Every device then              |
|----------------|------------------------------------------------------|--------------------------------|
| C              | C, with an ancestry that includes A but not B        | Shows C, and lists B as losing |
| B              | An event that sets no cell, with C as its lost value | Shows B, and lists C as losing |
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from meshnode.app_files.adoption.state import file_conflicts
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.shown_parents import reference_cells
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values, same_value
from meshnode.engine.apply.local_changes import EVERYTHING, UNSEEN, LocalChange, starting_from
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.limits import PAYLOAD_COLUMNS
from meshnode.merge.heads import KEY_ONLY, Shown
from meshnode.model.blobs import fits_reference
from meshnode.model.conflict import SITE_OF_RANK, Status
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.model.schema_records import Firing, MergeRule
from meshnode.model.tokens import is_reference_of, lost_name
from meshnode.store.blobs import large_values
from meshnode.store.log import event_log
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import written_cells


class FileView:
    """Adds conflicts to the changes for one row.

    `unseen` has, by column, the store's writes that the changes must leave out of their ancestry. In each such column,
    the changes replace only the write that the `base` shows, or nothing if there is no base.
    """

    def __init__(
        self,
        workspace: Workspace,
        row: RowId,
        stored: StoreRow,
        changes: Sequence[LocalChange],
        base: BaseRow | None = None,
        unseen: Mapping[str, Rank] | None = None,
    ) -> None:
        self._workspace = workspace
        self._table = workspace.tables[row.table_no]
        self._row = row
        self._stored = stored
        self._changes = changes
        self._base = base or BaseRow({})
        self._unseen = dict(unseen or {})
        self._deletes = any(each.columns is None for each in changes)
        self._lost: Values = {}  # the file's values that lost, by column

    def add_conflict(
        self, column: str | None, ours: Version, theirs: Version, written_by_app: Iterable[str] = ()
    ) -> None:
        """Keep both sides of a conflict. `written_by_app` has the columns that are certainly edits.

        `column` is None if one side is a delete. That side's value is then None, and the other's is the row.
        """
        if self._workspace.merge_rules(self._table).get(column or "") is MergeRule.LATEST:
            return  # such a column never conflicts
        tx, now_ms = self._workspace.tx, self._workspace.now_ms
        if not self._share(column, ours.value, theirs.rank, set(written_by_app)):
            parents = [self._parents_of(column, each) for each in (self._own_parents, self._stored.values)]
            file_conflicts.keep_value(tx, self._row, column, ours, theirs, now_ms, parent_cells=parents)
        elif column is None and ours.value is not None and self._changes:
            # Our row is restored over a delete. Later writes remove cells from the shared conflict, so a resolved
            # record here keeps the whole restored row.
            file_conflicts.keep_value(tx, self._row, column, ours, theirs, now_ms, status=Status.RESOLVED)

    @cached_property
    def _own_parents(self) -> Values:
        return reference_cells(self._workspace, self._table, self._base.file_row)

    def _parents_of(self, column: str | None, cells: Values) -> Values:
        """Return the reference cells that go with a column, or with the whole row."""
        columns = self._table.app.names if column is None else [column]
        return {name: each for name, each in cells.items() if each and is_reference_of(name, columns)}

    def name_lost_parents(self, cells: Values) -> None:
        """Add the reference `cells` of the lost foreign keys and the row's key, since other rows may get those ids."""
        columns = {*self._lost, *self._table.key_names} if self._lost else ()
        self._add_lost_values({name: each for name, each in cells.items() if each and is_reference_of(name, columns)})

    def keep_open_conflicts(self, migrated: Collection[str]) -> None:
        """Keep listing, on this device, the conflicts that signing a migration's values would end without a decision.

        - An edit conflicts with a delete, and the migration overwrites all that is left of the edit.
        - A conflict that is not derived is about a cell that the migration converts. If 6 euros had won over 7, the 7
          is listed again, against 600 cents.
        """
        tx, state, now_ms = self._workspace.tx, self._stored.state, self._workspace.now_ms
        written = {name: value for each in self._changes for name, value in (each.columns or {}).items()}
        replaced = {name: state.columns.get(name) for name in migrated if name in written}
        # The row's side gets only the key. Otherwise, choosing it would write back values from before the migration.
        key = {name: self._stored.values[name] for name in self._table.app.key_names}
        for each in conflict_store.watched(tx, *self._row) if replaced else ():
            loser, winner = sorted((each.ours, each.theirs), key=lambda side: side.rank)
            if each.status is not Status.OPEN:
                continue
            if each.derived and each.cells and each.cells.items() <= replaced.items():
                ours, theirs = (Version(side.rank, key if side.is_write else None) for side in (each.ours, each.theirs))
                file_conflicts.keep_value(tx, self._row, None, ours, theirs, now_ms)
            elif not each.derived and each.certain and each.column in replaced.keys() - self._unseen.keys():
                conflict_store.resolve(tx, each.id, "a migration converted the winning value")
                converted = Version(winner.rank, written[each.column])
                file_conflicts.keep_value(
                    tx, self._row, each.column, Version(loser.rank, loser.value), converted, now_ms
                )

    def changes(self, edited: Collection[str] = (), uncertain: Collection[str] = ()) -> list[LocalChange]:
        """Return the changes to sign. A user changed the `edited` columns, and perhaps the `uncertain` ones."""
        changes = list(self._changes)
        # Even if nothing is unseen, a merge rule must be told which columns a user has edited.
        if self._unseen or uncertain or (edited and self._workspace.merge_rules(self._table)):
            marks = {"stale": self._stale(self._unseen), "edits": edited, "uncertain": uncertain}
            key = self._table.change(self._stored.values, None).key  # other keys are those of hidden duplicates
            changes = [each.marked(**marks) if each.key == key else each for each in changes]
            # A merge rule treats an unwritten cell as empty, so first write the default that the user edited.
            changes = [part for each in changes for part in starting_from(each, self._edited_defaults(each, edited))]
        if self._table.app.firing:
            changes = [self._naming_other_edits(each, self._table.app.firing) for each in changes]
        return [*changes, self._carrier()] if self._lost else changes

    def _naming_other_edits(self, change: LocalChange, firing: Firing) -> LocalChange:
        """Name the other devices' edits that a change's triggers have seen, or they would pass for concurrent ones."""
        written, clocks = change.columns or {}, self._base.clocks
        if not (self._base.other_clocks and firing.is_fired_by_update(written)):
            return change
        shown = {clocks[name] for name in clocks.keys() & firing.on_update if name not in written}
        others = sorted(each for each in shown if each[SITE_OF_RANK] != self._workspace.context.site)
        return change.marked(follows=others) if others and change.view else change

    def _carrier(self) -> LocalChange:
        """Return the change that signs the lost values. If an upsert would bring back a deleted row, it is a delete."""
        remainder = self._remainder()
        change = self._table.change(self._stored.values, {} if self._stored.state.exists and not remainder else None)
        # UNSEEN leaves the remainder's writes out of the ancestry, so that they stay in conflict with the delete.
        stale = {**self._stale(self._lost), **dict.fromkeys(remainder, UNSEEN)}
        return replace(change.marked(read=EVERYTHING, stale=stale), lost=self._lost)

    def _remainder(self) -> dict[str, Rank]:
        """Return the ranks, by column, of the writes that outlived this device's delete and left a partial row.

        An upsert by this device would make that *remainder* look like a whole, reinserted row.
        """
        stored, tombstone = self._stored, self._stored.state.tombstone or b""
        if stored.whole or self._changes or tombstone[SITE_OF_RANK] != self._workspace.context.site:
            return {}
        # The row's state lacks the columns that this device does not have, and the log lacks evicted writes.
        later = (each for each in self._history if each.rank > tombstone)
        ranks = {name: each.rank for each in later for name in written_cells(each.columns or {})}
        # KEY_ONLY is the pseudo-column of a write that has no other.
        return {KEY_ONLY: stored.latest, **ranks, **stored.state.columns} if stored.state.exists else {}

    def _edited_defaults(self, change: LocalChange, edited: Collection[str]) -> Values:
        """Return the defaults from which edits to never-written cells started. A merge rule needs that ancestor."""
        rules = self._workspace.merge_rules(self._table)
        defaults = self._workspace.implied_defaults(self._table)
        unwritten = (name for name in change.columns or () if name in edited and name not in self._stored.values)
        return {name: defaults.get(name) for name in unwritten if name in rules}

    def _stale(self, unseen: Iterable[str]) -> dict[str, Any]:
        """Return what the file showed in the place of the store's writes, in these columns."""
        clocks, rules = self._base.clocks, self._workspace.merge_rules(self._table)
        # A merge rule needs an ancestor even without a clock. It takes a zero or empty default for no value at all.
        defaults = self._workspace.implied_defaults(self._table)
        shown: dict[str, Any] = {name: self._base.values.get(name, defaults.get(name) or None) for name in rules}
        # So does counting two equal changes.
        written = {name: value for each in self._changes for name, value in (each.columns or {}).items()}
        equal = {name: each for name, each in written.items() if same_value(each, self._stored.values.get(name))}
        counts = self._workspace.counts_among(self._table, equal)
        shown |= {name: self._base.values[name] for name in counts if name in self._base.values}
        shown |= {name: Shown(clock) for name, clock in clocks.items()}
        return {name: self._shown_lost_value(name) or shown.get(name, UNSEEN) for name in unseen}

    def _shown_lost_value(self, column: str) -> Shown | None:
        """Return the lost value of this device that the file still has, because no checkout has written the winner."""
        base, name = self._base, lost_name(column)
        if column not in base.values or column in self._workspace.merge_rules(self._table):
            return None
        for event in reversed(self._own_annotations):
            clock, cells = event.rank[:CLOCK_BYTES], event.columns or {}
            if name in cells and clock > base.clocks.get(column, b""):
                is_shown = same_value(large_values.load(self._workspace.tx, cells[name]), base.values[column])
                return Shown(clock) if is_shown else None
        return None

    def _share(self, column: str | None, value: Any, rank: Rank, written_by_app: set[str]) -> bool:
        """Try to put the conflict between the file's `value` and the write `rank` into the events. Return success.

        `written_by_app` has the columns that the application is known to have edited.
        """
        if column is not None and not (self._deletes or any(column in (each.columns or ()) for each in self._changes)):
            # Ours has lost. Share it only if it may be an edit, rather than an outdated value.
            is_edit = column in written_by_app or (column in self._table.cells and self._is_unlogged(column, value))
            return is_edit and self._can_lose_to(column, rank) and self._add_lost_values({column: value})
        if not self._can_share(rank):
            return False
        if column is None and value is None:  # our delete against their edits, which are in `_unseen` already
            return bool(self._unseen) and all(map(self._can_share, self._unseen.values()))
        if column is None and self._changes:  # our row beats their delete
            return self._share_restored_row(rank)
        if column is None:  # their delete beats our row
            return self._share_deleted_row(value, rank, written_by_app)
        state = self._stored.state
        if rank != state.columns.get(column, state.tombstone):  # an event can only leave out the cell's last write
            return False
        self._unseen[column] = rank
        return True

    def _can_lose_to(self, column: str, rank: Rank) -> bool:
        """Return whether other devices would list a conflict if the file's value were signed as lost to `rank`."""
        workspace, stored = self._workspace, self._stored
        winner = stored.state.columns.get(column, stored.state.tombstone)
        if rank == winner and self._can_share(rank):
            return True
        if not (stored.whole and may_write(workspace.context)):
            return False
        # No event has written the cell, so the winner would be listed as null. That is wrong if files show a default
        # there, or the value under the column's former name.
        if winner is None:
            has_default = workspace.implied_defaults(self._table).get(column) is not None
            return not has_default and column not in workspace.former_names(self._table)
        # A winning upsert needs no ancestry, but its value is read from the log.
        return rank == winner and any(each.rank == rank and each.columns for each in self._history)

    def _share_restored_row(self, delete: Rank) -> bool:
        """Try to make the cells that the changes bring back concurrent with their delete. Return success."""
        upserts = (each.columns for each in self._changes if each.columns is not None)
        written = {name for each in upserts for name in written_cells(each)}
        cleared = written - self._stored.values.keys() - self._workspace.latest_columns(self._table)
        if not cleared or delete != self._stored.state.tombstone:  # an event can only leave out the row's latest delete
            return False
        self._unseen.update(dict.fromkeys(sorted(cleared), delete))
        return True

    def _share_deleted_row(self, row: Values, delete: Rank, written_by_app: set[str]) -> bool:
        """Try to sign the edits in the file's row as values that lost to a delete. Return success."""
        # An event can only leave out the row's latest delete, and must not clear an edit that would then be lost.
        if delete != self._stored.state.tombstone or not all(map(self._can_share, self._remainder().values())):
            return False
        edited = {name for name, each in row.items() if name in written_by_app or self._is_unlogged(name, each)}
        if edited and self._base.unsigned:  # a null or an earlier value may be an edit too, which a restore would undo
            edited.update(set(self._base.unsigned.unproven) - self._outdated(row, delete))
        return self._add_lost_values({name: each for name, each in row.items() if name in edited})

    def _outdated(self, row: Values, delete: Rank) -> set[str]:
        """Return the columns in which the file has the deleted row's value, and another device has an edit of it."""
        deleted = whole_rows.undeleted([each for each in self._history if each.rank <= delete])
        return {name for name in row.keys() & self._stored.values.keys() if same_value(row[name], deleted.get(name))}

    def _add_lost_values(self, cells: Values) -> bool:
        """Arrange for cells to be signed as lost values. Return False if no event can carry them, or no peer exists."""
        # A lost value travels under a longer column name, which must still fit the limit on names.
        fits = all(fits_reference(lost_name(name)) and not limits.value_problem(each) for name, each in cells.items())
        has_peers = len(self._workspace.context.membership.by_site) > 1
        if not (cells and fits and has_peers and len(self._lost) + len(cells) < PAYLOAD_COLUMNS):
            return False
        self._lost.update(cells)
        return True

    def _can_share(self, rank: Rank) -> bool:
        """Return whether other devices would derive a conflict between this write and an event that is signed now."""
        context = self._workspace.context
        return may_write(context) and derives_conflict_with(context, self._workspace.tx, rank)

    def _is_unlogged(self, column: str, value: Any) -> bool:
        """Return whether a non-null value is in none of the column's events, which suggests that it is an edit.

        A value that the log also has, even as a lost one, may merely be an outdated one that the file still shows.
        """
        logged = [(each.columns or {}).get(column) for each in self._history]
        logged += [(each.columns or {}).get(lost_name(column)) for each in self._own_annotations]
        return value is not None and not any(same_value(value, each) for each in logged)

    @cached_property
    def _own_annotations(self) -> list[Event]:
        logged = event_log.of_row(self._workspace.tx, *self._row, annotations=True)
        return [each for _, each in logged if each.is_annotation and each.site == self._workspace.context.site]

    @cached_property
    def _history(self) -> list[Event]:
        return whole_rows.history(self._workspace.tx, *self._row)
