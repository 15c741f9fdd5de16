"""Recompute rows from the retained log (SSP/1 §13.4, protocol §5, §9).

A rebuild runs in bounded steps, interleaved with other work. Each row keeps its values until one step writes all its
cells together. Events that arrive meanwhile are merged in before any further row is written. After a restart, the
remaining work starts over.
"""

from collections.abc import Callable, Collection
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.engine.apply.rematerialize import Rematerializer, RowUpdate
from meshnode.engine.conflicts.derivation import Derivation
from meshnode.engine.core.context import Context
from meshnode.limits import BATCH_EVENTS, MIB
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.blobs import blob_of, reference_in
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.formatting import clock_text, key_text
from meshnode.model.hlc import ZERO, Hlc, Rank, hlc_of_rank
from meshnode.store.blobs import references, waiting_rows
from meshnode.store.log import event_log, gaps, large_events, pending_evictions
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states, shapes
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.rebuild_buffer import RebuildBuffer

type Choice = Callable[[bytes, RowState], bool]
"""Selects the rows to recompute, given the encoded key and the row state."""

ROWS_LOOKED_AT: Final = 1024  # row states scanned per step
POSITIONS_PER_STEP: Final = 1024  # log positions read per step
BYTES_PER_STEP: Final = 4 * MIB  # event bytes read or row bytes written; a step always takes at least one


class Rebuild:
    """A rebuild of one table. Call `step` in separate transactions until it returns False; discard it on a rollback.

    There are three passes. The first selects rows with `choice`, unless `keys` lists them; with neither, every row in
    the table or the log is selected. The second merges the log's events by row. The third writes the rows in key order.

    Held events and events below the horizon are never used, and cells below the horizon keep their values. A row that
    loses a winning event is reported as partial if the horizon may hide the previous value.
    """

    def __init__(
        self,
        context: Context,
        tx: Tx,
        entry: TableEntry,
        destination: ReplicatedTable,
        choice: Choice | None = None,
        after: bytes = b"",
        *,
        keys: Collection[bytes] | None = None,
        former_horizon: Hlc = ZERO,
    ) -> None:
        self.after = after  # the encoded key of the last finished row
        self.rewritten = 0  # number of table rows changed
        self._context = context
        self._entry = entry
        self._destination = destination
        self._horizon = entry.horizon
        self._generation = context.generation
        self._choice = choice
        self._former_horizon = former_horizon  # the log may lack the events of cells below it
        self._selects_all = choice is None and keys is None
        # Each way of selecting rows has its own temporary table.
        self._buffer = RebuildBuffer("whole" if self._selects_all else "chosen" if keys is None else "named")
        self._buffer.create(tx)
        self._selected_to: bytes | None = after  # the last key scanned; None once selection is done
        self._has_rows = self._selects_all  # whether there is any row to recompute
        if keys is not None:
            self._buffer.expect(tx, keys)
            self._selected_to = None
            self._has_rows = True
        self._merged_to = 0  # the last log position merged

    def fits(self, entry: TableEntry, destination: ReplicatedTable) -> bool:
        """Return whether the rebuild is still valid: the table, its horizon and the membership are unchanged."""
        now = (entry.no, destination, entry.horizon, self._context.generation)
        return now == (self._entry.no, self._destination, self._horizon, self._generation)

    def step(self, tx: Tx) -> bool:
        """Run one bounded step. Return whether more remains."""
        newest = self._context.next_position - 1
        if self._selected_to is not None:  # the first pass is still running
            self._select_rows(tx, self._selected_to)
            more = self._selected_to is not None or self._has_rows
        else:
            if self._merged_to < newest:  # the second pass has not reached the end of the log
                self._merge_log_page(tx, newest)
            more = self._merged_to < newest or self._write_rows(tx)
        if not more:
            self._buffer.drop(tx)
        return more

    def _select_rows(self, tx: Tx, after: bytes) -> None:
        """First pass: select rows from the next page of row states."""
        page = row_states.page(tx, self._destination.no, after, ROWS_LOOKED_AT)
        keys = [key for key, state, _ in page if self._choice is None or self._choice(key, state)]
        self._buffer.expect(tx, keys)
        self._has_rows = self._has_rows or bool(keys)
        # The key to continue after, or None if this was the last page.
        self._selected_to = page[-1][0] if len(page) == ROWS_LOOKED_AT else None

    def _merge_log_page(self, tx: Tx, newest: int) -> None:
        """Merge the next page of the table's events, skipping those that are held or below the horizon."""
        top = min(self._merged_to + POSITIONS_PER_STEP, newest)
        found, self._merged_to = event_log.read_table_up(tx, self._destination.no, self._merged_to, top, BYTES_PER_STEP)
        events: dict[bytes, list[Event]] = {}
        for event in (event_log.parse(each.event) for each in found):
            # Rows up to `after` are finished, and take new events through the normal apply path.
            if self._is_usable(event) and event.key_bytes > self.after:
                events.setdefault(event.key_bytes, []).append(event)
        for key_bytes, row_events in events.items():  # one row in memory at a time: its values may be large
            merge = self._buffer.find(tx, key_bytes)
            if merge is None and not self._selects_all:
                continue  # the row was not selected
            merge = merge or RowMerge(None)
            for event in row_events:
                _merge_event(merge, self._destination, event)
            self._buffer.save(tx, key_bytes, merge)

    def _is_usable(self, event: Event) -> bool:
        """Return whether an event may feed a row: it is above the horizon, fits the table's key and is not revoked."""
        if event.hlc < self._entry.horizon or not self._destination.takes(event):
            return False
        return self._context.keeps(event.site, event.hlc)

    def _write_rows(self, tx: Tx) -> bool:
        """Third pass: write the next page of rows, and derive their conflicts. Return False if none was left."""
        page = self._buffer.page(tx, self.after, BATCH_EVENTS, BYTES_PER_STEP)
        if not page:
            return False
        before = row_states.load(tx, self._destination.no, [key_bytes for key_bytes, _ in page])
        waiting = waiting_rows.of_rows(tx, self._destination.no, [key_bytes for key_bytes, _ in page])
        updates = []
        for key_bytes, from_log in page:
            key = key_values(self._destination, key_bytes)
            if key is not None:  # None: the row belongs to a former primary key
                state, withheld_reason = before.get(key_bytes, (None, None))
                if key_bytes in waiting:
                    unmerged = waiting[key_bytes].keys() - (state.ranks() if state else ())
                    from_log = self._merge_without(tx, key_bytes, unmerged)
                merge = self._with_kept_state(tx, state, from_log)
                self._index_blobs(tx, key_bytes, merge)
                updates.append(RowUpdate(key_bytes, key, state, withheld_reason, merge.state, merge.values))
                _note_partial(self._context, tx, self._entry, self._destination, updates[-1])
        self.rewritten += self._rematerializer(tx).write(updates)
        # A selected row may have lost one side of a conflict without any change to its state.
        states = {each.key_bytes: each.after for each in updates if not self._selects_all or each.after != each.before}
        Derivation(self._context, tx, self._entry, self._destination).rebuild(states)
        # Old versions can become current again.
        large_events.expand(tx, event_log.positions_of(tx, {rank for each in states.values() for rank in each.ranks()}))
        self.after = page[-1][0]
        return True

    def _merge_without(self, tx: Tx, key_bytes: bytes, unmerged: Collection[Rank]) -> RowMerge:
        """Merge a row's events again without those that wait, so that a rebuild shows no part of a changeset."""
        merge = RowMerge(None)
        for _, event in event_log.of_row(tx, self._destination.no, key_bytes, annotations=True):
            if self._is_usable(event) and event.rank not in unmerged:
                _merge_event(merge, self._destination, event)
        return merge

    def _index_blobs(self, tx: Tx, key_bytes: bytes, merge: RowMerge) -> None:
        """Register the blobs of the row's current values as needed again.

        Compaction drops the reference to an overwritten blob, but a purge of the later write makes that blob current.
        """
        current = {
            blob_of(reference) for reference in map(reference_in, merge.values.values()) if reference is not None
        }
        if not current:
            return
        for position, event in event_log.of_row(tx, self._destination.no, key_bytes, annotations=True):
            needed = current.intersection(map(blob_of, event.references().values()))
            if not needed <= references.at(tx, position):  # the event's index entries lack one of them
                references.add(tx, position, self._context.sites.number(tx, event.site), self._destination.no, event)

    def _rematerializer(self, tx: Tx) -> Rematerializer:
        """Return the row writer. It reports changes as caused by a purge; the subclass for repairs overrides that."""
        return Rematerializer(self._context, tx, self._entry, self._destination, taken_back=True)

    def _kept_state(self, _tx: Tx, state: RowState) -> RowState:
        """Return the part of a row state to keep as it is, because the log may lack its events."""
        return frozen_state(state, max(self._entry.horizon, self._former_horizon), self._context)

    def _with_kept_state(self, tx: Tx, state: RowState | None, from_log: RowMerge) -> RowMerge:
        """Merge the state computed from the log with the part of the stored `state` whose events may be evicted."""
        merge = RowMerge(None if state is None else self._kept_state(tx, state))
        logged = from_log.state
        if logged.tombstone is not None:
            merge.delete(logged.tombstone)
        if logged.upsert is not None:
            merge.upsert(logged.upsert, {})  # the row's newest upsert may have won no column
        for name, rank in logged.columns.items():
            merge.upsert(rank, {name: from_log.values[name]})
        return merge


def abandon(context: Context, tx: Tx) -> None:
    """Discard all rebuilds in progress, because events that they have read are being removed."""
    context.pending.jobs.clear()
    # These are the temporary tables of the three ways in which `Rebuild` selects rows.
    for name in ("whole", "chosen", "named"):
        RebuildBuffer(name).drop(tx)


def drop_horizon(context: Context, tx: Tx, entry: TableEntry) -> None:
    """Set the table's horizon to zero, and schedule the retained events below it to be applied again."""
    number = context.tables.number(tx, entry)
    # The evicted events may never return, so later purges must still keep the cells below this horizon.
    gaps.note_former_horizon(tx, number, entry.horizon)
    context.tables.set_horizon(tx, entry, ZERO)
    pending_evictions.finish(tx, number)  # cancels an eviction that is still running
    shapes.replay_later(tx, number, context.next_position)
    context.pending.schema_update = True  # the job for schema changes runs the replay


def frozen_state(state: RowState, horizon: Hlc, context: Context) -> RowState:
    """Return the part of a row state below the horizon, which cannot be recomputed from the log.

    Revoked writes are left out (protocol §9). A rank identifies its signer even after the event is evicted.
    """

    def stays(rank: Rank) -> bool:
        hlc = hlc_of_rank(rank)
        return hlc < horizon and context.keeps(rank[SITE_OF_RANK], hlc)

    return partial_state(state, stays)


def partial_state(state: RowState, keep: Callable[[Rank], bool]) -> RowState:
    """Return a row state reduced to the ranks that satisfy `keep`."""
    tombstone, upsert = state.tombstone, state.upsert
    columns = {name: rank for name, rank in state.columns.items() if keep(rank)}
    upsert = upsert if upsert is not None and keep(upsert) else None
    if upsert is None and columns:
        upsert = max(columns.values())  # the newest remaining upsert that is known
    return RowState(tombstone if tombstone is not None and keep(tombstone) else None, upsert, columns)


def _merge_event(merge: RowMerge, destination: ReplicatedTable, event: Event) -> None:
    merge.apply(event.rank, None if event.columns is None else destination.accepted(event.columns))


def key_values(destination: ReplicatedTable, key_bytes: bytes) -> tuple[Any, ...] | None:
    """Decode a key into primary key order. Return None if it belongs to a former primary key."""
    key: Any = cbor.decode_untrusted(key_bytes)
    if not destination.resolves(key):
        return None
    return tuple(key[column.name] for column in destination.key)


def _note_partial(context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, update: RowUpdate) -> None:
    """Mark a row as partial if it lost a write whose predecessor may lie below the horizon."""
    if update.before is None or entry.horizon == ZERO:  # the row is new, or nothing was ever evicted
        return
    after = update.after
    known = ((name, rank) for name, rank in update.before.columns.items() if name in destination.columns)
    lost_a_cell = any(_was_reverted(rank, after.columns.get(name)) for name, rank in known)
    if (
        lost_a_cell
        or _was_reverted(update.before.upsert, after.upsert)
        or _was_reverted(update.before.tombstone, after.tombstone)
    ):
        key, horizon = key_text(cbor.decode_untrusted(update.key_bytes)), clock_text(entry.horizon)
        sample = f"row {key} was rebuilt and may lack values from before the history cutoff {horizon}"
        context.record_notice(tx, "partial", None, sample, table=entry.text)
        update.partial = True


def _was_reverted(before: Rank | None, after: Rank | None) -> bool:
    """Return whether the write `before` has given way to an older one, or to none."""
    return before is not None and (after is None or after < before)
