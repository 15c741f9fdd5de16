"""List a total as a conflict if the rows behind it are in a state that no device's triggers saw.

When a checkout brings such a row (`doubtful_rows.py`), it is first run through the application's triggers
(`trigger_replay.py`). A check that did not run is not a pass:

| A total that the row concerns                  | The conflict is about | It offers          |
|------------------------------------------------|-----------------------|--------------------|
| Comes out otherwise than the mesh has it       | That total            | The computed value |
| Has no known value to start from               | That total            | No value           |
| Is missing, or its triggers cannot run here    | The doubtful row      | Nothing            |

The conflicts are saved with the plan, and take effect when it is confirmed, so a crash loses none.
"""

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from math import isclose
from typing import Final, TypeGuard

import msgspec

from meshnode.app_files.adoption.showing.doubtful_rows import Doubt
from meshnode.app_files.adoption.showing.edits import EditPages
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import trigger_replay
from meshnode.app_files.sqlite.tables import differing
from meshnode.app_files.sqlite.trigger_replay import CannotRunError, KnownError, Replay, Total
from meshnode.engine.conflicts.records import RowConflict
from meshnode.merge.counts import is_number
from meshnode.model.conflict import COMPUTED_TOTAL, UNCHECKED_ROW, UNCHECKED_TOTAL, VALUE, Detail, Status, Version
from meshnode.model.schema_records import MergeRule
from meshnode.store.log import event_log
from meshnode.store.sqlite import meta
from meshnode.store.tables.adopted_files import FileState, Position
from meshnode.store.tables.pending_rows import RowId

_ROUNDING: Final = 1e-9  # the share by which a sum of floats may depend on their order
_PLANNED: Final = "planned_totals_{}"  # meta key, per file number


class _Finding(msgspec.Struct, array_like=True):
    """A conflict to list, or to end."""

    row: RowId
    detail: Detail
    is_right: bool = False


class _Planned(msgspec.Struct, array_like=True):
    position: Position | None
    findings: list[_Finding]


class TotalsCheck:
    """Checks the checkouts of one file."""

    def __init__(self) -> None:
        self._had_more = False
        self._has_rolled_back = False

    def run(
        self,
        session: Session,
        db: sqlite3.Connection,
        edits: EditPages,
        doubts: Mapping[RowId, Doubt],
        errors: Sequence[KnownError],
        *,
        more: bool,
    ) -> bool:
        """Check a plan before it is written. Return whether that may have replaced the connection's schema.

        `more` says that another batch follows. If a trigger ends the transaction, the next attempt does without them.
        """
        # Among several batches, a total can come long before its rows. A hidden row's author checks it in any case.
        if (more or self._had_more) and not errors:
            doubts = {row: each for row, each in doubts.items() if not each.is_arriving}
        self._had_more = more
        if not (edits and (doubts or errors)):
            return False
        tables, serious = [table.app for table in session.tables], [x for x in doubts if doubts[x].is_serious]
        inserts = {row: each.insert for row, each in doubts.items()}
        has_rolled_back, self._has_rolled_back = self._has_rolled_back, False
        try:
            replay = None if has_rolled_back else trigger_replay.run(db, tables, edits.pages, inserts, serious, errors)
        except CannotRunError:
            replay = None
        if not db.in_transaction:
            self._has_rolled_back = True
            return True
        unchecked = trigger_replay.counted_columns(db, tables) if replay is None and serious else {}

        def save(workspace: Workspace) -> None:
            findings = _Findings(workspace).of(replay or Replay([], []), unchecked, serious)
            planned = msgspec.msgpack.encode(_Planned(session.state.planned, findings))
            meta.write(workspace.tx, _PLANNED.format(workspace.file_no), planned)

        session.run(save)
        return True


def known_errors(workspace: Workspace, edits: EditPages, doubts: Mapping[RowId, Doubt]) -> list[KnownError]:
    """Return the totals that were found wrong, if a plan may need or change them."""
    is_relevant = doubts or any(table.totals for table in edits.tables.values())
    errors = []
    for conflict, base in _recorded(workspace) if is_relevant else ():
        table, detail = workspace.tables[conflict.table_no].app, conflict.detail
        numbers = detail.second.value or 0, detail.first.value or 0
        states = conflict.is_undecided, conflict.is_open
        errors.append(KnownError(conflict.row, table, base.file_row, conflict.column or "", *numbers, *states))
    return errors


def conclude(workspace: Workspace, state: FileState, *, committed: bool) -> None:
    """Record the conflicts that were saved with a plan if the file has `committed` it, and otherwise drop them."""
    tx, name = workspace.tx, _PLANNED.format(workspace.file_no)
    if meta.read(tx, name) is None:
        return
    planned = meta.read_records(tx, _Planned, name).get(name)
    meta.remove(tx, name)
    for each in planned.findings if planned and committed and planned.position == state.planned else ():
        # A conflict that has ended loses the text that marks it as a known error.
        detail = msgspec.structs.replace(each.detail, text="") if each.is_right else each.detail
        status, identity = Status.RESOLVED if each.is_right else Status.OPEN, (detail.column, each.detail.text)
        file_conflicts.replace_with(tx, each.row, detail, workspace.now_ms, *identity, status=status)


def _recorded(workspace: Workspace) -> Iterator[tuple[RowConflict, BaseRow]]:
    """Yield each total that was found wrong and has not been right since, with its row."""
    for conflict in file_conflicts.with_text(workspace.tx, COMPUTED_TOTAL):
        table, base = workspace.tables.get(conflict.table_no), base_rows.get(workspace.tx, conflict.row)
        if table and conflict.column in table.app.totals and base and not base.hidden:
            yield conflict, base


class _Findings:
    """Compares a replay with the bases that a plan has made."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._tables = {table.app.name: table for table in workspace.tables.values()}
        self._found: list[_Finding] = []
        self._computed: dict[tuple[RowId, str | None], object] = {}

    def of(self, replay: Replay, unchecked: Mapping[str, list[str]], serious: Sequence[RowId]) -> list[_Finding]:
        """Return the findings. `unchecked` has, by table, the totals whose triggers could not run."""
        for total in replay.totals:
            self._check(total)
        for conflict, base in _recorded(self._workspace):
            computed = self._computed.get((conflict.row, conflict.column), conflict.ours.value)
            if _is_same(computed, base.file_row.get(conflict.column or "")):
                self._found.append(_Finding(conflict.row, conflict.detail, is_right=True))
        unchecked = {**unchecked, **dict(self._missing(replay))}
        for row in serious if unchecked else ():
            self._add_unchecked_row(row, unchecked)
        return self._found

    def _check(self, total: Total) -> None:
        table = self._tables[total.table.name]
        if not (found := self._holder(table, table.checks.claims(total.row)[:1])):
            return
        row, base = found
        # REPLACE can leave another row under the key.
        is_lost = total.computed is None or differing(total.computed, base.file_row, table.app.claimed)
        for column in total.columns:
            shown = base.file_row.get(column)
            computed = shown if is_lost or total.computed is None else total.computed[column]
            if not self._is_count(table, column, computed, shown):
                continue
            is_right = _is_same(computed, shown)
            if is_lost or (total.is_new and not (is_right or self._starts_empty(table, row, column))):
                if total.is_serious:
                    self._add(row, column, shown, shown, UNCHECKED_TOTAL)
                continue
            self._computed[row, column] = computed
            if not is_right:
                self._add(row, column, computed, shown, COMPUTED_TOTAL)

    def _holder(self, table: BoundTable, claims: Sequence[bytes]) -> tuple[RowId, BaseRow] | None:
        holders = (base_rows.holder(self._workspace.tx, table.no, each) for each in claims)
        return next(((RowId(table.no, key), base) for key, base in filter(None, holders)), None)

    def _is_count(self, table: BoundTable, column: str, computed: object, shown: object) -> bool:
        if not all(each is None or is_number(each) for each in (computed, shown)):
            return False
        is_summed = self._workspace.merge_rules(table).get(column) is MergeRule.SUM
        return is_summed or bool(self._workspace.counts_among(table, {column: shown if computed is None else computed}))

    def _starts_empty(self, table: BoundTable, row: RowId, column: str) -> bool:
        """Return whether a total began without an amount of its own, such as an opening balance."""
        if table.app.is_tally:
            return True
        insert = event_log.first_of_row(self._workspace.tx, *row)
        return bool(insert and insert.columns and not insert.columns.get(column))

    def _missing(self, replay: Replay) -> Iterator[tuple[str, list[str]]]:
        """Yield the tables and columns of the totals whose rows the triggers have created, and the mesh lacks."""
        for app, values in replay.created:
            table = self._tables[app.name]
            claims = table.checks.claims(values)
            is_missing = not self._holder(table, claims[1:] or claims)  # the triggers may have chosen any id
            if is_missing and (columns := [name for name in app.amounts if is_number(values[name]) and values[name]]):
                yield app.name, columns

    def _add_unchecked_row(self, row: RowId, unchecked: Mapping[str, list[str]]) -> None:
        firing = self._workspace.tables[row.table_no].app.firing
        for name in unchecked.keys() & (firing.tables if firing else ()):
            for column in unchecked[name]:
                self._add(row, f"{name}.{column}", None, None, UNCHECKED_ROW)

    def _add(self, row: RowId, column: str, computed: object, shown: object, text: str) -> None:
        workspace = self._workspace
        if stored := store_rows.load(workspace.tx, workspace.tables[row.table_no], row.key):
            ours = Version.local(workspace.context.site, workspace.now_ms, computed)
            theirs = Version(stored.latest if text == UNCHECKED_ROW else stored.newest([column]), shown)
            self._found.append(_Finding(row, Detail(VALUE, ours, theirs, column, text)))


def _is_same(one: object, other: object) -> bool:
    if _is_numeric(one) and _is_numeric(other) and float in (type(one), type(other)):
        return isclose(one, other, rel_tol=_ROUNDING, abs_tol=_ROUNDING)
    return one == other


def _is_numeric(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float)
