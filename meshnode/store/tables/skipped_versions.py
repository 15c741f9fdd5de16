"""Record the periods in which a row of an adopted file had versions that no event holds.

Capture reads a row as it is now. If the application wrote it several times since the last capture, only the times of
the earlier writes are known, and the row's history must not present an older version for that period.
"""

import struct
from typing import Final

from meshnode.codec.digest import blake3_256
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId

SHORTEST_MS: Final = 100  # closer writes count as one, or an insert followed by an update would always cost a record
PERIODS_PER_ROW: Final = 16  # beyond this, the oldest two are joined
_PREFIX: Final = "skipped_versions_"  # in `meshnode_meta`; the table number and a hash of the key follow
_PERIOD: Final = struct.Struct(">qq")


def record(tx: Tx, row: RowId, first_ms: int, last_ms: int) -> bool:
    """Record that a row was written at `first_ms`, but captured only as it was after a write at `last_ms`.

    Return whether that counts as a skipped version. A period shorter than SHORTEST_MS does not.
    """
    if last_ms - first_ms < SHORTEST_MS:
        return False
    periods = sorted({*_periods(tx, row), (first_ms, last_ms)})
    if len(periods) > PERIODS_PER_ROW:
        (start, end), (_, next_end) = periods[:2]
        periods[:2] = [(start, max(end, next_end))]  # join the oldest two
    meta.write(tx, _name(row), b"".join(_PERIOD.pack(*each) for each in periods))
    return True


def includes(tx: Tx, row: RowId, at_ms: int) -> bool:
    """Return whether a row had a version at this time that was never captured."""
    return any(first_ms <= at_ms < last_ms for first_ms, last_ms in _periods(tx, row))


def exist(tx: Tx, table_no: int) -> bool:
    return meta.has_prefix(tx, f"{_PREFIX}{table_no}_")


def remove(tx: Tx, row: RowId) -> None:
    if meta.read(tx, _name(row)) is not None:
        meta.remove(tx, _name(row))


def _periods(tx: Tx, row: RowId) -> list[tuple[int, int]]:
    """Return a row's periods as `(first_ms, last_ms)`, or none if the stored value is damaged."""
    stored = meta.read(tx, _name(row))
    return list(_PERIOD.iter_unpack(stored)) if isinstance(stored, bytes) and not len(stored) % _PERIOD.size else []


def _name(row: RowId) -> str:
    return f"{_PREFIX}{row.table_no}_{blake3_256(row.key)[:8].hex()}"
