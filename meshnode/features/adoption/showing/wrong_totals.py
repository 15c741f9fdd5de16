"""List a total as a conflict if the rows behind it are in a state that no device's triggers saw.

A row is *doubtful* if it is hidden, has had a conflict, or gets a write that is older than one it shows, which is how
concurrent edits of two columns merge. When a checkout brings one, it is first run through the application's triggers
(`trigger_replay.py`). Each total that the row concerns, and that comes out otherwise than the mesh has it, gets a
conflict that offers the triggers' value. Devices that take turns have no doubtful rows, so nothing runs.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Mapping
from functools import partial
from math import isclose
from typing import Final, TypeGuard

import msgspec

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import RowConflict
from meshnode.features.adoption.showing.edits import EditPages
from meshnode.features.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.features.adoption.state.base_rows import BaseRow, Hidden
from meshnode.features.adoption.state.session import Session
from meshnode.features.adoption.state.workspace import Workspace
from meshnode.features.app_files import trigger_replay
from meshnode.features.app_files.app_file import Key
from meshnode.features.app_files.tables import Values
from meshnode.features.app_files.trigger_replay import KnownError, RolledBackError
from meshnode.features.app_files.writer import Edit
from meshnode.merge.counts import is_number
from meshnode.model.conflict import COMPUTED_TOTAL, VALUE, Detail, Status, Version
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables.pending_rows import RowId

_ROUNDING: Final = 1e-9  # the share by which a sum of floats may depend on their order


class Doubts(msgspec.Struct):
    """What a plan says about totals."""

    rows: dict[RowId, Edit | None] = {}  # the doubtful ones, each with its insert if it stays out of the file
    arriving: set[RowId] = set()  # those of them that may only have arrived before their parents
    errors: list[KnownError] = []  # from earlier checkouts

    def add_rows(
        self, workspace: Workspace, before: Mapping[RowId, BaseRow | None], after: Mapping[RowId, BaseRow | None]
    ) -> None:
        """Add the doubtful rows of a page, given their bases before and after it."""
        firing = {no: table.app for no, table in workspace.tables.items() if table.app.firing}
        for row, new in after.items() if firing else ():
            old = before[row]
            if row.table_no in firing and old != new and _is_doubtful(workspace, row, old, new):
                was_shown = old is not None and not old.hidden
                stays_out = new is not None and new.hidden and not was_shown
                self.rows[row] = Edit(row, firing[row.table_no], None, new.file_row) if new and stays_out else None
                if stays_out or not (was_shown or file_conflicts.has_had_any(workspace.tx, row)):
                    self.arriving.add(row)

    def add_errors(self, workspace: Workspace, edits: EditPages) -> None:
        """Add the errors that are known, if the plan may need or end them."""
        is_relevant = self.rows or any(table.totals for table in edits.tables.values())
        for conflict, base in _recorded(workspace) if is_relevant else ():
            table, detail = workspace.tables[conflict.table_no].app, conflict.detail
            numbers = detail.second.value or 0, detail.first.value or 0
            self.errors.append(KnownError(table, base.file_row, conflict.column or "", *numbers, conflict.is_undecided))


class TotalsCheck:
    """Checks the checkouts of one file."""

    def __init__(self) -> None:
        self._computed: dict[tuple[str, Key], Values] = {}
        self._had_more = False
        self._has_rolled_back = False

    def compute(
        self, session: Session, db: sqlite3.Connection, edits: EditPages, doubts: Doubts, *, more: bool
    ) -> bool:
        """Run the triggers before a checkout is written. Return whether that has replaced the connection's schema.

        `more` says that another batch follows. If a trigger ends the transaction, the next attempt does without them.
        """
        # Among several batches, a total can come long before its rows. A hidden row's author checks it in any case.
        skipped = doubts.arriving if (more or self._had_more) and not doubts.errors else set()
        rows = {row: edit for row, edit in doubts.rows.items() if row not in skipped}
        self._computed, self._had_more = {}, more
        if not (rows and edits) or self._has_rolled_back:
            self._has_rolled_back = False
            return False
        try:
            tables = [table.app for table in session.tables]
            self._computed = trigger_replay.totals_after(db, tables, edits.pages, rows, doubts.errors)
        except RolledBackError:
            self._has_rolled_back = True
        return True

    def record(self, session: Session, doubts: Doubts) -> None:
        """Bring the conflicts up to date, once the file has committed the checkout."""
        if self._computed or doubts.errors:
            session.run(partial(_record, self._computed))


def _is_doubtful(workspace: Workspace, row: RowId, old: BaseRow | None, new: BaseRow | None) -> bool:
    if any(each and each.hidden not in (Hidden.NO, Hidden.DELETED) for each in (old, new)):
        return True
    if old is None and not (new and new.revived):  # a plain insert
        return False
    return bool(old and new and _gets_older_write(old, new)) or file_conflicts.has_had_any(workspace.tx, row)


def _gets_older_write(old: BaseRow, new: BaseRow) -> bool:
    shown = old.clocks
    latest = max(shown.values(), default=b"")
    return any(clock < latest for name, clock in new.clocks.items() if clock != shown.get(name) and name in new.values)


def _recorded(workspace: Workspace) -> Iterator[tuple[RowConflict, BaseRow]]:
    """Yield each total that was found wrong and has not been right since, with its row."""
    for conflict in file_conflicts.with_text(workspace.tx, COMPUTED_TOTAL):
        table, base = workspace.tables.get(conflict.table_no), base_rows.get(workspace.tx, conflict.row)
        if table and conflict.column in table.app.totals and base and not base.hidden:
            yield conflict, base


def _record(computed: Mapping[tuple[str, Key], Values], workspace: Workspace) -> None:
    by_name = {table.app.name: table for table in workspace.tables.values()}
    for (name, _), values in computed.items():
        table = by_name[name]
        if found := base_rows.holder(workspace.tx, table.no, next(iter(table.checks.claims(values)), None)):
            for column in sorted(values.keys() & table.app.totals - table.app.claimed):
                _compare(workspace, RowId(table.no, found[0]), found[1], column, values[column])
    for conflict, base in _recorded(workspace):
        if _is_same(conflict.ours.value, base.file_row.get(conflict.column or "")):  # a user has corrected it
            _end(workspace, conflict)


def _compare(workspace: Workspace, row: RowId, base: BaseRow, column: str, computed: object) -> None:
    """List a total that differs from what the triggers give, in place of any earlier such conflict."""
    table, shown = workspace.tables[row.table_no], base.file_row.get(column)
    if _is_same(computed, shown):
        for each in conflict_store.of_file_row(workspace.tx, row):
            if each.is_computed_total and each.column == column:
                _end(workspace, each)
        return
    is_amount = all(each is None or is_number(each) for each in (computed, shown))
    is_summed = workspace.merge_rules(table).get(column) is MergeRule.SUM
    is_count = is_summed or workspace.counts_among(table, {column: shown if computed is None else computed})
    stored = store_rows.load(workspace.tx, table, row.key)
    if stored and is_amount and is_count:
        ours = Version.local(workspace.context.site, workspace.now_ms, computed)
        detail = Detail(VALUE, ours, Version(stored.newest([column]), shown), column, COMPUTED_TOTAL)
        file_conflicts.replace_with(workspace.tx, row, detail, workspace.now_ms, column, COMPUTED_TOTAL)


def _end(workspace: Workspace, conflict: RowConflict) -> None:
    """Resolve a conflict, and take away the text that marks it as a known error."""
    detail, identity = msgspec.structs.replace(conflict.detail, text=""), (conflict.column, COMPUTED_TOTAL)
    file_conflicts.replace_with(workspace.tx, conflict.row, detail, workspace.now_ms, *identity, status=Status.RESOLVED)


def _is_same(one: object, other: object) -> bool:
    if _is_numeric(one) and _is_numeric(other) and float in (type(one), type(other)):
        return isclose(one, other, rel_tol=_ROUNDING, abs_tol=_ROUNDING)
    return one == other


def _is_numeric(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float)
