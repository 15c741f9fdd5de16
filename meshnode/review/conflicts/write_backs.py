"""Merge concurrent edits by their columns' rules, and write the result as an ordinary event (protocol §27.6).

The engine queues each row in which a column with a rule has a losing edit, and keeps that conflict unlisted. A row is
then merged on another thread, and written if it has not changed in between. What cannot be merged is listed. Each
write-back includes more edits than the value that it replaces, so the process ends.

A column without a rule gets a write-back only if one side is outdated (`merge/equal_inserts.py`).
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Final

import msgspec
from msgspec.structs import replace

from meshnode.engine.apply.local_changes import AllExcept, LocalChange, View
from meshnode.engine.apply.local_writes import may_write, write_changes
from meshnode.engine.conflicts import conflict_store, repeats
from meshnode.engine.conflicts.derivation import id_of
from meshnode.engine.core.context import Context
from meshnode.errors import (
    CorruptStateError,
    EnvelopeError,
    MembershipError,
    NoRoomError,
    NotFoundError,
    UsageError,
)
from meshnode.limits import MERGE_CHARACTERS, MIB
from meshnode.merge.differences import UnmergeableError
from meshnode.merge.edits import CellHistory
from meshnode.merge.equal_inserts import Outdated, find_outdated, repeated_edits
from meshnode.merge.rows import RowState
from meshnode.model.ancestry import Ranges
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Cell
from meshnode.model.schema_records import MergeRule
from meshnode.model.tokens import is_internal
from meshnode.review.conflicts.conflict_queries import open_row
from meshnode.review.conflicts.rows_behind import RowsBehind
from meshnode.runtime.files import Files
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.blobs import content, large_values
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import merge_queue, queries
from meshnode.store.tables.merge_queue import QueuedRow
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.whole_rows import WholeRows
from meshnode.tables.definitions.mesh_schema import MeshSchema
from meshnode.util.supervisor import report_success

EDITORS_FIRST_MS: Final = 3_000  # other devices wait, so that a large mesh does not write each merge many times
RETRY_MS: Final = 1_000
_PAGE_ROWS: Final = 64
_PAGE_BYTES: Final = 16 * MIB


class _Plan(msgspec.Struct):
    """What to do for one queued row. By default nothing is written, and its conflicts are listed."""

    queued: QueuedRow
    merged: dict[str, frozenset[bytes]] = {}  # by column, the IDs of the conflicts whose edits fit
    editors: set[bytes] = set()  # the authors of the edits, who write the result before other devices do
    size: int = 0  # of the values in memory
    awaits_content: bool = False  # a large value is still being downloaded
    columns: dict[str, Cell] | None = None  # to write, or None to delete the row
    view: View | None = None  # None if there is nothing to write
    untried: dict[str, Cell] = {}  # merged columns still to be tried alone, after the whole result was refused


class WriteBacks:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._lock = asyncio.Lock()

    async def follow(self) -> None:
        """Merge rows as they are queued, until cancelled."""
        storage = self._runtime.storage
        while True:
            # Read the count of queue changes on the writer thread, so that all the counted ones are committed.
            seen = await storage.write(lambda engine: engine.context.pending.merges)
            await self.finish()
            is_empty = not await storage.read(merge_queue.count)
            report_success()
            # Rows that were postponed stay queued, and need a timer to be tried again.
            timeout_s = None if is_empty else RETRY_MS / 1000
            await storage.changed.until_or_timeout(partial(self._has_queued_since, seen), timeout_s)

    def _has_queued_since(self, seen: int) -> bool:
        return self._runtime.storage.engine.context.pending.merges != seen

    async def finish(self) -> None:
        """Merge the rows that are due."""
        async with self._lock:
            while await self._runtime.storage.read(lambda tx: merge_queue.due(tx, wall_ms(), 1)):
                await self._write(await self._runtime.storage.read_isolated(lambda tx: list(_plan_page(tx))))
                self._runtime.peers.log_grew()  # offers the results to connected peers

    async def _write(self, plans: Sequence[_Plan]) -> None:
        """Carry out plans in one transaction. If a result is refused, retry them in smaller parts."""
        # A running node lets the edits' authors write first. An offline command cannot wait for them.
        delay_ms = EDITORS_FIRST_MS if self._runtime.running else 0
        try:
            await self._runtime.storage.transact(
                lambda context, tx: _carry_out(context, tx, self._runtime.files, plans, delay_ms)
            )
        except UsageError, NoRoomError, NotFoundError, MembershipError:  # a constraint or the quota refuses a result
            if all(each.view is None for each in plans):  # nothing was to be written, so no result is to blame
                raise
            # One refused row rolls back the whole page, so retry the rows singly to find it.
            for each in plans if len(plans) > 1 else [_fallback(plans[0])]:
                await self._write([each])


def _fallback(refused: _Plan) -> _Plan:
    """Return what to try next for a row: each merged column alone, and then listing its conflicts."""
    columns = refused.columns or {}
    # The first refusal is of all columns together. Later plans have one column, and keep the rest in `untried`.
    untried = dict(columns if len(columns) > 1 else refused.untried)
    if not untried or refused.view is None or any(map(is_internal, untried)):  # a foreign key needs its parent cell
        return _Plan(refused.queued)
    name, value = untried.popitem()
    view = replace(refused.view, merges=refused.merged[name])
    return replace(refused, columns={name: value}, view=view, untried=untried)


def _plan_page(tx: Tx) -> Iterator[_Plan]:
    """Yield plans for the next rows that are due. A damaged row gets an empty plan, so its conflicts are listed."""
    size, schema, rows_behind = 0, cache(partial(MeshSchema, tx)), RowsBehind(tx)
    for queued in merge_queue.due(tx, wall_ms(), _PAGE_ROWS):
        try:
            plan = _plan(tx, queued, schema, rows_behind)
        except CorruptStateError, EnvelopeError:
            plan = _Plan(queued)
        yield plan
        if (size := size + plan.size) > _PAGE_BYTES:
            return


def _plan(tx: Tx, queued: QueuedRow, schema: Callable[[], MeshSchema], rows_behind: RowsBehind) -> _Plan:
    """Apply each loser's edits to its cell's winner, and skip those that do not fit.

    If only merge results have brought a deleted row back, the plan deletes it again: a merge is not a user's edit.
    """
    plan = _Plan(queued)
    row = open_row(tx, RowId(queued.table_no, queued.key))
    if row is None or not row[0].registered:  # the empty plan has its conflicts listed
        return plan
    entry, table, state, reader = row
    heads = reader.of_history(queued.key, state)
    plan.size = sum(
        len(each) for write in heads.writes for each in write.cells.values() if isinstance(each, str | bytes)
    )
    if revived := heads.revived_by_write_backs():
        # The new delete leaves those cells unread, so that it replaces no more edits than the first one did.
        plan.view = View(AllExcept(revived))
        plan.editors = {each.site for each in heads.writes}
        return plan
    if WholeRows(tx, entry, table).is_incomplete(queued.key, state):  # its conflict with a delete comes first
        return plan
    columns, included = dict[str, Cell](), dict[str, Ranges]()
    repeated = dict[str, tuple[bytes, ...]]()
    undecided = {each.id for each in conflict_store.derived(tx, table.no, queued.key) if not each.is_dismissed}
    for clash in heads.clashes(table.listed_columns):
        name, conflict_id = clash.column, id_of(entry, queued.key, clash)
        # Skip clashes with a delete, and dismissed ones. A merge must know which edits the winner includes already.
        if name is None or conflict_id not in undecided or not ((winner := heads.winner(name)) and winner.claims):
            continue
        if name not in table.merged_columns:
            found = None if name in columns else find_outdated(heads, clash, table.listed_columns)
            if found and _is_one_version(tx, schema(), entry, found):
                repeated[name] = repeated_edits(heads, found.edit, name)
                plan.editors.update(clock[SITE_OF_RANK] for clock in repeated[name])
                columns |= _repeated_cells(tx, plan, state, found, name)
                plan.merged[name] = frozenset([conflict_id] if name in columns else ())
            continue
        loser, seen = clash.heads[name], included.get(name, winner.included(name))
        plan.editors.update(clock[SITE_OF_RANK] for each in (winner, loser) for clock in each.latest_edits(name))
        is_sum = table.merge_rules[name] is MergeRule.SUM
        if is_sum and rows_behind.are_shared(table.no, heads.history(name), loser.included(name), seen):
            continue
        with suppress(UnmergeableError):
            cell = CellHistory(heads, name, table.merge_rules[name], partial(_load, tx, plan))
            columns[name] = cell.with_edits(columns.get(name, winner.cells[name]), loser, seen)
            included[name] = seen | loser.included(name)  # two losers may share an edit, which must count once
            plan.merged[name] = plan.merged.get(name, frozenset()) | {conflict_id}
    if columns:
        plan.columns = columns
        plan.view = View(read=columns, merges=frozenset().union(*plan.merged.values()), repeats=repeated)
    return plan


def _repeated_cells(tx: Tx, plan: _Plan, state: RowState, found: Outdated, name: str) -> dict[str, Cell]:
    """Return the edit's value with any internal cell that identifies its parent, or nothing if it is unavailable."""
    value = _load(tx, plan, found.edit.cells[name])
    internal = {each: cell for each, cell in found.edit.payload.items() if is_internal(each)}
    overwritten = {each: cell for each, cell in internal.items() if state.columns.get(each) == found.write.rank}
    return {} if type(value) is LargeValue else {**overwritten, name: value}


def _is_one_version(tx: Tx, schema: MeshSchema, entry: TableEntry, found: Outdated) -> bool:
    """Return whether an edit is a user's, and this device's file has the version of all the writes.

    A write-back counts as a value of its author's version, so it would otherwise miss or repeat a conversion.
    """
    table = schema.table(entry.schema, entry.name)
    versions = {period and period.version for period in (table.period(each.rank) for each in found)}
    is_same = versions == {table.version_at(meta.read_bytes(tx, meta.SITE))}
    return is_same and not table.came_with_migration(found.edit.rank)


def _load(tx: Tx, plan: _Plan, value: Cell) -> Cell:
    """Read a large value for a merge. A character has at most 4 bytes, so a longer one need not be loaded."""
    if type(value) is not LargeValue or value.blob.size > 4 * MERGE_CHARACTERS:
        return value
    stored = content.find(tx, value.blob)
    # Wait for a download in progress, but not for one that has stalled.
    plan.awaits_content |= stored is not None and bool(stored.missing) and not stored.problem
    plan.size += value.blob.size
    return large_values.load(tx, value)


def _check_file_accepts(tx: Tx, files: Files, table_no: int, change: LocalChange) -> None:
    """Raise UsageError if a merged row would break a NOT NULL or CHECK constraint of its adopted file.

    The store's own table lacks those constraints. A delete needs no check.
    """
    if change.columns and (row := queries.Table(tx, change.schema, change.table).get(change.key)):
        # Cells that a delete has cleared are left out, so that the check uses the file's defaults for them.
        written = {name: value for name, value in row.columns.items() if name not in row.cleared}
        if files.refuses_edit(table_no, {**change.key, **written}, change.columns):
            raise UsageError("the merged row breaks a constraint of its file")


def _carry_out(context: Context, tx: Tx, files: Files, plans: Sequence[_Plan], delay_ms: int) -> None:
    """Write each plan's result, postpone it, or list the row's conflicts if there is nothing that can be written."""
    now_ms, changes = context.env.wall_ms(), []
    for plan in plans:
        queued = plan.queued
        # An event that arrived during the merge has queued the row again, so this result is out of date.
        if not merge_queue.is_unchanged(tx, queued):
            continue
        # The edits' authors write first, so that not every device signs the same result.
        is_others_turn = context.site not in plan.editors and 0 <= now_ms - queued.since_ms < delay_ms
        if plan.awaits_content or (plan.view is not None and (is_others_turn or context.env.writes_paused())):
            merge_queue.postpone(tx, queued, now_ms + RETRY_MS)
            continue
        merge_queue.remove(tx, queued.table_no, queued.key)
        if plan.view is not None and may_write(context):
            entry = context.tables.numbered(tx, queued.table_no)  # the write queues the row again for what is left
            change = LocalChange(entry.schema, entry.name, queries.key_of(queued.key), plan.columns, view=plan.view)
            if queued.table_no in context.adopted:
                _check_file_accepts(tx, files, queued.table_no, change)
            changes.append(change)
        else:
            conflict_store.open_unmerged(tx, queued.table_no, queued.key)
            repeats.join(tx, RowId(queued.table_no, queued.key))
    if changes:
        write_changes(context, tx, changes, ends_undo=False, checks_triggers=False)
        # Wakes `follow`, which looks at the queue again.
        context.pending.merges += 1
