"""Cache the log's checksums on the writer, because computing one reads all of an author's events."""

from __future__ import annotations

from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.store.log import history_gaps
from meshnode.store.sqlite.database import Tx


class _SumsCache(Cache):
    def __init__(self) -> None:
        self.sums = history_gaps.LogSums()

    def log_changed(self) -> None:
        self.sums = history_gaps.LogSums()


def log_sums(context: Context, tx: Tx) -> history_gaps.LogSums:
    """Return the writer's cached checksums of the log, or new ones if this transaction has invalidated them."""
    return history_gaps.LogSums() if tx.log_touched else context.cache(_SumsCache).sums
