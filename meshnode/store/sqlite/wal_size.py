"""Keep the WAL in proportion to the database.

Each checkpoint costs two more fsyncs and rewrites the pages that every batch touches, so a large database gets a long
WAL. In a small one, that WAL would take more space than the data.
"""

from __future__ import annotations

from typing import Any, Final

from meshnode.limits import MIB

CHECKPOINT_PAGES: Final = 240  # for each MiB of the size limit; the rest is for the commit that crosses the threshold
WAL_KEPT_BYTES: Final = 16 * MIB  # the highest size limit
_DATABASE_PAGES_PER_MIB: Final = 1024  # the WAL may take a quarter of the database's size


def limit_mib(connection: Any) -> int:
    """Return the WAL size limit that suits the database."""
    pages: int = connection.execute("PRAGMA page_count").fetchone()[0]
    return min(pages // _DATABASE_PAGES_PER_MIB, WAL_KEPT_BYTES // MIB) or 1


def set_limit(connection: Any, mib: int) -> None:
    """Checkpoint just below this size, so that the file is reused, and truncate a WAL that has grown past it."""
    connection.execute(f"PRAGMA wal_autocheckpoint = {mib * CHECKPOINT_PAGES}").fetchall()
    connection.execute(f"PRAGMA journal_size_limit = {mib * MIB}").fetchall()
