"""Estimates a database's fsyncs from its commit count and the checkpoint sequence in its WAL header."""

from __future__ import annotations

from pathlib import Path
from typing import Final

PER_CHECKPOINT: Final = 3  # the WAL, the database file and the next WAL header
_SEQUENCE: Final = slice(12, 16)  # checkpoint sequence number (sqlite.org/fileformat2.html §4.1)


def wal_sequence(database: Path) -> int | None:
    """Return the WAL's checkpoint sequence number, or None if there is no WAL."""
    try:
        with database.with_name(f"{database.name}-wal").open("rb") as wal:
            head = wal.read(32)
    except OSError:
        return None
    return int.from_bytes(head[_SEQUENCE], "big") if len(head) == 32 else None


def fsyncs(commits: int, before: int | None, after: int | None) -> int:
    """Return the fsyncs caused by `commits` and by the checkpoints between two sequence numbers."""
    restarts = after - before if before is not None and after is not None else after or 0
    return commits + PER_CHECKPOINT * max(restarts, 0)
