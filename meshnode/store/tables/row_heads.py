"""Load a row's heads from the log, and remember those that its merge state does not name (protocol §27.5).

Most rows have no entry in `meshnode_heads`. Their winners are their only heads, and include all the earlier writes of
their authors. Any other row's entry lists the further events that its heads follow from, which retention must keep.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final

from meshnode.merge.counts import CountedCell, may_count
from meshnode.merge.heads import KEY_ONLY, Kind, RowHeads, Write
from meshnode.merge.rows import RowState
from meshnode.model import ancestry
from meshnode.model.ancestry import Claim, Claims, Periods
from meshnode.model.event import Cell, Event
from meshnode.model.hlc import RANK_BYTES, Rank, hlc_of_rank
from meshnode.model.tokens import contestable, with_lost_values
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables.counted_columns import CountedColumns
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.renames import with_current_names
from meshnode.store.tables.row_states import chunks
from meshnode.store.tables.value_lookup import lookup_event

_ONE_RUN: Final = "one_run_{}"  # meta key, per table number: a rank from that run, or empty bytes


def sole_run(tx: Tx, table_no: int) -> Rank:
    """Return the rank of one of a table's events if they all form one *run*, or else b"".

    In a run, one author wrote every event within one ancestry period, and each includes all before it. Such a table
    cannot have conflicts, so no row needs looking at, which keeps an import and a first catch-up fast.
    """
    found = meta.read(tx, _ONE_RUN.format(table_no))
    return found if isinstance(found, bytes) else b""


def set_sole_run(tx: Tx, table_no: int, rank: Rank) -> None:
    """Record an event's rank while all of a table's events are one author's unbroken series, and b"" afterwards."""
    meta.write(tx, _ONE_RUN.format(table_no), rank)


def load(tx: Tx, table_no: int, keys: Sequence[bytes]) -> dict[bytes, set[Rank]]:
    any_entry = "SELECT 1 FROM meshnode_heads WHERE table_no = ? LIMIT 1"
    if len(keys) > 1 and not tx.execute(any_entry, (table_no,)).fetchall():
        return {}  # the usual case, found with one lookup
    found = {}
    for chunk in chunks(keys):
        marks = ",".join("?" * len(chunk))
        sql = f"SELECT key, CAST(ranks AS BLOB) FROM meshnode_heads WHERE table_no = ? AND key IN ({marks})"  # noqa: S608
        found.update({key: _unpack(packed) for key, packed in tx.execute(sql, (table_no, *chunk))})
    return found


def get(tx: Tx, table_no: int, key: bytes) -> set[Rank]:
    """Return the events that a row needs besides its winners."""
    return load(tx, table_no, [key]).get(key, set())


def between(tx: Tx, after: tuple[int, bytes], last: tuple[int, bytes]) -> Iterator[Rank]:
    """Yield the ranks in the entries of the rows in `(after, last]`. Each bound is a table number and a key."""
    sql = "SELECT CAST(ranks AS BLOB) FROM meshnode_heads WHERE (table_no, key) > (?, ?) AND (table_no, key) <= (?, ?)"
    return (rank for (packed,) in tx.execute(sql, (*after, *last)) for rank in _unpack(packed))


def save(tx: Tx, table_no: int, key: bytes, ranks: Iterable[Rank]) -> None:
    tx.execute("INSERT OR REPLACE INTO meshnode_heads VALUES (?, ?, ?)", (table_no, key, b"".join(sorted(ranks))))


def remove(tx: Tx, table_no: int, key: bytes) -> None:
    tx.execute("DELETE FROM meshnode_heads WHERE table_no = ? AND key = ?", (table_no, key))


def keys(tx: Tx, table_no: int) -> list[bytes]:
    """Return the keys of a table's rows that have an entry, which include all rows with several heads."""
    return [key for (key,) in tx.execute("SELECT key FROM meshnode_heads WHERE table_no = ?", (table_no,))]


def _unpack(packed: bytes) -> set[Rank]:
    return {packed[end - RANK_BYTES : end] for end in range(RANK_BYTES, len(packed) + 1, RANK_BYTES)}


def written_cells(columns: Mapping[str, Cell]) -> Mapping[str, Cell]:
    """Return the cells of an upsert that can conflict, or a placeholder if it has none."""
    return contestable(columns) or {KEY_ONLY: None}


class HeadReader:
    def __init__(self, tx: Tx, sites: SiteNumbers, table: ReplicatedTable, periods: Periods) -> None:
        self._tx = tx
        self._sites = sites
        self._table = table
        self._periods = periods
        self.counted_columns = CountedColumns(tx, table)

    def among(self, state: RowState, ranks: Collection[Rank], new: Iterable[Event] = ()) -> RowHeads:
        """Return the heads among a row's winners, the events of its entry, and new events."""
        events = {each.rank: each for each in new}
        found = (lookup_event(self._tx, self._sites, rank) for rank in {*state.ranks(), *ranks} - events.keys())
        return self.of_events(state, [*events.values(), *filter(None, found)])

    def of_history(self, key: bytes, state: RowState) -> RowHeads:
        """Return the heads among a row's logged events, except those that await a large value or do not apply."""
        return self.of_events(state, self.logged_events(key, state))

    def logged_events(self, key: bytes, state: RowState) -> Iterator[Event]:
        return self._applied(key, state, event_log.of_row(self._tx, self._table.no, key, annotations=True))

    def back_to(self, key: bytes, state: RowState, ranks: Collection[Rank], values: Mapping[str, object]) -> RowHeads:
        """Return the heads of `among`, with the history back to the replaced write that each of `values` names.

        That history is complete if it has a delete or a write without ancestry, whose claims depend on earlier events.
        """
        events, missing = [], dict(values)
        logged = event_log.newest_of_row(self._tx, self._table.no, key, annotations=True)
        for event in self._applied(key, state, logged):
            write = self.write_of(event)
            if write.kind is Kind.DELETE or write.claims is None:
                return self.of_history(key, state)
            events.append(event)
            for name in missing.keys() & write.cells:
                if write.rank < state.columns.get(name, b"") and write.is_version(name, missing[name]):
                    del missing[name]
            if not missing:
                break
        return self.among(state, ranks, events)

    def writes_below(self, key: bytes, state: RowState, rank: Rank) -> Iterator[Write]:
        """Yield the writes and deletes that `of_history` has below a rank, latest first, reading each when reached."""
        logged = event_log.newest_of_row(self._tx, self._table.no, key, up_to=hlc_of_rank(rank))
        return (self.write_of(event) for event in self._applied(key, state, logged) if event.rank < rank)

    def _applied(self, key: bytes, state: RowState, logged: Iterable[tuple[int, Event]]) -> Iterator[Event]:
        waiting = set(waiting_rows.ranks(self._tx, self._table.no, key))
        if waiting:  # a merged event waits again if a new column needs its large value
            waiting -= state.ranks()
        return (event for _, event in logged if event.rank not in waiting and self._table.takes(event))

    def of_events(self, state: RowState, events: Iterable[Event]) -> RowHeads:
        """Return the heads among these events, with placeholders for the winners that are not among them."""
        writes, counts = {}, None
        for event in events:
            counts = counts or LoggedCounts(self, event.key_bytes, state)
            writes[event.rank] = write = self.write_of(event)
            write.counts = counts
        # The merge state still names a winner whose event was evicted, but not its values or ancestry.
        for rank in state.ranks() - writes.keys():
            cells = {name: None for name, won in contestable(state.columns).items() if won == rank}
            kind = Kind.DELETE if rank == state.tombstone else Kind.UPSERT
            writes[rank] = Write(rank, kind, cells, None, is_logged=False)
        return RowHeads(writes.values())

    def write_of(self, event: Event) -> Write:
        """Return an event as a write, under the current column names and without values that STRICT refuses."""
        table, rank = self._table, event.rank
        claims = self.claims(rank, event.ancestry)
        if event.columns is None:
            return Write(rank, Kind.DELETE, {}, claims)
        if event.is_annotation:
            payload = with_lost_values(event.columns)
            lost = with_current_names(contestable(payload), table.aliases)
            return Write(rank, Kind.ANNOTATION, lost, claims, payload=payload)
        cells = with_current_names(written_cells(event.columns), table.aliases)
        # A column that this device lacks cannot refuse a value, so its cell stays.
        if table.strict:
            cells = {
                name: each for name, each in cells.items() if name not in table.columns or table.accepts(name, each)
            }
        return Write(rank, Kind.UPSERT, cells, claims, payload=event.columns)

    def claims(self, rank: Rank, cell: bytes | None) -> Claims | None:
        """Return the claims of an event with this ancestry cell, or None if it has no ancestry.

        Claims are keyed by current column name. The key None holds the claim for all other columns.
        """
        if cell is None:  # by default, it includes its author's writes since the start of the period
            start = self._periods.start(rank)  # authors announce the periods in which they record ancestry
            return None if start is None else {None: Claim(start)}
        claims = ancestry.decode_untrusted(cell)
        aliases = self._table.aliases
        return {name and aliases.get(name, name): each for name, each in claims.items()} if aliases else claims


class LoggedCounts:
    """The counts of one row. Its history is read only once two concurrent writes have numbers to compare."""

    def __init__(self, reader: HeadReader, key: bytes, state: RowState) -> None:
        self._reader = reader
        self._key = key
        self._state = state

    def are_separate(self, one: Write, other: Write, column: str) -> bool:
        """Return whether both writes have changed a count, each without the other's change."""
        if one is other or not all(may_count(each.cells.get(column)) for each in (one, other)):
            return False
        cell = self.cell(column)
        return cell is not None and cell.are_separate(one, other) and not self.is_flag(cell)

    def cell(self, name: str) -> CountedCell | None:
        """Return a cell's history, or None if the declaration of its column rules out a count."""
        columns = self._reader.counted_columns
        column = columns.get(name)
        return column and CountedCell(self.history, column, self._followers, columns.is_migrated)

    def is_flag(self, cell: CountedCell) -> bool:
        return cell.may_be_flag() and self._reader.counted_columns.holds_only_flags(cell.name)

    @cached_property
    def _events(self) -> list[Event]:
        return list(self._reader.logged_events(self._key, self._state))

    @cached_property
    def history(self) -> RowHeads:
        return self._reader.of_events(self._state, self._events)

    @cached_property
    def _followers(self) -> set[Rank]:
        """The writes that name another, which the first write of a row does not."""
        return {each.rank for each in self._events if each.ancestry and ancestry.names_write_untrusted(each.ancestry)}
