"""Collect the writes that still decide a row, so that a joining device can sign them again for its new mesh.

The winners come from the log or, where events were evicted, from the tables. They are found row by row but signed in
clock order, and may not fit in memory, hence the temporary tables.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from meshnode.engine.apply.rebuild import ROWS_LOOKED_AT, key_values
from meshnode.engine.apply.rematerialize import Rematerializer
from meshnode.engine.core.context import Context
from meshnode.limits import BATCH_BYTES, BATCH_EVENTS
from meshnode.merge.rows import RowState
from meshnode.model.blobs import from_extension, to_extension
from meshnode.model.hlc import Rank
from meshnode.model.origin_keys import ORIGIN, is_forged
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states
from meshnode.store.tables.renames import with_current_names

Columns = Mapping[str, Any] | None  # None for a delete


class Winner(NamedTuple):
    """An event, reduced to the cells that it still wins."""

    rank: Rank
    table_no: int
    key_bytes: bytes
    columns: Columns
    log_state: int  # applied or held


def collect(context: Context, tx: Tx, advance: Callable[[int], None]) -> int:
    """Copy the winners of all tables to a temporary table, and return their number. `advance` counts events read."""
    tx.execute(
        "CREATE TEMP TABLE meshnode_history (table_no, key, rank, position, state, PRIMARY KEY (table_no, key, rank))"
        " WITHOUT ROWID"
    )
    tx.execute("CREATE TEMP TABLE meshnode_winners (rank PRIMARY KEY, table_no, key, columns, state)")
    tx.executemany(
        "INSERT OR IGNORE INTO temp.meshnode_history VALUES (?, ?, ?, ?, ?)", _logged_events(tx, context.site, advance)
    )
    for entry in context.tables.known(tx):
        # Add the evicted winners, which have no log position. Those that are still logged are already listed.
        number = context.tables.number(tx, entry)
        tx.executemany(
            "INSERT OR IGNORE INTO temp.meshnode_history VALUES (?, ?, ?, NULL, ?)", _state_ranks(tx, number)
        )
        history = tx.execute(
            "SELECT key, rank, position, state FROM temp.meshnode_history WHERE table_no = ?"
            " ORDER BY key DESC, rank DESC",
            (number,),
        )
        table = _TableWinners(context, tx, entry)
        for key_bytes, events in groupby(history, itemgetter(0)):
            for each in table.of_row(key_bytes, (event[1:] for event in events)):
                columns = msgspec.msgpack.encode(each.columns, enc_hook=to_extension)
                values = (each.rank, each.table_no, each.key_bytes, columns, each.log_state)
                tx.execute("INSERT INTO temp.meshnode_winners VALUES (?, ?, ?, ?, ?)", values)
    tx.execute("DROP TABLE temp.meshnode_history")
    return int(tx.execute("SELECT count(*) FROM temp.meshnode_winners").fetchone()[0])


def pages(tx: Tx) -> Iterator[list[Winner]]:
    """Yield the collected winners in ascending rank, then drop the temporary table."""
    page: list[Winner] = []
    size = 0
    for rank, table_no, key, columns, state in tx.execute("SELECT * FROM temp.meshnode_winners ORDER BY rank"):
        page.append(Winner(rank, table_no, key, msgspec.msgpack.decode(columns, ext_hook=from_extension), state))
        size += len(key) + len(columns)
        if len(page) == BATCH_EVENTS or size >= BATCH_BYTES:
            yield page
            page, size = [], 0
    if page:
        yield page
    tx.execute("DROP TABLE temp.meshnode_winners")


def _logged_events(tx: Tx, site: bytes, advance: Callable[[int], None]) -> Iterator[tuple[int, bytes, Rank, int, int]]:
    """Yield the table number, key, rank, position and state of each logged event that `site` may sign again."""
    # An UNRESOLVED event has a key that does not fit its table, so it decides no row.
    sql = "SELECT position, table_no, state, event, id_prefix FROM meshnode_log WHERE state <> ?"
    for position, table_no, state, data, prefix in tx.execute(sql, (event_log.UNRESOLVED,)):
        event = event_log.parse(event_log.checked_bytes(tx, position, data, prefix))
        advance(1)
        if ORIGIN in (event.key or ()) and (event.site != site or is_forged(event)):
            continue  # only its origin may sign it (profile §5.11)
        yield table_no, event.key_bytes, event.rank, position, state


def _state_ranks(tx: Tx, table_no: int) -> Iterator[tuple[int, bytes, Rank, int]]:
    """Yield the ranks in a table's row states, which also name the winning events that were evicted from the log."""
    after = b""
    while page := row_states.page(tx, table_no, after, ROWS_LOOKED_AT):
        after = page[-1][0]
        for key_bytes, state, _ in page:
            yield from ((table_no, key_bytes, rank, event_log.APPLIED) for rank in state.ranks())


class _TableWinners:
    """Selects the winners of one table's rows.

    Every rank of a row's state is a winner. So is the newest value of each column that the table does not accept, or
    of every column if the table is missing, because another device may show it.
    """

    def __init__(self, context: Context, tx: Tx, entry: TableEntry) -> None:
        self._tx = tx
        self._no = context.tables.number(tx, entry)
        # `_table` and `_rows` are None if the table is missing or unusable.
        self._table = context.destination(tx, entry)
        self._rows = self._table and Rematerializer(context, tx, entry, self._table)

    def of_row(self, key_bytes: bytes, events: Iterable[tuple[Rank, int | None, int]]) -> Iterator[Winner]:
        """Yield the winners among a row's events.

        Each is given as (rank, log position or None if evicted, log state), from the highest rank down.
        """
        state = row_states.get(self._tx, self._no, key_bytes) or RowState()
        in_state = state.ranks()
        overwritten = set[str]()  # the columns that a later event has written
        deleted = False
        is_latest_write = True
        # Writes whose large values have not arrived. The user agreed to drop them (`leave_content`).
        waiting = waiting_rows.ranks(self._tx, self._no, key_bytes)
        for rank, position, log_state in events:
            if (deleted or rank in waiting) and rank not in in_state:
                continue
            columns = self._evicted_cells(key_bytes, state, rank) if position is None else self._logged_cells(position)
            if columns is None:  # a delete
                if state.exists and rank != state.tombstone and log_state == event_log.APPLIED:
                    continue  # `restore_incomplete` undid this delete
                deleted = True
                yield Winner(rank, self._no, key_bytes, None, log_state)
                continue
            # The row's state omits cells that the table cannot take. Of those, the latest write wins.
            won = {
                name: value
                for name, value in columns.items()
                if state.columns.get(name) == rank or not (name in overwritten or self._accepts(name, value))
            }
            overwritten.update(columns)
            # Even without cells, a write may be what makes the row exist. A held row has no state to say so.
            if won or rank in in_state or (is_latest_write and log_state == event_log.HELD):
                yield Winner(rank, self._no, key_bytes, won, log_state)
            is_latest_write = False

    def _accepts(self, name: str, value: Any) -> bool:
        return self._table is not None and self._table.accepts(name, value)

    def _logged_cells(self, position: int) -> Columns:
        """Return a logged event's cells under the current column names, or None for a delete."""
        event = event_log.read_row(self._tx, position)
        assert event is not None
        if event.is_annotation:
            return {}  # its conflict keeps any value that it carries
        if event.columns is None or self._table is None:
            return event.columns
        return with_current_names(event.columns, self._table.aliases)

    def _evicted_cells(self, key_bytes: bytes, state: RowState, rank: Rank) -> Columns:
        """Read from the table the cells that an evicted event still wins, or return None if it was the delete."""
        if rank == state.tombstone:
            return None
        # There are no cells to read if the table is missing or has another primary key by now.
        key = self._table and key_values(self._table, key_bytes)
        shown = self._rows.shown(key) if self._rows and key else None
        return {
            # An event cannot carry text that is not UTF-8, so that becomes a blob.
            name: bytes(value) if isinstance(value, UnreadableText) else value
            for name, (value, _) in (shown or {}).items()
            if state.columns.get(name) == rank
        }
