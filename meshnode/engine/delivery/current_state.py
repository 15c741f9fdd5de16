"""Tell the events that make up the current rows from history (profile §25).

Both questions are answered from the rows' merge states, which name the winning events. A covering backfill reads the
whole log instead, which would make the time to current rows depend on the history.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.merge.covering_set import CoveringSet
from meshnode.merge.rows import RowState
from meshnode.model.event import Event
from meshnode.store.log import event_log, gaps
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_heads, row_states
from meshnode.store.tables.affinity import acceptance
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.whole_rows import is_whole

GATHER_ROWS: Final = 4096  # rows read per transaction
_NOT_ZERO: Final = re.compile(rb"[^\0]")


class PositionSet:
    """A set of log positions above `floor`, at one bit per position."""

    def __init__(self, floor: int) -> None:
        self.floor = floor
        self.count = 0
        self._bits = bytearray()

    def __contains__(self, position: int) -> bool:
        index, bit = divmod(position - self.floor, 8)
        return 0 <= index < len(self._bits) and bool(self._bits[index] >> bit & 1)

    def add(self, position: int) -> None:
        """Add a position, unless it is at or below the floor."""
        if position > self.floor and position not in self:
            index, bit = divmod(position - self.floor, 8)
            self._bits.extend(bytes(max(index + 1 - len(self._bits), 0)))
            self._bits[index] |= 1 << bit
            self.count += 1

    def discard(self, position: int) -> None:
        """Remove a position if it is in the set."""
        if position in self:
            index, bit = divmod(position - self.floor, 8)
            self._bits[index] ^= 1 << bit
            self.count -= 1

    def after(self, position: int) -> Iterator[int]:
        """Yield the positions above this one in ascending order."""
        index = max(position - self.floor, 0) // 8
        while found := _NOT_ZERO.search(self._bits, index):
            index = found.end()
            first = self.floor + found.start() * 8  # the position of this byte's lowest bit
            bits = self._bits[found.start()]
            yield from (first + bit for bit in range(8) if bits >> bit & 1 and first + bit > position)


class _Rows:
    """Tells which rows cannot be shown from their winning events alone, within one transaction."""

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context = context
        self._tx = tx
        self._tables: dict[int, ReplicatedTable | str] = {}

    def needs_history(self, table_no: int, state: RowState) -> bool:
        """Return whether a row was written after its delete, but not in every column (profile §5.10).

        Only its history then tells whether it was inserted again or just edited, and what its other values were.
        """
        if state.tombstone is None or not state.exists:
            return False
        if table_no not in self._tables:
            self._tables[table_no] = open_replicated_table(self._tx, self._context.tables.numbered(self._tx, table_no))
        table = self._tables[table_no]  # a string if the table is unusable, so its columns are unknown
        return isinstance(table, str) or not is_whole(state, table.columns)


class StateScan:
    """Collects the log positions of the current rows' events, in bounded steps."""

    def __init__(self, context: Context, after: int) -> None:
        self.positions = PositionSet(after)
        self.is_complete = False
        self._first_new_position = context.next_position
        self._last_row = (0, b"")  # table number and key of the last row read

    def step(self, context: Context, tx: Tx) -> None:
        """Read the next rows. The result is the state as of the transaction that completes the scan."""
        rows = _Rows(context, tx)
        page = row_states.page_of_all(tx, self._last_row, GATHER_ROWS)
        # The losing sides of conflicts count as current too.
        ranks = list(row_heads.between(tx, self._last_row, page[-1][:2])) if page else []
        for table_no, key, packed in page:
            self._last_row = table_no, key
            try:
                state = row_states.unpack_state(packed)
                if rows.needs_history(table_no, state):
                    ranks += [event.rank for _, event in event_log.of_row(tx, table_no, key, annotations=True)]
                else:
                    ranks += state.ranks()
            except (CorruptStateError, EnvelopeError):
                continue  # this row's events are sent in order
        for position in event_log.positions_of(tx, ranks):
            self.positions.add(position)
        if len(page) < GATHER_ROWS:
            # Events that arrived during the scan may have changed rows that were already read.
            for position in range(self._first_new_position, context.next_position):
                self.positions.add(position)
            self.is_complete = True


class Superseded:
    """Recognizes events that the winners up to log position `last` make redundant, within one transaction.

    The peer's own events supersede nothing here, because it needs the events that they beat to see its conflicts.
    """

    def __init__(self, context: Context, tx: Tx, peer: bytes, last: int) -> None:
        self._context = context
        self._tx = tx
        self._peer = peer
        self._last = last
        self._rows = _Rows(context, tx)
        self._winners: dict[tuple[int, bytes], list[Event]] = {}
        self._thinned_tables: set[int] = set()

    def omit(self, position: int) -> bool:
        """Return whether the event can be left out: later winners replace it, and no conflict depends on it.

        If so, record that the table must be resent should a winner ever be revoked.
        """
        event = event_log.read_row(self._tx, position) if position <= self._last else None
        if event is None or event.site == self._peer:
            return False
        table_no = self._context.tables.entry(self._tx, event.schema, event.table).no
        if table_no is None:  # the table was never stored, so it has no winners
            return False
        # `acceptance` says which STRICT types take a value. A winner that the peer's column refuses replaces nothing.
        covering = CoveringSet(acceptance)
        for winner in self._winners_of(table_no, event.key_bytes):
            if winner.rank > event.rank:
                covering.needs(winner.columns)  # called to add the winner to the set
        if covering.needs(event.columns) or event.rank in row_heads.get(self._tx, table_no, event.key_bytes):
            return False
        if table_no not in self._thinned_tables:
            self._thinned_tables.add(table_no)
            gaps.note_sent_covering(self._tx, table_no)
        return True

    def _winners_of(self, table_no: int, key: bytes) -> list[Event]:
        if (table_no, key) not in self._winners:
            if len(self._winners) >= GATHER_ROWS // 16:  # events may be large
                self._winners.clear()
            self._winners[table_no, key] = list(self._read_winners(table_no, key))
        return self._winners[table_no, key]

    def _read_winners(self, table_no: int, key: bytes) -> Iterator[Event]:
        """Yield a row's winning events, latest first. Yield none if the row needs its history."""
        try:
            state = row_states.get(self._tx, table_no, key)
        except CorruptStateError:
            return  # all of this row's events are sent
        if state is None or self._rows.needs_history(table_no, state):
            return
        for rank in sorted(state.ranks(), reverse=True):
            for position in event_log.positions_of(self._tx, [rank]):
                event = event_log.read_row(self._tx, position) if position <= self._last else None
                if event is not None and event.rank == rank and self._can_supersede(event):
                    yield event

    def _can_supersede(self, event: Event) -> bool:
        """Return whether a winner may justify leaving out older events: it is neither revoked nor the peer's own."""
        is_revoked = self._context.membership.judge(event.site, event.hlc) is not None
        return not (is_revoked or event.site == self._peer)
