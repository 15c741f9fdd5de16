"""Warn about the events of a table that members have not received."""

from __future__ import annotations

from meshnode.engine.core.context import Context
from meshnode.store.delivery import peers
from meshnode.store.delivery.backlog import backlog
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.wire.stream_state import PATH


def undelivered_warnings(context: Context, tx: Tx, entry: TableEntry) -> list[str]:
    """Return a warning for each active member that wants the table and has not acknowledged all of its events."""
    warnings, table = [], (entry.schema, entry.name)
    for member in context.membership.members():
        is_peer = member.site != context.site and member.cutoff is None
        if not (is_peer and peers.scope_of(tx, member.site).contains(*table)):
            continue
        if backlog(tx, member.site, PATH, lambda *each: each == table, context.env.wall_ms()).events_behind:
            warnings.append(
                f"{member.name} has not confirmed all changes to table {entry.text!r}; this device sends "
                "the rest only if the table is added again"
            )
    return warnings
