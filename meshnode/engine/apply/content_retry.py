"""Update the rows whose large values have arrived, a few at a time (profile §24.2)."""

from __future__ import annotations

from typing import Final

from meshnode.engine.apply.materialize import Materializer
from meshnode.engine.conflicts.detection import ConflictDetector
from meshnode.engine.core.context import Context
from meshnode.model.blobs import REFERENCE_SUFFIX, LargeValue
from meshnode.store.blobs import content, references, waiting_rows
from meshnode.store.log import event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.value_lookup import lookup_values
from meshnode.store.tables.withholding import Cause

ROWS_PER_STEP: Final = 2  # each has at least a megabyte to write
_UNINDEXED: Final = "unindexed_blobs"  # meta key, set by the migration to format 10


def step(context: Context, tx: Tx) -> bool:
    """Update the next rows whose content has arrived. Return whether more may remain.

    Some have events that waited to be merged. Others are merged, but were withheld from the table for lack of content.
    """
    for entry in context.tables.registered(tx):
        if (table := context.destination(tx, entry)) is None:  # the table is unusable
            continue
        due = waiting_rows.due(tx, table.no, ROWS_PER_STEP)
        withheld = row_states.withheld_because(tx, table.no, Cause.NO_CONTENT, -1)
        ready = next((key for key in withheld if _has_content(context, tx, table.no, key)), None)
        if due or ready:
            materializer = Materializer(context, tx, detector=ConflictDetector(context, tx, local=False))
            materializer.retry(entry, table, [ready] if ready else [])
            materializer.add_waiting(entry, table, due)
            materializer.write(context.env.wall_ms())
            return True
    context.pending.waiting_rows = False  # the next transaction that changes a blob sets it again
    return False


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
            waiting_rows.add(tx, table_no, event.key_bytes, [event.rank], None)  # None: awaits no blob, so it is due
    # That release counted the reference cells as unknown columns.
    tx.execute("DELETE FROM meshnode_ignored WHERE column_name GLOB ?", (f"*{REFERENCE_SUFFIX}",))
    meta.remove(tx, _UNINDEXED)
    context.pending.waiting_rows = True
