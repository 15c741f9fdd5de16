"""Confirm or withdraw recorded conflicts when acks arrive or events are purged."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.causality import Concurrency
from meshnode.engine.conflicts.conflict_store import TAKEN_BACK, Conflict
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.model.ack_ranges import AckRange
from meshnode.model.conflict import Relation, Status, has_reference
from meshnode.model.hlc import hlc_of_rank
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Tx

SEQUENTIAL: Final = "the other device had seen ours when it wrote"


def confirm_possible(context: Context, tx: Tx, stream: Stream, acked: Sequence[AckRange]) -> None:
    """Re-evaluate the possible conflicts with this peer that the new acks cover."""
    first = min(each.first for each in acked)
    last = max(each.last for each in acked)
    try:
        _reevaluate(context, tx, conflict_store.possible(tx, stream.no, first, last))
    except CorruptStateError as error:  # an unreadable conflict must not stall the stream
        context.record_notice(tx, "unreadable-state", stream.peer, str(error))


def _reevaluate(context: Context, tx: Tx, found: Sequence[Conflict]) -> None:
    """Withdraw the possible conflicts that acks show to be sequential, and confirm the concurrent ones."""
    evidence = Concurrency(context, tx)
    for conflict in found:
        entry = context.tables.numbered(tx, conflict.table_no)
        relation = evidence.relation_to_later(entry, conflict.ours.rank, conflict.position, conflict.theirs.rank)
        # A release without blobs acknowledges a large value, but never shows it. If our value was not
        # stored with the conflict (`kept`), it may have been large.
        may_be_unseen = evidence.may_ignore_blobs(conflict.theirs.rank) and (
            not conflict.ours.kept or has_reference(conflict.ours.value)
        )
        if relation is Relation.SEQUENTIAL and not may_be_unseen:
            conflict_store.end(tx, conflict, Status.WITHDRAWN, SEQUENTIAL)
        elif relation is Relation.CONCURRENT:
            conflict_store.mark_certain(tx, conflict.id)


def withdraw_purged(context: Context, tx: Tx, sites: Sequence[bytes]) -> None:
    """Withdraw the conflicts that involve a revoked event of these sites."""
    for each in conflict_store.of_sites(tx, sites):
        judge = context.membership.judge
        if any(judge(side.site, hlc_of_rank(side.rank)) is not None for side in (each.ours, each.theirs)):
            conflict_store.end(tx, each, Status.WITHDRAWN, TAKEN_BACK)
