"""Record the periods in which a row of an adopted file had versions that no event holds.

Capture reads a row as it is now. If the application wrote it several times since the last capture, only the times of
the earlier writes are known, and the row's history must not present an older version for that period. If one of them
may be a migration's, a later one may have undone it.
"""

from __future__ import annotations

import struct
from typing import Final

from meshnode.codec.digest import blake3_256
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId

SHORTEST_MS: Final = 100  # closer writes count as one, or an insert followed by an update would always cost a record
PERIODS_PER_ROW: Final = 16  # beyond this, the oldest two are joined
_PREFIX: Final = "skipped_versions_"  # in `meshnode_meta`; the table number and a hash of the key follow
_MIGRATION_PREFIX: Final = "skipped_in_migration_"  # likewise, or with a column instead of the hash
_PERIOD: Final = struct.Struct(">qq")


def record(tx: Tx, row: RowId, first_ms: int, last_ms: int, *, migrated_at: int = 0) -> None:
    """Record that a row was written at `first_ms`, but captured only as it was after a write at `last_ms`.

    A period shorter than SHORTEST_MS is ignored. If it may hold a migration, `migrated_at` is the next log position.
    """
    if last_ms - first_ms < SHORTEST_MS:
        return
    periods = sorted({*_periods(tx, row), (first_ms, last_ms)})
    if len(periods) > PERIODS_PER_ROW:
        (start, end), (_, next_end) = periods[:2]
        periods[:2] = [(start, max(end, next_end))]  # join the oldest two
    meta.write(tx, _name(row), b"".join(_PERIOD.pack(*each) for each in periods))
    if migrated_at:
        meta.write(tx, _name(row, _MIGRATION_PREFIX), migrated_at)


def record_rebuild(tx: Tx, table_no: int, column: str, migrated_at: int) -> None:
    """Record that a migration has rewritten a column and dropped its table's triggers, so that no row has notes."""
    meta.write(tx, f"{_MIGRATION_PREFIX}{table_no}_column {column}", migrated_at)


def includes(tx: Tx, row: RowId, at_ms: int) -> bool:
    """Return whether a row had a version at this time that was never captured."""
    return any(first_ms <= at_ms < last_ms for first_ms, last_ms in _periods(tx, row))


def migration_position(tx: Tx, row: RowId) -> int:
    """Return the log position at the last migration in which a row had a skipped version, or 0 if there was none."""
    return _position(tx, _name(row, _MIGRATION_PREFIX))


def rebuild_position(tx: Tx, table_no: int, column: str) -> int:
    return _position(tx, f"{_MIGRATION_PREFIX}{table_no}_column {column}")


def exist(tx: Tx, table_no: int, *, in_migration: bool = False) -> bool:
    pattern = f"{_MIGRATION_PREFIX if in_migration else _PREFIX}{table_no}_*"
    return tx.execute("SELECT 1 FROM meshnode_meta WHERE name GLOB ? LIMIT 1", (pattern,)).fetchone() is not None


def remove(tx: Tx, row: RowId) -> None:
    for name in (_name(row), _name(row, _MIGRATION_PREFIX)):
        if meta.read(tx, name) is not None:
            meta.remove(tx, name)


def _position(tx: Tx, name: str) -> int:
    stored = meta.read(tx, name)
    return stored if isinstance(stored, int) else 0


def _periods(tx: Tx, row: RowId) -> list[tuple[int, int]]:
    """Return a row's periods as `(first_ms, last_ms)`, or none if the stored value is damaged."""
    stored = meta.read(tx, _name(row))
    return list(_PERIOD.iter_unpack(stored)) if isinstance(stored, bytes) and not len(stored) % _PERIOD.size else []


def _name(row: RowId, prefix: str = _PREFIX) -> str:
    return f"{prefix}{row.table_no}_{blake3_256(row.key)[:8].hex()}"
