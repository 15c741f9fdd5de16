"""Sign this device's voided events again, at the earliest time at which they can have been written (protocol §16).

A reissued event must beat everything that its author had seen, and must lose to edits made since. Its new HLC depends
only on what preceded it in this database, so a restored backup reissues the same bytes, which are duplicates.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from heapq import merge
from typing import Any, NamedTuple

from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.rebuild import key_values
from meshnode.engine.apply.rematerialize import Rematerializer
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerifiedEvent
from meshnode.errors import StoreError
from meshnode.limits import BATCH_BYTES
from meshnode.model.changeset import without_mark
from meshnode.model.conflict import EVENT_ID_OF_RANK, SITE_OF_RANK
from meshnode.model.event import Event, author_event
from meshnode.model.hlc import U64_MAX, ZERO, Hlc, future_limit, hlc_of_rank, redate, tick
from meshnode.model.membership import Membership
from meshnode.model.scope import Scope
from meshnode.model.verdict import Verdict
from meshnode.store.blobs import large_values
from meshnode.store.log import clock_bounds, clock_ranges, event_log, gaps
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states


class OwnWrite(NamedTuple):
    hlc: Hlc
    table: TableEntry
    key: Mapping[str, Any]
    columns: Mapping[str, Any] | None  # None for a delete
    position: int = 0  # in the log; 0 if the event was evicted
    ancestry: bytes | None = None


def evicted_writes(context: Context, tx: Tx, site: bytes, limit: Hlc) -> list[OwnWrite]:
    """Recover this device's writes above `limit` whose events were evicted, from the cells that they still win.

    They are returned in clock order.
    """
    writes: list[OwnWrite] = []
    for table in context.tables.registered(tx):
        # Only events below a horizon are evicted. `rehydrate` drops the horizon, so the former one counts too.
        if table.no is not None and max(table.horizon, gaps.former_horizon(tx, table.no)) > limit:
            writes.extend(_evicted_writes_of(context, tx, table, site, limit))
    return sorted(writes, key=lambda write: write.hlc)


def _evicted_writes_of(context: Context, tx: Tx, table: TableEntry, site: bytes, limit: Hlc) -> Iterator[OwnWrite]:
    """Yield this device's evicted writes above `limit` in one table, each with the cells that it still wins."""
    destination = context.destination(tx, table)
    if destination is None:
        return
    rows = Rematerializer(context, tx, table, destination)
    site_no = context.sites.number(tx, site)
    for key_bytes, state, _ in row_states.scan(tx, destination.no):
        if (values := key_values(destination, key_bytes)) is None:
            continue  # the row belongs to a former primary key
        key = {column.name: value for column, value in zip(destination.key, values, strict=True)}
        for rank in filter(None, {state.tombstone, state.upsert, *state.columns.values()}):
            hlc = hlc_of_rank(rank)
            is_own_above_limit = rank[SITE_OF_RANK] == site and hlc > limit
            if not is_own_above_limit or event_log.contains(tx, site_no, hlc, rank[EVENT_ID_OF_RANK]):
                continue
            if rank == state.tombstone:
                yield OwnWrite(hlc, table, key, None)
            elif (shown := rows.shown(values)) is not None:
                # Without the event, only the SQL row still has the values.
                cells = {name: value for name, (value, _) in shown.items() if state.columns.get(name) == rank}
                yield OwnWrite(hlc, table, key, cells)


def reissue_voided(context: Context, tx: Tx, before: Membership) -> None:
    """Reissue the own events that are void now and were acceptable `before`. Call this before they are purged."""
    commit_reissued(context, tx, _reissued(context, tx, before))


def commit_reissued(context: Context, tx: Tx, events: Iterable[Event]) -> None:
    batch: list[VerifiedEvent] = []
    size = 0
    for event in events:
        batch.append(VerifiedEvent(event, context.generation))
        size += len(event.data)
        if size >= BATCH_BYTES:
            _commit(context, tx, batch)
            batch, size = [], 0
    if batch:
        _commit(context, tx, batch)


def _commit(context: Context, tx: Tx, batch: list[VerifiedEvent]) -> None:
    """Commit reissued events. Raises StoreError if one is rejected, since no peer would send it again."""
    for judgement in commit_events(context, tx, batch, author_stream=True, scope=Scope()):
        if judgement.verdict is Verdict.REJECTED:
            raise StoreError(f"a write could not be reissued ({judgement.text()}); nothing was changed")


def _reissued(context: Context, tx: Tx, before: Membership) -> Iterator[Event]:
    """Yield each newly voided write of this device, signed with a new clock. Their order is kept."""
    site, membership = context.site, context.membership
    new_voids = set(membership.voids.get(site, ())) - set(before.voids.get(site, ()))
    if not new_voids or context.key is None:
        return
    below_void = Hlc(min(void.first for void in new_voids) - 1, U64_MAX)
    # Clocks above `limit` are wrongly dated themselves, so they must not raise the floor.
    limit = min(below_void, future_limit(context.env.wall_ms()))
    floor = _writable_since(membership, site, limit)
    new_hlc = previous_hlc = ZERO
    previous_position = 0
    for write in own_writes(context, tx, site, below_void):
        if not membership.is_void(site, write.hlc) or before.judge(site, write.hlc) is not None:
            continue  # still valid, or already invalid before this void
        # The new clock must exceed every valid one that this device knew when it made the write.
        floor = max(
            floor,
            clock_ranges.newest_between(tx, previous_position, write.position, limit),
            clock_bounds.highest(tx, previous_hlc, write.hlc, limit),
            write.table.horizon,
        )
        previous_hlc = write.hlc
        previous_position = max(previous_position, write.position)
        above_floor = redate(without_mark(write.hlc), floor)
        after_last_reissued = tick(new_hlc, 0)
        new_hlc = membership.skip_voids(site, max(above_floor, after_last_reissued))
        yield author_event(
            context.key,
            context.mesh_id,
            schema=write.table.schema,
            table=write.table.name,
            row_key=write.key,
            columns=write.columns,
            hlc=new_hlc,
            store=partial(large_values.store, tx),
            ancestry=write.ancestry,
        )


def own_writes(context: Context, tx: Tx, site: bytes, limit: Hlc) -> Iterator[OwnWrite]:
    """Yield this device's writes as `site` above `limit` in clock order, including evicted ones."""
    yield from merge(
        _logged(context, tx, site, limit), evicted_writes(context, tx, site, limit), key=lambda write: write.hlc
    )


def _logged(context: Context, tx: Tx, site: bytes, limit: Hlc) -> Iterator[OwnWrite]:
    for entry in clock_ranges.of_site_above(tx, site, limit):
        event = event_log.read_row(tx, entry.position)
        assert event is not None
        table = context.tables.entry(tx, event.schema, event.table)
        yield OwnWrite(entry.hlc, table, event.key or {}, event.columns, entry.position, event.ancestry)


def _writable_since(membership: Membership, site: bytes, limit: Hlc) -> Hlc:
    """Return the latest clock up to `limit` at which the site was admitted or regained write access, or else ZERO."""
    member = membership.by_site[site]
    starts = [member.admitted_at, *(start for start, _ in member.spans() if start is not None)]
    return max((start for start in starts if start <= limit), default=ZERO)
