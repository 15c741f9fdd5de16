"""Count, checksum and newest clock of each group in the log.

Sums are cached by *chunk*, a fixed range of log positions. Positions are never reused, so a full chunk can only lose
events, and its sums are valid while its event count is unchanged. Appending to the log costs nothing extra.
"""

from collections import defaultdict
from typing import Final, NamedTuple

from meshnode.model.hlc import Hlc
from meshnode.store.log.event_counts import CHUNK_BITS, parts_after
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql

CHUNKS_PER_STEP: Final = 8  # bounds one transaction on the writer thread
_MASK: Final = 2**48 - 1  # a chunk's sum must fit SQLite's signed integer
_SUM_CHUNK: Final = (
    f"SELECT site_no, table_no, count(*), sum(id_prefix & {_MASK}), max(physical)"  # noqa: S608
    f" FROM meshnode_log NOT INDEXED WHERE position >= ? << {CHUNK_BITS}"
    f" AND position < (? + 1) << {CHUNK_BITS} AND state <> 2 AND typeof(physical) = 'integer' GROUP BY 1, 2"
)


class GroupSum(NamedTuple):
    events: int
    checksum: int
    newest: Hlc


def by_group(tx: Tx) -> dict[tuple[int, int], GroupSum]:
    """Return each group's summary by site number and table number, adding up cached and freshly summed chunks."""
    stale = _stale_chunks(tx)
    cached = tx.execute("SELECT chunk, site_no, table_no, events, checksum, physical FROM meshnode_log_sums")
    rows = [row[1:] for row in cached if row[0] not in stale]
    for chunk in stale:
        rows += tx.execute(_SUM_CHUNK, (chunk, chunk)).fetchall()
    parts = defaultdict(list)
    for site_no, table_no, *part in rows:
        parts[site_no, table_no].append(part)
    sums = {}
    for group, chunks in parts.items():
        events, checksums, times = zip(*chunks, strict=True)
        sums[group] = GroupSum(sum(events), sum(checksums) & _MASK, _newest_at(tx, group, max(times)))
    return sums


def update_cache(tx: Tx) -> bool:
    """Cache a bounded number of full chunks. Return whether the cache is now complete."""
    open_chunk = meta.read_counter(tx, meta.NEXT_POSITION) >> CHUNK_BITS  # the one that is still being filled
    stale = [(chunk, total) for chunk, total in _stale_chunks(tx).items() if chunk < open_chunk]
    for chunk, total in stale[:CHUNKS_PER_STEP]:
        rows = [(chunk, total, *row) for row in tx.execute(_SUM_CHUNK, (chunk, chunk))]
        tx.execute("DELETE FROM meshnode_log_sums WHERE chunk = ?", (chunk,))
        tx.executemany("INSERT INTO meshnode_log_sums VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
    return len(stale) <= CHUNKS_PER_STEP


def count_after(tx: Tx, site: bytes, table: tuple[str, str], hlc: Hlc) -> int:
    """Count a group's events after `hlc`, reading at most two chunks' worth of the log.

    A longer backlog is counted by log position, which is exact if the author's events arrived in order.
    """
    site_no, table_no = tx.execute(
        "SELECT (SELECT no FROM meshnode_sites WHERE site = ?),"
        " (SELECT no FROM meshnode_tables WHERE schema = ? AND name = ?)",
        (site, *table),
    ).fetchone()
    scanned, count, last_position = tx.execute(
        "SELECT count(*), total(table_no = ?), max(position) FROM (SELECT table_no, position FROM meshnode_log"
        " WHERE site_no = ? AND (physical, logical) > (?, ?) ORDER BY physical, logical LIMIT ?)",
        (table_no, site_no, *map(to_sql, hlc), 1 << CHUNK_BITS),
    ).fetchone()
    hit_limit = scanned == 1 << CHUNK_BITS
    rest = parts_after(tx, last_position, site_no, of_author=True) if hit_limit else []
    return int(count) + sum(part.events for part in rest if part.table_no == table_no)


def _stale_chunks(tx: Tx) -> dict[int, int]:
    """Return the event count of each chunk whose cached sums are missing or out of date."""
    # The sums leave out `unresolved` events, whose key does not fit their table.
    totals = dict(tx.execute("SELECT chunk, sum(events - unresolved) FROM meshnode_log_counts GROUP BY 1").fetchall())
    cached = dict(tx.execute("SELECT DISTINCT chunk, chunk_events FROM meshnode_log_sums").fetchall())
    return {chunk: totals.get(chunk, 0) for chunk in totals | cached if totals.get(chunk, 0) != cached.get(chunk, 0)}


def _newest_at(tx: Tx, group: tuple[int, int], physical: int) -> Hlc:
    """Return a group's latest clock within one millisecond, ignoring damaged and unresolved (state 2) events."""
    row = tx.execute(
        "SELECT logical FROM meshnode_log WHERE site_no = ? AND table_no = ? AND physical = ? AND state <> 2"
        " AND typeof(logical) IN ('integer', 'blob') ORDER BY logical DESC LIMIT 1",
        (*group, physical),
    ).fetchone()
    return Hlc(physical, from_sql(row[0]) if row else 0)
