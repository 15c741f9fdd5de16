"""Decide which large events are old versions, which may be stored as deltas (`store/log/large_events.py`).

A delta is lost with its source. So an event stays whole while its row or a conflict needs it, and one of this device's
also until a member has acknowledged it.
"""

from contextlib import suppress
from functools import cache, partial
from itertools import takewhile
from math import inf
from typing import Final

from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.model.event import Event
from meshnode.model.membership import Membership
from meshnode.store.blobs import waiting_rows
from meshnode.store.delivery import outbound_stream, peers, resend_queue
from meshnode.store.delivery.backlog import own_number
from meshnode.store.log import changes, event_log, large_events
from meshnode.store.log.large_events import DueEvent
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import row_heads, row_states

EVENTS_PER_STEP: Final = 8  # each takes about 6 ms per MiB


def shrink(context: Context, tx: Tx, new_events: int = 0) -> bool:
    """Shrink the next old versions, and one more for each of a batch's `new_events`. Return whether any was ready."""
    found = ready(tx, context.membership, EVENTS_PER_STEP + new_events)
    own_no = own_number(tx)
    own = [each.position for each in found if each.site_no == own_no]
    to_resend = resend_queue.pending_among(tx, own) if own else set()
    for position, _, table_no in found:
        large_events.postpone(tx, position)
        with suppress(CorruptStateError):  # damage must not stop a write, and `check` reports it
            event = event_log.read_row(tx, position)
            if event and position not in to_resend and _is_old_version(tx, table_no, event):
                large_events.shrink(tx, position, event.key_bytes, event.data)
                changes.shrink(tx, position, event.data)
    return bool(found)


def ready(tx: Tx, membership: Membership, limit: int) -> list[DueEvent]:
    """Return the first due events, up to one that has yet to leave this device."""
    found = large_events.due(tx, limit)
    own_no, sent_up_to = own_number(tx) if found else None, cache(partial(_sent_up_to, tx, membership))
    return list(takewhile(lambda each: each.site_no != own_no or each.position <= sent_up_to(each.table_no), found))


def _sent_up_to(tx: Tx, membership: Membership, table_no: int) -> float:
    """Return the log position up to which a member has our events of a table, or infinity if none is to get them."""
    own = meta.read_bytes(tx, meta.SITE)
    try:
        table = TableNumbers().numbered(tx, table_no)
        others = (each.site for each in membership.members() if each.site != own and each.cutoff is None)
        receivers = {site for site in others if peers.scope_of(tx, site).contains(table.schema, table.name)}
        streams = (each for each in outbound_stream.streams(tx) if each.peer in receivers)
        cursors = [found.cursor for each in streams if (found := outbound_stream.read_outbound(tx, each))]
    except CorruptStateError:
        return 0  # the stream is stopped, and reports that itself
    return max(cursors, default=0) if receivers else inf


def _is_old_version(tx: Tx, table_no: int, event: Event) -> bool:
    """Return whether later events have replaced all of an event, and no conflict or unfinished merge needs it."""
    key, rank = event.key_bytes, event.rank
    state = row_states.get(tx, table_no, key)
    winners = state.ranks() if state else set()
    if rank in winners or not any(each > rank for each in winners):  # also true of an event that is not merged yet
        return False
    in_conflict = (
        "SELECT 1 FROM meshnode_conflicts WHERE table_no = ? AND key = ? AND watched = 1 AND ? IN (ours, theirs)"
    )
    return not (
        rank in row_heads.get(tx, table_no, key)
        or rank in waiting_rows.ranks(tx, table_no, key)
        or tx.execute(in_conflict, (table_no, key, rank)).fetchall()
    )
