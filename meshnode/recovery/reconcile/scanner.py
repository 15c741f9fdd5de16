"""Scan the log and the rows once, to build range trees and a sparse index of the items (protocol §15).

The scan reads one snapshot on the caller's thread. It keeps two bytes per item, its leaf number, and the location of
every 32nd item. Listing a range rereads only the slices that contain its items.
"""

import struct
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from meshnode.limits import COMPARED_ITEMS
from meshnode.model.hlc import RANK_BYTES
from meshnode.recovery.reconcile import scan_queries
from meshnode.recovery.reconcile.scan_queries import ComparedRow, ComparedTable, LoggedRow
from meshnode.store.sqlite import meta, stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.sqlite.u64 import from_sql
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.wire.comparison import (
    EVENTS,
    FROZEN,
    ITEM_BYTES,
    ROWS,
    SETS,
    Agreement,
    Range,
    TableTotals,
    Total,
    item_of,
    items_of,
)
from meshnode.wire.range_tree import LEAVES, RangeTree, leaf_of, leaves_of

SLICE: Final = 4096  # events or rows between progress callbacks
STRIDE: Final = 32  # items between stored locations
_PAIR: Final = struct.Struct(">QQ")
_LEAF_SHIFT: Final = 8 * (ITEM_BYTES - 2)

OnProgress = Callable[[int], None]
"""Receives the number of items read since the last call. It may raise to abort the scan."""


class ItemLocation(NamedTuple):
    """An event's log position, or a row's key in one of the agreed tables."""

    set: int
    table: int
    position: int = 0
    key: bytes = b""


class _Sums:
    """The running totals of one set, by leaf and by table."""

    def __init__(self, tables: int) -> None:
        self.leaves = [0] * LEAVES
        self.counts = [0] * LEAVES
        self.tables = [0] * tables
        self.sizes = [0] * tables

    def add(self, table: int, items: Sequence[int]) -> None:
        leaves, counts, total = self.leaves, self.counts, 0
        for item in items:
            leaf = item >> _LEAF_SHIFT
            leaves[leaf] ^= item
            counts[leaf] += 1
            total ^= item
        self.tables[table] ^= total
        self.sizes[table] += len(items)

    def total(self, table: int) -> Total:
        return Total(self.sizes[table], self.tables[table].to_bytes(ITEM_BYTES, "big"))

    def tree(self) -> RangeTree:
        return RangeTree(self.leaves, self.counts) if any(self.sizes) else RangeTree.empty()


class _SliceIndex:
    """The leaf of each item in scan order, and the index at which each slice starts."""

    def __init__(self) -> None:
        self.leaves = array("H")
        self.starts = array("Q")

    def add(self, items: Sequence[int]) -> range:
        """Append items as new slices, and return the indexes of those that start a slice."""
        begins = range(0, len(items), STRIDE)
        self.starts.extend(len(self.leaves) + at for at in begins)
        self.leaves.extend(item >> _LEAF_SHIFT for item in items)
        return begins

    def slices(self, wanted: bytearray) -> list[int]:
        found = {bisect_right(self.starts, at) - 1 for at, leaf in enumerate(self.leaves) if wanted[leaf]}
        return sorted(found)


class SnapshotScan:
    def __init__(self, tx: Tx, agreement: Agreement, on_progress: OnProgress) -> None:
        self.agreement = agreement
        self._last_position = meta.read_counter(tx, meta.NEXT_POSITION) - 1
        self._events = _SliceIndex()
        self._slice_positions = array("Q")  # of the first event of each slice
        self._rows = _SliceIndex()
        self._slice_keys: list[tuple[int, bytes]] = []  # table and key of the first row of each slice
        sums = [_Sums(len(agreement.tables)) for _ in SETS]
        event_filter = EventFilter(tx, agreement)
        self._read_events(tx, event_filter, sums[EVENTS], on_progress)
        for table in range(len(agreement.tables)):
            self._read_rows(tx, table, sums, on_progress)
        self._trees = [each.tree() for each in sums]
        self._totals = tuple(
            TableTotals(tuple(each.total(at) for each in sums), event_filter.above[at], event_filter.below[at])
            for at in range(len(agreement.tables))
        )

    # --- queries

    def totals(self) -> tuple[TableTotals, ...]:
        return self._totals

    def children(self, wanted: Range) -> bytes:
        return self._trees[wanted.set].children(wanted)

    def items(self, tx: Tx, wanted: Sequence[Range]) -> list[dict[bytes, ItemLocation]]:
        """List the current items of as many leading ranges as fit in one response, and at least one."""
        lists: list[dict[bytes, ItemLocation]] = []
        marks = {set_no: bytearray(LEAVES) for set_no in SETS}  # 1 for each leaf of a listed range
        list_of_leaf: dict[tuple[int, int], int] = {}
        size = 0
        for hash_range in wanted:
            size += self._trees[hash_range.set].total(hash_range).size
            if lists and size > COMPARED_ITEMS:
                break
            for leaf in leaves_of(hash_range):
                marks[hash_range.set][leaf] = 1
                list_of_leaf[hash_range.set, leaf] = len(lists)
            lists.append({})
        for item, location in self._items_in_leaves(tx, marks):
            listed = lists[list_of_leaf[location.set, leaf_of(item)]]
            if len(listed) < COMPARED_ITEMS:
                listed[item] = location
        return lists

    def _items_in_leaves(self, tx: Tx, marks: dict[int, bytearray]) -> Iterator[tuple[bytes, ItemLocation]]:
        if any(marks[EVENTS]):
            yield from self._events_in(tx, marks[EVENTS])
        # ROWS and FROZEN share one index, so search it once and then filter by each row's own set.
        row_leaves = bytearray(one | other for one, other in zip(marks[ROWS], marks[FROZEN], strict=True))
        if any(row_leaves):
            candidates = self._rows_in(tx, row_leaves)
            yield from ((item, location) for item, location in candidates if marks[location.set][leaf_of(item)])

    # --- events

    def _read_events(self, tx: Tx, event_filter: EventFilter, sums: _Sums, on_progress: OnProgress) -> None:
        key = self.agreement.key
        cursor = scan_queries.scan_log(tx, 1, self._last_position)
        while page := cursor.fetchmany(SLICE):
            rows, tables = event_filter.select(page)
            items = items_of(key, (bytes_of(tx, row) for row in rows))
            if len(set(tables)) == 1:  # fast path
                sums.add(tables[0], items)
            else:
                for table in set(tables):
                    sums.add(table, [item for item, its_table in zip(items, tables, strict=True) if its_table == table])
            self._slice_positions.extend(rows[at][0] for at in self._events.add(items))
            on_progress(len(page))

    def _events_in(self, tx: Tx, leaves: bytearray) -> Iterator[tuple[bytes, ItemLocation]]:
        """Find the events of the marked leaves, by hashing again only the slices of the log that have any."""
        event_filter = EventFilter(tx, self.agreement)
        for slice_no in self._events.slices(leaves):
            is_last = slice_no + 1 == len(self._slice_positions)
            last_position = self._last_position if is_last else self._slice_positions[slice_no + 1] - 1
            for row in scan_queries.scan_log(tx, self._slice_positions[slice_no], last_position):
                table = event_filter.table_of(row)
                item = item_of(self.agreement.key, bytes_of(tx, row))
                if table is not None and leaves[leaf_of(item)]:
                    yield item, ItemLocation(EVENTS, table, row[0])

    # --- rows

    def _read_rows(self, tx: Tx, table: int, sums: Sequence[_Sums], on_progress: OnProgress) -> None:
        source = open_table(tx, self.agreement, table)
        if source is None:  # only this table's events are compared
            return
        set_of = RowClassifier(self.agreement, table).set_of
        unreported = 0
        for page in scan_queries.pages(source):
            items = items_of(self.agreement.key, scan_queries.encode_rows(table, page))
            sets = list(map(set_of, page))
            if sets.count(ROWS) == len(sets):  # fast path
                sums[ROWS].add(table, items)
            else:
                for set_no in (ROWS, FROZEN):
                    sums[set_no].add(
                        table, [item for item, its_set in zip(items, sets, strict=True) if its_set == set_no]
                    )
            # Index excluded rows too: they may qualify by the time they are listed.
            self._slice_keys.extend((table, page[at].key) for at in self._rows.add(items))
            unreported += len(page)
            if unreported >= SLICE:
                on_progress(unreported)
                unreported = 0
        on_progress(unreported)

    def _rows_in(self, tx: Tx, leaves: bytearray) -> Iterator[tuple[bytes, ItemLocation]]:
        """Find the rows of the marked leaves, by hashing again only the slices that have any."""
        sources: dict[int, ComparedTable | None] = {}
        for slice_no in self._rows.slices(leaves):
            table, first = self._slice_keys[slice_no]
            if table not in sources:
                sources[table] = open_table(tx, self.agreement, table)
            source = sources[table]
            if source is None:  # the table's definition has changed since the scan
                continue
            rows = source.between(first, self._end_of(slice_no))
            set_of = RowClassifier(self.agreement, table).set_of
            for row, data in zip(rows, scan_queries.encode_rows(table, rows), strict=True):
                set_no, item = set_of(row), item_of(self.agreement.key, data)
                if set_no is not None and leaves[leaf_of(item)]:
                    yield item, ItemLocation(set_no, table, key=row.key)

    def _end_of(self, slice_no: int) -> bytes | None:
        if slice_no + 1 >= len(self._slice_keys):
            return None
        table, _ = self._slice_keys[slice_no]
        next_table, next_key = self._slice_keys[slice_no + 1]
        return next_key if next_table == table else None


class EventFilter:
    """Selects the events to compare, and counts those excluded by the bound or a horizon."""

    def __init__(self, tx: Tx, agreement: Agreement) -> None:
        self.above = [0] * len(agreement.tables)
        self.below = [0] * len(agreement.tables)
        self._bound = agreement.bound
        self._horizons = [each.horizon for each in agreement.tables]
        numbers = TableNumbers()
        entries = [numbers.entry(tx, each.schema, each.name) for each in agreement.tables]
        # Maps local table numbers to indexes in the agreement. A table that only the peer knows has no number.
        self._tables = {entry.no: at for at, entry in enumerate(entries) if entry.no is not None}

    def table_of(self, row: LoggedRow) -> int | None:
        """Return the index of the event's table in the agreement, or None if the event is excluded.

        An event past the bound is counted in `above`, and one before the horizon in `below`.
        """
        _, table_no, physical, logical, _ = row
        table = self._tables.get(table_no)
        if table is None:
            return None
        if type(physical) is not int or type(logical) is not int:  # too large for an SQLite integer
            physical, logical = from_sql(physical), from_sql(logical)
        # Comparing `physical` alone first avoids building a tuple for most events.
        if physical >= self._bound.physical and (physical, logical) > self._bound:
            self.above[table] += 1
            return None
        if physical <= self._horizons[table].physical and (physical, logical) < self._horizons[table]:
            self.below[table] += 1
            return None
        return table

    def select(self, page: Sequence[LoggedRow]) -> tuple[Sequence[LoggedRow], list[int]]:
        single_table = self._single_table(page)
        if single_table is not None:
            return page, [single_table] * len(page)
        found = [(row, table) for row in page if (table := self.table_of(row)) is not None]
        return [row for row, _ in found], [table for _, table in found]

    def _single_table(self, page: Sequence[LoggedRow]) -> int | None:
        """Return the table index if all of a page's events are in one table and between its horizon and the bound.

        This fast path saves checking each event. It returns None for any other page.
        """
        numbers = {table_no for _, table_no, _, _, _ in page}
        physicals = [physical for _, _, physical, _, _ in page if type(physical) is int]
        table = self._tables.get(numbers.pop()) if len(numbers) == 1 else None
        if table is None or len(physicals) < len(page):  # a time too large for an SQLite integer is not an int
            return None
        lowest, highest = self._horizons[table].physical, self._bound.physical
        return table if lowest < min(physicals) and max(physicals) < highest else None


def bytes_of(tx: Tx, row: LoggedRow) -> bytes:
    """Return an event's bytes, or empty bytes if the column was overwritten with another type."""
    return stored_events.load(tx, row[4]) if type(row[4]) is bytes else b""


class RowClassifier:
    """Assigns each row to a comparison set: FROZEN if it depends on events below the horizon, otherwise ROWS."""

    def __init__(self, agreement: Agreement, table: int) -> None:
        # A rank starts with its HLC. The padding makes both the bound and the horizon inclusive.
        self._bound = _PAIR.pack(*agreement.bound) + b"\xff" * RANK_BYTES
        self._horizon = _PAIR.pack(*agreement.tables[table].horizon)
        self._has_horizon = any(agreement.tables[table].horizon)

    def set_of(self, row: ComparedRow) -> int | None:
        """Return the row's set, or None if it has no clocks or was written after the bound."""
        _, tombstone, groups, _ = row
        highest = groups[-1][0] if groups else tombstone  # the rank of its latest write, or else of its delete
        if highest is None or highest > self._bound or (tombstone is not None and tombstone > self._bound):
            return None
        return FROZEN if self._has_horizon and row.lowest < self._horizon else ROWS


def open_table(tx: Tx, agreement: Agreement, table: int) -> ComparedTable | None:
    """Open an agreed table, or return None if its rows are not compared or its definition no longer fits."""
    agreed = agreement.tables[table]
    if not agreed.rows:
        return None
    replicated_table = open_replicated_table(tx, TableNumbers().entry(tx, agreed.schema, agreed.name))
    if isinstance(replicated_table, str) or any(name not in replicated_table.columns for name in agreed.columns):
        return None
    return ComparedTable(tx, replicated_table, agreed.columns)
