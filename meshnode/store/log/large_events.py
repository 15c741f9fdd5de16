"""Store the old versions of a row's large events as deltas, and track them in `meshnode_large_events`.

A delta depends on one *source*, an old version of the same row, whose position is in the column `base`. A source
depends on nothing. So a read decodes at most two rows, and damage to a source loses at most `MOST_DELTAS` other old
versions. Damage to a delta loses only itself.

An event is *due* if it may have become an old version. `engine/apply/old_versions.py` decides whether it has.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from meshnode.limits import KIB
from meshnode.model.event import key_bytes_untrusted
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx

LARGE_BYTES: Final = KIB
MOST_DELTAS: Final = 100  # per source
_SOURCES_TRIED: Final = 3  # edits may alternate between a row's large columns

# The values of the column `state`, which are part of the stored format.
_WHOLE: Final = 0
_DUE: Final = 1
_SOURCE: Final = 2
_DELTA: Final = 3

SIZE_SQL: Final = (
    "coalesce((SELECT size FROM meshnode_large_events AS large WHERE large.position = meshnode_log.position),"  # noqa: S608
    f" {stored_events.SIZE_SQL})"
)
"""An SQL expression for the original size of a log row's event, in any stored form."""


class DueEvent(NamedTuple):
    position: int
    site_no: int
    table_no: int


def after(tx: Tx, position: int) -> tuple[int, int]:
    """Return the total size of the large events after a position, and the position of the last one."""
    sql = "SELECT coalesce(sum(size), 0), coalesce(max(position), 0) FROM meshnode_large_events WHERE position > ?"
    size, last = tx.execute(sql, (position,)).fetchone()
    return size, last


def add(tx: Tx, events: Sequence[tuple[int, int, int]]) -> None:
    """Track new large events, given as `(position, row hash, size)`. If a row has several, its whole ones are due."""
    tx.executemany(f"INSERT OR REPLACE INTO meshnode_large_events VALUES (?, ?, ?, {_WHOLE}, NULL)", events)  # noqa: S608
    tx.executemany(
        f"UPDATE meshnode_large_events SET state = {_DUE} WHERE row_hash = ? AND state = {_WHOLE}"  # noqa: S608
        " AND EXISTS (SELECT 1 FROM meshnode_large_events WHERE row_hash = ? AND position <> ?)",
        [(row, row, position) for position, row, _ in events],
    )


def due(tx: Tx, limit: int) -> list[DueEvent]:
    found = tx.execute(
        "SELECT position, site_no, table_no FROM meshnode_large_events AS large INDEXED BY meshnode_large_events_due"  # noqa: S608
        f" CROSS JOIN meshnode_log USING (position) WHERE large.state = {_DUE} ORDER BY position LIMIT ?",
        (limit,),
    )
    return [DueEvent(*row) for row in found]


def postpone(tx: Tx, position: int) -> None:
    """Leave a due event whole until its row gets another large event."""
    _set_state(tx, position, _WHOLE)


def shrink(tx: Tx, position: int, key_bytes: bytes, data: bytes) -> None:
    """Store an old version as a delta if one of its row's latest sources is similar enough, or else as a source."""
    sources = tx.execute(
        "SELECT old.position FROM meshnode_large_events AS event JOIN meshnode_large_events AS old USING (row_hash)"  # noqa: S608
        f" WHERE event.position = ? AND old.state = {_SOURCE} AND old.base IS NULL ORDER BY old.position DESC LIMIT ?",
        (position, _SOURCES_TRIED),
    )
    for (source_position,) in sources.fetchall():
        count = len(_deltas_of(tx, source_position))
        source = _read(tx, source_position) if count < MOST_DELTAS else None
        # Hashes can collide, and another row's source would keep its values after `forget`.
        if source is None or key_bytes_untrusted(source) != key_bytes:
            continue
        delta = stored_events.pack_delta(data, key_bytes, source_position, source)
        # Deltas grow as the row drifts from their source. A new one pays once they take about as much space as it does.
        if len(delta) * max(count, 4) <= 2 * len(data) and stored_events.unpack(delta, source) == data:
            if not count:
                _rewrite(tx, source_position, stored_events.pack_delta(source, key_bytes))
            _rewrite(tx, position, delta)
            _set_state(tx, position, _DELTA, source_position)
            return
    _rewrite(tx, position, stored_events.pack(data))  # it may have been a delta
    _set_state(tx, position, _SOURCE)


def expand(tx: Tx, positions: Iterable[int]) -> None:
    """Store these events whole again if they are deltas, because they have become current."""
    sql = f"SELECT 1 FROM meshnode_large_events WHERE position = ? AND state = {_DELTA}"  # noqa: S608
    for position in positions:
        if tx.execute(sql, (position,)).fetchall() and (data := _read(tx, position)):
            _rewrite(tx, position, stored_events.pack(data))
            _set_state(tx, position, _WHOLE)


def detach(tx: Tx, positions: Collection[int]) -> None:
    """Give other sources to the deltas that depend on these events, which are about to be removed."""
    orphans = {delta for position in positions for delta in _deltas_of(tx, position)}.difference(positions)
    tx.executemany("DELETE FROM meshnode_large_events WHERE position = ?", [(each,) for each in positions])
    for position in sorted(orphans):
        if data := _read(tx, position):  # `check` reports a damaged one
            shrink(tx, position, key_bytes_untrusted(data), data)


def _deltas_of(tx: Tx, source_position: int) -> list[int]:
    found = tx.execute(
        f"SELECT position FROM meshnode_large_events WHERE base = ? AND state = {_DELTA}"  # noqa: S608
        " AND row_hash = (SELECT row_hash FROM meshnode_large_events WHERE position = ?)",
        (source_position, source_position),
    )
    return [position for (position,) in found]


def _read(tx: Tx, position: int) -> bytes | None:
    """Return an event's bytes, or None if it is damaged or gone."""
    row = tx.execute("SELECT event, id_prefix FROM meshnode_log WHERE position = ?", (position,)).fetchone()
    return None if row is None else stored_events.verified(tx, *row)


def _rewrite(tx: Tx, position: int, stored: bytes) -> None:
    # Assigning the rowid makes SQLite delete the row first, which merges pages that would stay almost empty.
    sql = "UPDATE meshnode_log SET position = position, event = ? WHERE position = ? AND event IS NOT ?"
    tx.execute(sql, (stored, position, stored))


def _set_state(tx: Tx, position: int, state: int, source: int | None = None) -> None:
    tx.execute("UPDATE meshnode_large_events SET state = ?, base = ? WHERE position = ?", (state, source, position))
