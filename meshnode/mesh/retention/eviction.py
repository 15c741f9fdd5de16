"""Eviction, rehydration and compaction of a table's history (protocol §5.5, §5.6; SSP/1 §13.4, §13.5).

**Eviction** sets the horizon at once, then removes older events in small transactions; `pending` resumes it after an
interruption. Each row's winning events are kept for new members unless `everything` is set. They are always kept for a
withheld row, and for a deleted row that a conflict may bring back, because its values exist nowhere else. Row values
and clocks are never removed, but a row that lost its winners and is later withheld returns without their values
(reported as `partial`).

**Rehydration** drops the horizon and requests the table from every peer. Retained events below the old horizon are
applied again: a table or column recreated since then lacks them, and a peer's copy would be dropped as a duplicate.

**Compaction** removes events that can no longer affect any row (`merge/covering_set.py` has the proof). It runs only on
request or under `history_days`, because it loses audit history, departs from the SSP/1 §2 duty to keep published bytes,
and makes a later purge of revoked events (protocol §9) depend on peers for the superseded values (`refetch`). A peer
that resends its whole log brings compacted events back, which is harmless.
"""

from collections.abc import Callable

from meshnode.engine.apply.rebuild import drop_horizon
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_table_history
from meshnode.errors import NotFoundError, UsageError
from meshnode.mesh.retention.sweep import RowFacts, Sweep
from meshnode.model.event import Event
from meshnode.model.formatting import time_text
from meshnode.model.hlc import Hlc
from meshnode.store.log import pending_evictions, removed_ranges
from meshnode.store.log.history_gaps import NEVER
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry


def evict(
    context: Context,
    schema: str,
    name: str,
    horizon: Hlc,
    *,
    everything: bool = False,
    warning: str = "",
    unconfirmed: Hlc | None = None,
) -> Sweep:
    """Set the table's horizon and return the sweep that removes the events below it.

    `warning` is recorded as a notice together with the horizon, so that a crash cannot lose it. `unconfirmed` is the
    clock of the first event that some member has not confirmed. Rows that this device has deleted since then keep their
    values, because that member may be editing them.
    """
    with context.transaction() as tx:
        entry = _require_registered(context, tx, schema, name)
        if horizon < entry.horizon:
            raise UsageError(
                f"table {entry.text!r} already has a later history cutoff, {time_text(entry.horizon.physical)}; "
                "use `rehydrate` to remove it"
            )
        if horizon.physical > context.env.wall_ms():
            raise UsageError(f"the cutoff of table {entry.text!r} must be in the past, or it would reject new writes")
        context.tables.set_horizon(tx, entry, horizon)
        pending_evictions.start(tx, context.tables.number(tx, entry), everything=everything)
        if warning:
            context.record_notice(tx, "evicted-unconfirmed", None, warning, table=entry.text)
        return _eviction_sweep(context, entry, unconfirmed, everything=everything)


def pending(
    context: Context, unconfirmed: Callable[[Tx, TableEntry], Hlc | None] = lambda _tx, _entry: None
) -> list[tuple[TableEntry, Sweep]]:
    """Return the unfinished evictions. `unconfirmed` finds a table's first event that some member may lack."""
    with context.transaction() as tx:
        unfinished = pending_evictions.pending(tx)  # the `everything` flag by table number
        return [
            (entry, _eviction_sweep(context, entry, unconfirmed(tx, entry), everything=unfinished[entry.no]))
            for entry in context.tables.registered(tx)
            if entry.no is not None and entry.no in unfinished
        ]


def finish_eviction(context: Context, schema: str, name: str) -> None:
    with context.transaction() as tx:
        pending_evictions.finish(tx, context.tables.number(tx, _require_registered(context, tx, schema, name)))


def compaction(
    context: Context, schema: str, name: str, unconfirmed: Hlc | None = None, before_ms: int = NEVER
) -> Sweep:
    """Return the sweep that removes a table's superseded events, or those that were superseded before `before_ms`.

    Rows that this site deleted at or after `unconfirmed` keep their last values, in case a member has edited them.
    """
    with context.transaction() as tx:
        number = context.tables.number(tx, _require_registered(context, tx, schema, name))
        return Sweep(
            context,
            number,
            lambda _event, row: not row.needed,
            removed_ranges.COMPACTED,
            unconfirmed,
            before_ms=before_ms,
        )


def rehydrate(context: Context, schema: str, name: str) -> int:
    """Drop the table's horizon and request its history. Return the number of peers asked."""
    with context.transaction() as tx:
        entry = _require_registered(context, tx, schema, name)
        drop_horizon(context, tx, entry)
        return request_table_history(context, tx, entry)


def _eviction_sweep(context: Context, entry: TableEntry, unconfirmed: Hlc | None, *, everything: bool) -> Sweep:
    horizon = entry.horizon  # a later horizon gets its own sweep

    def should_remove(event: Event, row: RowFacts) -> bool:
        # Even `everything` spares values that exist only in the log, and blobs, which last only as long as their event.
        is_irreplaceable = row.only_in_log or bool(event.referring)
        is_kept = row.needed and (is_irreplaceable or not everything)
        return event.hlc < min(horizon, entry.horizon) and not is_kept  # `rehydrate` may lower the horizon meanwhile

    assert entry.no is not None
    # Members are told that events before this time may be missing even if rows need them. 0 means none.
    erased_ms = horizon.physical if everything else 0
    return Sweep(
        context,
        entry.no,
        should_remove,
        removed_ranges.EVICTED,
        unconfirmed,
        until_ms=horizon.physical,
        erased_ms=erased_ms,
    )


def _require_registered(context: Context, tx: Tx, schema: str, name: str) -> TableEntry:
    entry = context.tables.named(tx, schema, name)
    if not entry.registered:
        raise NotFoundError(f"table {entry.text!r} is not registered: add it first")
    return entry
