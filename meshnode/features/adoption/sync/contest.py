"""Decide between a captured change and the store's version of the row (docs/internals/working-copies.md).

The store may have received events for a row since the file last saw it. The captured change is signed after those, so
the engine cannot tell that they are concurrent. One of them wins here instead, and the other becomes a conflict.

Between two edits the later one wins. An unproven value may be a migration's result, which a user's edit beats. Where
the evidence does not tell them apart, both values are kept. `migrations` defines filler, sweep and doubt.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.features.adoption.file.tables import Values, differing, same_after_conversion, same_value
from meshnode.features.adoption.file_conflicts import Version
from meshnode.features.adoption.migrations.conversions import Conversions
from meshnode.features.adoption.migrations.doubts import Doubt
from meshnode.features.adoption.migrations.versions import Order
from meshnode.features.adoption.sync import base_rows, key_changes
from meshnode.features.adoption.sync.base_rows import Action, BaseRow, Role, Unsigned
from meshnode.features.adoption.sync.bindings import Binding, BoundTable
from meshnode.features.adoption.sync.initial_values import is_initial
from meshnode.features.adoption.sync.store_rows import StoreRow, has_edited_dropped, read_cell, written_ms
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.conflict import SITE_OF_RANK, Status
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.store.tables import row_states, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import waiting_events
from meshnode.store.tables.withholding import Cause, cause_of


class Losers(msgspec.Struct):
    """The values of one row that lost, or may yet."""

    conflicts: list[tuple[str | None, object, Version]] = []  # column, our value, the mesh's
    doubts: list[Doubt] = []
    postponed: list[str] = []  # columns to compare after a migration or a download
    outdated: list[str] = []  # new columns that were computed from an outdated value


def dropped_columns(table: BoundTable, base: BaseRow) -> list[str]:
    """Return the columns that the file has lost since it last showed the store's version of a row."""
    return [name for name in base.values if name not in table.cells and name not in table.key_names]


def is_derived(binding: Binding, base: BaseRow, name: str) -> bool:
    """Return whether a migration may have computed a cell from the row's other columns.

    That is possible in a new column, unless it is a renamed one or the cell has its filler.
    """
    # `...` equals no value, not even null.
    is_filler = same_value(base.mesh_row.get(name), binding.fillers.get(name, ...))
    return name not in base.values and name not in binding.renamed and not is_filler


class Contest:
    """The decisions about one row, which the application changed at `at_ms`. What loses is added to `losers`.

    `base.values` is the store's row as the file last saw it, so a cell in which `stored` differs from it is unseen, and
    a column that it lacks is new. In arguments, `value` is the file's, and `rank` identifies the write of the store's.

    Each of `losers.conflicts` is a column (None for the whole row), the file's value (None for a delete) and the
    store's.
    """

    def __init__(
        self, workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow, at_ms: int, losers: Losers
    ) -> None:
        self._workspace = workspace
        self._tx, self._context, self._site = workspace.tx, workspace.context, workspace.context.site
        self._row = row
        self._base = base
        self._stored = stored
        self._at_ms = at_ms
        self._losers = losers
        self._table, self._binding = workspace.tables[row[0]], workspace.bindings[row[0]]
        self._provenance = workspace.provenance(self._table)
        self._conversions = Conversions(workspace, row, stored)
        self._defaults = workspace.implied_defaults(self._table)
        self._latest = workspace.latest_columns(self._table)

    def delete_wins(self) -> bool:
        """Return whether the file's delete beats the edits that it has not seen, and record their conflict."""
        stored = self._stored
        unseen = differing(stored.values, self._base.values, self._table.app.columns)
        edited = [name for name in unseen if self._conflicts_with_delete(name)]
        if not edited:
            return True
        tombstone = stored.state.tombstone
        # The row has also been deleted in the store, no earlier than in the file.
        is_repeated = tombstone is not None and written_ms(tombstone) >= self._at_ms
        if is_repeated and stored.whole and self._is_derivable(tombstone):
            return False  # the store has a later delete and a new row, so signing in time would have changed nothing
        self._losers.conflicts.append((None, None, Version(stored.newest(edited), without_internal(stored.values))))
        # Sign it even over later edits, so that every device lists the conflict. Had it been signed in time, no file
        # would show the row either.
        if not is_repeated and all(self._is_derivable(stored.state.columns.get(name)) for name in edited):
            return True
        seems_generated = self._provenance.seems_generated
        by_user = [name for name in edited if not seems_generated(name, stored.newest([name]), stored.values.get(name))]
        # Otherwise it loses only to a later edit by a user, and only if there is a whole row to keep.
        return not by_user or written_ms(stored.newest(by_user)) <= self._at_ms or not stored.whole

    def _is_derivable(self, rank: Rank | None) -> bool:
        """Return whether other devices would find a conflict between this write and one that is signed now."""
        return rank is not None and derives_conflict_with(self._context, self._tx, rank)

    def _conflicts_with_delete(self, name: str) -> bool:
        """Return whether an unseen difference in a cell is an edit that the file's delete would lose."""
        stored = self._stored
        if name not in stored.values and (not stored.whole or name in self._binding.renamed):
            return False  # no user has cleared it: it went with another delete, or is still under its former name
        if name in self._latest:
            return False  # a column with the merge rule `latest` never conflicts
        return not self._theirs_is_only_migrated(name, stored.newest([name]))

    def row_wins(self, unsigned: Unsigned, row: Values) -> bool:
        """Return whether the file's row beats the store's delete, and record the conflicts and doubts between them."""
        action, tombstone = unsigned.action, self._stored.state.tombstone or self._stored.latest
        is_user_edit = action is Action.UPDATE and not self._latest.issuperset(unsigned.written)
        if action is Action.FOUND or is_user_edit:  # a row found at adoption has no date, so it always loses
            self._losers.conflicts.append((None, row, Version(tombstone, None)))
            is_later_edit = is_user_edit and written_ms(tombstone) <= self._at_ms
            return is_later_edit and not self._has_deleted_children() and not self._has_new_key()
        # A row that a migration inserted stays deleted, if the deleter had run that migration too.
        is_seed = action is Action.INSERT and bool(unsigned.unproven)
        is_deleted_seed = is_seed and self._provenance.order(tombstone) in (Order.SAME, Order.NEWER)
        if action is Action.UPDATE or is_deleted_seed:
            # Only a migration or a `latest` column touched the row. Keep what a user may have typed meanwhile.
            names = (name for name in unsigned.unproven if row.get(name) is not None)
            if changed := {name: row[name] for name in names if not self._ours_is_generated(unsigned, name, row[name])}:
                self._losers.doubts.append(Doubt(self._row, None, self._ours(row), Version(tombstone, None), changed))
            return False
        # An insert wins. It clears any edits that outlived the delete, so those become conflicts.
        leftovers = [name for name in self._table.app.columns if self._stored.values.get(name) is not None]
        for name in differing(self._stored.values, row, leftovers):
            self.record(name, row.get(name), self._stored.newest([name]))
        return True

    def cell_wins(self, unsigned: Unsigned, name: str, value: Any, rank: Rank) -> bool:
        """Return whether the file's value beats the store's, which has this rank."""
        theirs = self._stored.values.get(name)
        if name in unsigned.unproven:
            return self._unproven_wins(unsigned, name, value, rank)
        # There is no conflict if the file had seen the store's value, or that holds no user's edit.
        if same_value(theirs, self._base.values.get(name)) or self._theirs_is_only_migrated(name, rank):
            return True
        # The store's value seems to be a migration's conversion of the one that the user edited. The edit wins, and its
        # conflict stays on this device until a second device confirms the sweep.
        sweep = self._provenance.sweep_of(name, rank)
        is_local = sweep is not None and not self._is_derivable(rank)
        if is_local and self._conversions.started_from(name, rank, self._base.values):
            self._losers.doubts.append(self._doubt(name, value, rank)._replace(sweep=sweep))
            return True
        self.record(name, value, rank)
        return written_ms(rank) <= self._at_ms or self._provenance.seems_generated(name, rank, theirs)

    def group_wins(self, cells: Values) -> bool:
        """Return whether the file's `cells` beat the store's, in columns that the profile says win or lose together.

        They win if the file has seen the store's values. Otherwise the later write wins, and the conflict is recorded.
        """
        stored = self._stored
        unseen = differing(stored.values, self._base.values, [name for name in cells if name in stored.values])
        if not unseen:
            return True
        self._record_group(cells)
        return written_ms(stored.newest(unseen)) <= self._at_ms

    def added_group_wins(self, unsigned: Unsigned, cells: Values) -> bool:
        """Return whether the file's cells win in a row that this device and another have each inserted.

        `cells` are one column with a default, or a group of columns that form one value.
        """
        stored, name = self._stored, next(iter(cells))
        # A value that nobody has changed since the insert gives way to one that was set, without a conflict.
        if is_initial(self._table, cells, name):
            return False
        if is_initial(self._table, stored.values, name) and self._is_unedited(cells):
            return True
        self._record_group(cells)
        # Both were set, so the later wins. A row that was only found in the file has no date, and loses.
        return unsigned.action is Action.INSERT and written_ms(stored.newest(cells)) <= self._at_ms

    def _is_unedited(self, names: Collection[str]) -> bool:
        """Return whether the log shows that some columns have had only the store's values."""
        writes = [each.columns or {} for each in whole_rows.history(self._tx, *self._row)]
        values = self._stored.values
        # The first write is the insert, in which an absent column is null. Later ones have only the changed columns.
        later = (differing(each, values, [name for name in names if name in each]) for each in writes[1:])
        return bool(writes) and not differing(writes[0], values, names) and not any(later)

    def _record_group(self, cells: Values) -> None:
        """Record a conflict for each differing column of a group that forms one value."""
        for name in differing(cells, {**self._defaults, **self._stored.values}, list(cells)):
            self.record(name, cells[name], self._stored.newest([name]))

    def first_value_wins(self, unsigned: Unsigned, name: str, value: Any) -> bool:
        """Return whether to sign a migration's value for a cell that has no event.

        Suppose that it computed `cents` from `price` and dropped `price`. If the file had missed an edit to `price`,
        the value is outdated, and the edit's author will sign the right one once it has migrated.
        """
        state, before = self._stored.state, self._base.values
        # The column's name before the migration.
        source = name if name in before else self._binding.renamed.get(name, name)
        if state.tombstone is not None and before.get(source) is not None and source not in state.columns:
            # The migration started from a value that a delete has cleared, and the store's row is a new one.
            self._losers.doubts.append(self._doubt(name, value, state.tombstone))
            return False
        missed = list(self._missed_edits_to_dropped()) if is_derived(self._binding, self._base, name) else []
        if not missed:
            return True
        self._losers.outdated.append(name)
        is_only_migration = unsigned.exact and self._provenance.own_sweep(name, self._site)
        if not is_only_migration:  # a user may have typed the value
            theirs = Version(max(missed), None)
            self._losers.doubts.append(Doubt(self._row, name, self._ours(value), theirs, {name: value}))
        return False

    def _missed_edits_to_dropped(self) -> Iterator[Rank]:
        """Yield the writes by older versions of the application to columns that the file dropped before seeing them."""
        for name in dropped_columns(self._table, self._base):
            rank = self._stored.state.columns.get(name)
            if not rank or self._provenance.order(rank) is not Order.OLDER:
                continue
            if not same_value(read_cell(self._tx, self._table, self._stored, name), self._base.values[name]):
                yield rank

    def record(self, name: str, value: Any, rank: Rank) -> None:
        """Record a conflict between the file's value and the store's."""
        theirs = self._stored.values.get(name, self._defaults.get(name))
        self._losers.conflicts.append((name, value, Version(rank, theirs)))

    def _has_new_key(self) -> bool:
        """Return whether the store's delete was a key change, so that bringing the row back would duplicate it."""
        return isinstance(key_changes.trace(self._workspace, self._table, self._row[1]), bytes)

    def _has_deleted_children(self) -> bool:
        """Return whether the store has deleted any of the row's children.

        An edit must then not bring the row back alone. Resolving its conflict restores the children too.
        """
        children = list(base_rows.linked_to_any(self._tx, self._row[0], self._base.claims, Role.CHILD, Role.CHILD))
        states = (row_states.get(self._tx, *child) for child in children if child != self._row)
        return any(state is not None and not state.exists for state in states)

    def _unproven_wins(self, unsigned: Unsigned, name: str, value: Any, rank: Rank) -> bool:
        """Return whether the file's unproven value beats the store's. The first rule that applies decides.

        `order` compares the application version that wrote the store's value with this file's version.
        """
        provenance, binding = self._provenance, self._binding
        order, is_new = provenance.order(rank), name not in self._base.values
        if order.is_ahead and rank == self._stored.state.tombstone:
            # A delete cleared the cell. If postponed, the file's value would later look like the cell's first write.
            self.record(name, value, rank)
            return False
        if order.is_ahead:  # the values cannot be compared until this file has that version too
            self._losers.postponed.append(name)
            return False
        if self._is_first_to_migrate(name, rank):
            self._keep_open_conflicts(name)
            return True
        if unsigned.action is Action.FOUND:  # without a base, nothing shows that the file's value is the newer one
            self.record(name, value, rank)
            return False
        if is_new and self._is_stale_copy(name, value):
            return False
        if is_new and order is Order.OLDER and name in binding.once_dropped:
            return True  # the store's value belongs to an earlier column with this name
        if is_new and (wins := self._wins_by_filler(name, value, rank)) is not None:
            return wins
        # Both devices migrated the cell, and only this one started from the latest edit.
        if provenance.came_with_migration(rank) and self._missed_our_edit(name, rank):
            self._record_unless_generated(name, value, rank)
            return True
        # The store's value stays. The row's log will show whether ours is worth a conflict.
        if not self._ours_is_generated(unsigned, name, value):
            doubt = self._doubt(name, value, rank)._replace(sweep=self._sweep(unsigned, name))
            # `contests` says that ours is still in the file, and may yet replace the store's.
            self._losers.doubts.append(doubt._replace(contests=True, before=self._base.values.get(name)))
        return False

    def _ours_is_generated(self, unsigned: Unsigned, name: str, value: Any) -> bool:
        """Return whether one of the file's unproven values is known to be the migration's."""
        is_filler = name not in self._base.values and self._provenance.fills(name, value)
        return is_filler or self._provenance.is_confirmed(name, self._sweep(unsigned, name))

    def _sweep(self, unsigned: Unsigned, name: str) -> bytes | None:
        """Return the id of the version whose sweep alone has changed the file's value, or None.

        A value does not count if it was only copied by a rename, if its row is new, or if the snapshot had signs of a
        user's writes.
        """
        is_copy = name not in self._base.values and name in self._binding.renamed
        if unsigned.action is not Action.UPDATE or not unsigned.exact or is_copy or name in unsigned.written:
            return None
        return self._provenance.own_sweep(name, self._site)

    def _theirs_is_only_migrated(self, name: str, rank: Rank) -> bool:
        """Return whether the store's value is a migration's, and holds no edit that the file has missed."""
        return self._conversions.yields_to_file(name, rank, self._stored.values.get(name), self._base.values)

    def _wins_by_filler(self, name: str, value: Any, rank: Rank) -> bool | None:
        """Decide about a new column in which one value may be a filler. Return None if neither seems to be.

        Any other value beats a filler. If it only seems to be one, the losing value is kept.
        """
        provenance, theirs = self._provenance, self._stored.values.get(name)
        ours_is_filler = provenance.fills(name, value)
        if not ours_is_filler and provenance.is_filler(name, rank, theirs):
            return True
        if ours_is_filler or same_value(value, self._binding.fillers.get(name, ...)):
            if self._may_be_computed(name, rank):
                # Ours may hold an edit, so it wins if theirs was captured with no sign of a user's writes.
                self._record_unless_generated(name, value, rank)
                return provenance.came_with_exact_migration(rank)
            if not ours_is_filler:  # it only equals this device's guess at the filler
                self._losers.doubts.append(self._doubt(name, value, rank))
            return False
        if provenance.seems_filler(name, rank, theirs):  # a guess, so theirs is kept as a conflict
            self.record(name, value, rank)
            return True
        return None

    def _may_be_computed(self, name: str, rank: Rank) -> bool:
        """Return whether the file's value only looks like a filler, and may hold an edit.

        The migration may have computed it from a dropped column, which was edited here after another device migrated.
        """
        return (
            self._provenance.came_with_migration(rank)
            and has_edited_dropped(self._table, self._stored, self._site, rank)
            and not self._provenance.seems_filler(name, rank, self._stored.values.get(name))
        )

    def _record_unless_generated(self, name: str, value: Any, rank: Rank) -> None:
        """Keep the store's losing value as a conflict, unless it is a migration's result with no unseen edit in it."""
        if not self._theirs_is_only_migrated(name, rank):
            self.record(name, value, rank)

    def _doubt(self, name: str, value: Any, rank: Rank) -> Doubt:
        """Return a possible conflict between the file's value and the store's, to be decided from the row's log."""
        return Doubt(self._row, name, self._ours(value), Version(rank, self._stored.values.get(name)), {name: value})

    def _is_first_to_migrate(self, name: str, rank: Rank) -> bool:
        """Return whether the store still has the value that this file's migration started from."""
        before, provenance = self._base.values, self._provenance
        if name not in before or not same_after_conversion(self._stored.values.get(name), before[name]):
            return False
        # An equal value does not count if another device's migration produced it. Nor does it if an earlier migration
        # has converted the column here but not at the value's author, for example from euros to cents.
        is_migrated = provenance.order(rank) is Order.SAME and rank[SITE_OF_RANK] != self._site
        return not is_migrated and not provenance.is_outdated(name, rank, already=True)

    def _is_stale_copy(self, name: str, value: Any) -> bool:
        """Return whether a renamed column still has the file's old value, which an edit has replaced in the store."""
        former = self._binding.renamed.get(name)
        if former is None or former not in self._stored.state.columns:
            return False
        latest = read_cell(self._tx, self._table, self._stored, former)
        return same_value(value, self._base.values.get(former)) and not same_value(value, latest)

    def _missed_our_edit(self, name: str, rank: Rank) -> bool:
        """Return whether a migration's event missed an edit from here, to the cell or to a column that is now gone."""
        is_edited = has_edited_dropped(self._table, self._stored, self._site, rank)
        if is_edited and is_derived(self._binding, self._base, name):
            return True
        # An open conflict between that event and this device's shows that the two were concurrent.
        return any(each.theirs.rank == rank and each.ours.site == self._site for each in self._open_conflicts(name))

    def _keep_open_conflicts(self, name: str) -> None:
        """Copy a cell's open conflicts, which signing its migrated value would end, with that value as the winner.

        No copy is needed if the conflict is `derived` from what its events say they had seen, if it is not `certain`
        that the writes were concurrent, or if a migration wrote the loser.
        """
        for each in self._open_conflicts(name):
            loser, winner = sorted((each.ours, each.theirs), key=lambda side: side.rank)
            if each.certain and not each.derived and not self._provenance.is_generated(name, loser.rank, loser.value):
                versions = Version(loser.rank, loser.value), Version(winner.rank, self._base.mesh_row.get(name))
                self._losers.doubts.append(Doubt(self._row, name, *versions, {name: loser.value}, replaces=each.id))

    def _open_conflicts(self, name: str) -> list[Conflict]:
        found = conflict_store.watched(self._tx, *self._row)
        return [each for each in found if each.column == name and each.status is Status.OPEN]

    def _ours(self, value: Any) -> Version:
        return Version.local(self._site, self._at_ms, value)


# --- Changes that cannot be decided while the store's row waits for a large value
# The store has acknowledged the waiting events, so their authors would assume that a change signed now had seen them.


def is_unreadable(workspace: Workspace, row: RowId) -> bool:
    """Return whether the store has no version of a live row to compare with, because a large value has not arrived."""
    found = row_states.load(workspace.tx, row[0], [row[1]]).get(row[1])  # its state, and why it is withheld
    return found is not None and cause_of(found[1]) is Cause.NO_CONTENT


def contested_columns(workspace: Workspace, row: RowId, base: BaseRow, unsigned: Unsigned) -> list[str]:
    """Return the columns that a migration may have written, and whose outcome depends on the row's waiting events."""
    events = waiting_events(workspace.tx, workspace.context.sites, *row) if unsigned.unproven else []
    if not events:
        return []
    if unsigned.action is not Action.UPDATE or any(event.columns is None for event in events):
        return unsigned.unproven  # an insert or a delete concerns every column
    written = {name for event in events for name in event.columns or ()}
    # The migration may have computed a new column from a dropped one, to which a waiting event writes.
    source_changed = not written.isdisjoint(dropped_columns(workspace.tables[row[0]], base))
    binding = workspace.bindings[row[0]]
    return [
        name for name in unsigned.unproven if name in written or (source_changed and is_derived(binding, base, name))
    ]
