"""Merge a batch's applied events into row states, table rows and change feed entries (SSP/1 §13).

Each affected row is loaded once and written once, however many events touch it. For each table:

1. Set aside the events that must wait, and add those that need not wait any longer (`merge_gate.py`).
2. Load the row states, and derive conflicts while those still name the earlier winners.
3. Merge the events into the states (`merge/rows.py`).
4. Read the values that are about to be overwritten, for the change feed.
5. Write the table and the states.

If the events are uniform (`uniform_upserts.py`), steps 3 and 5 are decided once for all rows.

The state is saved even if a constraint or trigger refuses the row, which is then withheld. Devices with different
constraints thus still agree on the state, and the row is tried again with its next event.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.engine.apply import early_edits
from meshnode.engine.apply.merge_gate import MergeGate, Ranked
from meshnode.engine.apply.uniform_upserts import UniformUpserts, find_uniform
from meshnode.engine.conflicts.derivation import Derivation
from meshnode.engine.conflicts.without_ancestry import Arrivals
from meshnode.engine.core.context import Context
from meshnode.limits import BATCH_EVENTS, MIB, SCHEMA_DRIFT_MS
from meshnode.merge.rows import RowMerge, RowState, pack_upserted
from meshnode.model.event import Cell, Event
from meshnode.model.formatting import clock_text, key_text
from meshnode.model.hlc import Rank, hlc_of_rank, split_clock
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import changes, changesets, held, notices
from meshnode.store.log.changes import RowEffect
from meshnode.store.log.event_log import NewEvent
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import pending_rows, row_states, withholding
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import old_values, visible_rows, written_columns
from meshnode.store.tables.table_writer import MergedRow, TableWriter, Upsert
from meshnode.store.tables.withholding import Cause
from meshnode.wire.frames import Stage

type Old = Mapping[bytes, dict[str, Any]]
"""Previous column values, by encoded row key."""

_FULL_ROW: Final = frozenset((changes.RESURRECT, changes.SHOW))  # these changes carry the full row
_PAGE_BYTES: Final = 4 * MIB  # of released events in memory
SKIPPED_ROWS_PER_STEP: Final = 16  # small, so that a rollback wastes little work


class Materializer:
    """Collects the applied events of one batch and writes them all at once."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        *,
        replay: bool = False,
        states_only: bool = False,
        local: bool = False,
        stage: Stage | None = None,
        after_gap: bool = False,
    ) -> None:
        self._context = context
        self._tx = tx
        self._replay = replay  # a replay: ignored columns have already been counted
        self._states_only = states_only  # the tables already have these values
        self._local = local  # the events are being written on this device
        self._stage = stage  # of the catch-up that brought the events
        self._has_arrived = not (replay or states_only or local)  # the events come from peers, and are new to the rows
        # Whether an edit may have overtaken its row. The current state lacks only writes that are superseded.
        self._may_be_early = self._has_arrived and stage is not Stage.STATE
        self._after_gap = after_gap  # their authors' earlier events may be missing
        self._has_references = False
        self._tables: dict[int, tuple[TableEntry, ReplicatedTable, dict[bytes, Ranked]]] = {}
        self._ignored: Counter[tuple[int, str, bytes]] = Counter()  # by table, column and author
        self._changes: list[changes.ChangeRow] = []
        self._positions: dict[bytes, int] = {}  # log positions by event id
        self.withheld: list[tuple[TableEntry, MergedRow]] = []

    def add(self, entry: TableEntry, destination: ReplicatedTable, *events: Event) -> None:
        """Queue events whose verdict is `applied`."""
        _, _, by_key = self._tables.setdefault(destination.no, (entry, destination, {}))
        for event in events:
            by_key.setdefault(event.key_bytes, []).append((event.rank, event))
            if event.referring:  # it refers to a blob, so its row may have to wait for the content
                self._has_references = True

    def write(
        self, now_ms: int, logged: Iterable[NewEvent] = (), *, completed: Mapping[bytes, int] | None = None
    ) -> None:
        """Write the queued events' rows, row states, changes, conflicts and ignored-column counts.

        Change feed entries may refer to the `logged` events instead of repeating their values. `completed` has the
        sizes of the changesets that these complete.
        """
        self._positions = {event.event_id: position for position, _, _, _, event in logged}
        completed = dict(completed or {})
        for _, destination, events in () if self._replay else self._tables.values():
            ended = early_edits.track(
                self._context, self._tx, destination, events, may_wait=self._may_be_early, after_gap=self._after_gap
            )
            completed.update(dict.fromkeys(ended, 1))
        if self._has_references or waiting_rows.exist(self._tx) or (not self._local and changesets.exist(self._tx)):
            gate = MergeGate(self._context, self._tx, self._positions, local=self._local, stage=self._stage)
            for _, destination, events in self._tables.values():
                gate.add(destination, events)
            self._write_admitted(gate.admit(completed))
        else:  # nothing waits, and nothing can have to
            for entry, destination, events in self._tables.values():
                self._write_table(entry, destination, events)
        self._finish(now_ms)

    def write_released(self, now_ms: int) -> bool:
        """Merge the events that need not wait any longer. Return whether rows with large values remain to be merged."""
        gate = MergeGate(self._context, self._tx, self._positions, stage=self._stage)
        gate.add_all_waiting()
        self._write_admitted(gate.admit({}))
        self._finish(now_ms)
        return gate.has_more

    def _write_admitted(self, admitted: Iterable[tuple[ReplicatedTable, bytes, Ranked]]) -> None:
        """Write rows a page at a time, because a released changeset may be larger than memory."""
        for table_no, rows in groupby(admitted, lambda row: row[0].no):
            entry, page, size = self._context.tables.numbered(self._tx, table_no), {}, 0
            for destination, key, ranked in rows:
                self._tables.setdefault(table_no, (entry, destination, {}))
                page[key] = ranked
                size += sum(len(event.data) for _, event in ranked)
                if size >= _PAGE_BYTES:
                    self._write_table(entry, destination, page)
                    changes.append(self._tx, self._changes)
                    page, size, self._changes = {}, 0, []
            if page:
                self._write_table(entry, destination, page)

    def _finish(self, now_ms: int) -> None:
        changes.append(self._tx, self._changes)
        if self._ignored:
            held.count_ignored(self._tx, self._ignored, now_ms)
            self._note_drift(now_ms)

    def _write_table(self, entry: TableEntry, destination: ReplicatedTable, events: Mapping[bytes, Ranked]) -> None:
        """Merge one table's events, given by row key, into its rows. These are steps 2 to 5 above."""
        stored = row_states.load_packed(self._tx, destination.no, list(events))
        states = {key: (row_states.unpack_state(packed), reason) for key, packed, reason in stored}
        if self._may_be_early:
            early_edits.report_partial(self._context, self._tx, destination, events, states)
        Derivation(self._context, self._tx, entry, destination, local=self._local).add_events(events, states)
        if states and self._has_arrived:
            Arrivals(self._context, self._tx, destination, self._positions).compare(events, states)
        old: Old = {}  # once read, these values may be overwritten
        unread = [*destination.columns]
        uniform = None if self._states_only else find_uniform(destination, events, states)
        if uniform and all(each.event.event_id in self._positions for each in uniform.winners):
            existing = [(each, each.before) for each in uniform.winners if each.before]
            old = self._old_values(destination, existing, [name for name in unread if name in uniform.names])
            unread = [name for name in unread if name not in uniform.names]
            if self._table_writer(destination).write_uniform(uniform.names, uniform.winners):
                self._record_uniform(destination, uniform, stored, old)
                return
        writes, changing = self._merge_rows(destination, events, states)
        if not self._states_only:
            others = self._old_values(destination, changing, unread)
            old = {key: cells | old.get(key, {}) for key, cells in others.items()}
        self._write_rows(destination, writes, stored)
        self._note_changes(entry, destination, writes, events, old)

    def _record_uniform(
        self, destination: ReplicatedTable, uniform: UniformUpserts, stored: Iterable[row_states.PackedRow], old: Old
    ) -> None:
        """Store the states of rows that uniform events have written, and queue their change feed entries."""
        table_no, names, winners = destination.no, uniform.names, uniform.winners
        rows = [(table_no, each.key_bytes, pack_upserted(each.before, each.rank, names), None) for each in winners]
        row_states.replace(self._tx, table_no, [packed for key, packed, _ in stored if key in old], rows)
        for each in winners:
            change = RowEffect(changes.UPSERT, each.key_bytes, {}, [], b"", 0, 0, old=old.get(each.key_bytes, {}))
            position = self._positions[each.event.event_id]
            self._changes.append(changes.row(self._context.counters.allocate_change(), table_no, change, position))

    def _merge_rows(
        self, destination: ReplicatedTable, events: Mapping[bytes, Ranked], states: row_states.Loaded
    ) -> tuple[list[MergedRow], list[tuple[MergedRow, RowState]]]:
        """Return the rows to write, and those among them that are visible and change, with their previous state."""
        key_names = [column.name for column in destination.key]
        writes, changing = [], []
        for key_bytes, ranked in events.items():
            before, reason = states.get(key_bytes, (None, None))
            # Merging changes the state in place, and `before` is still needed.
            merge = self._merge_events(destination, before and before.copy(), ranked)
            if merge.touched or reason is not None:  # a withheld row is retried even if its state is unchanged
                key = ranked[0][1].key or {}
                write = MergedRow(key_bytes, tuple(map(key.get, key_names)), merge, reason)
                writes.append(write)
                if before and write.shown and merge.changed:
                    changing.append((write, before))
            elif self._stage is not Stage.HISTORY or (merge.state.exists and merge.state.tombstone is not None):
                # Even a write that has lost matters to an adopted file. It can show who first gave the row a unique
                # value, or that the row was inserted again (`whole_rows.py`). A catch-up's history would queue every
                # row a second time, so there only the latter counts.
                pending_rows.add(self._tx, [RowId(destination.no, key_bytes)])
        return writes, changing

    def _old_values(
        self,
        destination: ReplicatedTable,
        changing: Sequence[tuple[MergedRow | Upsert, RowState]],
        columns: Sequence[str],
    ) -> Old:
        """Read the values about to be overwritten, given each row and its previous state. A missing row has none."""
        table_rows = visible_rows(self._tx, destination, [write.key for write, _ in changing], columns)
        return {
            write.key_bytes: old_values(zip(columns, values, strict=False), written_columns(before, destination))
            for (write, before), values in zip(changing, table_rows, strict=True)
        }

    def retry(self, entry: TableEntry, destination: ReplicatedTable, keys: Sequence[bytes]) -> None:
        """Try again to write withheld rows, for example after a schema change."""
        for start in range(0, len(keys), BATCH_EVENTS):
            writes = []
            stored = row_states.load_packed(self._tx, destination.no, keys[start : start + BATCH_EVENTS])
            for key_bytes, packed, reason in stored:
                state = row_states.unpack_state(packed)
                key: Any = cbor.decode_untrusted(key_bytes)
                if destination.resolves(key):  # otherwise it belongs to a former primary key
                    names = [column.name for column in destination.key]
                    writes.append(MergedRow(key_bytes, tuple([key[name] for name in names]), RowMerge(state), reason))
            self._write_rows(destination, writes, stored)
            for write in writes:
                if write.reason is None and write.merge.state.exists:  # the table has accepted the row this time
                    self._note_change(changes.SHOW, entry, destination, write, write.merge.state.upsert or b"", {})
            changes.append(self._tx, self._changes)  # flush each page, since full rows can be large
            self._changes = []

    def _write_rows(
        self, destination: ReplicatedTable, writes: Sequence[MergedRow], stored: Iterable[row_states.PackedRow]
    ) -> None:
        """Write rows and their states, and end the table's `withheld` notice once its last such row is shown.

        `stored` has the row states from before the merge.
        """
        if not self._states_only:
            self._table_writer(destination).write(writes)  # sets each row's `reason`
        written = {write.key_bytes for write in writes}
        rows = [(destination.no, write.key_bytes, write.merge.state.pack(), write.reason) for write in writes]
        row_states.replace(self._tx, destination.no, [packed for key, packed, _ in stored if key in written], rows)
        any_shown_again = False
        for write in writes:
            if write.reason is None and write.lost:  # visible again, but the events of some values were evicted
                report_lost_row(self._context, self._tx, destination, write)
            if write.reason is None and write.reason_before:
                any_shown_again = True
        if any_shown_again and not row_states.any_withheld(self._tx, destination.no):
            notices.end(self._tx, "withheld", table=destination.text)

    def _table_writer(self, destination: ReplicatedTable) -> TableWriter:
        context = self._context
        return TableWriter(self._tx, context.env.sqlite, destination, context.sites, context.pending.barred)

    def _merge_events(self, destination: ReplicatedTable, state: RowState | None, ranked: Ranked) -> RowMerge:
        """Apply a row's events to its state, leaving out the columns that the table does not accept."""
        merge = RowMerge(state)
        for rank, event in ranked:
            columns = event.columns
            if columns is None:
                merge.delete(rank)
                continue
            accepted = destination.accepted(columns)
            if accepted is not columns:  # a copy, which may lack some columns
                self._count_ignored(destination, event, accepted)
            merge.upsert(rank, accepted)
        return merge

    def _count_ignored(self, destination: ReplicatedTable, event: Event, accepted: Mapping[str, Cell]) -> None:
        """Count the event's columns that the table does not take, for the `schema-drift` notice and a replay."""
        if self._replay:  # these events were counted when they arrived
            return
        cells = event.written_or_lost
        if event.is_annotation:  # its lost values count too, so that they are listed once their columns exist
            accepted = destination.accepted(cells)
        for name in cells:
            if destination.aliases.get(name, name) not in accepted:
                self._ignored[(destination.no, name, event.site)] += 1

    def _note_drift(self, now_ms: int) -> None:
        """Record a notice if columns stay ignored for longer than a rolling upgrade should take (SSP/1 §13.6)."""
        for entry, _, _ in self._tables.values():
            if not any(table_no == entry.no for table_no, _, _ in self._ignored):
                continue
            drifting = held.ignored_since(self._tx, entry.no or 0, now_ms - SCHEMA_DRIFT_MS, now_ms)
            if drifting:
                sample = f"other devices keep writing columns that this table lacks: {', '.join(drifting)[:300]}"
                self._context.record_notice(self._tx, "schema-drift", None, sample, table=entry.text)

    def _note_changes(
        self,
        entry: TableEntry,
        destination: ReplicatedTable,
        writes: Iterable[MergedRow],
        events: Mapping[bytes, Ranked],
        old: Old,
    ) -> None:
        """Queue a change feed entry for each visibly changed row, and report withheld and resurrected rows."""
        for write in writes:
            merge = write.merge
            if write.reason is not None:
                self._note_withheld(entry, write)
            if merge.resurrected:
                self._note_resurrected(entry, write)
            op = _operation(write)
            if op is not None:
                ranked = events[write.key_bytes]
                newest, event = ranked[0] if len(ranked) == 1 else max(ranked, key=itemgetter(0))
                self._note_change(op, entry, destination, write, newest, old.get(write.key_bytes, {}), event)

    def _note_change(
        self,
        op: str,
        entry: TableEntry,
        destination: ReplicatedTable,
        write: MergedRow,
        newest: Rank,
        old: dict[str, Any],
        event: Event | None = None,  # the event whose rank is `newest`
    ) -> None:
        """Queue a change feed entry. It carries no new values if the row is no longer visible.

        `newest` is the rank that dates the change, and `old` has the row's previous values.
        """
        values: dict[str, Cell] = {}
        cleared: list[str] = []
        partial = False
        if op not in changes.HIDES:
            values = _changed_values(write, destination)
            cleared = _cleared(op, write, destination)
            # A row that returns may lack values whose events were evicted.
            partial = bool(write.lost) or (op in _FULL_ROW and _may_be_partial(entry, write.merge.state))
            if old and not old.keys() <= values.keys():  # keep the old values of only the changed columns
                old = {name: value for name, value in old.items() if name in values or name in cleared}
        # If one logged event has exactly these values, refer to it instead of storing them twice.
        position = self._positions.get(event.event_id) if event and changes.is_effect_of(values, event) else None
        physical, logical, site = split_clock(newest) if position is None else (0, 0, b"")
        values = values if position is None else {}
        change = RowEffect(op, write.key_bytes, values, cleared, site, physical, logical, partial, old=old)
        self._changes.append(changes.row(self._context.counters.allocate_change(), destination.no, change, position))

    def _note_withheld(self, entry: TableEntry, write: MergedRow) -> None:
        self.withheld.append((entry, write))
        sample = f"row {_key_text(write)} is rejected: {withholding.describe(write.reason)}"
        self._context.record_notice(self._tx, "withheld", None, sample, table=entry.text)

    def _note_resurrected(self, entry: TableEntry, write: MergedRow) -> None:
        """Record a resurrection (SSP/1 §13.2), and whether the horizon may have left the row partial (§13.4)."""
        row = f"row {_key_text(write)}"
        self._context.record_notice(
            self._tx, "resurrected", None, f"{row} was deleted, then recreated by a later write", table=entry.text
        )
        if _may_be_partial(entry, write.merge.state):
            sample = f"{row} was recreated and may lack values before the history cutoff {clock_text(entry.horizon)}"
            self._context.record_notice(self._tx, "partial", None, sample, table=entry.text)


def report_lost_row(context: Context, tx: Tx, destination: ReplicatedTable, write: MergedRow) -> None:
    """Record that a row is back without some values, which were evicted while it was hidden (protocol §5)."""
    names = ", ".join(write.lost)[:100]
    sample = f"row {_key_text(write)} was restored without the values of {names}: their changes were evicted"
    context.record_notice(tx, "partial", None, sample, table=destination.text)


def _key_text(write: MergedRow) -> str:
    return key_text(cbor.decode_untrusted(write.key_bytes))


def _operation(write: MergedRow) -> str | None:
    """Return the change that a reader of the table would observe, or None if there is none."""
    merge = write.merge
    if merge.values and merge.tombstone_before is None and write.reason is None and write.reason_before is None:
        return changes.UPSERT
    if not merge.state.exists:
        return changes.DELETE if write.shown else None
    if write.reason is not None:  # withheld now
        return changes.WITHHOLD if write.shown else None
    if merge.resurrected:  # written again after a delete
        return changes.RESURRECT
    if merge.existed and write.reason_before is not None:  # no longer withheld
        return changes.SHOW
    return changes.UPSERT if merge.changed else None


def _changed_values(write: MergedRow, destination: ReplicatedTable) -> dict[str, Cell]:
    """Return the changed columns, or all columns if the row was not in the table."""
    values = write.merge.values
    # For a row that returns, the other values were `recalled` from the log, or are `lost` with their events.
    if not write.recalled and not write.lost:
        return values
    whole = {**dict.fromkeys(write.lost), **write.recalled, **values}
    return {name: value for name, value in whole.items() if name in destination.columns}


def _cleared(op: str, write: MergedRow, destination: ReplicatedTable) -> list[str]:
    """Return the columns that a delete has newly cleared in a row that still exists, because of a later write.

    A row's first delete also clears the columns that were never written.
    """
    merge = write.merge
    if op in _FULL_ROW:  # the row reappears, so its entry describes every column
        return merge.state.cleared(destination.columns)
    if not merge.tombstone_moved:  # the batch has no newer delete
        return []
    # `state.cleared` has every column without a write since the last delete. `merge.cleared` has only those that this
    # batch's deletes cleared.
    cleared = merge.state.cleared(destination.columns)
    return cleared if merge.tombstone_before is None else [name for name in cleared if name in merge.cleared]


def _may_be_partial(entry: TableEntry, state: RowState) -> bool:
    """Return whether writes made after the row's last delete may have been evicted (SSP/1 §13.4)."""
    return state.tombstone is not None and hlc_of_rank(state.tombstone) < entry.horizon


def retry_skipped_rows(context: Context, tx: Tx) -> bool:
    """Retry the next rows that were skipped because others caused rollbacks. Return whether more may remain.

    When triggers abort a job too often with RAISE(ROLLBACK), the job skips the rest of that table (protocol §5). Each
    call here has the same rollback limit and settles at least the rows that aborted it, so the work is bounded by the
    number of rows. After a restart, all withheld rows are retried.
    """
    for entry in context.tables.registered(tx):
        destination = context.destination(tx, entry)
        if destination is None:
            continue  # its withheld rows are retried once the table is usable
        keys = row_states.withheld_because(tx, destination.no, Cause.UNTRIED, SKIPPED_ROWS_PER_STEP)
        if keys:
            materializer = Materializer(context, tx)
            materializer.retry(entry, destination, keys)
            materializer.write(context.env.wall_ms())
            return True
    context.pending.untried_rows = False  # none is left, so the writer stops calling this
    return False
