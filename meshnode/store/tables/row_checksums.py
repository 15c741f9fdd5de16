"""Keep checksums of each table's live rows, so that two devices can compare them without reading the rows.

A checksum is the XOR of the ids of winning events: one over the rows' newest upserts, and one for each column. Ids are
hashes already, and a state is taken out by adding it again, so a write costs the same in a table of any size.
Compaction and eviction leave the checksums alone (protocol §26).
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.merge.rows import AFTER_ONE_RANK, ONE_WRITE, clock_groups
from meshnode.store.sqlite import meta, stored_states
from meshnode.store.sqlite.database import Tx

_NAME: Final = "row_checksums_{}"  # meta key, per table number
_ID_BYTES: Final = 8  # from the end of a rank
_PAGE: Final = 4096


class Checksums(msgspec.Struct, array_like=True):
    """The checksums of one table. Unless `complete`, they lack the rows from before they were first kept."""

    complete: bool = False
    rows: int = 0
    columns: dict[str, int] = {}

    def toggle(self, states: Sequence[bytes]) -> None:
        """Add packed row states, or take them out again. Raises msgspec.DecodeError or TypeError if one is damaged."""
        by_columns: dict[tuple[str, ...], int] = defaultdict(int)
        # A state groups its columns by the rank of the winning event. A rank ends with the event's id.
        for _, groups in clock_groups(_folded(states)):
            for at, (rank, names) in enumerate(groups):
                event_id = int.from_bytes(rank[-_ID_BYTES:])
                by_columns[tuple(names)] ^= event_id
                if not at:  # the first group is that of the newest upsert
                    self.rows ^= event_id
        for columns, checksum in by_columns.items():
            for name in columns:
                self.columns[name] = self.columns.get(name, 0) ^ checksum


def _folded(states: Sequence[bytes]) -> list[bytes]:
    """Replace the states that differ only in their one rank by a single state with the XOR of those ranks."""
    start, others = len(ONE_WRITE), []
    by_names: dict[bytes, int] = defaultdict(int)
    for state in states:
        if state[:start] == ONE_WRITE:
            by_names[state[AFTER_ONE_RANK:]] ^= int.from_bytes(state[start:AFTER_ONE_RANK])
        else:
            others.append(state)
    return [*others, *(ONE_WRITE + ranks.to_bytes(AFTER_ONE_RANK - start) + names for names, ranks in by_names.items())]


_decode = msgspec.msgpack.Decoder(Checksums).decode


def read(tx: Tx, table_no: int) -> Checksums:
    """Return a table's stored checksums. If unreadable, return zeros, which are complete only for an empty table."""
    try:
        return _decode(meta.read(tx, _NAME.format(table_no)))
    except msgspec.DecodeError, TypeError:  # missing or damaged
        has_rows = tx.execute("SELECT 1 FROM meshnode_rows WHERE table_no = ? LIMIT 1", (table_no,)).fetchone()
        return Checksums(complete=has_rows is None)


def update(tx: Tx, table_no: int, states: Sequence[bytes]) -> None:
    """Account for a change that is about to be stored, given the rows' packed states before and after it."""
    checksums = read(tx, table_no)
    try:
        checksums.toggle(states)
    except msgspec.DecodeError, TypeError:  # a repair is replacing a damaged state
        checksums = Checksums()
    meta.write(tx, _NAME.format(table_no), msgspec.msgpack.encode(checksums))


def discard(tx: Tx, table_no: int) -> None:
    """Have a table's checksums computed again, after its states were changed without `update`."""
    meta.remove(tx, _NAME.format(table_no))


def measure_error(tx: Tx, table_no: int) -> Checksums:
    """Read every row, and return how the stored checksums are off. Later writes do not change the result."""
    error = read(tx, table_no)
    states = tx.execute("SELECT state FROM meshnode_rows WHERE table_no = ?", (table_no,))
    try:
        while page := states.fetchmany(_PAGE):
            error.toggle([stored_states.expand(tx, state) for (state,) in page])
    except (msgspec.DecodeError, TypeError) as cause:
        raise CorruptStateError(
            f"the clocks of rows in the database cannot be read: {cause}; {REPAIR_ADVICE}"
        ) from cause
    return error


def correct(tx: Tx, table_no: int, error: Checksums) -> None:
    """Apply a result of `measure_error`, once."""
    stored = read(tx, table_no)
    columns = {
        name: stored.columns.get(name, 0) ^ error.columns.get(name, 0) for name in stored.columns | error.columns
    }
    meta.write(
        tx,
        _NAME.format(table_no),
        msgspec.msgpack.encode(Checksums(complete=True, rows=stored.rows ^ error.rows, columns=columns)),
    )
