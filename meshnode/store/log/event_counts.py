"""Maintain counts of logged events by chunk of positions, author and table.

Appends are counted once per batch. Triggers count deletions and state changes (`store/sqlite/formats.py`). A backlog
query therefore scans at most one chunk, however long the log is.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from meshnode.store.log import removed_ranges
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Queryable, Tx

CHUNK_BITS: Final = 13  # 8,192 positions per chunk


class GroupCount(NamedTuple):
    table_no: int
    site_no: int
    events: int


def add(tx: Tx, events: Iterable[tuple[int, int, int]]) -> None:
    """Count appended events, given as `(position, site, table)`. None may be unresolved."""
    counts = Counter([(position >> CHUNK_BITS, site_no, table_no) for position, site_no, table_no in events])
    tx.executemany(
        "INSERT INTO meshnode_log_counts VALUES (?, ?, ?, ?, 0)"
        " ON CONFLICT (chunk, site_no, table_no) DO UPDATE SET events = events + excluded.events",
        [(*part, count) for part, count in counts.items()],
    )


def total(reads: Queryable) -> int:
    return int(reads.execute("SELECT coalesce(sum(events), 0) FROM meshnode_log_counts").fetchone()[0])


def of_author(reads: Queryable, site: bytes, table_no: int) -> int:
    sql = "SELECT total(events) FROM meshnode_log_counts JOIN meshnode_sites ON no = site_no"
    return int(reads.execute(f"{sql} WHERE site = ? AND table_no = ?", (site, table_no)).fetchone()[0])


def lost(tx: Tx) -> int:
    """Return how many log positions, according to the counts, have neither an event nor a recorded removal."""
    return max(meta.read_counter(tx, meta.NEXT_POSITION) - 1 - total(tx) - removed_ranges.count(tx), 0)


def read_all(reads: Queryable) -> dict[tuple[int, int, int], tuple[int, int]]:
    """Return `(events, unresolved)` by chunk, author and table."""
    found = reads.execute("SELECT chunk, site_no, table_no, events, unresolved FROM meshnode_log_counts")
    return {tuple(row[:3]): (row[3], row[4]) for row in found if row[3] or row[4]}


def recount(tx: Tx) -> None:
    """Rebuild the counts from the log."""
    tx.execute("DELETE FROM meshnode_log_counts")
    tx.execute(
        "INSERT INTO meshnode_log_counts"
        " SELECT position >> ?, site_no, table_no, count(*), sum(state = 2) FROM meshnode_log GROUP BY 1, 2, 3",
        (CHUNK_BITS,),
    )


def parts_after(reads: Queryable, position: int, author_no: int, *, of_author: bool) -> list[GroupCount]:
    """Count the sendable events after `position`, either of one author or of all the others."""
    whose = "site_no = ?" if of_author else "site_no <> ?"
    # Whole chunks come from the stored counts. Only the rest of the first one is counted in the log.
    next_chunk = (position >> CHUNK_BITS) + 1
    found = reads.execute(
        "SELECT table_no, site_no, sum(events) FROM ("  # noqa: S608  # constant SQL
        f"SELECT table_no, site_no, events - unresolved AS events FROM meshnode_log_counts WHERE chunk >= ? AND {whose}"
        " UNION ALL SELECT table_no, site_no, 1 FROM meshnode_log NOT INDEXED"
        f" WHERE position > ? AND position < ? AND {whose} AND state <> 2) GROUP BY table_no, site_no",
        (next_chunk, author_no, position, next_chunk << CHUNK_BITS, author_no),
    )
    return [GroupCount(*row) for row in found if row[2]]
