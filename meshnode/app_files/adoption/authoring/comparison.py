"""Compare a captured change with the store's version of its row, by the table in `cells`.

The store may have received events for a row since the file last saw it. The captured change is signed after those, so
the engine cannot tell that they are concurrent. The base can, because it has the clock of each write that the file
shows. Every other write is *unseen*.

For each changed cell, `Comparison` finds the source of the file's value and of the store's, and `cells` decides.
Suppose that a note's base has the title "Draft" and the colour grey. `lap` sets the title to "Plan", which reaches
this store but not yet the file. Later, the application here writes the title "Ideas" and the colour red:

| Cell   | The file's value | The store's value         | Outcome                                                 |
|--------|------------------|---------------------------|---------------------------------------------------------|
| colour | Red, edited      | Grey, shown               | Red is signed, and replaces grey                        |
| title  | "Ideas", edited  | "Plan", edited and unseen | "Ideas" is later, so it is signed. "Plan" is a conflict |

Had `lap` written last, "Ideas" would be the conflict, and the next checkout would write "Plan" to the file.

`ours` is the file's side, and `theirs` the store's. A column is `unproven` if no user is known to have written it: it
was captured together with a migration, or found in a file without a base. A migration's *input* is the value that it
converted, and its *result* is the value that it wrote.

The row's history is read only to find that a value is generated, to guess a winner, or to see the columns that the file
lacks. After compaction there may therefore be another conflict or another winner, but no value is lost.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from meshnode.app_files.adoption.authoring import cells as rules
from meshnode.app_files.adoption.authoring.cells import Doubt, Outcome, Source, decide
from meshnode.app_files.adoption.authoring.migration_results import Results, has_latest_input
from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Role, Unsigned
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.initial_values import is_initial
from meshnode.app_files.adoption.state.store_rows import StoreRow, written_ms
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.engine.apply.local_changes import CURRENT, LocalChange
from meshnode.engine.apply.local_writes import is_writer
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.model.schema_records import MergeRule, VersionChange
from meshnode.model.tokens import can_conflict, without_internal
from meshnode.store.log import event_log
from meshnode.store.tables import row_heads, row_states, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.versions import Order


class Comparison:
    """The decisions about one row, which the application changed at `at_ms`.

    Each of `conflicts` has a column (None for the whole row), the file's value (None for a delete) and the store's.
    """

    def __init__(self, workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow, at_ms: int) -> None:
        self.conflicts: list[tuple[str | None, Any, Version]] = []
        self._workspace, self._row, self._base, self._stored, self._at_ms = workspace, row, base, stored, at_ms
        self._table, self._binding = workspace.tables[row.table_no], workspace.bindings[row.table_no]
        self._provenance = workspace.provenance(self._table)
        self._results = Results(workspace, row)
        self._site = workspace.context.site
        self.clocks = store_rows.shown_clocks(workspace.tx, self._table, base, stored)
        self._replaced: set[str] = set()  # the columns whose unseen write needs no conflict

    @property
    def shows_deleted_row(self) -> bool:
        """Whether the file shows only writes from before the row's last delete."""
        tombstone = self._stored.state.tombstone
        return tombstone is not None and all(clock < tombstone for clock in self.clocks.values())

    def unseen(self, names: Iterable[str]) -> dict[str, Rank]:
        """Return the unseen write in each of these columns, unless it may be replaced without a conflict."""
        writes = ((name, self._rank(name)) for name in names if name not in self._replaced and can_conflict(name))
        return {name: rank for name, rank in writes if rank and not self._is_expendable(name)}

    def missed_by(self, changes: Sequence[LocalChange]) -> dict[str, Rank]:
        """Return the unseen writes that these changes to the row would overwrite or delete."""
        missed = self.unseen(name for each in changes for name in each.columns or ())
        if any(each.columns is None for each in changes):
            missed |= {name: each.rank for name, each in self._missed_by_delete.items()}
        return missed

    def view(
        self, changes: Sequence[LocalChange], edited: Collection[str] = (), unshown: Mapping[str, Rank] | None = None
    ) -> FileView:
        """Return a view that signs these changes with what the file had seen, and with the recorded conflicts.

        The application is known to have written the `edited` columns. The writes in `unshown` count as unseen although
        the base has them, such as a hidden duplicate's values that have not reached the shown row.
        """
        key, unseen = self._table.change(self._stored.values, None).key, {**self.missed_by(changes), **(unshown or {})}
        # A change under another key is for a hidden duplicate, and has its own view.
        changes = [replace(each, view=CURRENT) if each.key == key else each for each in changes]
        view = FileView(self._workspace, self._row, self._stored, changes, self._base, unseen)
        for column, ours, theirs in self.conflicts:
            view.add_conflict(column, Version.local(self._site, self._at_ms, ours), theirs, edited)
        return view

    def equal_but_converted(self, changes: Sequence[LocalChange], migrated: Collection[str]) -> dict[str, Rank]:
        """Return the writes of a later version that only happen to equal the values which these changes replace.

        If the file shows 77 minutes, its migration, edit or delete must not replace `lap`'s concurrent 77 seconds.
        """
        order, shown = self._provenance.order, self._base.values
        names = {name for each in changes for name in (shown if each.columns is None else each.columns)}
        names &= {*migrated, *self._provenance.rewritten} & self.clocks.keys()
        if not names:
            return {}
        ranks = row_heads.get(self._workspace.tx, *self._row).union(self._stored.state.columns.values())
        by_peers = {rank for rank in ranks if rank[SITE_OF_RANK] != self._site and order(rank) is not Order.OLDER}

        def is_later(name: str, rank: Rank) -> bool:
            # This device's own edit has the new version if it came just before an undeclared migration.
            may_be_recent = self.clocks[name].endswith(self._site) and not self.declared_migration
            is_migrating = name in migrated and (may_be_recent or order(self.clocks[name]) is Order.OLDER)
            return is_migrating or order(rank).is_ahead

        return {
            name: each.rank
            for each in (self._history if by_peers else ())
            for name in sorted(names.intersection(each.columns or ()))
            if each.rank in by_peers and is_later(name, each.rank) and not self._is_shown(name, each.rank)
            if same_value((each.columns or {})[name], shown.get(name))
        }

    @cached_property
    def _missed_by_delete(self) -> dict[str, Version]:
        """The unseen values that deleting the row would lose, including those in columns that the file lacks."""
        stored = self._stored
        names = self._table.app.columns.keys() & stored.values.keys() - self._workspace.latest_columns(self._table)
        missed = {name: Version(rank, stored.values[name]) for name, rank in self.unseen(sorted(names)).items()}
        missed |= {name: each for name, each in self._in_other_columns() if self._is_missed(name, each)}
        return {name: each for name, each in missed.items() if not self._shows_input(each.rank)}

    # --- Cells

    def must_wait(self, name: str) -> bool:
        """Return whether the store's value is from a version that the file must have before the two can be compared."""
        rank = self._stored.state.columns.get(name)
        return rank is not None and self._provenance.order(rank).is_ahead

    def is_own_edit(self, unsigned: Unsigned, name: str, value: Any) -> bool:
        """Return whether a user here may have typed a value that the store has from an unseen write too."""
        theirs = self._their_source(name)
        if name not in unsigned.unproven:
            return theirs in (Source.EDITED, Source.MIGRATED)
        # Equal results of two migrations are the normal case, and are not signed twice.
        is_edit = theirs is Source.EDITED and not self.must_wait(name)
        return is_edit and self._our_source(unsigned, name, value) is not Source.GENERATED

    def cell_wins(self, unsigned: Unsigned, name: str, value: Any) -> bool:
        """Return whether to sign the file's value for a cell."""
        ours, theirs, rank = self._our_source(unsigned, name, value), self._their_source(name), self._rank(name)
        if rank is None:
            if not self._may_be_cleared(unsigned, name, value):
                return True  # the store has nothing to compare it with
            outcome = decide(ours, Doubt.MAYBE_CLEARED, is_newer=False)
            rank = self._stored.state.tombstone or self._stored.newest([])
        elif ours is Source.MIGRATED and theirs is Source.SHOWN and self._was_wrong_input(name, rank):
            outcome = decide(ours, Doubt.WRONG_INPUT, is_newer=False)
        elif unsigned.action is Action.INSERT and theirs is Source.EDITED and self._repeats_insert(name, rank):
            outcome = decide(Source.GENERATED, theirs, is_newer=False)
        elif self._is_computed_default(unsigned, name, value, rank):
            facts = self._migrations(unsigned, name, value, rank)
            outcome = rules.decide_migrations(Source.MIGRATED, facts._replace(is_their_filler=False))
        elif theirs is Source.MIGRATED and ours in (Source.MIGRATED, Source.GENERATED):
            outcome = rules.decide_migrations(ours, self._migrations(unsigned, name, value, rank))
        else:
            # If a rename has moved the value from `title` to `heading`, it is as old as the last write to `title`.
            copied = self._stored.state.columns.get(self._copied_from(unsigned, name, value) or "")
            outcome = decide(ours, theirs, is_newer=rank < copied if copied else written_ms(rank) <= self._at_ms)
        return self._apply(outcome, {name: value}, rank)

    def group_wins(self, unsigned: Unsigned, cells: Values) -> bool:
        """Return whether to sign the file's cells in a profile's `together` group, which win or lose as one.

        A column in the profile's `defaults` counts as a group of one.
        """
        stored, first = self._stored, next(iter(cells))
        ours = Source.FOUND if unsigned.action is Action.FOUND else Source.EDITED
        unseen = self.unseen(name for name in cells if name in stored.values)
        theirs = Source.EDITED if unseen else Source.SHOWN
        if unsigned.action is not Action.UPDATE:  # both devices have inserted the row
            ours = Source.GENERATED if is_initial(self._table, cells, first) else ours
            is_unset = is_initial(self._table, stored.values, first) and self._is_unedited(cells)
            theirs = Source.GENERATED if is_unset else Source.EDITED
        is_newer = written_ms(stored.newest(unseen or cells)) <= self._at_ms
        defaults = self._workspace.implied_defaults(self._table)
        changed = {name: cells[name] for name in differing(cells, {**defaults, **stored.values}, cells)}
        return self._apply(decide(ours, theirs, is_newer=is_newer), changed)

    def _apply(self, outcome: Outcome, cells: Values, rank: Rank | None = None) -> bool:
        for name, value in cells.items() if outcome.is_conflict else ():
            self.record(name, value, rank)
        if outcome is Outcome.REPLACES:
            self._replaced.update(cells)
        return outcome.is_signed

    def record(self, name: str, value: Any, rank: Rank | None = None) -> None:
        """Record a conflict between the file's value and the store's, which by default is the cell's latest write."""
        theirs = self._stored.values.get(name, self._workspace.implied_defaults(self._table).get(name))
        self.conflicts.append((name, value, Version(rank or self._stored.newest([name]), theirs)))

    def _rank(self, name: str) -> Rank | None:
        """Return a cell's latest write. In a cell without an event, that is a delete which the file has missed.

        If `lap` has deleted the row and inserted another under its key, a write here is meant for the former.
        """
        state, source = self._stored.state, self._binding.renamed.get(name, name)
        if name in state.columns or source in state.columns or state.tombstone is None:
            return state.columns.get(name)
        had_value = any(self._base.values.get(each) is not None for each in (name, source))
        return state.tombstone if had_value or self._shows_value_before(state.tombstone) else None

    def _shows_value_before(self, delete: Rank) -> bool:
        """Return whether the file has a value from before a delete, and not just until the store's is converted."""
        base = self._base
        earlier = (name for name, clock in self.clocks.items() if clock < delete and name not in base.outdated)
        return any(base.values.get(name) is not None for name in earlier)

    def _is_shown(self, name: str, rank: Rank | None) -> bool:
        return rank is None or self.clocks.get(name) == rank[:CLOCK_BYTES]

    def _is_expendable(self, name: str) -> bool:
        return self._their_source(name) in (Source.SHOWN, Source.GENERATED)

    def _their_source(self, name: str) -> Source:
        rank, provenance = self._rank(name), self._provenance
        if rank is None or self._is_shown(name, rank):
            return Source.SHOWN
        if name not in self._stored.values:
            return Source.EDITED  # by a delete
        value, shown = self._stored.values[name], self._base.values
        if name not in shown and self._is_of_dropped_column(name, rank):
            return Source.SHOWN
        is_migrated = provenance.came_with_migration(rank)
        # If the file shows 5, and a migration or this node's own repair has written 5 again, no user has chosen that.
        # But a later version's 5 may have another unit, or belong to a row that has taken this one's id.
        is_repeat = name in shown and same_value(value, shown[name]) and not provenance.order(rank).is_ahead
        if (is_repeat and (is_migrated or rank[SITE_OF_RANK] == self._site)) or provenance.is_filler(name, rank, value):
            return Source.GENERATED
        former = self._binding.renamed.get(name)
        if is_migrated and former and self._is_shown(former, self._stored.state.columns.get(former)):
            # `lap`'s migration has put A in `heading`, and the file showed the latest write to its former name `title`.
            # If `title` ever had A, this is only a copy: the file showed A, or a write that replaced A or is in
            # conflict with it already. Otherwise a user may have typed A.
            return Source.GENERATED if self._writes_of(former, value) else Source.EDITED
        return Source.MIGRATED if is_migrated else Source.EDITED

    def _is_of_dropped_column(self, name: str, rank: Rank) -> bool:
        """Return whether a write belongs to a column that had this name, and that the file has dropped.

        If `title` became `heading` and then `title` again, as in a restored file, an edit of `title` that never reached
        `heading` belongs to today's column.
        """
        binding, ranks = self._binding, self._stored.state.columns
        has_moved = all(ranks.get(new, b"") > rank for new, old in binding.once_renamed.items() if old == name)
        return name in binding.once_dropped and self._provenance.order(rank) is Order.OLDER and has_moved

    def _our_source(self, unsigned: Unsigned, name: str, value: Any) -> Source:
        if name not in unsigned.unproven:
            return Source.EDITED
        if unsigned.action is Action.FOUND:
            return Source.FOUND
        former = self._copied_from(unsigned, name, value)
        if self._repeats_migration(name, value) and not (former and self._was_set_back(former, value)):
            return Source.GENERATED
        if former:
            # The file's migration has moved A from `title` to `heading`. If `lap` has since written B to `title` at an
            # older version, A is outdated, and `lap`'s own migration will move B. If `lap` had migrated already,
            # nothing will move B, so A counts as an edit.
            rank = self._stored.state.columns.get(former)
            is_needed = rank and (self._is_shown(former, rank) or self._provenance.order(rank) is not Order.OLDER)
            return Source.EDITED if is_needed else Source.GENERATED
        is_unset = value is None and name not in self._table.checks.defaults and name not in self._binding.renamed
        is_new = name not in self._base.values and name not in unsigned.cleared
        is_filler = is_new and (is_unset or self._provenance.fills(name, value))
        return Source.GENERATED if is_filler and not self._is_default_from_edit(name, value) else Source.MIGRATED

    def _is_default_from_edit(self, name: str, value: Any) -> bool:
        """Return whether a new column's null or default may be computed from this device's edit of a dropped column.

        If a user here has cleared `euros`, and `lap`'s migration has computed 500 `cents`, the file's null is a result.
        """
        is_computed = self._provenance.may_be_computed_default(self._history, name, value)
        return is_computed and store_rows.has_edited_dropped(self._workspace.tx, self._table, self._stored, self._site)

    def _copied_from(self, unsigned: Unsigned, name: str, value: Any) -> str | None:
        """Return a column's former name if a migration has only moved the file's value from there."""
        former, shown = self._binding.renamed.get(name), self._base.values
        is_moved = former and unsigned.action is Action.UPDATE and name in unsigned.unproven and name not in shown
        return former if is_moved and same_value(value, shown.get(former or "")) else None

    def _repeats_migration(self, name: str, value: Any) -> bool:
        return self._provenance.is_peers_result(self._history, name, value, self._site)

    def _was_set_back(self, former: str, value: Any) -> bool:
        """Return whether users have replaced a value under a column's former name, and then written it again.

        Suppose that `title` went from A to B and back to A here, while `lap`'s migration moved the first A to
        `heading`. The file's A then equals `lap`'s result, but it is a user's edit and must not be dropped.
        """
        if not self._is_shown(former, self._stored.state.columns.get(former)):
            return False
        values = [cells[former] for each in self._history if former in (cells := each.columns or {})]
        first = next((at for at, each in enumerate(values) if same_value(each, value)), 0)
        return any(not same_value(each, value) for each in values[first:])

    def _repeats_insert(self, name: str, edit: Rank) -> bool:
        """Return whether the file has inserted the same row as the store's first event, which `edit` then changed.

        If two devices both insert an episode with `heard = 0`, and `lap` then sets `heard = 1`, the file's 0 yields
        without a conflict, even if it was written later.
        """
        if not self._history or self._stored.state.tombstone or self._history[0].rank >= edit:
            return False
        first, merge_rules = self._history[0], self._workspace.merge_rules(self._table)
        compared = self._table.app.columns.keys() - self._workspace.latest_columns(self._table)
        is_equal = not differing(dict(first.columns or {}), self._base.mesh_row, compared)
        is_one_version = all(self._provenance.order(x) in (Order.SAME, Order.UNKNOWN) for x in (first.rank, edit))
        has_amount = name in self._workspace.amounts_in_totals(self._table, self._base.mesh_row)
        return is_equal and is_one_version and not has_amount and merge_rules.get(name) is not MergeRule.SUM

    def _had_same_input(self, name: str, rank: Rank) -> bool:
        """Return whether the migration at `rank` converted the same write that the file showed in a cell.

        If both started from 5 euros, and the store has 500 cents but the file 550, a user has probably typed the 550.
        """
        inputs = [each.rank for each in self._history if each.rank < rank and name in (each.columns or ())]
        return bool(inputs) and self._is_shown(name, inputs[-1])

    def _may_be_cleared(self, unsigned: Unsigned, name: str, value: Any) -> bool:
        """Return whether a cell without an event may be null on purpose: an insert omitted it, or a delete came."""
        if name in self._workspace.latest_columns(self._table):
            return False  # that rule would keep no conflict
        is_null = name in unsigned.nulls and not same_value(value, self._table.checks.defaults.get(name))
        return is_null or self._stored.state.tombstone is not None

    def _was_wrong_input(self, name: str, rank: Rank) -> bool:
        """Return whether the file's migration started from a value at the wrong version.

        Either another device had converted it already, so that 500 cents became 50,000, or it had missed an earlier
        migration.
        """
        is_converted = self._provenance.order(rank) is Order.SAME and rank[SITE_OF_RANK] != self._site
        if is_converted and self.declared_migration:
            # A declared migration may keep the version, so a write at the same version proves nothing. It counts as
            # converted only if another device's migration wrote it to an existing row.
            is_update = any(each.rank < rank for each in self._history)
            is_converted = is_update and self._provenance.came_with_migration(rank)
        is_missed = name in self._base.unconverted or self._provenance.is_outdated(name, rank, already=True)
        # A reader's file has converted such a value in the earlier migration, and only could not sign the result.
        is_behind = is_missed and is_writer(self._workspace.context)
        return name in self._base.values and (is_converted or is_behind)

    def _is_unedited(self, names: Collection[str]) -> bool:
        """Return whether the log shows that some columns have had only the store's values."""
        writes, values = [each.columns or {} for each in self._history], self._stored.values
        # The first write is the insert, in which an absent column is null. Later ones have only the changed columns.
        later = (differing(each, values, [name for name in names if name in each]) for each in writes[1:])
        return bool(writes) and not differing(writes[0], values, names) and not any(later)

    def _writes_of(self, name: str, value: Any) -> list[Event]:
        return [each for each in self._history if same_value((each.columns or {}).get(name, ...), value)]

    @cached_property
    def _history(self) -> list[Event]:
        return whole_rows.history(self._workspace.tx, *self._row)

    # --- Declared migrations

    @property
    def declared_migration(self) -> VersionChange | None:
        """The declared migration whose writes are being signed, if any."""
        own = self._workspace.mesh.versions.latest(self._site, self._workspace.file_no)
        return own.change if own is not None and own.change.declared else None

    def _is_computed_default(self, unsigned: Unsigned, name: str, value: Any, rank: Rank) -> bool:
        """Return whether two migrations have given a new column different results, one of them a default or filler.

        A declared one may add `position DEFAULT 0` and then number the rows. A 0 is then a result like any other, so it
        conflicts with `lap`'s 1 instead of yielding as a filler. So does what may be copied from a dropped column.
        """
        provenance, theirs = self._provenance, self._stored.values.get(name)
        is_new = unsigned.action is Action.UPDATE and name in unsigned.unproven and name not in self._base.values
        if not is_new or rank[SITE_OF_RANK] == self._site or self._repeats_migration(name, value):
            return False
        may_be_copies = self._workspace.may_be_edited_copies(self._table, name, value, theirs)
        if may_be_copies and provenance.came_with_migration(rank):
            return True
        if not (self.declared_migration and self._results.migrated_ms(rank)) or None in (value, theirs):
            return False
        return any(provenance.is_default(name, each) for each in (value, theirs))

    def _shows_input(self, rank: Rank) -> bool:
        """Return whether a write is a declared migration's, and the file has shown every edit of the row before it.

        If `lap` has converted 6 euros to 600 cents, and the file showed the 6, the 600 has nothing new for this user.
        """
        return self._results.has_seen_input(rank, lambda name, edit: self.clocks.get(name, b"") >= edit[:CLOCK_BYTES])

    def _migrations(self, unsigned: Unsigned, name: str, value: Any, rank: Rank) -> rules.Migrations:
        results, theirs = self._results, self._stored.values[name]
        now_ms = self._workspace.now_ms
        dated = [(value, now_ms), (theirs, results.migrated_ms(rank))] if self.declared_migration else []
        return rules.Migrations(
            are_arbitrary=bool(dated) and all(results.is_arbitrary(name, *each) for each in dated),
            seem_generated=bool(dated) and all(results.seems_generated(name, *each) for each in dated),
            has_their_input=self._shows_input(rank),
            has_latest_input=has_latest_input(self._workspace, self._row, self._stored, name, self._site),
            was_used_between=self._was_used_since(rank),
            has_unsigned_edit=unsigned.action is Action.UPDATE and bool(unsigned.written),
            seems_typed=not unsigned.watched and self._had_same_input(name, rank),
            is_repeat=self._repeats_migration(name, value),
            is_their_filler=self._provenance.seems_filler(name, rank, theirs),
        )

    def _was_used_since(self, rank: Rank) -> bool:
        """Return whether this device wrote anything between another's migration and its own."""
        tx, migration = self._workspace.tx, self.declared_migration
        site_no = self._workspace.context.sites.number(tx, self._site)
        last = migration and event_log.position_up_to(tx, site_no, migration.after)
        event = event_log.read_row(tx, last) if last else None
        return event is not None and event.rank > rank

    # --- Columns that the file lacks

    def _in_other_columns(self) -> Iterable[tuple[str, Version]]:
        """Return the latest write to each column that the file lacks, unless its author has dropped or moved it."""
        columns, tombstone = self._provenance.columns_beyond(self._table.app.columns), self._stored.state.tombstone
        new_names = self._workspace.new_names(self._table)
        events = (each for each in self._history if each.rank > (tombstone or b"")) if columns or new_names else ()
        latest = {name: Version(each.rank, value) for each in events for name, value in (each.columns or {}).items()}
        missing = self._workspace.missing_columns(self._table) if latest else ()

        def is_in_use(name: str, write: Version) -> bool:
            if (write.site, name) in columns:
                return True
            if name in new_names:
                return not self._has_moved(write, name, new_names[name])
            # The author may never have had the column: restoring a row also writes the columns of other devices' files.
            return name in missing

        return [(name, write) for name, write in latest.items() if is_in_use(name, write)]

    def _has_moved(self, write: Version, name: str, new_name: str) -> bool:
        """Return whether the file has shown a write to the column `name`, or its replacement, under `new_name`.

        Suppose that `lap` changes `title` from A to B, while this file's migration copies A to `heading`. That copy may
        be later than B, but does not replace it. Nor does a write that is in conflict with `lap`'s copy of B. And no
        migration copies the values of a hidden row.
        """
        shown = self.clocks.get(new_name, b"")
        if copies := {each.rank for each in self._writes_of(new_name, write.value) if each.rank[:CLOCK_BYTES] <= shown}:
            heads = self._workspace.heads(self._row, self._stored.state)
            losers = {each.rank for each in heads.heads(new_name) if each.rank < shown} if heads else set()
            return not copies <= losers
        if not (self._stored.whole and shown > write.rank):
            return False
        shown_value = self._base.values.get(new_name)
        is_copy_of_other_value = self._provenance.came_with_migration(shown) and self._writes_of(name, shown_value)
        return not is_copy_of_other_value

    def _is_missed(self, name: str, write: Version) -> bool:
        """Return whether a write to a column that the file lacks is unseen, and may have a user's value."""
        provenance, rank = self._provenance, write.rank
        is_migrated = provenance.came_with_migration(rank)
        is_renamed = name in self._workspace.former_names(self._table).values()
        if self._is_shown(name, rank) or provenance.is_filler(name, rank, write.value):
            return False
        if (is_migrated or is_renamed) and any(same_value(write.value, each) for each in self._base.values.values()):
            return False  # the file shows it under the column's other name
        is_inserted = written_ms(rank) <= written_ms(min(self._history[0].rank, self._stored.newest([])))
        is_dropped = not is_renamed and (name in self._binding.once_dropped or provenance.order(rank) is Order.OLDER)
        is_initial_value = provenance.is_default(name, write.value) and (is_inserted or is_migrated)
        # Two values need no conflict: a null or default that came with the insert or a migration, and the insert's
        # value in a column that the file has dropped.
        return not (is_initial_value or (is_inserted and is_dropped))

    # --- Whole rows

    def delete_wins(self) -> bool:
        """Return whether the file's delete beats the edits that it has not seen, and record their conflict."""
        stored, missed = self._stored, self._missed_by_delete
        if not missed:
            return True
        tombstone = stored.state.tombstone
        # The row has also been deleted in the store, no earlier than in the file.
        is_repeated = tombstone is not None and written_ms(tombstone) >= self._at_ms
        # Suppose that the file deleted the row at 10:00, and `lap` deleted it at 10:05 and inserted it again. Signed at
        # 10:00, our delete would have left the new row alone, so it yields without a conflict.
        is_superseded = tombstone and is_repeated and stored.whole and self._is_derivable(tombstone)
        ranks = [each.rank for each in missed.values()]
        edits = [rank for rank in ranks if not self._provenance.came_with_migration(rank)]
        outcome = rules.decide_delete(
            Source.GENERATED if is_superseded else Source.EDITED,
            Source.EDITED if edits else Source.MIGRATED,
            is_newer=all(written_ms(rank) <= self._at_ms for rank in edits),
            is_listed=not is_repeated and all(map(self._is_derivable, ranks)),
            is_whole=stored.whole,
        )
        if outcome.is_conflict:
            values = without_internal(stored.values) | {name: each.value for name, each in missed.items()}
            self.conflicts.append((None, None, Version(max(ranks), values)))
        return outcome.is_signed

    def _is_derivable(self, rank: Rank) -> bool:
        """Return whether other devices would find a conflict between this write and one that is signed now."""
        return derives_conflict_with(self._workspace.context, self._workspace.tx, rank)

    def row_wins(self, unsigned: Unsigned, row: Values) -> bool:
        """Return whether the file's row beats the store's delete, and record the conflicts between them."""
        action, tombstone = unsigned.action, self._stored.state.tombstone or self._stored.latest
        # A row that a migration inserted stays deleted, if the deleter had run that migration too.
        is_seed = action is Action.INSERT and bool(unsigned.unproven)
        is_deleted_seed = is_seed and self._provenance.order(tombstone) in (Order.SAME, Order.NEWER)
        if action not in (Action.UPDATE, Action.FOUND) and not is_deleted_seed:
            # An insert wins. It clears any edits that outlived the delete, so those become conflicts.
            leftovers = [name for name in self._table.app.columns if self._stored.values.get(name) is not None]
            for name in differing(self._stored.values, row, leftovers):
                self.record(name, row.get(name))
            return True
        ours, is_newer = self._source_of_row(unsigned, row), written_ms(tombstone) <= self._at_ms
        outcome = rules.decide_deleted_row(ours, is_newer=is_newer, can_return=self._can_return())
        if outcome.is_conflict:
            self.conflicts.append((None, row, Version(tombstone, None)))
        return outcome.is_signed

    def _source_of_row(self, unsigned: Unsigned, row: Values) -> Source:
        """Return the source of the file's row as a whole, to decide it against the store's delete."""
        if unsigned.action is Action.FOUND:
            return Source.FOUND
        if unsigned.action is Action.UPDATE:
            is_part = unsigned.signs_all and self._table.app.part_of  # it may have no column to write
            if is_part or not self._workspace.latest_columns(self._table) >= {*unsigned.written}:
                return Source.EDITED
            # A declared migration's result yields. If it converted a user's edit, that edit has its own conflict with
            # the delete. But a value that it has moved here from another row has none.
            if self.declared_migration and not self.declared_migration.moves:
                return Source.GENERATED
        shown = {name: self._base.values.get(self._binding.renamed.get(name, name)) for name in unsigned.unproven}
        filled_or_cleared = {name for name in shown if (row.get(name), shown[name]) != (None, None)}
        filled_or_cleared.update(shown.keys() & unsigned.cleared)
        is_migrated = any(self._our_source(unsigned, x, row.get(x)) is Source.MIGRATED for x in filled_or_cleared)
        return Source.MIGRATED if is_migrated else Source.GENERATED

    def _can_return(self) -> bool:
        """Return whether a deleted row still has all its children, and does not live on under a new key."""
        tx = self._workspace.tx
        children = list(base_rows.linked_to_any(tx, self._row.table_no, self._base.claims, Role.CHILD, Role.CHILD))
        states = (row_states.get(tx, *child) for child in children if child != self._row)
        if any(state is not None and not state.exists for state in states):
            return False
        return not isinstance(key_changes.trace(self._workspace, self._table, self._row.key), bytes)
