"""Decide what a revert writes.

A revert removes no events. It works out each row without the events after a cutoff (`table_history.py`), and writes the
difference from the current row as a new event:

| Then     | Now                           | Action                            |
|----------|-------------------------------|-----------------------------------|
| Absent   | Present                       | Delete the row                    |
| Present  | Deleted, or only a remainder  | Restore all of its columns        |
| Present  | Present                       | Update the columns that differ    |

A row is reverted whole or not at all, since a partial revert would make a row that never existed. If its past is
uncertain or cannot be written, it is skipped with one of the reasons below.

Undoing a transaction reverts its rows to just before it, but only in the cells that it changed, and only if those still
have its values. Values decide rather than events, so that transactions can be undone one after another.

A cell with a merge rule does not go back to a value. The undone edits are taken out of it (`merged_cells.py`).
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache, cached_property
from itertools import groupby
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.views.common import Key, Values
from meshnode.api.views.history import RevertedRow
from meshnode.app_files.adoption.rows import base_of
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import BusyError, UsageError
from meshnode.merge.rows import RowState, merge_events
from meshnode.model.ancestry import Ranges
from meshnode.model.conflict import SITE_OF_RANK, same_value
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.origin_keys import may_sign
from meshnode.model.row_names import row_name
from meshnode.model.schema_records import MergeRule
from meshnode.model.tokens import without_internal
from meshnode.review.history.completeness import awaits_close
from meshnode.review.history.listings import cell_changes
from meshnode.review.history.merged_cells import CellReverts, MergedCells
from meshnode.review.history.table_history import Cutoff, PastRow, TableHistory, time_of
from meshnode.review.history.transactions import JoinedTransactions, LoggedTransaction
from meshnode.review.history.unwritten import UnwrittenCells
from meshnode.store.blobs import large_values
from meshnode.store.log import gaps
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import pending_rows, queries, shared_keys
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import presentable
from meshnode.tables.definitions.mesh_schema import MeshSchema
from meshnode.tables.definitions.versions import AppVersion, Order

MISSING_HISTORY: Final = "its history is incomplete on this device"
WAITING: Final = "it waits for the content of a large value; revert it again once that has arrived"
CHANGED_SINCE: Final = "it changed after the preview"
_REMAINDER: Final = "it was only the remainder of an edit to a deleted row"
_EDITED_BY_OTHERS: Final = "that device created it, and another has edited it since"
_CHANGED_AGAIN: Final = "it has changed again since; undo the later change first"
_CONTESTED: Final = "another device changed these rows at the same time; decide that conflict, or edit them"
_OTHER_ORIGIN: Final = "only the device that its key names can change it"
_HIDDEN: Final = "the adopted file does not show it, and another row has had its id"
_MIGRATED: Final = "a migration has changed its columns since"
_TWO_PARENTS: Final = "children of different parents had its key at the same time"
_MERGED: Final = "the change cannot be taken out of a merged value, because {}; edit the row, or revert to a time"
_IN_USE: Final = "the application may have changed it again; close the application first"


class RevertStep(NamedTuple):
    """The write that reverts one row, which must still be in `state`."""

    table_no: int
    key_bytes: bytes
    state: RowState
    cells: Values | None  # None deletes the row
    view: RevertedRow
    undoes: Mapping[str, Ranges] = {}  # the writes that each cell with a merge rule loses
    losers_after: Cutoff | None = None  # set if the losing edits after this time are rejected too
    unlisted: Collection[str] = ()  # the columns whose content this device lacks; they conflict with the delete

    def rejects(self, conflict: Conflict) -> bool:
        """Return whether the write ends a conflict, which it does only by undoing the losing edits too."""
        if self.losers_after is None:
            return False
        if self.view.action == "update" and conflict.column not in (self.cells or ()):
            return False
        losers = conflict.cells.values() if conflict.column is None else [min(conflict.ours.rank, conflict.theirs.rank)]
        return all(map(self.losers_after.excludes, losers))

    def skipped(self, reason: str) -> RevertStep:
        return self._replace(cells=None, view=replace(self.view, action="skip", changes=[], reason=reason))


class _Write(NamedTuple):
    action: str
    cells: Values | None = None
    obstacle: str = ""  # why the row must be skipped instead


class RevertPlan:
    """Plans a revert within one snapshot. Rows with events after the log position `previewed` are skipped."""

    def __init__(self, history: TableHistory, cutoff: Cutoff, previewed: int | None = None) -> None:
        if gaps.pending_purges(history.tx):
            raise BusyError("revoked writes are still being reverted: try again when that has finished")
        self.history = history
        self.cutoff = cutoff
        self._previewed = previewed
        self._only: Callable[[bytes], bool] | None = None  # selects the ranks of one transaction
        self._site = meta.read_bytes(history.tx, meta.SITE)
        self._unwritten = UnwrittenCells(history)
        self._merged = MergedCells(history)
        self._is_in_use = awaits_close(history.tx, history.table.no)

    def steps(self, key: Key, after: bytes = b"") -> Iterator[list[RevertStep]]:
        """Yield the steps for each key, in order. If an id has had several rows, all are reverted or none.

        `key` selects one row. If it is None, the whole table is covered, resuming after the encoded key `after`.
        """
        if key is None:
            yield from self._grouped_steps(self.history.states_changed_after(self.cutoff.at_ms, after))
            return
        states = self.history.states_of(self.history.key_columns(key))
        # If several rows have this id, the user means the one that the adopted file shows.
        hidden = {each for each, state in states if len(states) > 1 and state.exists and self._is_hidden(each)}
        yield from self._grouped_steps((each, state) for each, state in states if each not in hidden)
        for step in self._steps((each, state) for each, state in states if each in hidden):
            yield [step.skipped(_HIDDEN)]

    def _is_hidden(self, key_bytes: bytes) -> bool:
        """Return whether the store has a row that its adopted file leaves out, as when two rows have one id."""
        tx, table_no = self.history.tx, self.history.table.no
        base = base_of(tx, RowId(table_no, key_bytes))
        return table_no in pending_rows.adopted_tables(tx) and (base is None or bool(base.hidden))

    def _grouped_steps(self, states: Iterable[tuple[bytes, RowState]]) -> Iterator[list[RevertStep]]:
        """Group the steps by the key that the user sees. If one is skipped, its whole group is."""
        for _, group in groupby(self._steps(states), lambda step: step.view.key):
            steps = list(group)
            skip = next((step for step in steps if step.view.action == "skip"), None)
            # The skip takes the group's last key, because the next batch resumes after it.
            yield steps if skip is None else [skip._replace(key_bytes=steps[-1].key_bytes)]

    def _steps(self, states: Iterable[tuple[bytes, RowState]]) -> Iterator[RevertStep]:
        for key_bytes, state in states:
            cutoff = self._cutoff_of(key_bytes)
            # A merged cell can include an excluded edit although another device's write is its latest.
            may_differ = cutoff.affects(state) or self._merged.changed_after(state, cutoff.at_ms)
            if may_differ and (step := self._plan_row(key_bytes, state, cutoff)):
                yield step

    def _cutoff_of(self, key_bytes: bytes) -> Cutoff:
        """Return which of a row's events to undo. `UndoPlan` decides this per row."""
        return self.cutoff

    def _plan_row(self, key_bytes: bytes, state: RowState, cutoff: Cutoff) -> RevertStep | None:
        """Return the write that reverts a row, or the reason to skip it, or None if it would not change."""
        history, key = self.history, queries.key_of(key_bytes)
        if not history.table.resolves(key):
            return None  # left over from an earlier primary key
        view = RevertedRow(table=history.table.text, key=without_internal(key), action="skip")
        undoes_all = cutoff.site is None and self._only is None
        step = RevertStep(history.table.no, key_bytes, state, None, view, {}, cutoff if undoes_all else None)
        if key_bytes in history.waiting:  # a write would go ahead of the waiting events, and undo only some of them
            return step.skipped(WAITING)
        current = history.current(key, state)
        past = self._unwritten.with_missed_edits(history.past(key_bytes, state, current, cutoff))
        # The label uses past values too, so that a deleted row still has a name.
        known = without_internal({**past.values, **current})
        label = row_name(view.key, {name: known[name] for name in history.table.columns if name in known})
        step = step._replace(view=replace(view, label=label))
        merged = self._merged.revert(past, state, cutoff, self._only)
        if merged.problems and cutoff.site is not None:
            return step.skipped(_MERGED.format(min(merged.problems.values())))
        # Nothing changes if all of the row's winning writes stay.
        if not cutoff.affects(state) and not _inverted_cells(merged, current):
            return None
        if not past.certain:
            return step.skipped(MISSING_HISTORY)
        if (write := self._plan_write(state, current, past, merged)) is None:
            return None
        action, cells, obstacle = write
        if reason := obstacle or self._obstacle(key, past, cells):
            return step.skipped(reason)
        if cells is None:
            missing = self._values_in_missing_columns(past)
            current = {**current, **large_values.load_available(history.tx, missing)}
            step = step._replace(unlisted=missing.keys() - current.keys())
        undoes = merged.undoes if action == "update" else {}
        changes = cell_changes(list(current if cells is None else cells), current, cells or {})
        return step._replace(cells=cells, view=replace(step.view, action=action, changes=changes), undoes=undoes)

    def _values_in_missing_columns(self, past: PastRow, ignored: Callable[[Rank], bool] = lambda _: False) -> Values:
        """Return a row's current values in the columns that only other devices have. A delete removes those too."""
        table = self.history.table
        events = self.history.events_from(past.key_bytes, past.state.tombstone or b"")
        values = merge_events(None, ((each.rank, each.columns) for each in events if not ignored(each.rank))).values
        known = {*table.columns, *table.aliases, *table.key_names}
        return {name: value for name, value in values.items() if name not in known}

    def _plan_write(self, state: RowState, current: Values, past: PastRow, merged: CellReverts) -> _Write | None:
        """Return the write that turns the current row into the past one, or None if they are equal."""
        if not past.state.exists:
            return _Write("delete") if state.exists else None
        if not state.exists or self.history.whole_rows.is_incomplete(past.key_bytes, state):
            return self._restore(past, state)
        cells = self._changed_cells(past, state, current)
        cells = {name: cells[name] for name in cells if name not in merged.values} | _inverted_cells(merged, current)
        if not cells:
            return None
        if self.cutoff.site is None:  # a migration's writes are undone along with all others
            return _Write("update", cells)
        return self._update_across_renames(cells, current)

    def _update_across_renames(self, cells: Values, current: Values) -> _Write:
        """Return an update of `cells` that also writes each value under its column's later names.

        If a migration renamed `title` to `name`, it copied the value in an event that is not being undone, so `name`
        must be reverted too. The row is skipped if the column was dropped, or if `name` has been edited since.
        """
        copies = {}
        for name, value in cells.items():
            if (successors := self._unwritten.successors(name)) is None:
                return _Write("update", cells, _MIGRATED)
            for new in (each for each in successors if each in current and each not in cells):
                if not (_same(current[new], current.get(name)) or _same(current[new], value)):
                    return _Write("update", cells, _CHANGED_AGAIN)
                copies[new] = value
        return _Write("update", {**cells, **copies})

    def _restore(self, past: PastRow, state: RowState) -> _Write:
        """Return the write of all of a past row's values, including those that it had under a column's former name."""
        values = {**self._unwritten.renamed(past.values), **past.values}
        cells = {name: values[name] for name in self.history.table.columns if name in values}
        is_missed = state.tombstone is not None and self._converted.lacks_computed(cells, state.tombstone)
        return _Write("restore", cells, _MIGRATED if is_missed else "")

    def _changed_cells(self, past: PastRow, state: RowState, current: Values) -> Values:
        """Return the past values of the cells that have since been written with another value."""
        # A cell that had no event then goes back to what SQL showed for it, such as its default.
        wanted = {**self._unwritten.shown(past.values), **past.values}
        cells = {}
        for name in self.history.table.columns:
            rank = state.columns.get(name)
            if name in wanted and rank != past.state.columns.get(name):
                # The column's affinity may have converted the value that was written.
                winner = past.undone_winners.get(rank or b"")
                as_written = current if winner is None else self.history.cells(winner) or {}
                if not (_same(wanted[name], current.get(name)) or _same(wanted[name], as_written.get(name))):
                    cells[name] = wanted[name]
        return cells

    def _obstacle(self, key: Values, past: PastRow, cells: Values | None) -> str:
        """Return why a row must not be written, or an empty string."""
        if self._previewed is not None and past.last_position > self._previewed:
            return CHANGED_SINCE
        # The adopted file cannot be read until its application closes it, so it may have later writes.
        if self._is_in_use:
            return _IN_USE
        if not may_sign(self._site, key):
            return _OTHER_ORIGIN
        if cells is None:
            return ""
        if self.cutoff.site is not None and self._lacks_its_insert(past):
            return _EDITED_BY_OTHERS
        if self.history.whole_rows.is_incomplete(past.key_bytes, past.state):
            return _REMAINDER
        if self._mixes_children(past):
            return _TWO_PARENTS
        return _MIGRATED if self._undoes_migration(past, cells) else ""

    def _mixes_children(self, past: PastRow) -> bool:
        """Return whether a past row has values of several rows, which only shared their key (`shared_keys`)."""
        tx, table, ranks = self.history.tx, self.history.table, set(past.state.columns.values())
        if len({rank[SITE_OF_RANK] for rank in ranks}) < 2:
            return False
        heads = self.history.reader.of_history(past.key_bytes, past.state)
        return shared_keys.are_mixed(shared_keys.children(tx, SiteNumbers(), heads, table.key_names), ranks)

    def _undoes_migration(self, past: PastRow, cells: Values) -> bool:
        """Return whether writing `cells` could discard or unconvert values that an application's migration wrote."""
        # A column that the past row lacked gets its default. If it is really a renamed one, that loses its value.
        resets_new_columns = cells.keys() - past.values.keys()
        if resets_new_columns and self._unwritten.may_be_renamed(past.values):
            return True
        if self._unwritten.clears_migrated(past, cells):
            return True
        return any(self._converted.may_differ_in_format(name, past.state.columns.get(name)) for name in cells)

    def _lacks_its_insert(self, past: PastRow) -> bool:
        """Return whether the row's insert is being undone, so that only other devices' edits would remain of it."""
        if time_of(_oldest_rank(past.state)) <= self.cutoff.at_ms:
            return False  # the row is older, even if its insert has left the log
        first = None
        for event in self.history.events_from(past.key_bytes, past.state.tombstone or b""):
            if event.columns is not None:  # not a delete
                first = event
                if event.hlc.physical <= self.cutoff.at_ms:
                    break
        if first is None or not self.cutoff.excludes(first.rank):
            return False
        inserted_columns = (self.history.cells(first) or {}).keys()
        return not inserted_columns <= past.values.keys()  # others may have overwritten them all

    @cached_property
    def _converted(self) -> ConvertedColumns:
        return ConvertedColumns(self.history, self._site)


class UndoPlan(RevertPlan):
    """Plans to undo what one transaction did to a table."""

    def __init__(self, history: TableHistory, transaction: LoggedTransaction, previewed: int | None) -> None:
        super().__init__(history, Cutoff(transaction.start.physical - 1), previewed)
        self._transaction = transaction
        self._only = transaction.has_rank

    def steps(self, key: Key, after: bytes = b"") -> Iterator[list[RevertStep]]:
        """Yield the steps for the transaction's rows after the key `after`. It is undone whole, so `key` is unused."""
        return self._grouped_steps((each, self.history.state(each)) for each in sorted(self._ranks) if each > after)

    @cached_property
    def _ranks(self) -> dict[bytes, list[Rank]]:
        """The ranks of the transaction's valid events, by row."""
        ranks: dict[bytes, list[Rank]] = {}
        for event in filter(self.history.is_valid, self._transaction.events(self.history.tx, self.history.table.no)):
            ranks.setdefault(event.key_bytes, []).append(event.rank)
        return ranks

    @cached_property
    def _has_contested_parts(self) -> bool:
        lists = conflict_store.about_part_lists(self.history.tx, only_open=False)
        return any(self._transaction.has_rank(side.rank) for each in lists for side in each.sides)

    def _cutoff_of(self, key_bytes: bytes) -> Cutoff:
        """Select the row's events from the transaction's first write to it onward."""
        first = min(self._ranks[key_bytes])
        return Cutoff(time_of(first) - 1, first=first)

    def _plan_write(self, state: RowState, current: Values, past: PastRow, merged: CellReverts) -> _Write | None:
        """Return the write that undoes only this transaction, with an obstacle if a later change overlaps it."""
        if self._previewed is not None and past.last_position > self._previewed:  # nobody has agreed to undo a part
            raise UsageError("a row of that transaction has changed since the preview: preview the undo again")
        if self._has_contested_parts:  # the rows that it replaced are part of another device's version too
            return _Write("update", obstacle=_CONTESTED)
        if merged.problems:
            return _Write("update", obstacle=_MERGED.format(min(merged.problems.values())))
        if (full_revert := super()._plan_write(state, current, past, merged)) is None:
            return None
        # `full_revert` would also undo every later change.
        after = self._row_after_transaction(past)
        refused = full_revert._replace(obstacle=_CHANGED_AGAIN)
        if self._has_overwritten_others(past.key_bytes, merged):
            return refused
        if not after.state.exists:  # the transaction deleted the row
            # If the row did not exist before the transaction either, there is nothing to undo.
            if not past.state.exists:
                return None
            if full_revert.action != "restore":
                return refused
            # An edit that missed the delete is all that is left of the row, and it stays.
            ranks = {**past.state.columns, **state.columns}
            both = past._replace(state=replace(past.state, columns=ranks), values={**past.values, **current})
            both = self._unwritten.with_missed_edits(both)
            return self._restore(both, state) if both.certain else _Write("restore", obstacle=_MIGRATED)
        if full_revert.action == "restore":  # a later change deleted it
            return refused
        changed_later = self._changed_cells(after, state, current)
        rules = self.history.table.merge_rules
        # A modification time changes with every edit, so it must not block the undo.
        edited_later = {name for name in changed_later if rules.get(name) is not MergeRule.LATEST}
        if full_revert.cells is None:  # the transaction created the row
            is_edited = edited_later or self._values_in_missing_columns(after, ignored=self._transaction.has_rank)
            return refused if is_edited else full_revert
        changed_by_it = self._changed_cells(past, after.state, after.values).keys() - merged.values.keys()
        changed_by_it &= full_revert.cells.keys()
        if edited_later & changed_by_it:
            return refused
        undone = (changed_by_it - changed_later.keys()) | merged.values.keys()
        cells = {name: value for name, value in full_revert.cells.items() if name in undone}
        return self._update_across_renames(cells, current) if cells else None

    def _has_overwritten_others(self, key_bytes: bytes, merged: CellReverts) -> bool:
        """Return whether a write between joined transactions would be undone with them."""
        if not isinstance(self._transaction, JoinedTransactions):
            return False
        ranks, rules = self._ranks[key_bytes], self.history.table.merge_rules
        events = [each for each in self.history.events_from(key_bytes, ranks[0]) if each.rank <= ranks[-1]]
        own = [each.columns for each in events if self._transaction.has_rank(each.rank)]
        others = [each.columns for each in events if not self._transaction.has_rank(each.rank)]
        if not others or None in (*others, *own):  # a delete concerns every column
            return bool(others)
        shared = {name for each in others for name in each or ()} & {name for each in own for name in each or ()}
        return any(rules.get(name) is not MergeRule.LATEST for name in shared - merged.values.keys())

    def _row_after_transaction(self, before: PastRow) -> PastRow:
        cells = [(rank, {name: before.values.get(name)}) for name, rank in before.state.columns.items()]
        ranks = self._ranks[before.key_bytes]
        written = [before.undone_winners[rank] for rank in ranks if rank in before.undone_winners]
        if len(written) < len(ranks):  # some have been replaced, so they have yet to be read
            written = self.history.events_in(before.key_bytes, self._transaction)
        row = self.history.replay(merge_events(None, cells), written)
        values = large_values.load_available(self.history.tx, row.values)
        return self._unwritten.with_missed_edits(before._replace(state=row.state, values=values))


def _inverted_cells(merged: CellReverts, current: Values) -> Values:
    """Return the cells with a merge rule whose value the revert changes."""
    inverted = (name for name in merged.values if merged.undoes[name].bounds)
    return {name: merged.values[name] for name in inverted if not _same(merged.values[name], current.get(name))}


def _oldest_rank(state: RowState) -> bytes | None:
    return min(state.columns.values(), default=state.upsert)


def _same(one: Any, other: Any) -> bool:
    """Compare values in the form that queries return, in which True is 1 and an infinity is text."""
    return same_value(presentable(one), presentable(other))


class ConvertedColumns:
    """The data migrations of one table, which decide whether a past value is in the format that `site` writes.

    A revert is a new write at the version of this device's file. If a migration turned euros into cents, then euros
    written by a migrated device are never converted, and cents written by an unmigrated one are converted twice.
    """

    def __init__(self, history: TableHistory, site: bytes) -> None:
        mesh, entry = MeshSchema(history.tx), history.rows.entry
        self._versions = mesh.versions
        self._first_run = cache(mesh.versions.first_run)  # it reads every version change, and is needed for each cell
        self._table = mesh.table(entry.schema, entry.name)
        self._own = self._table.version_at(site)

    def may_differ_in_format(self, column: str, rank: Rank | None) -> bool:
        """Return whether a migration makes it unsafe to write a cell's value again. `rank` is None if it had none."""
        return any(rank is None or self._separates(each, rank) for each in self._table.rewritten_by.get(column, ()))

    def lacks_computed(self, values: Values, delete: Rank) -> bool:
        """Return whether a row was deleted before this file's migration computed a new column."""
        migrations = (each for name, found in self._table.computed_by.items() if name not in values for each in found)
        had = (each for each in migrations if not self._versions.compare(each, self._own).is_ahead)
        return any(self._separates(each, delete) for each in had)

    def _separates(self, migration: AppVersion, rank: Rank) -> bool:
        """Return whether an event predates a migration, or only one of its file and this device's had been migrated."""
        # Compare whole clocks: a migration's results are dated within the millisecond of the write before them.
        if hlc_of_rank(rank) <= self._first_run(migration):
            return True
        period = self._table.period(rank)
        written, own = (self._versions.compare(migration, each) for each in (period and period.version, self._own))
        return Order.UNKNOWN not in (written, own) and written.is_ahead != own.is_ahead
