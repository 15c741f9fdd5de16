"""The operation that writes a revert."""

import math
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.interface import values_size
from meshnode.api.views.common import Key, parse_table
from meshnode.api.views.history import RevertedRow, RevertReport
from meshnode.app_files.sqlite.limits import payloads
from meshnode.app_files.whole_files import decisions
from meshnode.app_files.whole_files.history import with_reverts
from meshnode.engine.apply.local_changes import AllExcept, LocalChange, View
from meshnode.engine.apply.local_writes import require_table, write_changes
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.errors import ErrorText, UsageError
from meshnode.limits import MIB
from meshnode.merge.rows import RowState
from meshnode.model.formatting import pluralize
from meshnode.model.hlc import Span
from meshnode.review.history.revert_plan import CHANGED_SINCE, RevertStep
from meshnode.review.history.revert_scope import FIRST_ROW, Orphans, RevertRequest, RevertScope, Tally
from meshnode.review.history.transactions import in_spans
from meshnode.runtime.files import Files
from meshnode.runtime.runtime import Runtime
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import key_marks
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import pending_rows, queries, row_states
from meshnode.store.tables.counted_columns import CountedColumns
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.typed.reinserts import insert_over
from meshnode.tables.typed.transaction_scope import TransactionScope

BATCH_ROWS: Final = 10_000  # per transaction
_BATCH_BYTES: Final = 32 * MIB


class RevertService:
    def __init__(self, runtime: Runtime, transactions: TransactionScope) -> None:
        self._runtime = runtime
        self._transactions = transactions

    async def revert(
        self,
        table: str | None = None,
        key: Key = None,
        *,
        to_ms: int | None = None,
        by: str | None = None,
        file: str | Path | None = None,
        transaction: str | None = None,
        previewed: int | None = None,
    ) -> RevertReport:
        """Plan each batch of rows on a snapshot and then write it, so that planning never blocks the writer."""
        self._transactions.check_outside()  # raises inside a `transaction()` block
        runtime, request = self._runtime, RevertRequest(table, key, to_ms, by, file, transaction, previewed)

        def next_batch(after: RowId, tally: Tally | None, tx: Tx) -> tuple[Tally, list[list[RevertStep]], bool]:
            """Plan the rows after `after`. Return the tally, their steps, and whether more rows may follow."""
            scope = RevertScope(tx, runtime, request)
            tally = tally or Tally(scope)
            batch, size, more = [], 0, False
            for steps in scope.steps(after):
                batch.append(steps)
                size += sum(len(step.key_bytes) + values_size(step.cells or {}) for step in steps)
                # The steps for a single key cannot be resumed, so they must all be in one batch.
                if key is None and (len(batch) == BATCH_ROWS or size >= _BATCH_BYTES):
                    more = True
                    break
            tally.add_warnings(scope.warnings())
            return tally, batch, more

        await runtime.files.flush()  # the plan must include the latest writes to adopted files
        await runtime.finish_merges()
        await runtime.sync_whole_files(math.inf)
        whole_files = await runtime.storage.read(lambda tx: RevertScope(tx, runtime, request).whole_files)
        # An adopted file hides a row that its constraints refuse, which reverted values can cause.
        hidden = await runtime.storage.read(_count_hidden_rows)
        tally, batch, more = await runtime.storage.read_isolated(partial(next_batch, FIRST_ROW, None))
        while batch:
            for row in await runtime.transact(partial(_write_batch, batch, runtime.files)):
                tally.add(row)
            if not more:
                break
            last = RowId(batch[-1][-1].table_no, batch[-1][-1].key_bytes)
            _, batch, more = await runtime.storage.read_isolated(partial(next_batch, last, tally))
        return with_reverts(await self._report(tally, hidden), await decisions.revert(runtime, whole_files))

    async def revert_commits(self, spans: Sequence[Span]) -> tuple[RevertReport, Span]:
        """Revert this device's events in some spans, and return the span of the new ones too.

        The application wrote its rows to hold together, so this raises UsageError rather than skip one, or take
        the parent from a row that was added since.
        """
        self._transactions.check_outside()
        runtime = self._runtime

        def plan(tx: Tx) -> tuple[Tally, list[list[RevertStep]]]:
            commit = in_spans(tx, runtime.storage.engine.context.site, spans)
            scope = RevertScope(tx, runtime, RevertRequest(None, None, None, None, None, commit))
            tally, steps, orphans = Tally(scope), list(scope.steps()), Orphans(tx)
            for step in chain(*steps):
                _check_reverted(step.view)
                orphans.add(step)
            if tables := orphans.counts():
                raise UsageError(
                    f"the last change cannot be undone: rows of {min(tables)} refer to one that it added",
                    text=ErrorText.UNDO_REFUSED,
                )
            tally.add_warnings(scope.warnings())
            return tally, steps

        def write(context: Context, tx: Tx) -> Span:
            before = context.clock
            for row in _write_batch(steps, runtime.files, context, tx, ends_undo=False):
                _check_reverted(row)  # it may have changed since the plan
                tally.add(row)
            return before, context.clock

        await runtime.finish_merges()
        hidden = await runtime.storage.read(_count_hidden_rows)
        tally, steps = await runtime.storage.read_isolated(plan)
        written = await runtime.transact(write)
        return await self._report(tally, hidden), written

    async def _report(self, tally: Tally, hidden_before: int) -> RevertReport:
        hidden = await self._runtime.storage.read(_count_hidden_rows) - hidden_before
        warning = f"an adopted file now hides {pluralize(hidden, 'more row')}; `meshnode conflicts` says why"
        return tally.report([warning] if hidden > 0 else [])


def _check_reverted(row: RevertedRow) -> None:
    if row.action == "skip":
        raise UsageError(
            f"the last change cannot be undone: {row.table} {row.label}: {row.reason}", text=ErrorText.UNDO_REFUSED
        )


def _write_batch(
    batch: Sequence[Sequence[RevertStep]], files: Files, context: Context, tx: Tx, *, ends_undo: bool = True
) -> list[RevertedRow]:
    """Write the rows that have not changed since they were planned, as one changeset.

    Each item of `batch` has the steps for one key, which are all written or all skipped. An event that waits for a
    large value also counts as a change.
    """
    rows, written, waiting = [], list[RevertStep](), cache(partial(waiting_rows.keys, tx))
    tables = cache(partial(_Table.named, context, tx))
    states = _states(tx, chain(*batch))
    for steps in batch:
        if steps[0].view.action == "skip":
            rows.append(steps[0].view)
        elif all(
            step.key_bytes not in waiting(step.table_no) and states.get((step.table_no, step.key_bytes)) == step.state
            for step in steps
        ):
            rows += [step.view for step in steps]
            written += steps
        else:
            rows.append(steps[0].skipped(CHANGED_SINCE).view)
    changes = [change for step in written for change in _changes(context, tx, tables(step.view.table), step)]
    changes += _key_change_marks(context, tx, written)
    if changes:
        # `RevertScope` has checked that the triggers' writes are reverted too, but one may have been skipped since.
        has_skipped = any(each.action == "skip" for each in rows)
        write = partial(write_changes, changeset=True, extra_changes=files.sibling_writes)
        write(context, tx, changes, ends_undo=ends_undo, checks_triggers=has_skipped)
    return rows


def _states(tx: Tx, steps: Iterable[RevertStep]) -> dict[tuple[int, bytes], RowState]:
    """Return the present state of the rows, by table number and key."""
    states = {}
    for table_no, keys in pending_rows.by_table((step.table_no, step.key_bytes) for step in steps).items():
        for key, (state, _) in row_states.load(tx, table_no, keys).items():
            states[table_no, key] = state
    return states


class _Table(NamedTuple):
    """What the steps for one table share."""

    entry: TableEntry
    destination: ReplicatedTable
    counted: CountedColumns

    @classmethod
    def named(cls, context: Context, tx: Tx, name: str) -> _Table:
        entry, destination = require_table(context, tx, *parse_table(name))
        return cls(entry, destination, CountedColumns(tx, destination))


def _changes(context: Context, tx: Tx, table: _Table, step: RevertStep) -> Iterator[LocalChange]:
    """Yield the changes that carry out one step. Its cells are split if they are too large for one event."""
    entry, destination, counted = table
    conflicts = conflict_store.derived(tx, destination.no, step.key_bytes) if step.losers_after else []
    rejected = frozenset(each.id for each in conflicts if step.rejects(each))
    numbers = counted.among(step.cells or {})  # the same undo elsewhere is no second change
    view = View(AllExcept(step.unlisted), settles=rejected, undoes=step.undoes, deliberate=numbers)
    change = partial(LocalChange, entry.schema, entry.name, queries.key_of(step.key_bytes), view=view)
    if step.cells is None:  # the step deletes the row
        yield change(None)
        return
    first, *rest = map(change, payloads(step.cells, len(step.key_bytes)))
    # A restore may need a new delete first, or it would look like an offline edit that missed the old one.
    start = insert_over(context, destination, step.state, first) if step.view.action == "restore" else [first]
    yield from (replace(each, view=view) for each in (*start, *rest))


def _key_change_marks(context: Context, tx: Tx, steps: Sequence[RevertStep]) -> Iterator[LocalChange]:
    """Mark each row that gets its former key back (protocol §4.7), so that a concurrent delete of it is a conflict."""
    deleted = {(step.table_no, step.key_bytes): step for step in steps if step.cells is None}
    for step in steps if deleted else ():
        if step.view.action != "restore" or step.state.tombstone is None:
            continue
        entry = context.tables.numbered(tx, step.table_no)
        table = entry.schema, entry.name
        move = key_marks.read(tx, context.sites, table, step.key_bytes, step.state.tombstone)
        if move.is_marked and (moved := deleted.get((step.table_no, move.written or b""))):
            view = View(AllExcept(moved.unlisted))
            delete = LocalChange(*table, queries.key_of(moved.key_bytes), None, missing_ok=True, view=view)
            yield from (delete, LocalChange(*table, queries.key_of(step.key_bytes), {}, view=View()), delete)


def _count_hidden_rows(tx: Tx) -> int:
    """Count the rows that adopted files cannot show, for example because their parent is deleted."""
    return int(tx.execute("SELECT count(*) FROM meshnode_conflicts WHERE active").fetchone()[0])
