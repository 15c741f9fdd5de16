"""Commit chunks without holding up the writes of rows."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from meshnode.limits import BLOB_CHUNK_BYTES
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.core.context import Context

T = TypeVar("T")

_LANE: Final = b"blobs"  # all chunks share one turn at the writer, beside local writes and each peer's events


def write_chunk(storage: Storage, job: Callable[[Context, Tx], T], size: int) -> asyncio.Future[T]:
    """Queue a transaction that stores `size` bytes, and a checkpoint after it.

    Left to itself, SQLite would checkpoint up to 16 chunks at once, which stalls the writer for about 100 ms.
    """
    written = storage.submit(lambda engine: engine.context.transact(lambda tx: job(engine.context, tx)), _LANE)
    if size > BLOB_CHUNK_BYTES // 2:
        storage.submit(lambda engine: engine.context.db.checkpoint(), _LANE).cancel()  # it still runs
    return written
