"""Merge the waiting events once what they wait for has arrived, or will not arrive (protocol §4.6, §24.2)."""

from typing import Final

from meshnode.engine.apply.changesets import end_hopeless
from meshnode.engine.apply.materialize import Materializer
from meshnode.engine.core.context import Context
from meshnode.model.blobs import REFERENCE_SUFFIX, LargeValue
from meshnode.store.blobs import content, references, waiting_rows
from meshnode.store.log import changesets, event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.value_lookup import lookup_values
from meshnode.store.tables.withholding import Cause
from meshnode.wire.frames import Stage

_UNINDEXED: Final = "unindexed_blobs"  # meta key, set by the migration to format 10


def step(context: Context, tx: Tx) -> bool:
    """Update the next rows that need not wait any longer. Return whether more may remain.

    Some have events that waited to be merged. Others are merged, but were withheld from the table for lack of content.
    """
    end_hopeless(context, tx)
    more = release(context, tx)
    for entry in context.tables.registered(tx) if references.exist(tx) else ():
        if (table := context.destination(tx, entry)) is None:  # the table is unusable
            continue
        withheld = row_states.withheld_because(tx, table.no, Cause.NO_CONTENT, -1)
        if ready := next((key for key in withheld if _has_content(context, tx, table.no, key)), None):
            Materializer(context, tx).retry(entry, table, [ready])
            return True
    context.pending.waiting_rows = more  # a blob, a peer's watermarks or a timer sets it again
    return more


def release(context: Context, tx: Tx, stage: Stage | None = None) -> bool:
    """Merge the events that need not wait any longer. Return whether rows with large values remain to be merged."""
    if not waiting_rows.exist(tx):
        return False
    materializer = Materializer(context, tx, stage=stage)
    return materializer.write_released(context.env.wall_ms())


def review_soon(context: Context, tx: Tx) -> None:
    """Schedule a step if anything waits, because there is news of what may still arrive."""
    context.pending.waiting_rows |= changesets.exist(tx) or waiting_rows.exist(tx)


def _has_content(context: Context, tx: Tx, table_no: int, key: bytes) -> bool:
    """Return whether all the current large values of a row are stored and intact."""
    state = row_states.get(tx, table_no, key)
    values = lookup_values(tx, context.sites, state.columns if state else {}).values()
    return all(content.read(tx, each.blob) is not None for each in values if type(each) is LargeValue)


def index_old_events(context: Context, tx: Tx) -> None:
    """After an upgrade, index the blob references that the earlier release ignored, and queue their rows."""
    if meta.read(tx, _UNINDEXED) is None:
        return
    for position, site_no, table_no, state, event in event_log.with_references(tx):
        references.add(tx, position, site_no, table_no, event)
        if state == event_log.APPLIED:
            waiting_rows.add(tx, [(table_no, event.key_bytes, event.rank)])
    # That release counted the reference cells as unknown columns.
    tx.execute("DELETE FROM meshnode_ignored WHERE column_name GLOB ?", (f"*{REFERENCE_SUFFIX}",))
    meta.remove(tx, _UNINDEXED)
    context.pending.waiting_rows = True
