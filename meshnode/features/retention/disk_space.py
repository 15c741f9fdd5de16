"""Returning the space that compaction and eviction freed to the file system."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshnode.engine.core.context import Context
from meshnode.errors import BusyError, StoreError
from meshnode.features.retention import space_queries
from meshnode.features.retention.space_queries import vacuum
from meshnode.limits import MIB

MIN_GAIN: Final = 0.05  # of the database; less does not justify blocking writers for a rewrite
READER_WAIT_MS: Final = 2000


def size_on_disk(database: Path) -> int:
    """Return the size of a database and its WAL in bytes."""
    return sum(file.stat().st_size for file in (database, Path(f"{database}-wal")) if file.exists())


def shrink(
    context: Context,
    tables: Sequence[tuple[str, str]],
    removed_bytes: int,
    *,
    min_gain: float = MIN_GAIN,
) -> list[str]:
    """Trim the change feed, rewrite the file if that is worthwhile, and truncate the WAL.

    A rewrite is worthwhile if the free pages or `removed_bytes` make up the fraction `min_gain` of the file.
    Return warnings instead of raising: the events are already removed, and SQLite reuses their pages in any case.
    """
    try:
        with context.transaction() as tx:
            space_queries.trim_changes(
                tx, [context.tables.number(tx, context.tables.named(tx, *name)) for name in tables]
            )
            total, free = space_queries.usage(tx)
        context.db.empty_wal(READER_WAIT_MS)  # first, because a rewrite under a long reader would only grow the WAL
        if max(free, removed_bytes) >= total * min_gain:
            _require_room(context.db.path, total - free)
            vacuum(context.db, context.transact)
            context.db.empty_wal(READER_WAIT_MS)
    except BusyError:
        reason = "another connection has a transaction open; run the command again when it has finished"
    except StoreError as error:
        reason = str(error.__cause__ or error)
        with suppress(StoreError):
            context.db.empty_wal(0)  # a failed rewrite leaves its pages there
    else:
        return []
    return [f"the freed space will be reused, but the database file did not shrink: {reason}"]


def _require_room(database: Path, used_bytes: int) -> None:
    needed = 2 * used_bytes  # a temporary copy, and the WAL
    if shutil.disk_usage(database.parent).free < needed:
        raise StoreError(f"that needs {needed // MIB + 1} MiB of free disk space; make room and run the command again")
