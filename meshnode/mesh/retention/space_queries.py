"""Shrink the database file: measure it, trim its change feed, and rewrite it without changing any rowid."""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from meshnode.store.log import changes
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.tables.definition import quote

# Trimming spares the newest changes, up to this count and `changes.RECENT_BYTES`, so that connected
# subscribers do not start over.
RECENT_CHANGES: Final = 1024

_PIN: Final = "meshnode_pin_rowids_"


class SpaceUsage(NamedTuple):
    total_bytes: int
    free_bytes: int


def usage(tx: Tx) -> SpaceUsage:
    """Return the size of the database, without its WAL."""
    size, total, free = (
        int(tx.execute(f"PRAGMA main.{name}").fetchone()[0]) for name in ("page_size", "page_count", "freelist_count")
    )
    return SpaceUsage(total * size, free * size)


def trim_changes(tx: Tx, table_numbers: Iterable[int]) -> None:
    """Drop the oldest changes until these tables have no more changes than logged events.

    The feed keeps the values of removed events. Subscribers rely on it having no gaps, so only a prefix can go.
    """
    last = min(max((_last_surplus(tx, number) for number in table_numbers), default=0), _last_before_recent(tx))
    for seq, data in tx.execute("SELECT seq, change FROM meshnode_changes WHERE seq <= ? ORDER BY seq", (last,)):
        change = changes.unpack(data)
        if change.gone or change.op == changes.FORGET:  # purged or forgotten
            last = seq - 1  # the row left no tombstone, so a subscriber that starts over would never drop it
            break
    tx.execute("DELETE FROM meshnode_changes WHERE seq <= ?", (last,))


def _last_surplus(tx: Tx, table_no: int) -> int:
    """Return the newest change to drop so that a table keeps no more changes than it has events, or 0."""
    row = tx.execute(
        "SELECT seq FROM meshnode_changes WHERE table_no = ? ORDER BY seq DESC LIMIT 1"
        " OFFSET (SELECT coalesce(sum(events), 0) FROM meshnode_log_counts WHERE table_no = ?)",
        (table_no, table_no),
    ).fetchone()
    return int(row[0]) if row else 0


def _last_before_recent(tx: Tx) -> int:
    """Return the newest change that is older than those kept for subscribers, or 0."""
    newest = tx.execute("SELECT seq, length(change) FROM meshnode_changes ORDER BY seq DESC")
    kept_bytes = 0
    for kept, (seq, size) in enumerate(newest):
        if kept >= RECENT_CHANGES or kept_bytes >= changes.RECENT_BYTES:
            return int(seq)
        kept_bytes += size
    return 0


def pin_rowids(tx: Tx) -> None:
    """Keep VACUUM from renumbering rowids, which an application or its full-text index may refer to.

    VACUUM renumbers a table that has neither a primary key nor an index, so each such table gets an empty index.
    """
    tables = tx.execute(
        "SELECT name FROM main.sqlite_master AS t WHERE CASE WHEN type = 'table' AND rootpage > 0 THEN"
        " name NOT GLOB 'sqlite_*' AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name, 'main'))"
        " AND NOT EXISTS (SELECT 1 FROM pragma_table_info(t.name, 'main') WHERE pk) END"
    ).fetchall()
    for (name,) in tables:
        tx.execute(f"CREATE INDEX main.{quote(_PIN + name)} ON {quote(name)} (0) WHERE 0")


def unpin_one(tx: Tx) -> bool:
    """Drop one of the temporary indexes that keep VACUUM from renumbering rowids. Return False if none was left."""
    row = tx.execute(
        "SELECT name FROM main.sqlite_master WHERE type = 'index' AND name GLOB ? LIMIT 1", (f"{_PIN}*",)
    ).fetchone()
    if row is not None:
        tx.execute(f"DROP INDEX main.{quote(row[0])}")
    return row is not None


def vacuum(database: Database, transact: Callable[[Callable[[Tx], object]], object]) -> None:
    """Rewrite the database, preserving rowids. Raises StoreError on failure, with the data unchanged.

    `transact` runs a function in a transaction and returns its result. For a node, it must be the engine's.
    """
    transact(pin_rowids)
    try:
        # Let the engine see each schema change separately: several at once make it compare every row.
        transact(lambda _tx: None)
        database.rewrite()
    finally:
        while transact(unpin_one):
            pass
