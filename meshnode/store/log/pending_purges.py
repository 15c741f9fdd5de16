"""Store the progress of purges of revoked events, so that they resume after a restart (profile §9)."""

from __future__ import annotations

from collections.abc import Iterable

from meshnode.store.sqlite.database import Tx


def start(tx: Tx, sites: Iterable[bytes]) -> None:
    """Start purges for these sites. A purge that is already running keeps its count."""
    tx.executemany("INSERT OR IGNORE INTO meshnode_takebacks VALUES (?, 0)", [(site,) for site in sites])


def pending(tx: Tx) -> dict[bytes, int]:
    """Return the number of events purged so far, by site."""
    return dict(tx.execute("SELECT site, events FROM meshnode_takebacks ORDER BY site").fetchall())


def count(tx: Tx, site: bytes, events: int) -> None:
    tx.execute("UPDATE meshnode_takebacks SET events = events + ? WHERE site = ?", (events, site))


def finish(tx: Tx) -> None:
    """Mark all purges as finished."""
    tx.execute("DELETE FROM meshnode_takebacks")
