"""Turn the store's version of a row into its next base.

This is the first step of a checkout, and looks at each row alone. `visibility` then checks its parents and rivals.
"""

from collections.abc import Container, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption.showing.affected_rows import Change
from meshnode.app_files.adoption.showing.deferred_values import DeferredValues
from meshnode.app_files.adoption.showing.old_changes import OldChanges
from meshnode.app_files.adoption.showing.version_rows import VersionRows
from meshnode.app_files.adoption.state import base_rows, references, store_rows
from meshnode.app_files.adoption.state.base_rows import UNFIT, BaseRow, Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import CLOCK_BYTES
from meshnode.store.tables.pending_rows import RowId, by_table

_NO_BASE: Final = BaseRow({})


class Incoming:
    """Loads the rows of one checkout.

    `rejected` has the rows that the file refused although they passed the checks here, with its reasons.
    """

    def __init__(
        self,
        workspace: Workspace,
        rejected: Mapping[RowId, str],
        old: OldChanges,
        versions: VersionRows,
        deferred: DeferredValues,
    ) -> None:
        self.unmigrated: set[int] = set()  # the tables with rows that wait until the file is migrated
        self.taken: list[RowId] = []  # the rows for which large values may have been stored
        self._workspace = workspace
        self._rejected = rejected
        self._old = old
        self._versions = versions
        self._deferred = deferred
        self._conversions = old.conversions

    def take(self, rows: Iterable[RowId], absent: Container[RowId] = ()) -> dict[RowId, Change]:
        """Return each row's present and next base, leaving out what the application cannot read.

        The `absent` rows count as deleted. The tables with writes of a newer version are added to `unmigrated`.
        """
        workspace, changes = self._workspace, {}
        for table_no, keys in by_table(rows).items():
            table, defer = workspace.tables[table_no], self._deferred.in_table(workspace, table_no)
            bases = base_rows.load_deferred(workspace.tx, table_no, keys, defer)
            versions = store_rows.load_all(workspace.tx, table, keys, defer)
            self.taken += (RowId(table_no, key) for key in keys)
            for key in keys:
                base, stored = bases.get(key), None if (table_no, key) in absent else versions.get(key)
                if self._old.may_exist:
                    stored, authors, _ = self._old.readable(workspace, RowId(table_no, key), stored)
                    if authors and stored is None:
                        if base is not None:  # its rivals or parents may have changed, so it is still decided
                            changes[RowId(table_no, key)] = Change(base, base)
                        continue
                too_new = [] if stored is None else self._waiting_cells(table, base, stored)
                if stored is not None and too_new != []:
                    if base is None:
                        continue
                    if too_new is None or base.hidden in UNFIT or not stored.whole:  # no part of it can be updated
                        # Its rivals or parents may have changed, so it is still decided.
                        changes[RowId(table_no, key)] = Change(base, self._while_waiting(base, stored))
                        continue
                if base is not None and base.unsigned is not None:  # signing it queues the row again
                    # A reader's change may need no event now, because a writer has run the same migration.
                    workspace.retry_deferred(RowId(table_no, key))
                    continue
                new = self._from_store(RowId(table_no, key), base, stored, too_new or [])
                if new and base and base.hidden:  # keep its unsynced columns for when it is shown again
                    new.local = base.local
                changes[RowId(table_no, key)] = Change(base, new)
        return changes

    def _waiting_cells(self, table: BoundTable, base: BaseRow | None, stored: StoreRow) -> list[str] | None:
        """Return the cells that a newer version wrote or that have the file's version, or None for the whole row."""
        newer = self._workspace.provenance(table).waiting_cells(stored.state)
        if newer == []:
            newer = self._versions.cells_ahead(stored)
        if newer != []:
            self.unmigrated.add(table.no)
        own = self._versions.own_cells(table, base, stored)
        return None if newer is None or own is None else newer + own

    def _while_waiting(self, base: BaseRow, stored: StoreRow) -> BaseRow:
        """Return the base of a row that waits. A duplicate takes the edits that this device has shared with it.

        Otherwise it would keep the unique value that its survivor has given up, and appear or merge into another row.
        """
        if base.hidden is not Hidden.DUPLICATE:
            return base
        site, ranks = self._workspace.context.site, stored.state.columns
        own = [name for name in stored.values if name in ranks and ranks[name][SITE_OF_RANK] == site]
        new = replace(base, values={**base.values, **{name: stored.values[name] for name in own}})
        new.set_clocks(base.clocks | {name: ranks[name][:CLOCK_BYTES] for name in own})
        return new

    def _from_store(
        self, row: RowId, base: BaseRow | None, stored: StoreRow | None, too_new: list[str]
    ) -> BaseRow | None:
        """Return the row's next base, before its parents and rivals are considered, or None if it is deleted."""
        if stored is None or not stored.state.exists:
            return None
        table, old = self._workspace.tables[row.table_no], base or _NO_BASE
        if not stored.whole:  # an edit has outlived a delete, and only its cells are left
            remains = {**old.values, **stored.values}
            return BaseRow(remains, hidden=Hidden.INCOMPLETE, kept=old.still_kept(remains))
        is_shown = base is not None and not base.hidden
        showable = stored.with_earlier(too_new, old.values) if too_new else stored
        new = self._adapt_to_file(table, old, showable, is_shown=is_shown)
        if held := {*too_new, *new.outdated}:
            new.values.update(_matching_reference_cells(table, new.values, held, [old.values, stored.values]))
        # A cell that does not get the store's value goes on showing the write that it did.
        clocks = {name: rank[:CLOCK_BYTES] for name, rank in stored.state.columns.items()}
        if behind := {*held, *clocks.keys() - table.cells}:
            shown = store_rows.shown_clocks(self._workspace.tx, table, old, stored)
            if not is_shown:  # a hidden row may be shown later, but only in the columns that the file has
                shown = {name: each for name, each in shown.items() if name in table.cells}
            clocks = {name: each for name in clocks if (each := (shown if name in behind else clocks).get(name))}
        new.set_clocks(clocks)
        # A version that the file already has is valid, whatever the checks here say.
        is_in_file = is_shown and not differing(new.mesh_row, old.mesh_row, table.app.columns)
        problem = self._rejected.get(row) or ("" if is_in_file else table.checks.problem(new.mesh_row))
        if not problem:
            return new
        if base is None or (base.hidden and not self._is_valid(row, base)):  # there is no valid version to keep
            return replace(new, hidden=Hidden.INVALID, problem=problem)
        return replace(base, problem=problem)  # the last valid version, from which a repair starts

    def _adapt_to_file(self, table: BoundTable, old: BaseRow, stored: StoreRow, *, is_shown: bool) -> BaseRow:
        """Return the store's row in the file's schema: with renames and defaults, and without unmigrated values.

        `old` is its present base, and `is_shown` says whether the file has the row now.
        """
        workspace = self._workspace
        provenance = workspace.provenance(table)
        outdated = self._outdated(table, old, stored) if provenance.rewritten else []
        renamed = workspace.carried_over(table, stored)
        values = stored.values
        if outdated or renamed:
            values = {**values, **renamed, **{name: old.values[name] for name in outdated}}
        file_only = old.still_kept(values) if old.kept else {}
        unconverted = self._unconverted(table, old, stored, outdated)
        unwritten = file_only.keys() - values.keys()
        left_over = [name for name in unwritten if self._conversions.is_left_over(table, name, file_only[name])]
        for name in (*unconverted, *left_over):  # a reader may have migrated it, but no writer's result will follow
            if name in file_only and not limits.value_problem(file_only[name]):
                del file_only[name]
        for name, default in workspace.implied_defaults(table).items():
            # A cell without an event gets its default, unless the file already shows it as null in a table without a
            # key token. Releases that predate tokens left nulls out of their events, so that null may be real.
            if name not in values and not (is_shown and name not in old.mesh_row and not table.token):
                file_only.setdefault(name, default)
        if provenance.filled:
            file_only.update(self._fillers(table, {**values, **file_only}))
        order = store_rows.claim_order(table, stored)  # decides which of two rivals is shown
        revived = stored.state.tombstone is not None
        return BaseRow(values, order=order, kept=file_only, revived=revived, outdated=outdated, unconverted=unconverted)

    def _is_valid(self, row: RowId, base: BaseRow) -> bool:
        """Return whether a hidden row is valid by itself, regardless of its rivals and parents."""
        checks = self._workspace.tables[row.table_no].checks
        return not (base.hidden in UNFIT or row in self._rejected or checks.problem(base.mesh_row))

    def _outdated(self, table: BoundTable, base: BaseRow, stored: StoreRow) -> list[str]:
        """Return the columns in which the file keeps its migrated value, because the store's is not migrated yet.

        If this file has converted prices to cents, an older device's edit in euros must wait for that device's upgrade.
        """
        provenance, ranks = self._workspace.provenance(table), stored.state.columns
        names = (name for name in provenance.rewritten if name in base.values and name in stored.values)
        changed = differing(base.values, stored.values, list(names))
        outdated = (name for name in changed if name in ranks and provenance.is_outdated(name, ranks[name]))
        return [name for name in outdated if not self._conversions.may_show(table, ranks[name], name)]

    def _unconverted(self, table: BoundTable, base: BaseRow, stored: StoreRow, outdated: list[str]) -> list[str]:
        """Return the columns whose value has missed a migration: in a hidden row, or as no migrated file had it."""
        provenance, ranks = self._workspace.provenance(table), stored.state.columns
        names = (name for name in provenance.unconverted if name in table.app.columns)
        missed = {name for name in names if provenance.is_unconverted(name, stored.newest([name]))}
        for name in self._conversions.rewritten(table):
            if name in table.app.columns and name not in outdated and stored.values.get(name) is not None:
                shown = store_rows.shown_clocks(self._workspace.tx, table, base, stored).get(name)
                was_shown = shown == ranks[name][:CLOCK_BYTES] and name not in base.unconverted
                if was_shown and name in base.kept and self._conversions.is_awaited(table, ranks[name]):
                    continue  # a reader's migration has converted it, and its author's result will follow
                if self._conversions.is_unconverted(table, ranks[name], name, was_shown=was_shown):
                    missed.add(name)
        return sorted(missed | set(self._never_migrated(table, base, stored)).difference(outdated))

    def _never_migrated(self, table: BoundTable, base: BaseRow, stored: StoreRow) -> list[str]:
        """Return the columns with an old version's value, if no device has shown which of them need converting."""
        conversions, ranks = self._conversions, stored.state.columns
        if table.no not in conversions.unsettled:
            return []
        filled = (name for name in table.app.columns if name in ranks and stored.values.get(name) is not None)
        names = [name for name in filled if conversions.is_in_unknown_format(table, ranks[name])]
        shown = store_rows.shown_clocks(self._workspace.tx, table, base, stored) if names else {}
        return [name for name in names if name in base.unconverted or shown.get(name) != ranks[name][:CLOCK_BYTES]]

    def _fillers(self, table: BoundTable, row: Values) -> Values:
        """Return values for the required columns that a row lacks because it was written before they were added.

        Each gets its filler, the value that a member's migration gave to the existing rows.
        """
        provenance, columns = self._workspace.provenance(table), table.app.columns
        missing = (name for name in provenance.filled if name not in row and name in columns and columns[name].not_null)
        return {name: provenance.fillers(name)[0] for name in missing}


def _matching_reference_cells(table: BoundTable, row: Values, held: set[str], versions: list[Values]) -> Values:
    """Return a cell from the row's `versions` for each foreign key that holding back cells has parted from its own.

    Without one, the file would take any row with that id for the parent.
    """
    cells: Values = {}
    for reference in table.app.references:
        if not held.isdisjoint((reference.cell, *reference.columns)) and references.decode(reference, row) is None:
            for version in versions:
                if references.decode(reference, {**row, reference.cell: version.get(reference.cell)}) is not None:
                    cells.setdefault(reference.cell, version[reference.cell])
    return cells
