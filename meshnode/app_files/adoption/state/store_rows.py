"""Read the store's version of a row."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any

from meshnode.app_files.adoption.state import references
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.sqlite.tables import Values, same_after_conversion
from meshnode.codec import cbor
from meshnode.merge.rows import RowState, merge_events
from meshnode.model.blobs import LargeValue
from meshnode.model.changeset import mark_of, mark_of_rank
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, RANK_BYTES, Rank, hlc_of_rank
from meshnode.store.log import event_log
from meshnode.store.sqlite import bulk
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.whole_rows import is_whole, was_reinserted


@dataclass(frozen=True, slots=True)
class StoreRow:
    """A row's merge state, with its key and the cells that events have written."""

    state: RowState
    values: Values
    whole: bool  # it exists, and is not what an edit left of a deleted row
    replaced: Values = field(default_factory=dict)  # after `rebuild`, cells that neither the file nor the store has now

    def newest(self, columns: Iterable[str]) -> Rank:
        """Return the rank of the latest write to any of these columns.

        If none has been written, return that of the row's oldest cell, which is usually its insert. For a row without
        cells, return that of its latest event.
        """
        ranks = self.state.columns
        written = [ranks[name] for name in columns if name in ranks]
        return max(written) if written else min(ranks.values(), default=self.latest)

    def with_earlier(self, columns: Collection[str], earlier: Values) -> StoreRow:
        values = {name: value for name, value in self.values.items() if name not in columns}
        return replace(self, values={**values, **{name: earlier[name] for name in columns if name in earlier}})

    @property
    def latest(self) -> Rank:
        return self.state.upsert or self.state.tombstone or b""


def shown_clocks(tx: Tx, table: BoundTable, base: BaseRow, stored: StoreRow) -> dict[str, bytes]:
    """Return the clock of the write that the file shows in each cell, as far as that is known.

    A base has no clock for a value that was matched, or stored by release 0.2.0. If the store has the same value, the
    file shows that write.
    """
    clocks, ranks = base.clocks, stored.state.columns
    for name in ranks.keys() & base.values.keys() - clocks.keys():
        value = stored.values[name] if name in stored.values else read_cell(tx, table, stored, name)
        if same_after_conversion(value, base.values[name]):
            clocks[name] = ranks[name][:CLOCK_BYTES]
    return clocks


def unshown_writes(tx: Tx, table: BoundTable, base: BaseRow | None, stored: StoreRow) -> list[tuple[Rank, str]]:
    """Return the writes that a checkout of the row would bring, each with its column or an empty string."""
    state = stored.state
    if not state.exists:
        return [(state.tombstone, "")] if base and state.tombstone else []
    if base is None:
        return [(rank, name) for name, rank in state.columns.items()] or [(stored.latest, "")]
    shown = shown_clocks(tx, table, base, stored)
    cells = ((rank, name) for name, rank in state.columns.items() if name in table.cells or name in base.values)
    return [(rank, name) for rank, name in cells if shown.get(name) != rank[:CLOCK_BYTES]]


def rebuild(
    table: BoundTable, stored: StoreRow, events: Sequence[Event], base: BaseRow | None, shown: Mapping[str, bytes]
) -> StoreRow | None:
    """Return the row that some of its events give, or None if the content of one of its values is gone.

    The cells of `base` with a clock in `shown` count too, because their events may have been compacted.
    """
    values = base.values if base else {}
    # Each of these ranks is just below that of the event itself.
    cells = [(clock.ljust(RANK_BYTES, b"\0"), {name: values[name]}) for name, clock in shown.items() if name in values]
    merged = merge_events(None, [*cells, *((each.rank, each.columns) for each in events)])
    state, row = merged.state, {name: stored.values[name] for name in table.key_names}
    for name in (each for each in table.cells if each in state.columns):
        if state.columns[name] == stored.state.columns.get(name):
            row[name] = stored.values[name]
        elif state.columns[name][:CLOCK_BYTES] == shown.get(name) and name in values:
            row[name] = values[name]
        else:
            row[name] = merged.values[name]
    others = (name for name in state.columns if name not in table.cells)
    replaced = {name: merged.values[name] for name in others if state.columns[name] != stored.state.columns.get(name)}
    if LargeValue in map(type, (*row.values(), *replaced.values())):
        return None
    deleted = state.tombstone or b""
    is_reinserted = any(each.rank > deleted and each.site == deleted[SITE_OF_RANK] for each in events)
    return StoreRow(state, row, state.exists and (is_reinserted or is_whole(state, table.app.columns)), replaced)


def has_edited_dropped(tx: Tx, table: BoundTable, stored: StoreRow, site: bytes) -> bool:
    """Return whether `site` made the last edit of a column that the file has dropped, and may have computed from."""
    dropped = (rank for name, rank in stored.state.columns.items() if name not in table.cells)
    if not (own := max((rank for rank in dropped if rank[SITE_OF_RANK] == site), default=None)):
        return False
    events = event_log.of_row(tx, table.no, table.encode_key(stored.values))
    return own > stored.newest([]) or any(each.rank < own for _, each in events)  # otherwise it is the insert


def claim_order(table: BoundTable, row: StoreRow) -> bytes:
    """Return the clock at which a row got its unique values, or empty bytes if its table does not need it."""
    return row.newest(table.app.claimed)[:CLOCK_BYTES] if needs_claim_order(table) else b""


def needs_claim_order(table: BoundTable) -> bool:
    # A token gives a row's age, which is enough if all other clashes merge into the older row.
    return not table.token or any(each not in table.app.merges for each in table.app.uniques[1:])


def author(tx: Tx, row: RowId) -> bytes:
    """Return the site that inserted a row, as far as the log shows. It is empty if the row has no event."""
    return next((event.site for _, event in event_log.of_row(tx, *row)), b"")


def written_ms(rank: Rank) -> int:
    return hlc_of_rank(rank).physical


def load(tx: Tx, table: BoundTable, key: bytes) -> StoreRow | None:
    """Return a live or deleted row, or None if the store has no event for it."""
    return load_all(tx, table, [key]).get(key)


def load_all(
    tx: Tx, table: BoundTable, keys: Sequence[bytes], defer: Callable[[bytes, Values], None] | None = None
) -> dict[bytes, StoreRow]:
    """Return those of these rows for which the store has an event. A deleted row has only its key for values.

    `defer` gets each row's key and values as soon as they are read, and may replace the large ones.
    """
    rows, key_names = {}, set(table.key_names)
    for encoded, (state, _) in row_states.load(tx, table.no, keys).items():
        key: Any = cbor.load_untrusted(encoded)  # validated when it was stored
        if key.keys() == key_names:  # otherwise it is left from an earlier primary key
            rows[encoded] = StoreRow(state, key, whole=False)
    existing = [(encoded, *map(row.values.get, table.key_names)) for encoded, row in rows.items() if row.state.exists]
    for clause, parameters in bulk.values_lists(existing):
        for encoded, *cells in tx.execute(_select_all(table.text, table.cells, table.key_names, clause), parameters):
            state, values = rows[encoded].state, rows[encoded].values
            values.update({name: cell for name, cell in zip(table.cells, cells, strict=True) if name in state.columns})
            if defer is not None:
                defer(encoded, values)
            _match_reference_cells(tx, table, encoded, state, values)
            # After a delete, a row is whole again if it was inserted, or every column was written. But a late edit
            # to a renumbered row's old key does not count, or the row would exist under both keys.
            has_moved = table.app.has_moving_key and _has_moved(tx, RowId(table.no, encoded), state)
            whole = not has_moved and is_whole(state, table.app.columns)
            rows[encoded] = StoreRow(state, values, whole or was_reinserted(tx, table.no, encoded, state))
    return rows


def _match_reference_cells(tx: Tx, table: BoundTable, key: bytes, state: RowState, values: Values) -> None:
    """If a reference cell does not match its foreign key, use the one from the event that wrote the key.

    `desk` moves a child to folder 8, while `lap` deletes folder 7 and so writes only the child's cell, as dangling.
    Without `desk`'s cell, the child would belong to any folder 8.
    """
    ranks = state.columns
    for reference in (each for each in table.app.references if each.cell in ranks):
        written = max((ranks[name] for name in reference.columns if name in ranks), default=None)
        if written is None or written >= ranks[reference.cell] or references.decode(reference, values) is not None:
            continue
        for _, event in event_log.read_known(tx, {written: key}).values():
            if (cell := (event.columns or {}).get(reference.cell)) is not None:
                values[reference.cell] = cell


def _has_moved(tx: Tx, row: RowId, state: RowState) -> bool:
    """Return whether a row's last delete ended a key change (protocol §4.7)."""
    if state.tombstone is None or not (last := mark_of_rank(state.tombstone)):
        return False
    marks = (mark_of(each.site, each.hlc) for _, each in event_log.of_row(tx, *row) if each.columns is None)
    return any(each and each.changeset == last.changeset and each.place == last.place - 2 for each in marks)


def read_cell(tx: Tx, table: BoundTable, row: StoreRow, column: str) -> Any:
    if column in row.replaced:
        return row.replaced[column]
    where = " AND ".join(f"{quote(name)} = ?" for name in table.key_names)
    sql = f"SELECT {quote(column)} FROM main.{quote(table.text)} WHERE {where}"  # noqa: S608
    return tx.execute(sql, [row.values[name] for name in table.key_names]).fetchone()[0]


def carry_over(tx: Tx, table: BoundTable, row: StoreRow, renamed: Mapping[str, str]) -> Values:
    """Return the values that a row has only under the former names of its columns.

    `renamed` maps new names to former ones. A former name that the table uses again belongs to another column.
    """
    return {
        name: read_cell(tx, table, row, former)
        for name, former in renamed.items()
        if name not in row.values and former in row.state.columns and former not in table.app.columns
    }


@lru_cache(maxsize=512)
def _select_all(table: str, names: tuple[str, ...], key_names: tuple[str, ...], values: str) -> str:
    """Return a query for the rows in a VALUES clause, which has each one's encoded key and then its key columns."""
    columns = "".join(f", t.{quote(name)}" for name in names)
    on = " AND ".join(f"t.{quote(name)} = k.column{at}" for at, name in enumerate(key_names, 2))
    return f"SELECT k.column1{columns} FROM ({values}) AS k CROSS JOIN main.{quote(table)} AS t ON {on}"  # noqa: S608
