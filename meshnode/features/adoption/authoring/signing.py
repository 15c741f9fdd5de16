"""Turn captured changes into events.

Capture leaves each change in its row's base. Signing takes it through four steps:

1. `_RowSigner` translates the file's keys to the mesh's, and drops the values that no event can carry.
2. Where the store has changed a cell that the file has not shown yet, `Comparison` picks the winner.
3. `FileView` marks the events, so that every device derives a conflict for the loser.
4. The base takes the signed values and their clocks, and a checkout then writes any values that the store won.

A change that cannot be decided yet moves to another queue (`Queue`), and nothing of it is lost.
Events are dated when the application wrote, so that a node that was stopped does not win by signing late.

In arguments, `own` is the file's row in the mesh's form, `stored` is the store's row, and `syncable` has the columns
whose values fit in an event.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import cache
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from meshnode.engine.apply.local_changes import LocalChange, View
from meshnode.engine.apply.local_writes import is_writer, may_write, write_captured
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.features.adoption.authoring import current_rows, cycles, merged_rows, missed_writes
from meshnode.features.adoption.authoring.comparison import Comparison
from meshnode.features.adoption.authoring.signing_queue import SigningPage, record_clocks
from meshnode.features.adoption.row_identity import id_clashes, key_changes
from meshnode.features.adoption.state import base_rows, exemptions, file_conflicts, references
from meshnode.features.adoption.state.base_rows import Action, BaseRow, Role, Unsigned
from meshnode.features.adoption.state.bindings import BoundTable
from meshnode.features.adoption.state.file_conflicts import Version
from meshnode.features.adoption.state.initial_values import group_of, is_initial
from meshnode.features.adoption.state.store_rows import StoreRow, has_edited_dropped, written_ms
from meshnode.features.adoption.state.views import FileView
from meshnode.features.adoption.state.workspace import Workspace
from meshnode.features.app_files import limits
from meshnode.features.app_files.tables import Reference, Values, differing, same_value
from meshnode.limits import MIB
from meshnode.model.hlc import CLOCK_BYTES, Span
from meshnode.model.schema_records import MergeRule
from meshnode.store.log import held
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import waiting_events
from meshnode.store.tables.whole_rows import needs_delete_first
from meshnode.store.tables.withholding import Cause, cause_of

UNSIGNED: Final = "unsigned"
"""The notice kind for captured writes that this device may not sign."""

PAGE_ROWS: Final = 2048  # existing rows signed in one transaction
PAGE_BYTES: Final = 32 * MIB  # their values, which a peer holds in memory together when it checks them out

_Parents: TypeAlias = dict[Reference, BaseRow | None]  # the row that each foreign key refers to in the file


class Signed(NamedTuple):
    """The outcome of one call of `sign`."""

    rows: int
    events: int
    more: bool  # rows may remain
    span: Span | None = None  # that of a changeset of captured writes


def sign(workspace: Workspace, not_before_ms: int = 0) -> Signed:
    """Sign one page of found rows. If none is left, sign all captured writes, which must form one changeset."""
    tx, context = workspace.tx, workspace.context
    may_sign = may_write(context)
    if may_sign:
        workspace.requeue(Queue.DEFERRED)  # retry the rows that waited for the right to write, or a large value
    found_page = SigningPage(workspace, Queue.FOUND, PAGE_ROWS, PAGE_BYTES)
    member = context.membership.by_site.get(context.site)
    writable_ms = max((hlc.physical + 1 for hlc in (member.role_starts if member else ())), default=0)
    rows = 0
    started = context.clock
    signed: dict[RowId, bool] = {}  # and whether each needs no checkout
    # Finds cycles of references that the file itself has. Their events are marked as deliberate.
    file_cycles = cycles.FileCycles(workspace)

    @cache
    def earliest_ms(table_no: int) -> int:
        """Return the earliest date that peers accept: after this device got its role, and after the horizon."""
        table = workspace.tables[table_no]
        return max(writable_ms, context.tables.entry(tx, table.schema, table.name).horizon.physical + 1)

    def pages() -> Iterator[SigningPage]:
        if found_page.rows:
            yield found_page
            return
        while (page := SigningPage(workspace, Queue.WRITTEN, PAGE_ROWS, PAGE_BYTES)).rows:
            yield page

    def dated_changes() -> Iterator[tuple[int, LocalChange]]:
        nonlocal rows
        for page in pages():
            rows += len(page.rows)
            file_cycles.examine(page)
            for row, at_ms in page.rows.items():
                signed_ms = min(max(at_ms, not_before_ms, earliest_ms(row[0])), workspace.now_ms)
                for change in _sign_row(workspace, page, row, at_ms, may_sign):
                    yield signed_ms, file_cycles.mark(row, change)
            page.flush()
            signed.update(page.finished)

    events = write_captured(context, tx, dated_changes())
    up_to_date = [row for row, is_current in signed.items() if is_current]
    pending_rows.remove_alone(tx, up_to_date)  # a row stays queued as a part of a changeset
    record_clocks(workspace, signed, started)
    pending_rows.add(tx, id_clashes.hidden_neighbors(workspace, up_to_date))  # as their checkout would have done
    file_cycles.queue_found()
    return Signed(rows, events, more=bool(found_page.rows))


def _sign_row(workspace: Workspace, page: SigningPage, row: RowId, at_ms: int, may_sign: bool) -> list[LocalChange]:
    """Return the changes to sign for a queued row. Update its base, and record its conflicts.

    `at_ms` is when the application wrote. Unless this device `may_sign`, a row with changes is deferred.
    """
    table = workspace.tables[row[0]]
    base, stored = page.base(row), page.stored(row)
    if base is None or base.unsigned is None:  # signed already, for example as the second half of a key change
        page.finish(row, base)
        return []
    unsigned, target, shown = base.unsigned, row, base
    if not may_sign and unsigned.action is Action.UPDATE:  # setting a value back withdraws a reader's edit
        unsigned = replace(unsigned, written=differing(base.mesh_row, base.values, unsigned.written))
    if renumbered := key_changes.load_renumbered(workspace, table, stored):
        # The mesh has given the row a key that the file has yet to show. Sign against that, and keep the base's key.
        target, stored = (table.no, table.encode_key(renumbered.values)), renumbered
        shown = _with_key(table, base, stored.values)
        outcome = _RowSigner(workspace, target, shown, stored, at_ms).decide(unsigned)
        outcome.base = outcome.base and _with_key(table, outcome.base, base.values)
        outcome.is_current = False
    else:
        outcome = _RowSigner(workspace, row, base, stored, at_ms).decide(unsigned)
        if not may_sign and unsigned == Unsigned(Action.UPDATE):  # no column was written, so dropping it loses nothing
            outcome.changes.clear()

    # A reader keeps its conflicts to itself. A pause is temporary, so they wait until they can be shared.
    comparison, is_paused = outcome.comparison, not may_sign and workspace.context.env.writes_paused()
    if (outcome.changes and not may_sign) or (is_paused and comparison and comparison.conflicts and unsigned.unproven):
        workspace.enqueue(row, Queue.DEFERRED, at_ms)
        sample = "this device may not write to the mesh; local changes will not replicate until it is allowed to"
        if not is_paused:
            workspace.notice(UNSIGNED, table, sample)
        return []
    if outcome.lacks_content and outcome.base is base:  # the whole change waits for a large value
        workspace.enqueue(row, Queue.DEFERRED, at_ms)
        return []

    page.finish(row, outcome.base, is_current=outcome.is_current)
    if outcome.base is not None and outcome.base.unsigned is not None:  # some columns were postponed
        page.flush()  # first, because it takes the finished rows off the signing queue
        workspace.enqueue(row, Queue.DEFERRED if outcome.lacks_content else Queue.WAITING, at_ms)
    changes = outcome.changes
    if stored is not None and comparison is not None:  # say what the file had seen
        unseen = comparison.unseen(name for each in changes for name in each.columns or ())
        if any(each.columns is None for each in changes):
            unseen |= {name: each.rank for name, each in comparison.missed_by_delete().items()}
        view = FileView(workspace, target, stored, changes, shown, unseen)
        edited = (*unsigned.written, *unsigned.cleared)
        for column, ours, theirs in comparison.conflicts:
            view.add_conflict(column, Version.local(workspace.context.site, at_ms, ours), theirs, edited)
        view.keep_open_conflicts(unsigned.unproven)
        changes = view.changes(unsigned.written if unsigned.action is Action.UPDATE else (), outcome.uncertain)
    elif outcome.uncertain:
        changes = [replace(each, view=View(uncertain=outcome.uncertain)) for each in changes]
    if outcome.base is None:  # its open conflicts may have to restore it
        file_conflicts.keep_deleted_row(workspace.tx, row, (stored.values if stored else {}) | base.values)
    is_plain_delete = unsigned.action is Action.DELETE and unsigned.new_key is None
    # Another device has deleted the key too. If that was a key change, the row lives on, in conflict with our delete.
    if is_plain_delete and stored is not None and not stored.whole and stored.state.tombstone:
        own_delete = Version.local(workspace.context.site, at_ms, None)
        missed_writes.list_missed_delete(workspace, row, own_delete, stored.state.tombstone)
    if changes and unsigned.new_key is not None:
        # The delete is half of a key change. Sign the new key now, because the two must be adjacent.
        delete, *duplicate_deletes = changes
        moved = (table.no, unsigned.new_key)
        writes = _sign_row(workspace, page, moved, at_ms, may_sign)
        move = key_changes.mark(workspace, moved, delete, writes)
        return key_changes.with_duplicates(workspace, table, move, duplicate_deletes)
    return changes


def _with_key(table: BoundTable, base: BaseRow, row: Values) -> BaseRow:
    """Return a base with the key of another row of the store, which has other writes. Its key in the file stays."""
    view, key = base.file_row, {name: row[name] for name in table.key_names}
    mapped = {name: value for name, value in base.mapped.items() if name not in key}
    mapped.update({name: view[name] for name in differing(view, key, table.app.key_names)})
    return replace(base, values={**base.values, **key}, mapped=mapped, usual_clock=b"", other_clocks={})


class _Outcome(msgspec.Struct):
    base: BaseRow | None  # the row's next base, or None if it has left the file
    changes: list[LocalChange] = []
    comparison: Comparison | None = None  # if the store has the row
    postponed: list[str] = []  # the columns to compare after a migration or a download
    uncertain: list[str] = []  # the `sum` columns that an insert or a migration set, and that may hold an increment
    lacks_content: bool = False  # some of the change is decided once a large value has arrived
    is_current: bool = False  # no checkout is needed, unless another row wants one of its unique values


class _RowSigner:
    """Decides what one captured change does to the store. It writes nothing but notices."""

    def __init__(self, workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow | None, at_ms: int) -> None:
        self._workspace = workspace
        self._table = workspace.tables[row[0]]
        self._row = row
        self._base = base
        self._stored = stored
        self._outcome = _Outcome(None, comparison=Comparison(workspace, row, base, stored, at_ms) if stored else None)
        self._at_ms = at_ms

    def decide(self, unsigned: Unsigned) -> _Outcome:
        """Return the changes to sign, the row's next base, and its conflicts."""
        workspace, table = self._workspace, self._table
        entry = workspace.context.tables.entry(workspace.tx, table.schema, table.name)
        if entry.forgotten and held.is_forgotten(workspace.tx, *self._row):  # erased for good, so nothing is signed
            if unsigned.action is Action.INSERT:  # the outcome's base stays None, so the row is not tracked
                workspace.notice(limits.UNSYNCABLE, table, "a forgotten row was written again and is not replicated")
            elif unsigned.action is not Action.DELETE:
                self._outcome.base = replace(self._base, unsigned=None)  # the next checkout removes it
        elif self._postpone_for_content(unsigned):
            self._outcome.base = self._base
        elif unsigned.action is Action.DELETE:
            self._delete()
        else:
            self._write(unsigned)
        return self._outcome

    def _postpone_for_content(self, unsigned: Unsigned) -> bool:
        """Postpone the columns that depend on a large value in transit. Return whether the whole change must wait.

        The store has acknowledged the waiting events, so their authors would assume that a new event had seen them.
        """
        if unsigned.action is Action.FOUND:
            return False  # the file may have the only copy of that value
        tx, outcome, stored, (table_no, key) = self._workspace.tx, self._outcome, self._stored, self._row
        # A row that lacks its large value looks deleted, so there is nothing to compare with yet.
        if stored and not stored.whole and cause_of(row_states.load(tx, table_no, [key])[key][1]) is Cause.NO_CONTENT:
            outcome.lacks_content = True
            return True
        events = waiting_events(tx, self._workspace.context.sites, *self._row) if unsigned.unproven else []
        contested = [name for name in unsigned.unproven if any(name in (each.columns or ()) for each in events)]
        if events and (unsigned.action is not Action.UPDATE or any(each.columns is None for each in events)):
            contested = unsigned.unproven  # an insert or a delete concerns every column
        if not contested:
            return False
        outcome.lacks_content = True
        outcome.postponed += contested
        is_edit = unsigned.action is Action.UPDATE and stored is not None and stored.whole
        # Only an edit can be signed in part, and only if it has something besides the postponed columns.
        already_postponed = not unsigned.written and contested == unsigned.postponed == unsigned.unproven
        return not is_edit or already_postponed

    def _delete(self) -> None:
        """Delete the row and the hidden duplicates that it stands for, unless an unseen edit wins."""
        stored = self._stored
        if stored is None or not stored.state.exists:
            return
        if not self._comparison.delete_wins():
            return
        self._outcome.changes.append(self._table.change(self._base.values, None))
        for key, base in self._duplicates():
            # A duplicate by a `merge` rule may have values that this row lacks, which are kept as a conflict.
            merged = merged_rows.find(self._workspace, (self._table.no, key), base)
            self._outcome.changes += merged.delete() if merged else [self._table.change(base.values, None)]

    def _write(self, unsigned: Unsigned) -> None:
        """Work out the events and the next base for an insert, an update or a found row."""
        table, base, stored = self._table, self._base, self._stored
        file_row = base.file_row
        parents = {each: self._workspace.shown_parent(each, file_row) for each in table.app.references}
        if stored is None and self._try_simple_insert(unsigned, parents):
            return
        if stored is None or not stored.whole or unsigned.action is Action.RECREATE:
            self._create(unsigned, parents)
        else:
            self._edit(unsigned, stored, parents)

    def _create(self, unsigned: Unsigned, parents: _Parents) -> None:
        """Write every column, because the store has no live row to edit, or the application has replaced it."""
        workspace, table, stored = self._workspace, self._table, self._stored
        own = self._in_mesh_form(parents, table.app.columns)
        syncable = [name for name in table.app.columns if self._can_carry(name, own.get(name))]
        payload = self._whole_row(unsigned, own, syncable)
        values = {**self._base.values, **{name: own.get(name) for name in syncable}}
        if payload is None:  # the store's delete wins, and a checkout removes the row
            self._set_next_base(unsigned, values, syncable)
            return
        for reference, parent in parents.items():
            payload.update(self._parent_cells(reference, parent, {**values, **payload}, known=None))
        payload.update(exemptions.to_sign(workspace, self._row, self._base, whole=True))
        values.update(payload)
        self._outcome.changes += create_row(workspace, table, stored, values, payload, key_bytes=len(self._row[1]))
        if stored is None:  # omit the nulls that have no event, as a checkout would
            values = {name: value for name, value in values.items() if value is not None or name in payload}
        after = self._set_next_base(unsigned, values, syncable)
        self._outcome.is_current = stored is None and self._may_skip_checkout(after, payload, parents)

    def _edit(self, unsigned: Unsigned, stored: StoreRow, parents: _Parents) -> None:
        """Write the file's changed cells that beat the store's."""
        workspace, table, base = self._workspace, self._table, self._base
        captured = [*unsigned.written, *unsigned.unproven]
        own = self._in_mesh_form(parents, captured)
        syncable = [name for name in captured if name in table.app.columns and self._can_carry(name, own.get(name))]
        payload, decided = self._changed_cells(unsigned, stored, own, syncable)
        is_migrated = unsigned.unproven and (unsigned.watched or unsigned.action is Action.UPDATE)
        if is_migrated and not is_writer(workspace.context):
            migrated = payload.keys() & unsigned.unproven
            # No writer will convert a row that is gone, so its values give way, and any that may be typed are kept.
            if self._comparison.shows_deleted_row:
                for name in () if unsigned.watched else migrated:
                    self._comparison.record(name, payload[name], stored.state.tombstone)
            elif unsigned.watched:  # they stay in the file until a writer's arrive, and do not hold up the row
                decided = [name for name in decided if name not in migrated or self._comparison.unseen([name])]
            else:  # a user may have typed them, so the row waits like any that a reader has edited
                migrated = set()
            payload = {name: value for name, value in payload.items() if name not in migrated}
        values = {**base.values, **{name: own.get(name) for name in decided}}
        # The other values stay in this file only. Note the store's as seen, or a checkout would overwrite them.
        for name in captured:
            if name not in decided and name not in self._outcome.postponed and name in stored.values:
                values[name] = stored.values[name]
        for reference, parent in parents.items():
            if any(name in self._outcome.postponed for name in reference.columns):
                continue  # `parent` belongs to a value that is not signed yet
            row = {**values, **payload}
            if not payload.keys().isdisjoint(reference.columns):
                payload.update(self._parent_cells(reference, parent, row, known=stored.values))
            # An unchanged id may now mean another row, for example if the parent was deleted and its id used again.
            elif self._may_change_parent(unsigned, stored, reference, parent, row):
                known = base.values if unsigned.action is Action.UPDATE else stored.values
                payload.update(self._parent_cells(reference, parent, row, known))
                payload.update(self._contest_parent(unsigned, stored, reference, payload.get(reference.cell)))
        payload.update(exemptions.to_sign(workspace, self._row, base, whole=False))
        values.update(payload)
        if payload:
            self._add_edits(values, payload)
        after = self._set_next_base(unsigned, values, decided)
        if self._may_skip_checkout(after, payload, parents):
            self._outcome.is_current = current_rows.is_plain_edit(workspace, table, after, stored, payload)

    def _in_mesh_form(self, parents: _Parents, columns: Collection[str]) -> Values:
        """Return the file's row, with the foreign keys among `columns` changed to their parents' keys in the mesh."""
        own = dict(self._base.mesh_row)
        for reference, parent in parents.items():
            translated = self._workspace.translate(reference, parent)
            own.update({name: value for name, value in translated.items() if name in columns})
        return own

    def _set_next_base(self, unsigned: Unsigned, values: Values, decided: list[str]) -> BaseRow:
        """Set and return the base after signing: the same row of the file, with the `decided` cells now in `values`."""
        table, base, stored = self._table, self._base, self._stored
        file_row = base.file_row
        kept = {name: value for name, value in base.kept.items() if name not in decided}
        mapped = {name: file_row.get(name) for name in differing(file_row, {**values, **kept}, table.app.names)}
        after = replace(base, values=values, kept=kept, mapped=mapped, unsigned=None)
        if stored is not None:  # a value that needs no event, because the store has it too, shows the store's write
            equal = (name for name in decided if same_value(stored.values.get(name, ...), values[name]))
            after.set_clocks(self._comparison.clocks | {name: stored.newest([name])[:CLOCK_BYTES] for name in equal})
        if postponed := self._outcome.postponed:  # these columns are signed later
            after.unsigned = Unsigned(Action.UPDATE, unproven=postponed, watched=unsigned.watched, postponed=postponed)
        # A row that is exempt from a profile's unique rule no longer claims that value.
        if any(values.get(rule.cell) for rule in table.app.undeclared):
            after.claims = table.checks.claims(after.file_row)
        self._outcome.base = after
        return after

    def _may_skip_checkout(self, after: BaseRow, payload: Values, parents: _Parents) -> bool:
        """Return whether neither the row's parents nor the profile's unique rules call for a checkout of it.

        `after` is the row's next base, and `payload` has the cells being signed.
        """
        rules = self._table.app.undeclared
        if rules and not payload:  # it may be queued only because a rule is new, which other rows may break too
            return False
        is_exempt = rules and any(after.values.get(rule.cell) for rule in rules)
        return not is_exempt and current_rows.is_undisturbed(after, parents)

    def _try_simple_insert(self, unsigned: Unsigned, parents: _Parents) -> bool:
        """Sign a row that the store lacks exactly as the file has it. Return False if a cell needs a decision.

        This is a shortcut with the same result as `_create`. Most adopted or inserted rows take it.
        """
        table, base, outcome = self._table, self._base, self._outcome
        own, defaults = base.mesh_row, table.checks.defaults
        # A null needs no event, unless other files would show the column's default instead.
        cells = {name: own.get(name) for name in table.app.columns if own.get(name) is not None or name in defaults}
        is_mapped = base.mapped or any(parent and parent.mapped for parent in parents.values())
        has_rules = table.app.undeclared or table.profile.together
        # A plain insert's base has only the key in `values`, and only the cells to sign in `kept`.
        has_other_cells = len(base.values) > len(table.key_names) or not base.kept.keys() <= cells.keys()
        if is_mapped or has_rules or has_other_cells or unsigned.cleared or outcome.lacks_content:
            return False
        for reference, parent in parents.items():
            cells.update(self._parent_cells(reference, parent, {**own, **cells}, known=None))
        # A value may be too large or otherwise unfit for one event.
        if not limits.are_ordinary(cells.values(), len(self._row[1])):
            return False
        outcome.changes.append(table.change(own, cells))
        outcome.uncertain += self._inserted_sums(unsigned)
        outcome.base = replace(base, values={**base.values, **cells}, kept={}, unsigned=None)
        outcome.is_current = current_rows.is_undisturbed(outcome.base, parents)
        return True

    def _whole_row(self, unsigned: Unsigned, own: Values, syncable: list[str]) -> Values | None:
        """Return the payload that creates the row, or None if a delete in the store wins."""
        stored = self._stored
        if stored is not None and stored.whole:  # recreating the row replaces any edits that the file has not shown
            for name in self._comparison.unseen(differing(stored.values, own, syncable)):
                self._comparison.record(name, own.get(name))
        elif stored is not None and not self._comparison.row_wins(unsigned, {k: own.get(k) for k in syncable}):
            return None
        self._outcome.uncertain += self._inserted_sums(unsigned)
        # A null that is left out could show as the default, or as part of another device's version of its group.
        groups = (each for each in self._table.profile.together if each and not is_initial(self._table, own, each[0]))
        explicit = set(self._table.checks.defaults).union(unsigned.cleared, *groups)
        return {name: own.get(name) for name in syncable if own.get(name) is not None or name in explicit}

    def _changed_cells(
        self, unsigned: Unsigned, stored: StoreRow, own: Values, syncable: list[str]
    ) -> tuple[Values, list[str]]:
        """Return the cells of an edit to sign, and all columns that are now decided, whichever side has won."""
        # Other files may show a default in a cell that has no event, so even a null is a change there.
        without_event = {*unsigned.written, *self._table.checks.defaults} - stored.values.keys()
        to_merge = self._edits_to_merge(unsigned, stored)
        changed = {*differing(own, stored.values, syncable), *without_event, *to_merge}
        changed.update(unsigned.written if unsigned.may_be_other_row else ())
        changed.difference_update(self._record_sum_conflicts(unsigned, stored, own))
        payload = self._repeated_by_insert(unsigned, stored, own, syncable)
        for cells in (*self._edited_groups(unsigned, own), *self._added_groups(unsigned, stored, own)):
            changed.difference_update(cells)
            if self._comparison.group_wins(unsigned, cells):
                payload.update(cells)
        postponed = self._outcome.postponed
        changed.difference_update(postponed)
        defaults = []  # the columns whose value every file shows without an event
        for name in syncable:
            value, is_unproven = own.get(name), name in unsigned.unproven
            if name not in changed or (value is None and self._is_unset_null(unsigned, stored, name)):
                continue
            if is_unproven and name not in stored.state.columns and self._shows_default(name, value, stored):
                defaults.append(name)
            elif is_unproven and self._comparison.must_wait(name):
                postponed.append(name)
            elif name in to_merge:  # sign it even if it is the earlier edit, so that the rule has both to merge
                self._comparison.record(name, value)
                payload[name] = value
            elif self._comparison.cell_wins(unsigned, name, value):
                payload[name] = value
        return payload, [name for name in syncable if name not in defaults and name not in postponed]

    def _repeated_by_insert(self, unsigned: Unsigned, stored: StoreRow, own: Values, syncable: list[str]) -> Values:
        """Return the inserted cells that the store has already, as in a row that the file hides.

        They are signed all the same, or a concurrent delete of the store's row would remove them without a conflict.
        """
        if unsigned.action is not Action.INSERT or not is_writer(self._workspace.context):
            return {}
        table, rules = self._table, self._workspace.merge_rules(self._table)
        names = (name for name in syncable if name in unsigned.written and name not in self._outcome.postponed)
        chosen = (name for name in names if name not in rules and not is_initial(table, own, name))
        return {name: own.get(name) for name in chosen if not differing(own, stored.values, group_of(table, name))}

    def _is_unset_null(self, unsigned: Unsigned, stored: StoreRow, name: str) -> bool:
        """Return whether the file's null only means that a new or found row never had a value, and is not signed."""
        is_found = unsigned.action is Action.FOUND and name in unsigned.unproven and name not in unsigned.cleared
        never_set = unsigned.action is Action.INSERT or is_found
        # Without any event, other files would show the column's default instead of the null.
        needs_event = name not in stored.state.columns and name in self._workspace.implied_defaults(self._table)
        return never_set and not needs_event

    def _record_sum_conflicts(self, unsigned: Unsigned, stored: StoreRow, own: Values) -> list[str]:
        """Handle the `sum` columns whose value may or may not be an increment, and return those not to be signed.

        If the store has changed one too, the two cannot be added up, so they conflict even if they are equal.
        Otherwise it is signed with the mark `uncertain`.
        """
        conflicting = []
        for name in self._uncertain_sums(unsigned, stored):
            if self._comparison.unseen([name]):
                self._comparison.record(name, own.get(name))
                conflicting.append(name)
            else:
                self._outcome.uncertain.append(name)
        return conflicting

    def _added_groups(self, unsigned: Unsigned, stored: StoreRow, own: Values) -> Iterator[Values]:
        """Yield the file's cells for each `together` group in which an inserted or found row differs from the store's.

        A column that the profile lists in `defaults` counts as a group of one.
        """
        if unsigned.action not in (Action.INSERT, Action.FOUND):
            return
        table = self._table
        captured = unsigned.written if unsigned.action is Action.INSERT else unsigned.unproven
        in_profile = set(table.profile.defaults).union(*table.profile.together)
        for group in dict.fromkeys(tuple(group_of(table, name)) for name in captured if name in in_profile):
            is_complete = set(group) <= set(captured).difference(self._outcome.postponed)
            if stored.values.keys().isdisjoint(group) or any(map(self._comparison.must_wait, group)) or not is_complete:
                continue  # there are no two whole versions to compare, so each cell is decided alone
            if differing(own, stored.values, group) and all(self._can_carry(name, own.get(name)) for name in group):
                yield {name: own.get(name) for name in group}

    def _edited_groups(self, unsigned: Unsigned, own: Values) -> Iterator[Values]:
        """Yield the cells of each edited `together` group.

        Its unchanged cells are signed too, to replace a concurrent version. A group with an unproven or postponed cell
        is skipped, and its cells are decided one by one.
        """
        undecided = {*unsigned.unproven, *self._outcome.postponed}
        for group in self._table.profile.together if unsigned.action is Action.UPDATE else ():
            cells = {name: own.get(name) for name in group if name in self._table.app.columns}
            if undecided.isdisjoint(cells) and not cells.keys().isdisjoint(unsigned.written):
                yield {name: value for name, value in cells.items() if self._can_carry(name, value)}

    def _inserted_sums(self, unsigned: Unsigned) -> list[str]:
        """Return the `sum` columns to which an insert has given an amount other than zero."""
        rules = self._workspace.merge_rules(self._table) if unsigned.action is Action.INSERT else {}
        sums = (name for name, rule in rules.items() if rule is MergeRule.SUM and name in unsigned.written)
        return [name for name in sums if self._base.mesh_row.get(name)]

    def _uncertain_sums(self, unsigned: Unsigned, stored: StoreRow) -> Iterator[str]:
        """Yield the `sum` columns that an insert or a migration has set, and that may also hold a user's increment.

        If two devices each insert a row with `plays = 1`, that may be one starting value or two plays.
        """
        inserted = self._inserted_sums(unsigned)
        yield from (name for name in inserted if same_value(stored.values.get(name), self._base.mesh_row[name]))
        workspace = self._workspace
        rules = workspace.merge_rules(self._table) if unsigned.action is Action.UPDATE else {}
        for name in (each for each in unsigned.unproven if rules.get(each) is MergeRule.SUM):
            # A new or renamed column counts only if its value happens to equal another device's later edit.
            rank = stored.state.columns.get(name)
            is_edit = rank is not None and not workspace.provenance(self._table).came_with_migration(rank)
            is_equal = is_edit and same_value(stored.values[name], self._base.mesh_row.get(name))
            # A postponed column is from an earlier migration.
            if (name in self._base.values or is_equal) and name not in unsigned.postponed:
                yield name

    def _edits_to_merge(self, unsigned: Unsigned, stored: StoreRow) -> list[str]:
        """Return the edited columns whose rule will merge in a value that the file has not shown."""
        workspace, ranks = self._workspace, stored.state.columns
        rules = workspace.merge_rules(self._table) if unsigned.action is Action.UPDATE else {}
        merged = [name for name in unsigned.written if rules.get(name, MergeRule.LATEST) is not MergeRule.LATEST]
        unseen = self._comparison.unseen(name for name in merged if name in ranks)
        # A rule merges two writes only if every device can tell that they were concurrent.
        return [name for name in unseen if derives_conflict_with(workspace.context, workspace.tx, ranks[name])]

    def _shows_default(self, name: str, value: Any, stored: StoreRow) -> bool:
        """Return whether every file shows this value in the column without an event."""
        # The value may be computed from a dropped column that this device has edited.
        if has_edited_dropped(self._workspace.tx, self._table, stored, self._workspace.context.site):
            return False  # another device's migration may compute something else, if it has missed that edit
        if name in self._workspace.bindings[self._table.no].renamed:
            return False  # other files show the value under the former name, rather than a default
        if value is None:
            return name not in self._table.checks.defaults
        return same_value(value, self._workspace.implied_defaults(self._table).get(name))

    def _may_change_parent(
        self, unsigned: Unsigned, stored: StoreRow, reference: Reference, parent: BaseRow | None, row: Values
    ) -> bool:
        """Return whether the file may say which row a foreign key means, although its columns are not being signed.

        `folder_id` stays 7 when the application deletes folder 7 and inserts another with that id. Only the internal
        `reference.cell` tells them apart, and it must not be overwritten from a file that is behind the store.
        """
        if differing(stored.values, row, reference.columns):
            return False  # the store's row refers to another id by now
        if unsigned.action is Action.FOUND and (parent or reference.cell in stored.values):
            return False  # a found row may be outdated, so it may only add that its reference is dangling
        rank = stored.state.columns.get(reference.cell)
        if unsigned.action is Action.INSERT and rank and written_ms(rank) > self._at_ms:
            return False  # a later insert of the key wins, and so does the parent that it meant
        # If the row has waited to be signed, a checkout rather than the application may have removed its parent.
        return parent is not None or not (unsigned.postponed or unsigned.was_postponed)

    def _contest_parent(self, unsigned: Unsigned, stored: StoreRow, reference: Reference, cell: Any) -> Values:
        """Return the foreign key to sign, as a conflict, if an unseen write chose another parent with the same id."""
        theirs = stored.values.get(reference.cell)
        if None in (cell, theirs) or cell == theirs:
            return {}
        if unsigned.action is Action.INSERT and (name := reference.columns[0]) in self._table.key_names:
            self._comparison.record(name, stored.values[name], stored.newest([reference.cell]))  # no event can say this
        if unsigned.action is Action.FOUND:
            return {}
        captured = [name for name in reference.columns if name in unsigned.written or name in unsigned.unproven]
        edited = self._comparison.unseen(name for name in captured if name in stored.state.columns)
        for name in edited:
            self._comparison.record(name, stored.values[name])
        return {name: stored.values[name] for name in edited}

    def _parent_cells(self, reference: Reference, parent: BaseRow | None, row: Values, known: Values | None) -> Values:
        """Return the cells to sign so that a foreign key of `row` means `parent` on every device.

        `known` has the cells that the mesh has already, and is None if the row is written whole.
        """
        base = self._base
        cells: Values = {}
        # A checkout has redirected the foreign key: to null, or from a hidden duplicate to the row shown instead.
        if not base.mapped.keys().isdisjoint(reference.columns):
            is_nulled = None in reference.parent_values(base.file_row)
            # It may instead have followed its own parent, whose key is different in the file and in the mesh.
            in_mesh = self._workspace.translate(reference, parent)
            follows_own_parent = bool(in_mesh) and not differing(in_mesh, row, in_mesh)
            has_substitute = parent is not None and not follows_own_parent
            if is_nulled or has_substitute:  # not the application's choice, so the original parent stays
                must_repeat = known is None and reference.cell in base.values
                return {reference.cell: base.values[reference.cell]} if must_repeat else {}
            if parent is None:  # the substitute is gone, so sign the dangling value that the file has
                cells = {name: base.file_row[name] for name in reference.columns if name in self._table.app.columns}
        token = references.DANGLING if parent is None else self._workspace.token_of(reference, parent)
        cell = references.encode(reference, {**row, **cells}, token)
        if cell != (known or {}).get(reference.cell):
            cells[reference.cell] = cell
        return cells

    def _add_edits(self, values: Values, payload: Values) -> None:
        """Add the changes that write `payload` to the row and to its hidden duplicates, split to fit in events."""
        table, key_bytes = self._table, len(self._row[1])
        writes = [(values, payload)]
        for _, duplicate in self._duplicates():
            writes.append((duplicate.values, merged_rows.shared_cells(table.app, duplicate, payload)))
        for row, cells in writes:
            self._outcome.changes += [table.change(row, part) for part in limits.payloads(cells, key_bytes) if part]

    def _duplicates(self) -> list[tuple[bytes, BaseRow]]:
        """Return the hidden rows that this one stands for. They get its writes, so that they stay one row."""
        return base_rows.rows_with(self._workspace.tx, *self._row, Role.DUPLICATE)

    @property
    def _comparison(self) -> Comparison:
        assert self._outcome.comparison is not None
        return self._outcome.comparison

    def _can_carry(self, column: str, value: object) -> bool:
        """Return whether an event can carry a value, and record a notice if not."""
        problem = limits.value_problem(value, column, len(self._row[1]))
        if problem:
            key = {name: self._base.file_row[name] for name in self._table.app.key_names}
            sample = f"column {column!r} of row {str(key)[:100]} is not replicated: {problem}"
            self._workspace.notice(limits.UNSYNCABLE, self._table, sample)
        return not problem


def create_row(
    workspace: Workspace, table: BoundTable, stored: StoreRow | None, key: Values, cells: Values, *, key_bytes: int = 0
) -> list[LocalChange]:
    """Return the changes that make a row have exactly these cells.

    The delete clears what is left of an earlier row, and tells other devices that the write is not an edit of it.
    `key_bytes` is the size of the encoded key, if the caller has it.
    """
    cleared = stored is None or not needs_delete_first(stored.state, workspace.context.site)
    writes = [table.change(key, part) for part in limits.payloads(cells, key_bytes or len(table.encode_key(key)))]
    return writes if cleared else [table.change(key, None), *writes]
