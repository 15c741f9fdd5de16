"""Work out the writes that a decision takes, without signing them, and then carry it out.

The same plan previews a choice for the user and resolves the conflict, so a choice that is offered does what it says.
Creating a `Plan` only reads, in four steps:

1. Each pick becomes the writes that give its row the chosen side.
2. A row that comes back from a delete brings its deleted parents, and the children that were deleted with it.
3. A value of the user's own is checked against the file's constraints.
4. A choice is refused if its key has gone to another row (`reused_keys`).

`check_effects` refuses what would hide or merge rows (`side_effects`). `carry_out` then closes the conflicts and signs
all writes as one changeset. Each event names the conflicts that it settles, so that other devices close them too.

Steps 2 and 3 need an adopted file, which has the foreign keys and constraints. Suppose that in such a file `desk`
deletes a list with its tasks Milk and Tea, while `lap` renames Milk to Oat milk:

| The user picks | The plan writes                                                                          |
|----------------|------------------------------------------------------------------------------------------|
| The edit       | Oat milk. Then the list, which is its parent, and Tea, which was deleted with the list   |
| The delete     | A delete of Oat milk, marked so that it conflicts with an opposite choice elsewhere      |
"""

from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property
from itertools import chain
from typing import Any, NamedTuple

from meshnode.api.views.common import Values
from meshnode.app_files.adoption import resolution as file_resolution
from meshnode.app_files.adoption.resolution import PlannedRow
from meshnode.app_files.adoption.rows import (
    BaseRow,
    BoundTable,
    Role,
    Workspace,
    base_of,
    linked,
    mesh_schema,
    read_binding,
    stored_row,
)
from meshnode.app_files.sqlite.tables import Reference
from meshnode.codec import cbor
from meshnode.engine.apply import skipped_triggers
from meshnode.engine.apply.local_changes import AllExcept, LocalChange
from meshnode.engine.apply.local_writes import require_table, write_changes
from meshnode.engine.conflicts import conflict_store, repeats
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.model.ancestry import Ranges
from meshnode.model.conflict import SITE_OF_RANK, Kind, Side, Status, same_value
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.model.tokens import before_token, is_reference_of
from meshnode.review.conflicts import moved_edits, resolution, reused_keys, ruled_cell, versions
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.part_versions import PartVersion, of_replaced_versions
from meshnode.review.conflicts.side_effects import SideEffects
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import part_lists, queries, row_heads, row_states
from meshnode.store.tables.counted_columns import CountedColumns
from meshnode.store.tables.pending_rows import RowId

_NeedsParent = Callable[[BoundTable, BaseRow, Reference], bool]


class Pick(NamedTuple):
    """The decision on one conflict: one of its sides, or cells of the user's own."""

    entry: Conflict
    choice: Side | Values

    @property
    def is_delete(self) -> bool:
        """Whether it chooses a delete over the row."""
        return self.entry.kind in (Kind.DELETE, Kind.ORPHAN) and self.choice is self.entry.delete


class Scope(NamedTuple):
    """The transaction in which decisions are made. It has a workspace if an adopted file shows their table."""

    context: Context
    causes: Causes
    workspace: Workspace | None = None
    file_problem: str = ""  # why there is no workspace


def needs_file(context: Context, tx: Tx, pick: Pick) -> bool:
    """Return whether only an adopted file can tell how to carry out a decision, or what else it would change."""
    entry, choice = pick
    if not entry.between_events:  # a file has recorded it, unless it is between origins
        return entry.kind is not Kind.ORIGIN
    if entry.row.table_no not in context.adopted:
        return False
    state = row_states.get(tx, *entry.row)
    # The user's value must pass the file's constraints, and a row that comes back may need its relatives.
    if isinstance(choice, dict) or entry.column is None or (state is not None and state.tombstone is not None):
        return True
    # A later write than both sides may not be in the file yet. The decision must not then replace it unseen.
    if (winner := state and state.columns.get(entry.column)) and all(winner != each.rank for each in entry.sides):
        base = base_of(tx, entry.row)
        if base is None or base.hidden or base.clocks.get(entry.column) != winner[:CLOCK_BYTES]:
            return True
    if winner != choice.rank and not file_resolution.is_independent(tx, entry.row, frozenset([entry.column])):
        return True
    # If a migration has converted or renamed the column, what to write depends on the file's version.
    table = context.tables.numbered(tx, entry.row.table_no)
    is_converted = entry.column in mesh_schema(context, tx).table(table.schema, table.name).rewritten_by
    return is_converted or entry.column not in read_binding(tx, entry.row.table_no).columns


def dismiss(tx: Tx, entry: Conflict) -> None:
    """Stop listing a conflict on this device, if it is still open."""
    if (stored := conflict_store.get(tx, entry.id)) and stored.is_open:
        conflict_store.set_status(tx, entry.id, Status.ACKNOWLEDGED)


def _for_duplicates(tx: Tx, pick: Pick) -> Iterator[Pick]:
    """Yield the same decision for the repeats of a conflict in its row's hidden duplicates."""
    entry, choice = pick
    for copy in conflict_store.joined_with(tx, entry.id):
        if copy.row != entry.row and copy.is_undecided:
            yield Pick(copy, choice if isinstance(choice, dict) else repeats.same_side(tx, entry, choice, copy))


def _for_parts(causes: Causes, pick: Pick) -> Iterator[Pick]:
    """Yield what choosing a version of a row's parts means for their own conflicts, and for those below them."""
    entry, choice = pick
    column, site = entry.column or "", choice.site if isinstance(choice, Side) else None
    rank = choice.rank if isinstance(choice, Side) else max(each.rank for each in entry.sides)
    wanted = part_lists.rows_in(causes.tx, column, rank)
    for each in causes.decided_by_list(entry):
        if each.kind is Kind.CELL:
            yield Pick(each, each.theirs if each.theirs.site == site else each.ours)
        else:
            yield Pick(each, each.write if causes.missing_root(each) in wanted else each.delete)


class Plan:
    """The changes for some picks, which are signed as one changeset. Raises UsageError if they cannot be made.

    Under a merge rule, a chosen side also takes the edits that do not overlap it, unless the plan is `verbatim`.
    `children` are the picked rows that come back only because the user keeps their ancestor.
    """

    def __init__(
        self, scope: Scope, picks: Sequence[Pick], *, verbatim: bool = False, children: Container[RowId] = ()
    ) -> None:
        self.keeps_edits = False  # a merge rule has added other edits to a chosen value
        self._counted_columns = cache(self._find_counted_columns)
        self._is_verbatim, self._children = verbatim, children
        self._undoes = defaultdict[RowId, dict[str, Ranges]](dict)  # the rejected edits, by row and column with a rule
        self.changes: dict[RowId, list[LocalChange]] = {}  # by row
        self.left_deleted: list[RowId] = []  # children whose values or other parents are missing
        pairs = [(pick, each) for pick in picks for each in _for_duplicates(scope.causes.tx, pick)]
        copies, self._duplicates = [each for _, each in pairs], {each.entry.row for pair in pairs for each in pair}
        picks = [*picks, *copies]
        # A version of a row's parts has all their values, so their own conflicts only need closing.
        decided = [each for pick in picks if pick.entry.is_part_list for each in _for_parts(scope.causes, pick)]
        self._closed = [each for each in decided if scope.causes.missing_root(each.entry) == each.entry.row]
        picks += [each for each in decided if each not in self._closed]
        self._scope, self._tx, self._picks = scope, scope.causes.tx, picks
        self._ordered: list[LocalChange] = []  # as they are signed; peers recognize a key change by this order
        self._moved: dict[RowId, RowId] = {}  # the present key of each picked row that has got another
        self._cell_picks = defaultdict[RowId, list[Pick]](list)  # those of one row make one write
        self._kept_edits = defaultdict[RowId, list[Pick]](list)  # so do the edits that are chosen over its delete
        self._picked = defaultdict[RowId, list[Pick]](list)
        for pick in picks:
            self._picked[pick.entry.row].append(pick)
            if pick.entry.kind is Kind.CELL:
                self._cell_picks[pick.entry.row].append(pick)
            elif pick.entry.between_events and pick.choice is pick.entry.write:
                self._kept_edits[pick.entry.row].append(pick)
        for pick in self._closed:
            self._picked[pick.entry.row].append(pick)
        skipped = scope.causes.family.skipped
        if scope.workspace is not None:
            self._add_moved_edits(scope.workspace, {each.entry.row for each in copies})
        for pick in picks:
            if pick.entry.row not in self._moved:
                self._add(self._changes_for(pick))
            if version := self._part_version(pick):
                self._add(version.changes())
                self.delete_descendants()
            self._check_version(pick)
            self._check_column(pick)
            self._check_key(pick)
        if scope.workspace is not None:
            self._add_relatives(scope.workspace)
        # A preview skips expensive searches for relatives, so the real plan may restore more rows.
        self.has_uncounted = scope.causes.family.skipped > skipped
        if any(isinstance(pick.choice, dict) for pick in picks):
            self.check_constraints()

    @property
    def restored(self) -> list[RowId]:
        """The rows that were deleted, and come back."""
        written = (row for row, changes in self.changes.items() if changes[-1].columns is not None)
        return [row for row in written if self._tombstone(row) is not None]

    @property
    def deleted(self) -> list[RowId]:
        return [row for row, changes in self.changes.items() if changes[-1].columns is None and row not in self._moved]

    @cached_property
    def side_effects(self) -> SideEffects | None:
        """What the complete plan would hide or merge, or None if no adopted file is involved."""
        if (workspace := self._scope.workspace) is None:
            return None
        kept = {entry.row for entry, choice in self._picks if entry.kind is Kind.ORPHAN and choice is entry.write}
        return SideEffects(workspace, self._scope.causes, self._planned_rows(workspace), kept)

    def check_constraints(self) -> None:
        """Raise UsageError if the file would refuse a row with the chosen value."""
        workspace = self._scope.workspace
        for entry, choice in self._picks:
            is_value = entry.kind is Kind.CELL or isinstance(choice, dict)
            if workspace is None or entry.row not in self.changes or not is_value:
                continue
            table = workspace.tables[entry.row.table_no]
            if problem := table.checks.problem(self._planned_values(workspace, self._present(entry.row))):
                raise UsageError(f"table {table.text!r} refuses this value: {problem}")

    def check_effects(self) -> None:
        """Raise UsageError if the complete plan would hide or merge rows, or leave a total wrong."""
        if self.side_effects is not None:
            is_swap = any(entry.kind is Kind.UNIQUE and choice is entry.sides[0] for entry, choice in self._picks)
            is_own_value = any(isinstance(each.choice, dict) for each in self._picks)
            self.side_effects.check(self._duplicates, is_swap=is_swap, is_own_value=is_own_value)
        self._check_triggers()

    def _check_triggers(self) -> None:
        """Raise UsageError if the plan deletes or restores a row without the total that its triggers keep.

        If both sides have fired the triggers, the total is a conflict of its own, and the user chooses it there.
        """
        context, workspace = self._scope.context, self._scope.workspace
        written = [workspace.tables[row.table_no].app.name for row in self.changes] if workspace else []
        for row, changes in self.changes.items():
            picked = [each.entry for each in self._picked[row]]
            is_relative = not picked and changes[-1].columns is not None  # it comes back with a picked row
            if not (is_relative or row in self._moved or any(map(self._have_both_fired, picked))):
                skipped_triggers.check(context, self._tx, changes, besides=written)

    def _have_both_fired(self, entry: Conflict) -> bool:
        if entry.kind is not Kind.DELETE:
            return entry.kind is not Kind.ORPHAN
        table = self._scope.context.tables.numbered(self._tx, entry.row.table_no)
        state = row_states.get(self._tx, *entry.row)
        edited = [*entry.cells, *(state.columns if state and state.tombstone else ())]
        firings = skipped_triggers.firings_of(self._tx, table.schema, table.name)
        return any(each.is_fired_by_update(edited) for each in firings)

    def delete_descendants(self) -> None:
        """Also delete the shown rows whose foreign keys forbid them to outlive the deleted ones."""
        if (workspace := self._scope.workspace) is not None:
            for row in shown_descendants(workspace, self.deleted, _cannot_outlive_parent):
                self._add(file_resolution.write_version(workspace, row, None))

    def carry_out(self) -> Event | None:
        """Close the conflicts and sign the changes. Return the last event, or None if no row changes."""
        context, workspace, tx = self._scope.context, self._scope.workspace, self._tx
        self.check_effects()
        settled_ids, confirmations = self._close_conflicts()
        changes = [self._signable(each, settled_ids) for each in (*self._ordered, *confirmations)]
        if workspace is None:  # no adopted file is involved
            events = write_changes(context, tx, changes, changeset=True, checks_triggers=False) if changes else []
            event = events[-1] if events else None
        else:
            file_resolution.remember(workspace, self._planned_rows(workspace))
            event = file_resolution.sign_now(workspace, changes)
            # If the user leaves one of two rows with a unique value hidden, no event says so. Publish that choice.
            for entry, choice in self._picks:
                if not entry.between_events and isinstance(choice, Side):
                    file_resolution.share_choice(workspace, entry, prefer_first=choice is entry.sides[0])
        return event if self.changes else None

    def _signable(self, change: LocalChange, settled_ids: Mapping[RowId, set[bytes]]) -> LocalChange:
        """Return a change with what the user has seen, and with the conflicts that other devices are to close."""
        workspace, row = self._scope.workspace, self._row_of(change)
        settled, picks = settled_ids.get(row, set()), self._picked[row]
        if change.view is None:  # a change that has a view, such as a moved edit, already says what it has read
            unread = self._undecided_edits(row, settled) if picks else []
            if workspace is not None:
                decided = [each.entry for each in picks]
                unread += file_resolution.unseen_by_user(workspace, row, self.changes.get(row, ()), decided)
            change = change.marked(read=AllExcept(unread))
        # A chosen delete is marked as deliberate, so that a concurrent decision to keep the row conflicts with it.
        is_chosen_delete = change.columns is None and any(each.is_delete for each in picks)
        # So is a number, so that the same decision on another device does not count as a second change.
        numbers = self._counted_columns(row.table_no).among(change.columns or {})
        deliberate = [None] if is_chosen_delete else [*self._undoes[row], *numbers]
        settles = frozenset(settled).union(change.view.settles if change.view else ())
        return change.marked(settles=settles, deliberate=deliberate, undoes=self._undoes[row])

    def _find_counted_columns(self, table_no: int) -> CountedColumns:
        context = self._scope.context
        entry = context.tables.numbered(self._tx, table_no)
        return CountedColumns(self._tx, require_table(context, self._tx, entry.schema, entry.name)[1])

    def _undecided_edits(self, row: RowId, settled: set[bytes]) -> list[str]:
        """Return the columns that the plan's delete of a row clears, although their conflict stays open.

        If `lap` and `tab` have each edited a deleted row, the user may accept the delete over `lap`'s edit only. The
        new delete must not claim to have read `tab`'s cells, or it would end that conflict too.
        """
        state = row_states.get(self._tx, *row)
        if state is None or row not in self.changes or self.changes[row][-1].columns is not None:
            return []
        others = (each for each in conflict_store.derived(self._tx, *row) if each.watched and each.id not in settled)
        return [name for each in others for name, rank in each.cells.items() if state.columns.get(name) == rank]

    def _close_conflicts(self) -> tuple[dict[RowId, set[bytes]], list[LocalChange]]:
        """Close the picked conflicts on this device. Return the IDs to close elsewhere by row, and the confirmations.

        Other devices learn of a decision from an event, so a row that does not change gets a *confirmation*.
        """
        context, workspace, tx = self._scope.context, self._scope.workspace, self._tx
        settled_ids = defaultdict[RowId, set[bytes]](set)
        unchanged = defaultdict[RowId, list[str]](list)  # the rows to confirm, with their columns
        for entry, choice in (each for each in (*self._picks, *self._closed) if not self._is_overruled(each)):
            # A kept orphan is confirmed too, so that a concurrent decision to delete it conflicts with this one.
            needs_event = entry.between_events or entry.kind is Kind.ORPHAN
            if needs_event and not self._writes(entry):
                unchanged[entry.row] += filter(None, [entry.column])
            if entry.between_events:
                if workspace is not None and isinstance(choice, Side):  # the file may have dropped a chosen column
                    row, cells = self._present(entry.row), self._logged_cells(Pick(entry, choice)) or {}
                    file_resolution.keep_former_values(workspace, row, choice.rank, cells, self._written_cells(row))
                resolution.mark_resolved(tx, entry, choice)
                settled_ids[entry.row] |= resolution.settled_with(tx, entry)
            elif entry.kind is Kind.ORIGIN:  # this choice stays on the device
                assert isinstance(choice, Side)
                choose_origin(context, tx, entry.row, choice.site)
            else:  # an adopted file has recorded it; also end the derived conflicts in whose place it is listed
                settled_ids[entry.row] |= {each.id for each in conflict_store.joined_with(tx, entry.id) if each.derived}
                # A hidden row is the first side, so any choice but the second side asks for it to be shown.
                file_resolution.close(tx, entry, wants_row=choice is not entry.sides[1])
        confirmations = (resolution.confirmation(context, tx, row, columns) for row, columns in unchanged.items())
        return settled_ids, list(chain.from_iterable(confirmations))

    def _is_overruled(self, pick: Pick) -> bool:
        """Return whether a kept edit is not written whole, because another edit of its row has the same column.

        The user has not chosen between the two, so its conflict is not closed.
        """
        workspace, row = self._scope.workspace, self._present(pick.entry.row)
        if pick not in self._kept_edits[pick.entry.row]:
            return False
        if pick == self._picked[pick.entry.row][0]:
            return bool(self._lost_columns(pick))
        cells = self._written_cells(row)
        planned = self._planned_values(workspace, row) if workspace is not None and cells else cells
        chosen = self._logged_cells(pick) or {}
        return any(name in planned and not same_value(planned[name], value) for name, value in chosen.items())

    def _writes(self, entry: Conflict) -> bool:
        """Return whether the plan writes what a conflict is about, so that it needs no confirmation."""
        changes = self.changes.get(entry.row, ())
        # If the user has picked in other columns of the row too, the changes may be for those alone.
        if all(each.entry.column == entry.column for each in self._cell_picks[entry.row]):
            return bool(changes)
        return any(each.columns is None or entry.column in each.columns for each in changes)

    def _add_moved_edits(self, workspace: Workspace, duplicates: set[RowId]) -> None:
        """Add the changes for the picks between an edit and a key change. Those of one row are made together."""
        # A key change replicates as a delete and an insert, so such an edit conflicts with a delete.
        by_row = defaultdict(list)
        for pick in self._picks:
            if pick.entry.kind is Kind.DELETE and pick.entry.is_undecided:
                by_row[pick.entry.row].append(pick)
        for row, picks in by_row.items():
            moved = moved_edits.find(workspace, self._scope.causes, [entry for entry, _ in picks])
            # Only one old key's edits are written to a new key. A hidden duplicate has the same edits, so it counts as
            # moved too.
            if moved is not None and (moved.row not in self.changes or row in duplicates):
                self._moved[row] = moved.row
                self._add(moved.decide(entry for entry, choice in picks if choice is entry.write))

    def _changes_for(self, pick: Pick) -> list[LocalChange]:
        """Return the writes for one pick. A choice between origins needs none, since it changes no row."""
        entry, choice = pick
        context, _, workspace, file_problem = self._scope
        resolution.require_undecided(entry)
        if workspace is None and needs_file(context, self._tx, pick):
            raise UsageError(file_problem or "the row has just changed: try again")
        if pick.is_delete and (cells := self._discarding_cells(entry.row)) is not None:
            return self._write_cells(entry, cells) if cells else []
        if entry.kind is Kind.CELL or entry.between_events:
            return self._write_cells(entry, self._chosen_cells(pick))
        if workspace is None or entry.kind is Kind.ORIGIN:
            return []
        if isinstance(choice, dict):  # the user's own value
            return file_resolution.write_version(workspace, entry.row, choice, entry.detail.deleted_row, confirms=True)
        return file_resolution.changes_for(workspace, entry, prefer_first=choice is entry.sides[0])

    def _part_version(self, pick: Pick) -> PartVersion | None:
        (entry, choice), workspace = pick, self._scope.workspace
        if workspace is None or not (entry.is_part_list and isinstance(choice, Side)):
            return None
        return PartVersion(workspace, entry, choice.rank)

    def _discarding_cells(self, row: RowId) -> Values | None:
        """Return what a chosen delete writes if its key has a new row, which must stay. Otherwise return None."""
        context, _, workspace, _ = self._scope
        cells = resolution.discarding_cells(context, self._tx, [x.entry for x in self._picked[row] if x.is_delete])
        if not cells or workspace is None:
            return cells
        defaults = workspace.implied_defaults(workspace.tables[row.table_no])
        return {name: defaults.get(name, value) for name, value in cells.items()}

    def _chosen_cells(self, pick: Pick) -> Values | None:
        """Return the cells that the picks in this one's row ask for, or None for a delete."""
        cells: Values = {}
        together = (self._cell_picks if pick.entry.kind is Kind.CELL else self._kept_edits)[pick.entry.row]
        for entry, choice in together if pick in together else [pick]:
            # A conflict between events may have to read the value from the log. One that a file recorded has it.
            if entry.between_events:
                chosen = self._logged_cells(Pick(entry, choice))
            else:
                value: Any = None if isinstance(choice, dict) else choice.value
                chosen = choice if isinstance(choice, dict) else {entry.column or "": value}
                if isinstance(choice, Side) and entry.detail.parent_cells:  # the parent's id may have moved since
                    chosen |= entry.detail.parent_cells[entry.sides.index(choice)]
            if chosen is None:
                return None
            if version := self._part_version(Pick(entry, choice)):
                chosen = chosen | version.parent_numbers
            lost = self._lost_columns(Pick(entry, choice))
            chosen = {name: cell for name, cell in chosen.items() if not (name in lost or is_reference_of(name, lost))}
            cells = chosen | self._under_rule(entry, choice, chosen) | cells
        return cells

    def _logged_cells(self, pick: Pick) -> Values | None:
        """Return the chosen cells of a conflict between events."""
        cells = resolution.chosen_cells(self._scope.context, self._tx, *pick)
        copies = self._scope.causes.outdated_copies(pick.entry) if isinstance(pick.choice, Side) else set()
        return cells and {name: cell for name, cell in cells.items() if name not in copies}

    def _written_cells(self, row: RowId) -> Values:
        return {name: value for each in self.changes.get(row, ()) for name, value in (each.columns or {}).items()}

    def _lost_columns(self, pick: Pick) -> list[str]:
        """Return the columns in which a deleted child's kept edit has also lost to another edit.

        Keeping its ancestor does not choose between the two, so the child comes back with the winner.
        """
        row, workspace = pick.entry.row, self._scope.workspace
        if row not in self._children or pick not in self._kept_edits[row] or not self._tombstone(row):
            return []
        state, ranks = row_states.get(self._tx, *row), isinstance(pick.choice, Side) and pick.choice.cells
        if not (workspace and state and ranks and (heads := workspace.heads(row, state))):
            return []
        return [name for name, rank in ranks.items() if heads.has_lost_to_upsert(name, rank)]

    def _under_rule(self, entry: Conflict, choice: Side | Values, chosen: Values) -> Values:
        """Return the cell that a choice writes if its column has a merge rule, and note the edits that it rejects."""
        if (column := entry.column) is None or column not in chosen:
            return {}
        side = choice if isinstance(choice, Side) and not self._is_verbatim else None
        if (inverse := ruled_cell.decide(self._scope.context, self._scope.causes, entry, chosen[column], side)) is None:
            return {}
        self._undoes[entry.row][column] = inverse.undoes
        self.keeps_edits |= not same_value(inverse.value, chosen[column])
        return {column: inverse.value}

    def _write_cells(self, entry: Conflict, cells: Values | None) -> list[LocalChange]:
        """Return the writes that give a conflict's row these cells, or that delete it."""
        context, causes, workspace, _ = self._scope
        if workspace is None:
            return resolution.changes_for(context, self._tx, entry, cells)
        # If the row's key has changed since the conflict, write the choice under the new key.
        if moved := moved_edits.find_cell(workspace, causes, entry):
            self._moved[entry.row] = moved
            return moved_edits.write_cell(workspace, entry, cells, moved)
        is_cell = entry.kind is Kind.CELL
        return file_resolution.write_version(workspace, entry.row, cells, entry.detail.deleted_row, confirms=is_cell)

    def _check_version(self, pick: Pick) -> None:
        """Raise UsageError if the file must be migrated before it can take the chosen side."""
        (entry, choice), workspace = pick, self._scope.workspace
        if workspace is not None and isinstance(choice, Side) and entry.kind in (Kind.CELL, Kind.DELETE):
            changes = self.changes.get(self._present(entry.row), ())
            ranks = {name: choice.rank for each in changes for name in each.columns or ()}
            file_resolution.require_migrated(workspace, workspace.tables[entry.row.table_no], ranks)

    def _check_column(self, pick: Pick) -> None:
        """Raise UsageError if the file has no place for a chosen value that is not the cell's current one."""
        (entry, choice), workspace = pick, self._scope.workspace
        if workspace is not None and entry.column is not None and not entry.is_part_list:
            state = row_states.get(self._tx, *entry.row)
            if not (state and isinstance(choice, Side) and choice.rank == state.columns.get(entry.column)):
                file_resolution.require_column(workspace, entry.row, entry.column)

    def _check_key(self, pick: Pick) -> None:
        """Raise UsageError if a pick would write to a row that has only taken over the key of the conflict's row."""
        (entry, choice), (context, causes, workspace, _) = pick, self._scope
        if not self._writes(entry) or entry.detail.is_rival_child:  # that is only added under a free key
            return
        if pick.is_delete and self._discarding_cells(entry.row) is not None:
            return  # discarding an edit takes its values out of the new row
        former_names = workspace.former_names(workspace.tables[entry.row.table_no]) if workspace else {}
        # The user's own value is meant for the row of the later side.
        side = choice if isinstance(choice, Side) else max(entry.sides, key=lambda each: each.rank)
        reused_keys.check(context, causes, entry, side, former_names)

    def _add(self, changes: Iterable[LocalChange]) -> None:
        """Add the changes to rows that have none yet. Several conflicts may ask for one parent."""
        new = [(row, change) for change in changes if (row := self._row_of(change)) not in self.changes]
        for row, change in new:
            self.changes.setdefault(row, []).append(change)
            self._ordered.append(change)

    def _add_relatives(self, workspace: Workspace) -> None:
        """Bring back the deleted ancestors of the rows that return, and the children that were deleted with any."""
        family = self._scope.causes.family
        for row in self.restored:
            with suppress(UsageError):  # the row then gets a conflict of its own, which says why it is hidden
                self._add(
                    file_resolution.restore_parents(workspace, row, BaseRow(self._planned_values(workspace, row)))
                )
        deletes = [(row, rank) for row in self.restored if (rank := self._tombstone(row))]
        # If the chosen edit has won already, its row needs no restoring, but the delete may have removed its children.
        kept = (x for x, choice in (*self._picks, *self._closed) if x.kind is Kind.DELETE and choice is x.write)
        deletes += [(entry.row, entry.delete.rank) for entry in kept if entry.row not in self._moved]
        # A device deletes a row again to sign a value that lost to its delete, so search its earlier deletes too.
        deletes = [(row, each) for row, rank in deletes for each in family.repeated_deletes(row, rank)]
        children = dict.fromkeys(child for each in deletes for child in family.deleted_with(*each))
        waiting = [row for row in children if row not in self.changes and self._is_gone(workspace, row)]
        # A device that kept the parent may have deleted a child on purpose.
        deleters = {rank[SITE_OF_RANK] for _, rank in deletes}.union(*(_deleters(workspace, x) for x, _ in deletes))
        replaced = of_replaced_versions(workspace, waiting, self.restored, family.last_values)
        waiting = [row for row in waiting if _deleters(workspace, row) <= deleters and row not in replaced]
        # A child with two parents may have to wait for the second.
        while waiting:
            unrestored = [row for row in waiting if not self._restore_child(workspace, row)]
            if len(unrestored) == len(waiting):
                break
            waiting = unrestored
        self.left_deleted = waiting

    def _is_gone(self, workspace: Workspace, row: RowId) -> bool:
        """Return whether a row was deleted, rather than given another key or written again."""
        table, state = workspace.tables.get(row.table_no), row_states.get(self._tx, *row)
        if table is None or state is None or state.exists:
            return False
        return not isinstance(file_resolution.trace_key(workspace, table, row.key), bytes)

    def _restore_child(self, workspace: Workspace, row: RowId) -> bool:
        """Plan to bring back a row. Return False if its key is needed, a parent stays deleted, or values are gone."""
        others = (each.entry.row for each in self._picks if each.entry.row != row)
        if any((no, before_token(key)) == (row.table_no, before_token(row.key)) for no, key in others):
            return False  # it could be shown instead of the chosen row
        required_parents = (
            parent for reference, parent in self._scope.causes.family.parents(row) if reference.on_delete != "SET NULL"
        )
        if any(parent != row and parent not in self.changes and self._tombstone(parent) for parent in required_parents):
            return False
        try:
            self._add(file_resolution.restore_row(workspace, workspace.tables[row.table_no], row.key, None))
        except file_resolution.MissingValuesError:
            return False
        return True

    def _tombstone(self, row: RowId) -> Rank | None:
        """Return the rank of a row's delete, or None if it exists. Cells left by a concurrent edit do not count."""
        state = row_states.get(self._tx, *row)
        if state is None or state.tombstone is None:
            return None
        return state.tombstone if not state.exists or conflict_store.hides_remainder(self._tx, row) else None

    def _planned_rows(self, workspace: Workspace) -> dict[RowId, PlannedRow]:
        planned = {}
        for row, changes in self.changes.items():
            stored = stored_row(self._tx, workspace.tables[row.table_no], row.key)
            values = None if changes[-1].columns is None else self._planned_values(workspace, row)
            is_created = stored is None or not stored.whole or changes[0].columns is None
            planned[row] = PlannedRow(values, frozenset(self._written_cells(row)), is_created)
        return planned

    def _planned_values(self, workspace: Workspace, row: RowId) -> Values:
        """Return the values that a row will have once the plan is carried out."""
        table = workspace.tables[row.table_no]
        stored, base = stored_row(self._tx, table, row.key), base_of(self._tx, row)
        values = {
            **workspace.implied_defaults(table),
            **(base.mesh_row if base else {}),
            **(stored.values if stored else queries.key_of(row.key)),
        }
        for change in self.changes[row]:
            values.update(change.columns or {})
        return values

    def _present(self, row: RowId) -> RowId:
        """Return a picked row under its present key, which may differ from the one in its conflict."""
        return self._moved.get(row, row)

    def _row_of(self, change: LocalChange) -> RowId:
        tables = self._scope.context.tables
        entry = tables.entry(self._tx, change.schema, change.table)
        return RowId(tables.number(self._tx, entry), cbor.encode(dict(change.key)))


def choose_origin(context: Context, tx: Tx, row: RowId, site: bytes) -> list[bytes]:
    """Prefer a site's version of a row on this device, and return the IDs of the conflicts that this decides."""
    entry = context.tables.numbered(tx, row.table_no)
    found = versions.versions_of(tx, queries.Table(tx, entry.schema, entry.name), queries.key_of(row.key))
    return found.choose(site, context.env.wall_ms())


def _deleters(workspace: Workspace, row: RowId) -> set[bytes]:
    """Return the sites that have deleted a row concurrently with another write to it."""
    state = row_states.get(workspace.tx, *row) if row_heads.get(workspace.tx, *row) else None
    heads = workspace.heads(row, state) if state and row.table_no in workspace.tables else None
    return {each.site for each in heads.heads(None)} if heads else set()


def _cannot_outlive_parent(_table: BoundTable, _child: BaseRow, reference: Reference) -> bool:
    """Return whether the schema forbids a child to outlive its parent. An undeclared reference has no action."""
    return reference.on_delete in ("CASCADE", "RESTRICT", "NO ACTION")


def _is_hidden_without_parent(table: BoundTable, child: BaseRow, reference: Reference) -> bool:
    """Return whether a file hides a child that loses its parent, as it does unless SET NULL leaves a valid row."""
    if reference.on_delete != "SET NULL" or not all(name in table.app.columns for name in reference.columns):
        return True
    return bool(table.checks.problem({**child.file_row, **dict.fromkeys(reference.columns)}))


def shown_descendants(
    workspace: Workspace, rows: Sequence[RowId], needs_parent: _NeedsParent = _is_hidden_without_parent
) -> list[RowId]:
    """Return the shown rows that need these, directly or through others."""
    tx, found, todo = workspace.tx, dict.fromkeys(rows), list(rows)
    while todo:
        parent = base_of(tx, row := todo.pop())
        for claim in parent.claims if parent is not None and not parent.hidden else ():
            for child in linked(tx, row.table_no, claim, Role.CHILD):
                if child not in found and _depends_on(workspace, child, row.table_no, claim, needs_parent):
                    found[child] = None
                    todo.append(child)
    return list(found)[len(rows) :]


def _depends_on(workspace: Workspace, row: RowId, table_no: int, claim: bytes, needs_parent: _NeedsParent) -> bool:
    """Return whether a shown row needs its parent: the row of that table with the unique value `claim`."""
    base, table = base_of(workspace.tx, row), workspace.tables.get(row.table_no)
    if base is None or base.hidden or table is None:
        return False
    return any(
        workspace.parent_table(each).no == table_no and each.target.claim(each.parent_values(base.file_row)) == claim
        for each in table.app.references
        if needs_parent(table, base, each)
    )
