"""Applied events of one batch, folded per row in memory, become row states, table rows and changes (SSP/1 §13).

Every touched row is loaded once and written once, however many events of the batch are about it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from meshnode.codec import cbor
from meshnode.engine.core.context import Context
from meshnode.features.conflicts.detection import ConflictDetector
from meshnode.features.conflicts.row_detection import Applied
from meshnode.limits import BATCH_EVENTS, SCHEMA_DRIFT_MS
from meshnode.merge.rows import RowFold, RowState
from meshnode.model.event import Event, Scalar
from meshnode.model.formatting import clock_text, key_text
from meshnode.model.hlc import Rank, hlc_of_rank, split_clock
from meshnode.store.log import changes, notices
from meshnode.store.log import held as waiting
from meshnode.store.log.changes import RowChange
from meshnode.store.log.value_lookup import lookup_values
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.previous_values import old_values, visible_rows, written_columns
from meshnode.store.tables.table_writer import RowWrite, TableWriter

Ranked: TypeAlias = list[tuple[Rank, Event]]
Old: TypeAlias = Mapping[bytes, dict[str, Any]]
"""By key bytes, what the columns of rows held before."""

_WHOLE: Final = frozenset((changes.RESURRECT, changes.SHOW))  # what nobody saw before is told whole


class Materializer:
    """Collects the applied events of one batch and writes them all at once."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        *,
        again: bool = False,
        seen: bool = False,
        contest: ConflictDetector | None = None,
    ) -> None:
        self._context = context
        self._tx = tx
        self._contest = contest
        self._again = again  # events that were applied before: what of them was ignored is metered already
        self._seen = seen  # SQL shows what these events say: somebody wrote it there
        self._tables: dict[int, tuple[TableEntry, ReplicatedTable, dict[bytes, Ranked]]] = {}
        self._ignored: Counter[tuple[int, str]] = Counter()
        self._changes: list[changes.ChangeRow] = []
        self.withheld: list[tuple[TableEntry, RowWrite]] = []

    def add(self, entry: TableEntry, destination: ReplicatedTable, *events: Event) -> None:
        """Events that were judged `applied`."""
        _, _, by_key = self._tables.setdefault(destination.no, (entry, destination, {}))
        for event in events:
            by_key.setdefault(event.key_bytes, []).append((event.rank, event))

    def write(self, now_ms: int) -> None:
        """Load, fold, write: rows of the destinations, their states, the changes, the meters."""
        for entry, destination, events in self._tables.values():
            self._write_table(entry, destination, events)
        changes.append(self._tx, self._changes)
        if self._contest is not None:
            self._contest.finish()
        if self._ignored:
            waiting.count_ignored(self._tx, self._ignored, now_ms)
            self._note_drift(now_ms)

    def _write_table(self, entry: TableEntry, destination: ReplicatedTable, events: Mapping[bytes, Ranked]) -> None:
        states = row_states.load(self._tx, destination.no, list(events))
        names = [column.name for column in destination.key]
        contest = self._contest
        writes = []
        seen_before: list[tuple[RowWrite, RowState]] = []  # rows that change under the eyes of readers, as they were
        for key_bytes, ranked in events.items():
            before, reason = states.get(key_bytes, (None, None))
            fold = self._fold(destination, before and before.copy(), ranked)
            if before and contest and contest.may_conflict(destination.no, key_bytes, before):
                contest.add(entry, key_bytes, before, _applied(destination, ranked))
            if fold.touched or reason is not None:
                key = ranked[0][1].key or {}
                write = RowWrite(key_bytes, tuple(map(key.get, names)), fold, reason)
                writes.append(write)
                if before and write.shown and fold.changed:
                    seen_before.append((write, before))
        old = self._old_of_log(destination, seen_before) if self._seen else self._old_of_sql(destination, seen_before)
        self._write_rows(destination, writes)
        self._note_changes(entry, destination, writes, events, old)

    def _old_of_sql(self, destination: ReplicatedTable, changing: Sequence[tuple[RowWrite, RowState]]) -> Old:
        """What these rows hold before they are written; nothing of one that SQL does not have."""
        found = visible_rows(self._tx, destination, [write.key for write, _ in changing])
        return {
            write.key_bytes: old_values(
                zip(destination.columns, shown, strict=False), written_columns(before, destination)
            )
            for (write, before), shown in zip(changing, found, strict=True)
        }

    def _old_of_log(self, destination: ReplicatedTable, changing: Sequence[tuple[RowWrite, RowState]]) -> Old:
        """The same where somebody wrote them in SQL already."""
        old = {}
        for write, before in changing:
            nulls = {name: None for name in destination.columns if name not in before.columns}
            signed = {**nulls, **lookup_values(self._tx, self._context.sites, before.columns)}
            old[write.key_bytes] = old_values(signed.items(), written_columns(before, destination))
        return old

    def retry(self, entry: TableEntry, destination: ReplicatedTable, keys: Sequence[bytes]) -> None:
        """Try rows again that the table did not allow: its schema is another now."""
        for start in range(0, len(keys), BATCH_EVENTS):
            writes = []
            for key_bytes, (state, reason) in row_states.load(
                self._tx, destination.no, keys[start : start + BATCH_EVENTS]
            ).items():
                key: Any = cbor.decode_untrusted(key_bytes)
                if destination.resolves(key):  # else it is of an earlier primary key
                    names = [column.name for column in destination.key]
                    writes.append(RowWrite(key_bytes, tuple([key[name] for name in names]), RowFold(state), reason))
            self._write_rows(destination, writes)
            for write in writes:
                if write.reason is None and write.fold.state.exists:
                    self._note_change(changes.SHOW, entry, destination, write, write.fold.state.upsert or b"", {})
            changes.append(self._tx, self._changes)  # whole rows, and there may be many: none of them waits in memory
            self._changes = []

    def _write_rows(self, destination: ReplicatedTable, writes: Sequence[RowWrite]) -> None:
        context = self._context
        if not self._seen:
            TableWriter(self._tx, context.env.sqlite, destination, context.sites, context.barred).write(writes)
        row_states.save(
            self._tx, [(destination.no, each.key_bytes, each.fold.state.pack(), each.reason) for each in writes]
        )
        allowed = False
        for each in writes:
            if each.reason is None and each.lost:
                report_lost_row(context, self._tx, destination, each)
            if each.reason is None and each.reason_before:
                allowed = True
        if allowed and not row_states.any_withheld(self._tx, destination.no):
            notices.end(self._tx, "withheld", table=destination.text)

    def _fold(self, destination: ReplicatedTable, state: RowState | None, ranked: Ranked) -> RowFold:
        fold = RowFold(state)
        for rank, event in ranked:
            columns = event.columns
            if columns is None:
                fold.delete(rank)
                continue
            accepted = destination.accepted(columns)
            if accepted is not columns:
                self._meter(destination.no, columns, accepted)
            fold.upsert(rank, accepted)
        return fold

    def _meter(self, table_no: int, columns: Mapping[str, Scalar], accepted: Mapping[str, Scalar]) -> None:
        if self._again:
            return
        for name in columns:
            if name not in accepted:
                self._ignored[(table_no, name)] += 1

    def _note_drift(self, now_ms: int) -> None:
        """Ignoring is expected while a mesh rolls through an upgrade, and a fault when it persists (SSP/1 §13.6)."""
        for entry, _, _ in self._tables.values():
            if not any(table_no == entry.no for table_no, _ in self._ignored):
                continue
            drifting = waiting.ignored_since(self._tx, entry.no or 0, now_ms - SCHEMA_DRIFT_MS, now_ms)
            if drifting:
                sample = f"events go on naming columns that the table does not have: {', '.join(drifting)[:300]}"
                self._context.record_notice(self._tx, "schema-drift", None, sample, table=entry.text)

    def _note_changes(
        self,
        entry: TableEntry,
        destination: ReplicatedTable,
        writes: Iterable[RowWrite],
        events: Mapping[bytes, Ranked],
        old: Old,
    ) -> None:
        for write in writes:
            fold = write.fold
            if write.reason is not None:
                self._note_withheld(entry, write)
            if fold.resurrected:
                self._note_resurrected(entry, write)
            op = _operation(write)
            if op is not None:
                ranked = events[write.key_bytes]
                newest = ranked[0][0] if len(ranked) == 1 else max(rank for rank, _ in ranked)
                self._note_change(op, entry, destination, write, newest, old.get(write.key_bytes, {}))

    def _note_change(
        self,
        op: str,
        entry: TableEntry,
        destination: ReplicatedTable,
        write: RowWrite,
        newest: Rank,
        old: dict[str, Any],
    ) -> None:
        """What readers of the table are told; of a row that they do not see any more, only that."""
        values: dict[str, Scalar] = {}
        cleared: list[str] = []
        partial = False
        if op not in changes.HIDES:
            values = _values(write, destination)
            cleared = _cleared(op, write, destination)
            partial = bool(write.lost) or (op in _WHOLE and _is_cut(entry, write.fold.state))
            if not old.keys() <= values.keys():
                old = {name: value for name, value in old.items() if name in values or name in cleared}
        physical, logical, site = split_clock(newest)
        change = RowChange(op, write.key_bytes, values, cleared, site, physical, logical, partial, old=old)
        self._changes.append(changes.row(self._context.allocate_change(), destination.no, change))

    def _note_withheld(self, entry: TableEntry, write: RowWrite) -> None:
        self.withheld.append((entry, write))
        sample = f"row {_key_text(write)} is withheld: {write.reason}"
        self._context.record_notice(self._tx, "withheld", None, sample, table=entry.text)

    def _note_resurrected(self, entry: TableEntry, write: RowWrite) -> None:
        """SSP/1 §13.2, and §13.4 where the horizon may have taken what the row should get back."""
        row = f"row {_key_text(write)}"
        self._context.record_notice(
            self._tx, "resurrected", None, f"{row} was deleted and exists again", table=entry.text
        )
        if _is_cut(entry, write.fold.state):
            sample = f"{row} exists again, possibly without values from below the horizon {clock_text(entry.horizon)}"
            self._context.record_notice(self._tx, "partial", None, sample, table=entry.text)


def _applied(destination: ReplicatedTable, ranked: Ranked) -> Applied:
    """What of the events the table takes."""
    return [(rank, None if event.columns is None else destination.accepted(event.columns)) for rank, event in ranked]


def report_lost_row(context: Context, tx: Tx, destination: ReplicatedTable, write: RowWrite) -> None:
    """Surface a row that was out of SQL while the events of its values were evicted (profile §5)."""
    names = ", ".join(write.lost)[:100]
    sample = f"row {_key_text(write)} is shown again without its values of {names}: their events were evicted"
    context.record_notice(tx, "partial", None, sample, table=destination.text)


def _key_text(write: RowWrite) -> str:
    return key_text(cbor.decode_untrusted(write.key_bytes))


def _operation(write: RowWrite) -> str | None:
    """What a reader of the table saw happen to the row, None where nothing."""
    fold = write.fold
    if write.reason is not None and fold.state.exists:
        return changes.WITHHOLD if write.shown else None
    if not fold.state.exists:
        return changes.DELETE if write.shown else None
    if fold.resurrected:
        return changes.RESURRECT
    if fold.existed and write.reason_before is not None:
        return changes.SHOW
    return changes.UPSERT if fold.changed else None


def _values(write: RowWrite, destination: ReplicatedTable) -> dict[str, Scalar]:
    """The columns that got another value, of a row that was not in SQL all that it has."""
    values = write.fold.values
    if not write.recalled and not write.lost:
        return values
    whole = {**dict.fromkeys(write.lost), **write.recalled, **values}
    return {name: value for name, value in whole.items() if name in destination.columns}


def _cleared(op: str, write: RowWrite, destination: ReplicatedTable) -> list[str]:
    """The columns that are cleared and were not: the first delete of a row clears what nobody ever wrote too."""
    fold = write.fold
    if op in _WHOLE:
        return fold.state.cleared(destination.columns)
    if not fold.tombstone_moved:
        return []
    cleared = fold.state.cleared(destination.columns)
    return cleared if fold.tombstone_before is None else [name for name in cleared if name in fold.cleared]


def _is_cut(entry: TableEntry, state: RowState) -> bool:
    """Whether what a row should get back above its tombstone may lie below the horizon (SSP/1 §13.4)."""
    return state.tombstone is not None and hlc_of_rank(state.tombstone) < entry.horizon
