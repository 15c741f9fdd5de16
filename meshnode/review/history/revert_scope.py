"""Turn the arguments of a revert into a plan for each table that it covers, and summarize their steps."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from meshnode.api.interface import PAGE_BYTES, values_size
from meshnode.api.times import checked_time
from meshnode.api.views.common import Key
from meshnode.api.views.history import RevertedRow, RevertReport
from meshnode.app_files.whole_files import history as whole_history
from meshnode.engine.apply import skipped_triggers
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.formatting import pluralize
from meshnode.model.problems import Problem, Remedy
from meshnode.model.schema_records import Firing
from meshnode.review.history import transactions
from meshnode.review.history.completeness import file_warnings, tables_of
from meshnode.review.history.listings import changes_size
from meshnode.review.history.revert_plan import RevertPlan, RevertStep, UndoPlan
from meshnode.review.history.table_history import Cutoff, TableHistory, usable_tables
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_family import RowFamily
from meshnode.util.paths import path_of

FIRST_ROW: Final = RowId(-1, b"")
_PARTIAL: Final = "this device has only part of the transaction, and the rest is not undone"
_ROWS_SHOWN: Final = 100


class RevertRequest(NamedTuple):
    """The arguments of `revert`."""

    table: str | None
    key: Key
    to_ms: int | None
    by: str | None  # revert only this device's changes
    file: str | Path | None
    transaction: str | transactions.LoggedTransaction | None
    previewed: int | None = None  # the log position of the preview; rows that changed after it are skipped


class RevertScope:
    """A revert within one snapshot. Raises NotFoundError or UsageError."""

    def __init__(self, tx: Tx, runtime: Runtime, request: RevertRequest) -> None:
        _check_arguments(request)
        # The end of the log. A preview returns it, and the revert gets it back as `previewed`.
        self.position = meta.read_counter(tx, meta.NEXT_POSITION) - 1
        self._key = request.key
        self._is_partial = request.table is not None or request.by is not None  # it may leave a trigger's writes
        self._refusal: UsageError | None = None  # once a step has met such a trigger
        self._warnings: list[str] = []
        membership = runtime.membership(tx)
        self._plans: list[RevertPlan] = []
        self.whole_files = _plan_whole_files(tx, runtime.home.path, request)
        if self.whole_files and (request.transaction or request.table or request.file):  # it names nothing else
            target = self.whole_files[0].target
            self.to_ms = request.to_ms or (target.version.record.time_ms if target else 0)
            self.table = ""
            return
        if request.transaction is None:
            site = None if request.by is None else find_site(request.by, named_sites(tx, membership.members()))
            self.to_ms = checked_time("to_ms", request.to_ms)
            names = _tables_to_revert(tx, runtime.home.path, request)
            histories = [TableHistory(tx, name, membership) for name in names]
            self._plans = [RevertPlan(each, Cutoff(self.to_ms, site), request.previewed) for each in histories]
        else:
            transaction, usable = request.transaction, usable_tables(tx)
            if not isinstance(transaction, transactions.LoggedTransaction):
                transaction = transactions.find(tx, transaction)
            self.to_ms = max(transaction.start.physical - 1, 0)
            names = [name for no, name in usable.items() if no in transaction.table_nos]
            histories = [TableHistory(tx, name, membership) for name in names]
            self._plans = [UndoPlan(each, transaction, request.previewed) for each in histories]
            # Some of its events may be missing from the log, or belong to a table that cannot be used here.
            if transaction.is_partial or len(histories) < len(transaction.table_nos):
                self._warnings.append(_PARTIAL)
                self._is_partial = True
        self._warnings += file_warnings(tx, [each.table.no for each in histories])
        self.table = "" if request.table is None else histories[0].table.text

    def steps(self, after: RowId = FIRST_ROW) -> Iterator[list[RevertStep]]:
        """Yield the steps for each key, by table number and key, resuming after the row `after`."""
        last_table_no, last_key = after
        for plan in self._plans:
            table_no = plan.history.table.no
            if table_no >= last_table_no:
                entry = plan.history.rows.entry
                firings = skipped_triggers.firings_of(plan.history.tx, entry.schema, entry.name)
                for steps in plan.steps(self._key, last_key if table_no == last_table_no else b""):
                    self._check_triggers(entry.name, firings, steps)
                    yield steps

    def _check_triggers(self, table: str, firings: Sequence[Firing], steps: Sequence[RevertStep]) -> None:
        """Raise UsageError if a write that has fired a trigger may be reverted without the trigger's, or vice versa."""
        for step in steps:
            self._is_partial |= step.view.action == "skip"
            for firing in (each for each in firings if _may_fire(step, each)):
                self._refusal = skipped_triggers.refusal(table, firing)
        if self._refusal and self._is_partial:
            raise self._refusal

    def warnings(self) -> list[str]:
        """Say why the steps so far may be wrong or incomplete."""
        return [*self._warnings, *(each for plan in self._plans for each in plan.history.warnings(self.to_ms))]


def _may_fire(step: RevertStep, firing: Firing) -> bool:
    if step.view.action == "update":
        return firing.is_fired_by_update(step.cells or ())
    return {"restore": firing.on_insert, "delete": firing.on_delete, "skip": True}[step.view.action]


def _check_arguments(request: RevertRequest) -> None:
    others = (request.table, request.key, request.to_ms, request.by, request.file)
    if request.transaction is not None and any(each is not None for each in others):
        raise UsageError("a transaction is undone as a whole: name no table, row, time, device or file with it")
    if request.table is None and request.key is not None:
        raise UsageError("name the table of the row to revert")
    if request.table is not None and request.file is not None:
        raise UsageError("name a table or an adopted file, but not both")


def _plan_whole_files(tx: Tx, home: Path, request: RevertRequest) -> list[whole_history.FileRevert]:
    if isinstance(request.transaction, transactions.LoggedTransaction):
        return []
    if request.transaction is not None:
        return whole_history.plan_bringing_back(tx, request.transaction, request.previewed)
    path = None if request.file is None else path_of(request.file, "file").absolute()
    schemas = whole_history.schemas_named(tx, home, request.table, path)
    if request.by is None and request.key is None:
        return whole_history.plan_going_back(tx, schemas, checked_time("to_ms", request.to_ms), request.previewed)
    return [whole_history.skipped(tx, each, "a whole file cannot be reverted in part") for each in schemas]


def _tables_to_revert(tx: Tx, home: Path, request: RevertRequest) -> list[str]:
    """Return the named table, the tables of the named adopted file, or else all tables."""
    if request.table is not None:
        return [request.table]
    if request.file is None:
        return list(usable_tables(tx).values())
    file = adopted_files.find(tx, home, path_of(request.file, "file").absolute())
    if file is None:
        remedy = Remedy("status", "", "lists the adopted files")
        raise NotFoundError(Problem("not-adopted", f"{request.file} is not adopted", remedy))
    file_tables = tables_of(tx, file)
    return [name for no, name in usable_tables(tx).items() if no in file_tables]


class Orphans:
    """Finds the rows of adopted files that a revert would leave without their parent."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._family = RowFamily(tx)
        self._deleted: set[RowId] = set()
        self._new_parents: dict[RowId, list[RowId]] = {}

    def add(self, step: RevertStep) -> None:
        row = RowId(step.table_no, step.key_bytes)
        if step.view.action == "delete":
            self._deleted.add(row)
        elif step.view.action == "update":
            self._new_parents[row] = [parent for _, parent in self._family.parents(row, step.cells)]

    def counts(self) -> dict[str, int]:
        """Count them by the name of their table."""
        names = usable_tables(self._tx)
        children = set(self._family.children(self._deleted)) - self._deleted
        # The revert may also move a child to another parent.
        orphans = (row for row in children if not self._deleted.isdisjoint(self._parents_after_revert(row)))
        counts = Counter(table_no for table_no, _ in orphans)
        return {names[no]: count for no, count in sorted(counts.items())}

    def warnings(self) -> list[str]:
        return [
            f"this deletes the parent of {pluralize(count, 'row')} of {table}: the foreign key then hides such a "
            "row, clears its reference or keeps the parent"
            for table, count in self.counts().items()
        ]

    def _parents_after_revert(self, row: RowId) -> list[RowId]:
        if row in self._new_parents:
            return self._new_parents[row]
        return [parent for _, parent in self._family.parents(row)]


class Tally:
    def __init__(self, scope: RevertScope) -> None:
        self._table, self._to_ms, self._position = scope.table, scope.to_ms, scope.position
        self._history_warnings: dict[str, None] = {}
        self._actions = Counter[str]()
        self._reasons = Counter[str]()
        self._rows: list[RevertedRow] = []
        self._room = PAGE_BYTES

    def add(self, row: RevertedRow) -> None:
        """Count one row, and keep it for the report unless the row limit or the byte budget (`_room`) is used up."""
        self._actions[row.action] += 1
        if row.reason:
            self._reasons[row.reason] += 1
        if len(self._rows) < _ROWS_SHOWN and self._room > 0:
            self._rows.append(row)
            self._room -= values_size(row.key) + changes_size(row.changes)

    def add_warnings(self, warnings: Iterable[str]) -> None:
        self._history_warnings.update(dict.fromkeys(warnings))

    def report(self, warnings: Sequence[str] = ()) -> RevertReport:
        skips = [f"skipping {pluralize(count, 'row')}: {reason}" for reason, count in self._reasons.items()]
        return RevertReport(
            table=self._table,
            to_ms=self._to_ms,
            restored=self._actions["restore"],
            updated=self._actions["update"],
            deleted=self._actions["delete"],
            skipped=self._actions["skip"],
            rows=self._rows,
            position=self._position,
            warnings=[*self._history_warnings, *skips, *warnings],
        )
