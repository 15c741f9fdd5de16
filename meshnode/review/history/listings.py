"""List the changes of one row with their old and new values, or the recent transactions with their first rows."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from meshnode.api.interface import PAGE_BYTES, values_size
from meshnode.api.views.common import Key
from meshnode.api.views.history import (
    ActivityPage,
    CellChange,
    ChangedRow,
    HistoryEntry,
    RowHistory,
    TransactionView,
)
from meshnode.app_files.whole_files.timeline import Timeline
from meshnode.errors import UsageError
from meshnode.merge.rows import RowMerge
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK, same_value
from meshnode.model.event import Event
from meshnode.model.formatting import quoted
from meshnode.model.hlc import LAST, Hlc, Rank
from meshnode.model.membership import Membership
from meshnode.model.row_names import row_name
from meshnode.model.site import site_text
from meshnode.model.tokens import is_internal, without_internal
from meshnode.review.history import transactions
from meshnode.review.history.completeness import file_warnings
from meshnode.review.history.merged_cells import MergedCells
from meshnode.review.history.table_history import TableHistory, time_of, usable_tables
from meshnode.review.history.transactions import LoggedTransaction
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.blobs import large_values
from meshnode.store.sqlite import row_hashes
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of, presentable

_NO_CONTENT: Final = "changes to column {} are left out where this device lacks the content of a large value"
_UNKNOWN_BEFORE: Final = "`before` must be a change in this row's history, not {}"
_ROWS_LISTED: Final = 5


def row_history(history: TableHistory, key: Key, before: str | None, limit: int) -> RowHistory:
    """Return a page of a row's history, newest first.

    `before` is the id of the previous page's last event. A page ends early once it reaches `PAGE_BYTES`.
    """
    key = history.key_columns(key)
    names = {each.site: each.name for each in named_sites(history.tx, history.membership.members())}
    rows = [key_bytes for key_bytes, _ in history.states_of(key)]
    up_to = LAST if before is None else _clock_of(history, rows, before)
    # One more entry than the page holds tells whether more follow.
    streams = (_entries(history, row, up_to, limit + 1, names, number) for number, row in enumerate(rows, 1))
    entries = merge(*streams, key=lambda each: each[0].rank, reverse=True)
    if before is not None and not any(entry.event == before for _, entry in entries):  # skips to that entry
        raise UsageError(_UNKNOWN_BEFORE.format(quoted(before)))
    page, room, doubts = [], PAGE_BYTES, set()
    for event, entry in islice(entries, limit):
        doubts.add(history.completeness.doubt_about(event, event.hlc.physical))
        page.append(_with_large_values(history.tx, entry, doubts))
        room -= changes_size(page[-1].changes)
        if room <= 0:
            break
    return RowHistory(
        table=history.table.text,
        key=key,
        entries=page,
        more=next(entries, None) is not None,
        warnings=[*history.completeness.warnings(), *sorted(doubts - {""}), *history.completeness.old_peer_warnings()],
    )


def _clock_of(history: TableHistory, rows: Sequence[bytes], event_id: str) -> Hlc:
    """Return the clock of an event of one of these rows. Raises UsageError if there is none."""
    with suppress(TypeError, ValueError):  # not hexadecimal
        for row in rows:
            if hlc := row_hashes.clock_of(history.tx, history.table.no, row, bytes.fromhex(event_id)):
                return hlc
    raise UsageError(_UNKNOWN_BEFORE.format(quoted(event_id)))


def _with_large_values(tx: Tx, entry: HistoryEntry, doubts: set[str]) -> HistoryEntry:
    """Load an entry's large values. A change with one whose content is missing is left out, with a warning."""
    changes = []
    for each in entry.changes:
        old, new = large_values.load(tx, each.old), large_values.load(tx, each.new)
        if not isinstance(old, LargeValue) and not isinstance(new, LargeValue):
            changes.append(replace(each, old=presentable(old), new=presentable(new)))
        else:
            doubts.add(_NO_CONTENT.format(quoted(each.column)))
    return replace(entry, changes=changes, certain=entry.certain and len(changes) == len(entry.changes))


def cell_changes(names: Sequence[str], old: Mapping[str, Any], new: Mapping[str, Any]) -> list[CellChange]:
    """Pair the old and new values of these columns, leaving out the internal ones."""
    return [
        CellChange(column=name, old=presentable(old.get(name)), new=presentable(new.get(name)))
        for name in names
        if not is_internal(name)
    ]


def changes_size(changes: Sequence[CellChange]) -> int:
    return sum(values_size({"old": each.old, "new": each.new}) for each in changes)


def _entries(
    history: TableHistory, key: bytes, up_to: Hlc, at_once: int, names: Mapping[bytes, str], incarnation: int
) -> Iterator[tuple[Event, HistoryEntry]]:
    """Describe one row's events, newest first. They are read `at_once` at a time, and replayed forwards."""
    following, merged = None, MergedCells(history)
    for batch in _batches(history.events(key, up_to), at_once):
        written = {name for event in batch for name in _replaced_columns(history, event)}
        row = history.row_before(key, batch[-1].rank, written)
        described = []
        for event in reversed(batch):
            entry = _entry(history, row, event, names.get(event.site, ""), incarnation)
            if merged.is_write_back(event):  # its signer is not the author of what it adds
                entry = replace(entry, name="", merged=True)
            elif merged.builds_on_revoked(event):
                entry = replace(entry, certain=False)
            described.append((event, entry, row.state.exists))
            history.replay(row, [event])
        for event, entry, existed in reversed(described):
            # A device signs a delete before it inserts a key again, which the user did not ask for.
            precedes_own_write = following and following.site == event.site and following.columns is not None
            is_automatic_delete = event.columns is None and not existed and precedes_own_write and entry.certain
            if not is_automatic_delete:
                yield event, entry
            following = event


def _batches(events: Iterator[Event], most: int) -> Iterator[list[Event]]:
    batch, size = [], 0
    for event in events:
        batch.append(event)
        size += len(event.data)
        if len(batch) == most or size >= PAGE_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _replaced_columns(history: TableHistory, event: Event) -> Collection[str]:
    """Return the columns that an event writes. A delete replaces all of them."""
    cells = history.cells(event)
    return history.table.columns if cells is None else cells


def _entry(history: TableHistory, row: RowMerge, event: Event, name: str, incarnation: int) -> HistoryEntry:
    """Describe an event with the values that it replaces in `row`. `name` is that of its author."""
    state, cells, time_ms = row.state, history.cells(event), event.hlc.physical
    shown = [column for column in history.table.columns if column in (row.values if cells is None else cells)]
    replaced = [state.upsert, *map(state.columns.get, _replaced_columns(history, event))]
    # The old values are certain only if no event can be missing since the oldest of them was written.
    oldest_ms = min(time_of(each or state.tombstone) for each in replaced)
    is_complete = history.completeness.is_gap_free(oldest_ms, time_ms)
    return HistoryEntry(
        event=event.event_id.hex(),
        time_ms=time_ms,
        site=site_text(event.site),
        name=name,
        action="delete" if cells is None else "insert" if _is_insert(history, row, event, cells) else "update",
        changes=cell_changes(shown, row.values, cells or {}),
        certain=is_complete and not history.completeness.doubt_about(event, time_ms),
        incarnation=incarnation,
    )


def _is_insert(history: TableHistory, row: RowMerge, event: Event, cells: Mapping[str, Any]) -> bool:
    """Return whether a write creates the row. After another device's delete, a partial one is an offline edit."""
    tombstone = row.state.tombstone
    if row.state.exists:
        return False
    if tombstone is None:
        return True
    knew_of_delete = tombstone[SITE_OF_RANK] == event.site
    return knew_of_delete or history.table.columns.keys() <= cells.keys()


def activity(tx: Tx, membership: Membership, table: str | None, before: str | None, limit: int) -> ActivityPage:
    """Return a page of the transactions and the versions of whole files, or of those in one table, newest first."""
    only = None if table is None else TableHistory(tx, table, membership).table
    table_nos = {no for no in usable_tables(tx) if only is None or no == only.no}
    timeline = Timeline(tx, membership)
    versions = [each for each in timeline.lines() if only is None or only.text in each.tables]
    last_version = next((each for each in versions if each.id == before), None)
    last = None if before is None or last_version else transactions.find(tx, before)
    found = transactions.newest_first(tx, last) if table_nos else iter(())
    # Of a version and a transaction with the same time, the version is listed first.
    if last_version is not None:
        versions = versions[versions.index(last_version) + 1 :]
        found = (each for each in found if each.end.physical <= last_version.time_ms)
    elif last is not None:
        versions = [each for each in versions if each.time_ms < last.end.physical]
    found = (each for each in found if not table_nos.isdisjoint(each.table_nos))
    views = filter(None, map(_Describer(tx, membership).view, found))
    page = list(islice(merge(versions, views, key=attrgetter("time_ms"), reverse=True), limit + 1))
    listed = timeline.with_details(page[:limit])
    return ActivityPage(transactions=listed, more=len(page) > limit, warnings=file_warnings(tx, table_nos))


class _Describer:
    def __init__(self, tx: Tx, membership: Membership) -> None:
        self._tx = tx
        self._tables = usable_tables(tx)
        self._names = {each.site: each.name for each in named_sites(tx, membership.members())}
        self._history = cache(lambda table_no: TableHistory(tx, self._tables[table_no], membership))
        self._merged = cache(lambda table_no: MergedCells(self._history(table_no)))
        self._earliest: dict[RowId, tuple[Rank, RowMerge]] = {}  # the last result of `_row_before`, with its rank

    def view(self, transaction: LoggedTransaction) -> TransactionView | None:
        """Describe a transaction, unless it is held or revoked, or wrote only internal cells or merge results."""
        table_nos = [no for no in transaction.table_nos if no in self._tables]
        listed, unchanged = list[ChangedRow](), 0
        for row in (RowId(no, key) for no in table_nos for key in transaction.rows(self._tx, no)):
            if changed := self._changed_row(transaction, *row):
                listed.append(changed)
            else:
                unchanged += 1
            if len(listed) == _ROWS_LISTED:  # the rest are only counted
                break
        if not listed:
            return None
        return TransactionView(
            id=transaction.id,
            time_ms=transaction.end.physical,
            site=site_text(transaction.site),
            name=self._names.get(transaction.site, ""),
            tables=[self._tables[no] for no in table_nos],
            rows=listed,
            count=sum(transaction.count_rows(self._tx, no) for no in table_nos) - unchanged,
        )

    def _changed_row(self, transaction: LoggedTransaction, table_no: int, key: bytes) -> ChangedRow | None:
        """Return what a transaction did to a row, or None if it wrote only merge results or internal cells."""
        history = self._history(table_no)
        in_transaction = history.events_in(key, transaction)
        if all(map(self._merged(table_no).is_write_back, in_transaction)):
            return None
        before = self._row_before(history, key, in_transaction[0].rank)
        after = RowMerge(before.state.copy())
        after.values.update(before.values)
        history.replay(after, in_transaction)
        last_delete = before.state.tombstone
        columns = [name for name in history.table.columns if not is_internal(name)]
        written = [name for name in columns if before.state.columns.get(name) != after.state.columns.get(name)]
        changed = [name for name in written if not same_value(before.values.get(name), after.values.get(name))]
        # An incomplete row is what an offline edit brings back of a deleted one, so that write counts as an update.
        if not after.state.exists:
            action = "delete"
        elif not before.state.exists and not history.whole_rows.is_incomplete(key, after.state):
            # Without the earlier events, the first one that is left of a row looks like its insert.
            is_known_start = last_delete or history.completeness.is_gap_free(-1, in_transaction[0].hlc.physical)
            action = "insert" if is_known_start else "update"
        elif written:
            action = "update"
        else:
            return None  # only internal cells were written
        # The label uses earlier values too, so that a deleted row still has a name.
        deleted = history.row_before(key, last_delete, columns).values if last_delete and not before.values else {}
        known = deleted | before.values | after.values
        plain_key = without_internal(key_of(key))
        return ChangedRow(
            table=history.table.text,
            key=plain_key,
            label=row_name(plain_key, {name: known[name] for name in columns if name in known}),
            action=action,
            # An update that only rewrote the same values lists those columns instead.
            columns=(changed or written) if action == "update" else [],
        )

    def _row_before(self, history: TableHistory, key: bytes, rank: Rank) -> RowMerge:
        """Return a whole row as it was before an event. Only the cells that changed since are looked up in the log."""
        row_id = RowId(history.table.no, key)
        later_rank, later = self._earliest.get(row_id, (b"", None))
        if later is None or later_rank < rank:
            later = RowMerge(history.state(key))
            if history.table.resolves(key_of(key)):
                later.values.update(history.current(key_of(key), later.state))
        ranks = later.state.columns
        unchanged = {name: value for name, value in later.values.items() if ranks[name] < rank}
        was_deleted_since = (later.state.tombstone or b"") >= rank
        row = history.row_before(key, rank, (history.table.columns if was_deleted_since else ranks).keys() - unchanged)
        if later.state.tombstone is not None and not was_deleted_since:
            row.delete(later.state.tombstone)
        for name, value in unchanged.items():
            row.upsert(ranks[name], {name: value})
        self._earliest[row_id] = rank, row
        return row
