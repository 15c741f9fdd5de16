"""Keep a row at its earlier version until the content of its new large values has arrived (profile §24.2).

The events are logged, acknowledged and relayed as usual. Only merging them into the row waits, so the row's state and
its table always agree. Later events of the row wait too, or the row would show them beside a stale or null value.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from meshnode.engine.core.context import Context
from meshnode.merge.rows import RowState, merge_events
from meshnode.model.blobs import LargeValue
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.store.blobs import content, waiting_rows
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.value_lookup import lookup_event

Ranked: TypeAlias = list[tuple[Rank, Event]]


def admit(
    context: Context, tx: Tx, table: ReplicatedTable, events: Mapping[bytes, Ranked], *, local: bool
) -> dict[bytes, Ranked]:
    """Return the events to merge now, by row, together with those that have waited. The others wait.

    `local` writes go ahead of a row's waiting events, as if those had not arrived, so the writer can read them back.
    """
    admitted = {}
    for key, arriving in events.items():
        waiting = waiting_rows.ranks(tx, table.no, key)
        if not waiting and not any(event.referring for _, event in arriving):  # none refers to a blob
            admitted[key] = arriving
            continue
        ranked = arriving
        if not local:
            by_rank = dict([*_load(context, tx, table, waiting), *arriving])  # a replayed event may be in both
            ranked = list(by_rank.items())
        if (blob_no := _missing_blob(tx, table, row_states.get(tx, table.no, key), ranked)) is not None:
            waiting_rows.add(tx, table.no, key, (rank for rank, _ in arriving), blob_no)
            continue
        if local and waiting:  # the write may have replaced the value that they wait for
            waiting_rows.add(tx, table.no, key, (), None)  # no blob: check the row again
            context.pending.waiting_rows = True  # schedules that check
        else:
            waiting_rows.remove(tx, table.no, key)
        admitted[key] = ranked
    return {key: ranked for key, ranked in admitted.items() if ranked}


def _load(context: Context, tx: Tx, table: ReplicatedTable, ranks: list[Rank]) -> Ranked:
    """Return the waiting events that are still logged, not revoked, and fit the table's key."""
    found = filter(None, (lookup_event(tx, context.sites, rank) for rank in ranks))
    return [
        (event.rank, event)
        for event in found
        if context.membership.judge(event.site, event.hlc) is None and table.takes(event)
    ]


def _missing_blob(tx: Tx, table: ReplicatedTable, state: RowState | None, ranked: Ranked) -> int | None:
    """Return the number of a blob that the row would need after these events and the store lacks, or None.

    A blob that is not known yet is recorded as missing.
    """
    writes = ((rank, None if event.columns is None else table.accepted(event.columns)) for rank, event in ranked)
    for value in merge_events(state, writes).values.values():
        if type(value) is LargeValue and not content.has(tx, value.blob):
            return content.expect(tx, value.blob)
    return None
