"""The `history_days` setting: compact old history in the background (protocol §5.6)."""

import asyncio
from typing import Final, NamedTuple

import msgspec

from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.retention import maintenance, space_queries
from meshnode.model.hlc import ZERO
from meshnode.model.policy import DAY_MS
from meshnode.runtime import row_queries
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.blobs.references import EXPIRED_ATTACHMENT
from meshnode.store.log import event_counts, event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.util.supervisor import report_success

POLL_S: Final = 2.0
PASSES_PER_PERIOD: Final = 8  # a pass reads the whole log, so history outlives the setting by up to an eighth
MIN_GROWTH: Final = 1024  # new events that justify an early pass
MIN_GAIN: Final = 1 / 3  # of the file. A steady load reuses less than this, and a rewrite blocks writers

_META_KEY: Final = "history_compacted"


class _Pass(NamedTuple):
    """The state of the log when a pass finished."""

    days: int = 0  # the value of `history_days` that it used
    at_ms: int = 0
    next_position: int = 0
    events: int = 0


async def limit_history(storage: Storage, mesh: Mesh) -> None:
    """Compact the history that is older than `history_days` whenever that is due. Runs until cancelled."""
    while True:
        await asyncio.sleep(POLL_S)
        await compact_if_due(storage, mesh, wall_ms())
        report_success()


async def compact_if_due(storage: Storage, mesh: Mesh, now_ms: int) -> bool:
    """Run one pass over all tables if it is due. Return whether one ran to its end."""
    days = mesh.config.history_days
    if not days or not await storage.read(lambda tx: _is_due(tx, days, now_ms)):
        return False

    def is_cancelled() -> bool:
        return mesh.config.history_days != days

    tables, removed_bytes = await storage.read(row_queries.table_names), 0
    for name in tables:
        sweep = await maintenance.compact_table(
            storage, mesh, *name, before_ms=now_ms - days * DAY_MS, is_cancelled=is_cancelled
        )
        if is_cancelled():
            return False
        removed_bytes += sweep.bytes
        for warning in await maintenance.waiting_warnings(storage, [sweep]):
            maintenance.log_deferred("compacting old history", warning)
    # Large values are released from events that stay, so a pass can free space without removing any.
    # This expiry spares the attachments that were added for rows that are not written yet.
    await maintenance.collect_garbage(storage, mesh, expired_ms=EXPIRED_ATTACHMENT)
    total, free = await storage.read(space_queries.usage)
    if removed_bytes or free >= total * MIN_GAIN:
        for warning in await storage.write(
            lambda engine: maintenance.shrink(engine.context, tables, removed_bytes, min_gain=MIN_GAIN)
        ):
            maintenance.log_deferred("shrinking the database", warning)
    await storage.transact(lambda _context, tx: _save_pass(tx, days, now_ms))
    return True


def _is_due(tx: Tx, days: int, now_ms: int) -> bool:
    """Return whether the log has old events, and the setting changed, enough time passed or the log doubled."""
    last = _last_pass(tx)
    # A pass dated in the future, after the clock was set back, must not postpone the next one.
    is_recent = 0 <= now_ms - last.at_ms < days * DAY_MS // PASSES_PER_PERIOD
    added = meta.read_counter(tx, meta.NEXT_POSITION) - last.next_position
    if last.days == days and is_recent and added < max(last.events, MIN_GROWTH):
        return False
    oldest = (event_log.clock_from(tx, no, ZERO) for (no,) in tx.execute("SELECT no FROM meshnode_sites").fetchall())
    return any(hlc is not None and hlc.physical < now_ms - days * DAY_MS for hlc in oldest)


def _last_pass(tx: Tx) -> _Pass:
    try:
        return msgspec.msgpack.decode(meta.read(tx, _META_KEY), type=_Pass)
    except msgspec.DecodeError, TypeError:  # missing or damaged, which costs one more pass
        return _Pass()


def _save_pass(tx: Tx, days: int, now_ms: int) -> None:
    done = _Pass(days, now_ms, meta.read_counter(tx, meta.NEXT_POSITION), event_counts.total(tx))
    meta.write(tx, _META_KEY, msgspec.msgpack.encode(done))
