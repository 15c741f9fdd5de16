"""The automatic repairs, which bring back a row that concurrent changes would hide.

| A row that                            | Is repaired by          | Who                                   |
|---------------------------------------|-------------------------|---------------------------------------|
| Refers to a key that has changed      | The reference's author  | Makes it refer to the new key         |
| Refers to a deleted parent            | The reference's author  | Restores the parent                   |
| Is a starter row with a twin          | Its author              | Makes them one row (`starters/`)      |
| Has the id of an older row            | Its author              | Gives it a new id (`id_clashes.py`)   |
| Has lost a dense id or a number       | Its author              | Renumbers it (`renumbering.py`)       |
| Is merged into a row that differs     | Each value's author     | Carries it over (`merged_rows.py`)    |
| Equals its rival but for an edit      | The edit's author       | Copies the edit (`equal_rows.py`)     |
| Is a duplicate that no longer clashes | The edit's author       | Moves it onto its former survivor     |
| Has lost a value to a default         | The value's author      | Repeats it (`initial_values.py`)      |
| Is invalid after two valid edits      | The later edit's author | Writes its own version of what broke  |
| Has a value under a column's old name | The value's author      | Writes it under the column's new name |

So one device repairs each, with ordinary events, and what it displaces becomes a conflict. A repair writes everything
that the constraint reads in one changeset, so whichever of two concurrent repairs wins, no further one is needed.
Any writer leads a SET NULL reference to a changed key, deletes a key that `rival_children` share, and deletes the
parts that only a losing version has (`lost_parts.py`).
"""

from collections.abc import Iterator, Mapping
from functools import cache, cached_property
from itertools import pairwise

from meshnode.app_files.adoption.authoring import merged_rows
from meshnode.app_files.adoption.authoring.comparison import Comparison
from meshnode.app_files.adoption.authoring.migration_results import Results
from meshnode.app_files.adoption.authoring.row_changes import create_row
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.repairing import equal_rows, moves, renumbering, starter_folding
from meshnode.app_files.adoption.repairing.lost_parts import LostParts
from meshnode.app_files.adoption.row_identity import id_clashes, rival_children
from meshnode.app_files.adoption.row_identity.parents import moved_parent, parent_key, pointing_to
from meshnode.app_files.adoption.row_identity.rewrites import reinsertions
from meshnode.app_files.adoption.row_identity.starter_lists import StarterRows
from meshnode.app_files.adoption.starters import conflicts, withdrawing
from meshnode.app_files.adoption.state import base_rows, dropped_columns, file_conflicts, initial_values, store_rows
from meshnode.app_files.adoption.state.base_rows import UNFIT, Action, BaseRow, Hidden, Unsigned, Verdict
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Reference, Rule, Values, differing, same_value
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import is_writer, may_write
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.engine.core.context import log_sums
from meshnode.errors import UsageError
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.tokens import plain_column, without_internal
from meshnode.store.log import event_log, history_gaps, watermarks
from meshnode.store.tables import adopted_files, row_states, whole_rows
from meshnode.store.tables.deleted_values import DeletedValues
from meshnode.store.tables.pending_rows import RowId, by_table
from meshnode.store.tables.queries import key_of
from meshnode.tables.definitions.versions import Order


class MissingValuesError(UsageError):
    """A row cannot be brought back, because this device may lack some of its values."""


class Repairs:
    """Collects the repairs of one checkout. `before` has the rows as the file has them, and `verdicts` as decided."""

    def __init__(
        self, workspace: Workspace, before: Mapping[RowId, BaseRow | None], verdicts: Mapping[RowId, Verdict]
    ) -> None:
        self.postponed: set[RowId] = set()  # the rows whose repair is this device's task, but must wait
        self.awaited_deletes: set[Rank] = set()  # deletes to undo once their authors' watermarks cover them
        self.expected: set[RowId] = set()  # hidden rows that another device is about to repair
        self.moved: list[RowId] = []  # the rows that have lost their keys
        self.shared: set[RowId] = set()  # the keys that children of different parents have, which stay out of the file
        self._workspace = workspace
        self._before = before
        self._verdicts = verdicts
        self._unexamined: list[RowId] = []  # decided rows that may still need a repair
        self._merged: set[RowId] = set()  # the duplicates whose values have been carried over
        self._counted: set[RowId] = set()  # the duplicates whose sums have been compared
        self._repaired: set[RowId] = set()  # so that no row is repaired twice in one checkout
        self._made_valid: set[RowId] = set()  # apart from those, because another repair may leave a row invalid
        self._changes: dict[RowId, list[LocalChange]] = {}
        self._followed: set[tuple[RowId, str]] = set()  # by row and reference; keys can be swapped, so only once
        # Members' renames count too, because a rebuilt store has forgotten this file's.
        self._renames = cache(lambda table_no: workspace.known_renames(workspace.tables[table_no]))

    def find(self, decided: list[RowId]) -> dict[RowId, list[LocalChange]]:
        """Return the next changes to sign, by row, given the rows that have been decided since the last call."""
        self._unexamined += decided
        verdicts = {row: self._verdicts[row] for row in self._unexamined if row in self._verdicts}
        # Each of these is signed on its own, because other repairs might write to the old keys.
        changes = (
            self._separate_children(decided)
            or self._show_whole_parts(decided)
            or self._unite_starter_rows()
            or self._move(verdicts)
            or self._renumber(verdicts)
            or self._merge(verdicts)
        )
        starter_folding.record_moves(self._workspace, changes)
        return changes or self._repair_in_place(verdicts)

    def _unite_starter_rows(self) -> dict[RowId, list[LocalChange]]:
        workspace = self._workspace
        arrived = {row for row in self._unexamined if self._before[row] is None}
        unsigned = {} if is_writer(workspace.context) else withdrawing.unsigned_starters(workspace)
        if not (unsigned or may_write(workspace.context)):
            return {}
        starters = starter_folding.load_if_changed(workspace, self._unexamined, arrived)
        if unsigned:
            withdrawal = withdrawing.Withdrawal(workspace, starters or StarterRows(workspace), unsigned)
            return {row: [] for row in withdrawal.run()}
        if not starters:
            return {}
        folds = starter_folding.Folding(workspace, starters)
        if changes := folds.changes():
            self.moved += folds.moved
            return changes
        changes = conflicts.settle(workspace, starters, self._restore_if_known)
        changes = {row: each for row, each in changes.items() if row not in self._repaired}
        self._repaired.update(changes)
        return changes

    def _restore_if_known(self, row: RowId) -> list[LocalChange]:
        """Return the changes that bring a row back, or none if this device may lack some of its values."""
        table, before = self._workspace.tables[row.table_no], self._before.get(row)
        try:
            changes = restore_row(self._workspace, table, row.key, before and before.loaded())
        except MissingValuesError:
            return []
        # The row keeps the values that have outlived its delete. If a renamed column has one under each name, only
        # the new name's is kept, so the other is left unread and becomes a conflict.
        state, new_names = row_states.get(self._workspace.tx, *row), self._workspace.new_names(table)
        read = [name for name in state.columns if new_names.get(name) not in state.columns] if state else []
        return [each.marked(read=read) for each in changes]

    def _repair_in_place(self, verdicts: Mapping[RowId, Verdict]) -> dict[RowId, list[LocalChange]]:
        for row, verdict in verdicts.items():
            base = verdict.base
            if base.hidden is Hidden.ORPHAN:
                self._restore_parents(row, base, verdict.missing)
            if not base.hidden:  # SET NULL is meant for a parent that is gone, not for one that was only saved
                self._restore_parents(row, base, [each for each in verdict.unmet if self._was_rewritten(each, base)])
            if base.hidden is Hidden.INCOMPLETE and row not in self._repaired:
                self._changes.update(merged_rows.delete_remainder(self._workspace, row))
            if base.hidden is Hidden.DUPLICATE:
                self._list_equal_sums(row, base)
            self._copy_edits(row, base)
            if base.problem:
                self._make_valid(row, base)
            self._finish_rename(row)
            self._overrule_defaults(row)
        for table_no in {row.table_no for row in verdicts}:
            rival_children.end_added(self._workspace, self._workspace.tables[table_no])
        changes, self._changes = self._changes, {}
        self._unexamined = []
        self._repaired.update(changes)
        return changes

    def _separate_children(self, decided: list[RowId]) -> dict[RowId, list[LocalChange]]:
        changes = rival_children.separate(self._workspace, (row for row in decided if row not in self.shared))
        self.shared.update(changes)
        return changes

    def _show_whole_parts(self, decided: list[RowId]) -> dict[RowId, list[LocalChange]]:
        """Return the changes that leave contested parents with one version of their parts."""
        workspace = self._workspace
        if not (any(each.app.part_of for each in workspace.tables.values()) and may_write(workspace.context)):
            return {}
        lost = LostParts(workspace, decided, self._before)
        # These deletes have read nothing, so each row stays listed with its values.
        changes = {row: [workspace.tables[row.table_no].change(key_of(row.key), None)] for row in lost.extra}
        changes |= {row: self._restore_if_known(row) for row in lost.missing}
        changes = {row: each for row, each in changes.items() if each and row not in self._repaired}
        self._repaired.update(changes)
        return changes

    def _move(self, verdicts: Mapping[RowId, Verdict]) -> dict[RowId, list[LocalChange]]:
        workspace = self._workspace
        wanted = dict[RowId, Values]()
        notices = dict[RowId, str]()
        renamed = self._renamed(verdicts) if any(each.unmet for each in verdicts.values()) else {}
        for row, (base, unmet) in verdicts.items():
            for reference in unmet:
                if cells := self._follow_parent(row, base, reference, renamed):
                    wanted.setdefault(row, {}).update(cells)
            if key := self._former_survivor(row, base):
                wanted[row] = key
        for row, new_id in self._new_ids(verdicts):
            column = workspace.tables[row.table_no].key_names[0]
            wanted.setdefault(row, {})[column] = new_id
            old_id = verdicts[row].base.values[column]
            notices[row] = f"another device had used id {old_id}, so this one's row now has {new_id}"
        changes = moves.move_if_safe(workspace, wanted)
        for row in filter(changes.get, notices):  # `move_if_safe` may have refused some moves
            workspace.notice(id_clashes.RENUMBERED, workspace.tables[row.table_no], notices[row])
        self.moved += moves.old_keys(changes)
        return changes

    def _renumber(self, verdicts: Mapping[RowId, Verdict]) -> dict[RowId, list[LocalChange]]:
        """Return the moves for the first rule that has any. They may end the clashes of later tables."""
        keys = by_table(row for row, verdict in verdicts.items() if verdict.base.hidden)
        for table in (each for each in self._workspace.tables.values() if each.no in keys):
            hidden = {key: verdicts[RowId(table.no, key)].base for key in keys[table.no]}
            for rule in table.app.renumbers:
                if changes := self._renumber_by(table, rule, hidden):
                    self.moved += moves.old_keys(changes)
                    return changes
        return {}

    def _renumber_by(
        self, table: BoundTable, rule: Rule, hidden: Mapping[bytes, BaseRow]
    ) -> dict[RowId, list[LocalChange]]:
        """Return the moves for one rule, and record their notices. `hidden` has the table's hidden rows, by key."""
        workspace, pinned = self._workspace, set[bytes]()
        while numbers := renumbering.plan(workspace, table, rule, hidden, pinned):
            bases = base_rows.load(workspace.tx, table.no, [*numbers])
            wanted = {
                RowId(table.no, key): {rule.counter: number}
                for key, number in numbers.items()
                if self._can_repair(RowId(table.no, key))
                if not table.checks.problem({**bases[key].file_row, rule.counter: number})
            }
            changes = moves.move_if_safe(workspace, wanted)
            if refused := [key for key in numbers if RowId(table.no, key) not in changes]:
                pinned.update(refused)
                continue
            for key, number in numbers.items():
                had = f"{rule.counter} {bases[key].file_row[rule.counter]}"
                sample = f"another device had used the same numbers, so this one's row with {had} now has {number}"
                workspace.notice(id_clashes.RENUMBERED, table, sample)
            return changes
        return {}

    def _merge(self, verdicts: Mapping[RowId, Verdict]) -> dict[RowId, list[LocalChange]]:
        changes: dict[RowId, list[LocalChange]] = {}
        for row, (base, _) in verdicts.items():
            if not base.merged or row in self._merged:  # no `merge` rule hides it, or it is done
                continue
            if (row.table_no, base.rival) in changes:  # a second duplicate must start from the result of the first
                continue
            merge = merged_rows.find(self._workspace, row, base)
            if merge is None or not merge.own_columns:  # each device carries over only the values that it wrote
                continue
            if not merge.is_ready:  # the file lacks the latest version of one of the two rows
                self.postponed.add(row)
            elif self._can_repair(row):
                self._merged.add(row)
                changes.update(merge.carry_over())
        return changes

    def _renamed(self, verdicts: Mapping[RowId, Verdict]) -> dict[tuple[int, bytes], Values]:
        """Return the rows whose unique values this checkout changes, by table and old value, for children to follow."""
        renamed = {}
        for row, (new, _) in verdicts.items():
            old = self._before[row]
            # Count only edits: the file showed the mesh's own value, and the new version is valid.
            if old and not (old.hidden or old.mapped or new.hidden in UNFIT):
                for claim in set(old.claims) - {*new.claims, *new.aliases}:
                    renamed[row.table_no, claim] = new.mesh_row
        return renamed

    def _follow_parent(
        self, row: RowId, base: BaseRow, reference: Reference, renamed: Mapping[tuple[int, bytes], Values]
    ) -> Values:
        """Return the cells that lead to a parent's new key, if it is this device's task to write them."""
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        if (row, reference.cell) in self._followed:  # following swapped keys would never end
            return {}
        claim = reference.target.claim(reference.parent_values(base.mesh_row)) or b""
        parent = renamed.get((workspace.parent_table(reference).no, claim)) or moved_parent(workspace, reference, base)
        if parent is None or None in map(parent.get, reference.parent_columns):  # a null cannot be referred to
            return {}
        # Under SET NULL the file would show a null until the reference's author has synced, so no writer waits for it.
        is_urgent = reference.on_delete == "SET NULL" and may_write(workspace.context)
        if not (is_urgent or self._wrote_reference(row, reference)) or not self._can_repair(row):
            return {}
        self._followed.add((row, reference.cell))
        return pointing_to(workspace, table, reference, parent)

    def _former_survivor(self, row: RowId, base: BaseRow) -> Values | None:
        """Return the key of the row that stood for a duplicate, if this device's edit of both has ended their clash.

        Setting their unique value to null would otherwise turn what the user sees as one row into two.
        """
        workspace, table, before = self._workspace, self._workspace.tables[row.table_no], self._before[row]
        if base.hidden or before is None or before.hidden is not Hidden.DUPLICATE or before.rival is None:
            return None
        stored, rival = (store_rows.load(workspace.tx, table, key) for key in (row.key, before.rival))
        if not (stored and rival and rival.whole):
            return None
        ours, theirs = (workspace.current_values(table, each, None) for each in (stored, rival))
        if differing(ours, theirs, table.app.columns):
            return None
        edited = differing(before.values, stored.values, table.app.claimed)
        is_own_edit = bool(edited) and stored.newest(edited)[SITE_OF_RANK] == workspace.context.site
        return {name: rival.values[name] for name in table.key_names} if is_own_edit and self._can_repair(row) else None

    def _new_ids(self, verdicts: Mapping[RowId, Verdict]) -> Iterator[tuple[RowId, int]]:
        workspace = self._workspace
        hidden = (row for row, verdict in verdicts.items() if verdict.base.hidden)
        for table_no, keys in by_table(row for row in hidden if workspace.tables[row.table_no].has_blocks).items():
            table = workspace.tables[table_no]
            bases = {key: verdicts[RowId(table_no, key)].base for key in keys}
            movable = id_clashes.renumberable(workspace, table, bases)
            rows = [RowId(table_no, key) for key in movable if self._can_repair(RowId(table_no, key))]
            yield from zip(rows, id_clashes.unused_ids(workspace, table), strict=False)

    def _wrote_reference(self, row: RowId, reference: Reference) -> bool:
        return self._rank_of(row, reference)[SITE_OF_RANK] == self._workspace.context.site

    def _rank_of(self, row: RowId, reference: Reference) -> Rank:
        stored = store_rows.load(self._workspace.tx, self._workspace.tables[row.table_no], row.key)
        return b"" if stored is None else stored.newest((*reference.columns, reference.cell))

    def _make_valid(self, row: RowId, base: BaseRow) -> None:
        """Restore the file's valid version of a row, if this device made the latest of the edits that broke it."""
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        stored = store_rows.load(workspace.tx, table, row.key)
        if stored is None or row in self._made_valid:
            return
        current = workspace.current_values(table, stored, base)
        if not table.checks.problem(current):  # a trigger has refused the row, which no repair can change
            return
        if base.hidden is Hidden.INVALID:  # this file has no valid version, but the other author's may still show one
            is_combined = len(_authors_of_checked(workspace, row, stored)) > 1
            if not is_combined or (earlier := last_valid_version(workspace, row, base)) is None:
                return
            base = BaseRow({**base.mesh_row, **earlier})
        cells = valid_cells(table, base, current)
        if stored.newest(cells)[SITE_OF_RANK] == workspace.context.site and self._can_repair(row):
            unchanged = cells.keys() - differing(cells, current, cells)
            changes = [table.change(base.values, part, read=unchanged) for part in limits.payloads(cells, len(row.key))]
            # Each replaced value becomes a conflict. Cells that a delete has cleared need none here if every device
            # will derive a conflict with that delete by itself (`is_shared`).
            delete = stored.state.tombstone
            is_shared = delete is not None and derives_conflict_with(workspace.context, workspace.tx, delete)
            cleared = dict.fromkeys(stored.state.cleared(without_internal(cells)), delete) if delete else {}
            view = FileView(workspace, row, stored, changes, base, cleared)
            to_list = (name for name in without_internal(cells) if not (is_shared and name in cleared))
            for name in differing(cells, current, [*to_list]):
                ours = Version.local(workspace.context.site, workspace.now_ms, cells[name])
                view.add_conflict(name, ours, Version(stored.newest([name]), current.get(name)))
            self._changes.setdefault(row, []).extend(view.changes())
            self._made_valid.add(row)

    def _restore_parents(self, row: RowId, base: BaseRow, missing: list[Reference]) -> None:
        workspace, site = self._workspace, self._workspace.context.site
        # The schema wants the child to go with its parent, unless that was deleted only for being unused.
        if any(each.on_delete == "CASCADE" and each.parent not in self._lookup_tables for each in missing):
            return
        for reference in missing:
            table = workspace.parent_table(reference)
            key = parent_key(workspace, reference, base.mesh_row)
            parent = None if key is None else store_rows.load(workspace.tx, table, key)
            if key is None or parent is None or parent.whole or parent.state.tombstone is None:
                continue  # it is hidden or has not arrived, rather than deleted
            tombstone, parent_row = parent.state.tombstone, RowId(table.no, key)
            if parent_row in self._repaired or parent_row in self._changes or table.app.part_of:
                continue  # one part must not return to a version that lacks it
            if tombstone[SITE_OF_RANK] == site or not self._wrote_reference(row, reference):
                continue  # a device repairs only its own references, and never undoes its own delete
            if self._was_restored(parent_row, self._rank_of(row, reference)):
                continue  # a user has deleted it again
            if workspace.provenance(table).order(tombstone) is Order.OLDER and Results(workspace, row).is_whole_row:
                continue  # had the delete arrived in time, the migration would not have inserted the row
            if moved_parent(workspace, reference, base):  # the row could not follow; the old key would be a second copy
                continue
            # Only a hidden row is decided again, so a shown one cannot wait for the deleter's earlier events.
            if not self._can_repair(row, (table.no, tombstone) if base.hidden else None):
                continue
            if not (changes := self._restore_if_known(parent_row)):
                self.postponed.add(row)
            else:
                if reference.parent not in self._lookup_tables:  # otherwise the user has nothing to decide
                    changes = self._conflict_with_delete(parent_row, parent, tombstone, changes)
                self._changes[parent_row] = changes

    def _was_rewritten(self, reference: Reference, child: BaseRow) -> bool:
        key = parent_key(self._workspace, reference, child.mesh_row)
        return key is not None and any(reinsertions(self._workspace, self._workspace.parent_table(reference), key))

    @cached_property
    def _lookup_tables(self) -> tuple[str, ...]:
        file = next(each for each in adopted_files.read_all(self._workspace.tx) if each.no == self._workspace.file_no)
        return catalog.shipped_keys(file.options.profile).lookup_tables

    def _was_restored(self, parent: RowId, since: Rank) -> bool:
        """Return whether a deleted row has come back since a write. Its next delete may be a user's answer to that."""
        later = (event for _, event in event_log.of_row(self._workspace.tx, *parent) if event.rank > since)
        # A restore is a delete followed by a write from the same device.
        return any(one.columns is None and two.columns and one.site == two.site for one, two in pairwise(later))

    def _conflict_with_delete(
        self, row: RowId, stored: StoreRow, delete: Rank, changes: list[LocalChange]
    ) -> list[LocalChange]:
        """Make a restored row conflict with its delete: on every device if ancestry allows, or else on this one."""
        workspace, now_ms = self._workspace, self._workspace.now_ms
        cells = without_internal({name: value for each in changes for name, value in (each.columns or {}).items()})
        view = FileView(workspace, row, stored, changes)
        view.add_conflict(None, Version.local(workspace.context.site, now_ms, cells), Version(delete, None))
        return view.changes()

    def _copy_edits(self, row: RowId, base: BaseRow) -> None:
        """Write this device's edits to the other of two rows that were inserted equal."""
        changes = equal_rows.own_edits(self._workspace, row, base)
        if changes is None or file_conflicts.is_dismissed(self._workspace.tx, row):
            return
        self.expected.add(row)
        if changes and changes.keys().isdisjoint({*self._repaired, *self._changes}) and self._can_repair(row):
            self._changes.update(changes)

    def _list_equal_sums(self, row: RowId, base: BaseRow) -> None:
        """Record conflicts for a row that has just become a duplicate, if that may lose an increment to a sum."""
        before = self._before[row]
        if before is None or row in self._counted:
            return
        if before.hidden is Hidden.DUPLICATE and not self._rival_became_duplicate(row, before, base):
            return
        self._counted.add(row)
        if changes := merged_rows.list_equal_sums(self._workspace, row, base):
            self._changes.setdefault(RowId(row.table_no, base.rival or b""), []).extend(changes)

    def _rival_became_duplicate(self, row: RowId, before: BaseRow, base: BaseRow) -> bool:
        """Return whether the row that stood for a duplicate has become one too, which hides its conflicts."""
        if before.rival is None or before.rival == base.rival:
            return False
        former = RowId(row.table_no, before.rival)
        verdict = self._verdicts.get(former)
        return verdict is not None and verdict.base.hidden is Hidden.DUPLICATE

    def _finish_rename(self, row: RowId) -> None:
        """Write this device's values under their columns' new names, in a row that the migration did not see."""
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        renamed = self._renames(table.no)
        stored = store_rows.load(workspace.tx, table, row.key) if renamed and row not in self._repaired else None
        if stored is None or not stored.whole or row in self._changes or not may_write(workspace.context):
            return
        site, ranks = workspace.context.site, stored.state.columns
        before = (self._before[row] or BaseRow({})).loaded()
        own = {name: old for name, old in renamed.items() if old in ranks and ranks[old][SITE_OF_RANK] == site}
        cells = store_rows.carry_over(workspace.tx, table, stored, own)
        # Where another device has written the new name, decide as signing would have if the file had shown the row.
        unmoved = before.values.keys() - table.app.columns.keys() if before.hidden else ()
        missed = {name: before.values[old] for name, old in own.items() if old in unmoved and name not in before.values}
        if not (cells or missed):
            return
        comparison = Comparison(workspace, row, before, stored, workspace.now_ms)
        for name in differing(missed, stored.values, [each for each in missed if each in stored.values]):
            if comparison.cell_wins(Unsigned(Action.UPDATE, unproven=[name]), name, missed[name]):
                cells[name] = missed[name]
        writes = [table.change(stored.values, part) for part in limits.payloads(cells, len(row.key)) if part]
        if changes := comparison.view(writes).changes():
            self._changes[row] = changes

    def _overrule_defaults(self, row: RowId) -> None:
        """Write this device's values again where they have lost to a default that another device inserted."""
        if self._before[row] is None:  # then the file has no value to lose
            return
        is_free = row not in self._repaired and row not in self._changes
        if is_free and (changes := initial_values.overrule(self._workspace, row)) and self._can_repair(row):
            self._changes[row] = changes

    def _can_repair(self, row: RowId, cause: tuple[int, Rank] | None = None) -> bool:
        """Return whether a row can be repaired now, and postpone it if not.

        `cause` is the table and rank of a delete that the repair would undo. It may have overtaken its author's earlier
        events, which may delete the child too, so those must have arrived.
        """
        context, ready = self._workspace.context, may_write(self._workspace.context)
        if ready and cause is not None:
            tx, (table_no, delete) = self._workspace.tx, cause
            received = watermarks.load(tx, context.sites.number(tx, delete[SITE_OF_RANK]), table_no)
            ready = received is not None and received.reached >= hlc_of_rank(delete)
            if not ready:
                self.awaited_deletes.add(delete)
        if not ready:
            self.postponed.add(row)
        return ready


def _authors_of_checked(workspace: Workspace, row: RowId, stored: store_rows.StoreRow) -> set[bytes]:
    """Return who wrote a row's values in the columns of its CHECKs. Restoring a row repeats other authors' values."""
    checked = workspace.tables[row.table_no].app.checked
    authors = {stored.newest([name])[SITE_OF_RANK] for name in checked}
    if (tombstone := stored.state.tombstone) is not None:
        earlier = (each for each in whole_rows.history(workspace.tx, *row) if each.rank < tombstone)
        cells = [(x.site, name, value) for x in earlier for name, value in (x.columns or {}).items() if name in checked]
        sources = {name: site for site, name, value in cells if same_value(value, stored.values.get(name))}
        # If the row had each of its values before its delete, it was restored, so their original authors count too.
        # They need not be the last ones, since a user may have chosen an edit that had lost.
        if all(name in sources for _, name, _ in cells):
            authors.update(sources.values())
    return authors


def _unused_former_names(workspace: Workspace, table: BoundTable) -> dict[str, str]:
    """Return each renamed column's former name, unless the table now uses that name for another column."""
    return {name: old for name, old in workspace.known_renames(table).items() if old not in table.app.columns}


def last_valid_version(workspace: Workspace, row: RowId, base: BaseRow) -> Values | None:
    """Return the latest logged cells that make an invalid row valid, or None."""
    events = whole_rows.history(workspace.tx, *row)
    table = workspace.tables[row.table_no]
    renamed = _unused_former_names(workspace, table)
    # An insert omits its nulls. So if the log is whole, a cell that no event had written yet was null or a default.
    has_gaps = history_gaps.of_table(workspace.tx, workspace.context.tables.numbered(workspace.tx, table.no))
    names = () if has_gaps else whole_rows.undeleted(events).keys() & table.app.checked
    unwritten = {name: workspace.implied_defaults(table).get(name) for name in sorted(names)}
    for end in range(len(events), 0, -1):
        logged = whole_rows.undeleted(events[:end])
        earlier = unwritten | {name: logged[former] for name, former in renamed.items() if former in logged} | logged
        if LargeValue not in map(type, earlier.values()) and not table.checks.problem({**base.mesh_row, **earlier}):
            return earlier
    return None


def valid_cells(table: BoundTable, base: BaseRow, current: Values) -> Values:
    """Return the cells of a valid version that, written over the `current` values, make a row valid again."""
    changed = differing(base.mesh_row, current, table.app.columns)
    # Write all that the CHECKs read, so that two concurrent repairs cannot combine into another invalid row.
    names = [name for name in table.app.columns if name in table.app.checked]
    if table.checks.problem(current | {name: base.mesh_row.get(name) for name in names}):
        names += [name for name in changed if name not in names]  # something else fails, such as NOT NULL
    names += [each.cell for each in table.app.references if not set(names).isdisjoint(each.columns)]
    return {name: base.mesh_row.get(name) for name in names if not limits.value_problem(base.mesh_row.get(name))}


def require_migrated(workspace: Workspace, table: BoundTable, ranks: Mapping[str, Rank]) -> None:
    """Raise MissingValuesError if these cells have converted values that this file's migration would convert again."""
    provenance = workspace.provenance(table)
    ahead = {name: rank for name, rank in ranks.items() if provenance.order(rank).is_ahead}
    # A migration that changes just one row is not reported as rewriting the column.
    migrated = (name for name, rank in ahead.items() if provenance.came_with_migration(rank))
    if ahead.keys() & provenance.rewritten or table.app.columns.keys() & migrated:
        raise MissingValuesError(
            f"this row of table {table.app.name!r} has values from a newer version of the application: upgrade it first"
        )


def missing_cells(workspace: Workspace, table: BoundTable, key: bytes) -> Values:
    """Return a row's last values in the columns that only other files have. Inserting it again must repeat them."""
    if not (missing := workspace.missing_columns(table)):
        return {}
    events = whole_rows.history(workspace.tx, table.no, key)
    logged, provenance = whole_rows.undeleted(events), workspace.provenance(table)
    last = {name: each.rank for each in events for name in each.columns or ()}
    # A value that a migration has only copied to a new name is outdated if the former name was written since.
    for name, former in workspace.mesh.table(table.schema, table.name).renames():
        if name in last and last[name] < last.get(former, b"") and provenance.came_with_migration(last[name]):
            missing.discard(name)
    missing.update(name for name in logged if missing.intersection(plain_column(name).split(",")))  # reference cells
    cells = {name: value for name, value in logged.items() if name in missing and name not in table.cells}
    if LargeValue in map(type, cells.values()):
        raise _not_arrived(table)
    return cells


def last_values(
    workspace: Workspace, table: BoundTable, stored: store_rows.StoreRow, base: BaseRow | None, events: list[Event]
) -> Values:
    """Return the values with which a deleted row would come back, also under former names. `events` is its history."""
    logged = whole_rows.undeleted(events) | stored.values
    renamed = _unused_former_names(workspace, table)
    carried = store_rows.carry_over(workspace.tx, table, stored, renamed)
    values = {
        **(base.values if base else {}),
        **logged,
        **carried,
        **_corrected_copies(workspace, table, logged, events),
    }
    # The row may have been deleted before a column was renamed.
    return {name: values[former] for name, former in renamed.items() if former in values} | values


def _corrected_copies(workspace: Workspace, table: BoundTable, logged: Values, events: list[Event]) -> Values:
    """Return the values that `logged` has under former names, for the columns whose last value is an outdated copy."""
    renamed = {name: former for name, former in _unused_former_names(workspace, table).items() if former in logged}
    last = {name: (each.rank, value) for each in events for name, value in (each.columns or {}).items()}
    corrected = {}
    for name in renamed.keys() & last.keys():
        former = renamed[name]
        originals = (each.columns[former] for each in events if each.columns and former in each.columns)
        if workspace.mesh.table(table.schema, table.name).is_outdated_copy(*last[name], originals):
            corrected[name] = logged[former]
    return corrected


def _not_arrived(table: BoundTable) -> MissingValuesError:
    return MissingValuesError(
        f"a large value of this row of table {table.app.name!r} has not arrived: try again after syncing"
    )


def restore_row(
    workspace: Workspace, table: BoundTable, key: bytes, base: BaseRow | None, edit: Values | None = None
) -> list[LocalChange]:
    """Return the changes that bring a deleted or incomplete row back whole, with `edit` applied.

    `base` is the row as the file last had it. It has the values whose events have left the log.
    Raises MissingValuesError rather than return part of the row.
    """
    tx, stored = workspace.tx, store_rows.load(workspace.tx, table, key)
    if stored is None:
        return []
    events = whole_rows.history(tx, table.no, key)
    logged = {**whole_rows.undeleted(events), **stored.values}
    ranks = {name: event.rank for event in events for name in event.columns or ()}
    require_migrated(workspace, table, ranks)
    if rival_children.are_mixed(workspace, RowId(table.no, key), (ranks[name] for name in logged if name in ranks)):
        raise MissingValuesError(
            f"children of different parents have had this key in table {table.app.name!r}: enter the values that you "
            "need in your application, and dismiss the conflict"
        )
    values = last_values(workspace, table, stored, base, events) | (edit or {})
    # An incomplete row's base has more than the log only if the file showed the whole row until the edit arrived.
    has_whole_base = base is not None and (base.hidden is not Hidden.INCOMPLETE or base.values.keys() - logged.keys())
    lacks_columns = not has_whole_base and bool(table.app.columns.keys() - values.keys())
    entry = workspace.context.tables.numbered(tx, table.no)
    tombstone = stored.state.tombstone
    # A gap in this device's history may have lost some of the deleted row's values.
    deleted_values = DeletedValues(tx, entry, log_sums(workspace.context, tx))
    if tombstone is not None and not deleted_values.are_known(key, tombstone, lacks_columns=lacks_columns):
        raise MissingValuesError(
            f"this device may lack some values of the deleted row in table {table.app.name!r}: run `meshnode wait` to "
            "fetch them, or resolve the conflict on a device that has the row's history. If devices run an older "
            f"release, run `meshnode rehydrate {entry.text}` first"
        )
    if LargeValue in map(type, values.values()):
        raise _not_arrived(table)
    cells = moves.cells_of(table, values) | missing_cells(workspace, table, key)
    cells |= dropped_columns.still_needed(workspace, RowId(table.no, key), cells)
    return create_row(workspace, table, stored, stored.values, cells | _under_former_names(workspace, table, cells))


def _under_former_names(workspace: Workspace, table: BoundTable, cells: Values) -> Values:
    """Repeat cells under the former names that other files still have.

    A user of such a file may have set the cell to null meanwhile. That edit is listed as a conflict only if the
    restored row has a value under the same name.
    """
    definitions = workspace.mesh.table(table.schema, table.name).in_files()
    files = [{*table.app.columns}, *(each.column_names for _, each, _ in definitions)]
    repeated: Values = {}
    for name, former in workspace.known_renames(table).items():
        with_former = [columns for columns in files if former in columns]
        # A file that has both names uses the former one for another column.
        if cells.get(name) is not None and with_former and not any(name in columns for columns in with_former):
            repeated[former] = cells[name]
    return repeated
