"""Sign a device's rows and schema records for its new mesh (profile §10.5).

The tables keep their values and the change feed gets no entries: only the ranks in the row states change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Any

from msgspec.structs import replace

from meshnode.codec import cbor
from meshnode.engine.core.context import Context
from meshnode.engine.schema.publishing import publish
from meshnode.errors import MembershipError
from meshnode.features.joining import winners
from meshnode.features.joining.winners import Winner
from meshnode.merge.rows import RowState
from meshnode.model.changeset import without_mark
from meshnode.model.event import Event, author_event
from meshnode.model.hlc import ZERO, Hlc, hlc_of_rank, tick
from meshnode.model.schema_records import SchemaBody
from meshnode.store.blobs import large_values
from meshnode.store.log import event_log, held, schema_records, watermarks
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_checksums, row_states


def sign_winners(context: Context, tx: Tx, advance: Callable[[int], None]) -> None:
    """Append the collected winners to the empty log as this site's events, in order and at their original times.

    `advance` receives the number of events signed in each batch.
    """
    site_no, last = context.sites.number(tx, context.site), ZERO
    groups: dict[int, watermarks.Group] = {}
    for page in winners.pages(tx):
        rows = []
        for winner in page:
            # Drop the changeset mark. Superseded events are left out, and a receiver would wait for them.
            original = without_mark(hlc_of_rank(winner.rank))
            last = _writable_from(context, max(original, tick(last, 0)))  # one author's clocks must all differ
            event = _sign(context, tx, winner, last)
            rows.append((context.counters.allocate_position(), site_no, winner.table_no, winner.log_state, event))
            _replace_rank(tx, winner, event)
            groups.setdefault(winner.table_no, watermarks.Group(site_no, winner.table_no)).reach(last)
        event_log.append(tx, rows)
        advance(len(page))
    context.clock = max(context.clock, last)
    held.recount(tx)
    # A group is this site's events in one table. Those that wait for a missing table hold its watermark back.
    for group in groups.values():
        group.advance(held=held.has_held(tx, site_no, group.table_no))
    watermarks.save(tx, list(groups.values()))


def own_schema(context: Context, tx: Tx) -> list[SchemaBody]:
    """Return this site's version changes and definitions, and the definitions that its other tables were made from."""
    versions = [body for site, body in schema_records.version_changes(tx) if site == context.site]
    # The last definition of a table is used: this site's own, or else the newest.
    published = sorted(schema_records.definitions(tx), key=lambda each: (each.site == context.site, each.body.issued))
    definitions = {
        (body.schema, body.table): body
        for site, body in published
        if site == context.site or (not body.removed and context.tables.entry(tx, body.schema, body.table).registered)
    }
    # A clock's changeset mark names a commit in the old log, so it is removed here as it is from the events.
    return [*(replace(each, after=without_mark(each.after)) for each in versions), *definitions.values()]


def sign_schema(context: Context, tx: Tx, bodies: Sequence[SchemaBody]) -> None:
    for body in bodies:
        publish(context, tx, body)


def _writable_from(context: Context, hlc: Hlc) -> Hlc:
    """Return the first HLC from `hlc` on at which this site may write. It may once have had a read-only role there."""
    membership, site = context.membership, context.site
    after_role_changes = (tick(start, 0) for start in membership.by_site[site].role_starts if start >= hlc)
    for earliest in chain([hlc], after_role_changes):
        candidate = membership.skip_voids(site, earliest)  # past any range that a clock repair has cancelled
        if membership.judge(site, candidate) is None:  # members have no reason to drop such an event
            return candidate
    raise MembershipError("this device may not write to the other mesh; nothing was changed")


def _sign(context: Context, tx: Tx, winner: Winner, hlc: Hlc) -> Event:
    assert context.key is not None
    entry = context.tables.numbered(tx, winner.table_no)
    key: Any = cbor.decode_untrusted(winner.key_bytes)
    return author_event(
        context.key,
        context.mesh_id,
        schema=entry.schema,
        table=entry.name,
        row_key=key,
        columns=winner.columns,
        hlc=hlc,
        store=partial(large_values.store, tx),
    )


def _replace_rank(tx: Tx, winner: Winner, event: Event) -> None:
    """Point the row's state at the new event. A cell whose value was lost before the merge is forgotten."""
    state = row_states.get(tx, winner.table_no, winner.key_bytes)
    # A row has no state if its events are held for a missing table.
    if state is None:
        return
    old, new = winner.rank, event.rank
    carried = winner.columns or ()  # the cells that the new event has
    replaced = RowState(
        new if state.tombstone == old else state.tombstone,
        new if state.upsert == old else state.upsert,
        {name: new if rank == old else rank for name, rank in state.columns.items() if rank != old or name in carried},
    )
    sql = "UPDATE meshnode_rows SET state = ? WHERE table_no = ? AND key = ?"
    # The table's checksums cover the row states, so swap the old state for the new one there too.
    row_checksums.update(tx, winner.table_no, [state.pack(), replaced.pack()])
    tx.execute(sql, (replaced.pack(), winner.table_no, winner.key_bytes))
