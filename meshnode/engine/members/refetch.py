"""Recovery of the events that purged events had superseded (profile §9).

Compaction, eviction and covering backfills leave out superseded events. When the superseding event is revoked, they
are needed again. Each node undoes its own omissions: it requests what it may lack, and resends what it left out of a
backfill. A recovered event takes a new log position, so ordinary replication carries it on to the other nodes. A node
with complete history therefore requests nothing.
"""

from __future__ import annotations

from typing import Final

from meshnode.engine.apply.rebuild import drop_horizon
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_table_history, resend_table
from meshnode.model.formatting import clock_text, pluralize
from meshnode.model.hlc import ZERO
from meshnode.store.log import gaps
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry

HISTORY_INCOMPLETE: Final = "history-incomplete"  # a notice kind


def after_purge(context: Context, tx: Tx) -> None:
    """Request and resend the history of the purged tables, in the transaction that ends the purge."""
    purged = gaps.pop_purged(tx)  # the time of the earliest purged event, by table number
    incomplete: list[tuple[TableEntry, str]] = []
    for entry in context.tables.known(tx):
        if entry.no is None or entry.no not in purged:
            continue
        if gaps.has_sent_covering(tx, entry.no):  # a backfill left out superseded events, which may now be current
            resend_table(context, tx, entry.schema, entry.name)
        # Why this device may lack the replaced values.
        if cause := gaps.cause(tx, context.membership, context.site, [entry], purged[entry.no]):
            incomplete.append((entry, cause))
    _request(context, tx, incomplete)


def rehydrate_partial_tables(context: Context) -> bool:
    """Fetch the evicted history of the tables in which a purge needed it. Return False if a purge is still running.

    This drops their eviction horizons, since no event below a horizon may feed a row (SSP/1 §13.4).
    """
    with context.transaction() as tx:
        if context.pending.purge:
            return False
        due = gaps.pop_rehydrations_due(tx)
        partial = []
        for entry in context.tables.registered(tx):
            if entry.no in due and entry.horizon != ZERO:
                cause = f"events before {clock_text(entry.horizon)} were evicted; that horizon is now dropped"
                partial.append((entry, cause))
                drop_horizon(context, tx, entry)
        _request(context, tx, partial)
        return True


def _request(context: Context, tx: Tx, tables: list[tuple[TableEntry, str]]) -> None:
    """Request the history of these tables from peers, and record a notice with the cause given for each."""
    asked = request_table_history(context, tx, *(entry for entry, _ in tables))
    action = f"Requested the history from {pluralize(asked, 'peer')}" if asked else "There is no peer to ask"
    for entry, cause in tables:
        text = (
            f"revoked writes were reverted, and this device may lack the values they replaced ({cause}). "
            f"{action}; values that no member has kept stay missing"
        )
        context.record_notice(tx, HISTORY_INCOMPLETE, None, text, table=entry.text)
