"""Recognize an edit that arrives before the row that it edits, so that the merge gate delays it (protocol §27.9).

An insert and an edit are both upserts. But the ancestry of an edit names the writes that its author saw, so the oldest
write of an absent row should name none. If it does, the missing write is tracked like an incomplete changeset of that
write's author, and the wait ends in the same ways (`changesets.py`).

An edit does not name its author's own writes, since they are sent before it. So in a bundle that comes *after a gap*,
any write may be an edit, and the row waits until the author's earlier events have arrived.
"""

from collections.abc import Iterable, Mapping, Sequence
from operator import itemgetter

from meshnode.codec.digest import blake3_256
from meshnode.engine.core.context import Context
from meshnode.merge.rows import RowState
from meshnode.model import ancestry
from meshnode.model.event import Event
from meshnode.model.formatting import key_text
from meshnode.model.hlc import CLOCK_BYTES, Rank, split_clock
from meshnode.store.log import changesets, watermarks
from meshnode.store.log.changesets import Tally
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import waiting_events

type _Ranked = Sequence[tuple[Rank, Event]]
type _ByRow = Mapping[bytes, _Ranked]


def waiting_among(tx: Tx, rows: Iterable[RowId]) -> list[RowId]:
    """Return those of these rows that wait for a missing write."""
    if not changesets.exist(tx, changesets.MISSING_WRITE):
        return []
    by_id = {_changeset_id(*row): row for row in rows}
    return [by_id[each] for each in changesets.incomplete(tx, by_id)]


def track(
    context: Context, tx: Tx, table: ReplicatedTable, events: _ByRow, *, may_wait: bool, after_gap: bool
) -> list[bytes]:
    """Start or end the waits of the rows that have these new events. Return the ids of those that have ended."""
    waited = {key for _, key in waiting_among(tx, (RowId(table.no, key) for key in events))}
    edited = set[bytes]()
    if may_wait:
        edited = set(events) if after_gap else _with_claims(events)
    states = row_states.load(tx, table.no, sorted(waited | edited))
    ended = []
    for key in sorted(waited | edited):
        state, _ = states.get(key, (None, None))
        clock = _awaited_write(context, tx, table, state, events[key], after_gap=after_gap) if may_wait else None
        if key in waited:
            changesets.end(tx, _changeset_id(table.no, key))
        if clock:
            changesets.add(tx, _changeset_id(table.no, key), Tally(0, None, clock, context.env.wall_ms()))
        elif key in waited:
            ended.append(_changeset_id(table.no, key))
    return ended


def report_partial(context: Context, tx: Tx, table: ReplicatedTable, events: _ByRow, states: row_states.Loaded) -> None:
    """Record a notice for each row that these events are about to create without an earlier write."""
    for key in sorted(_with_claims(events)):
        state, _ = states.get(key, (None, None))
        if missing_write(context, table, state, events[key]):
            _, edit = events[key][0]
            sample = f"row {key_text(edit.key)} may lack values: an edit arrived without the write that created the row"
            context.record_notice(tx, "partial", None, sample, table=table.text)


def missing_write(
    context: Context, table: ReplicatedTable, state: RowState | None, ranked: _Ranked, *, after_gap: bool = False
) -> bytes | None:
    """Return the clock of a write without which these events would create only part of an absent row, or None.

    After a gap, if no write is named, return the oldest upsert's own clock. The row then waits until its author's
    watermark has reached that upsert.
    """
    if state and state.exists:
        return None
    deletes = [rank for rank, event in ranked if event.columns is None]
    tombstone = max([(state and state.tombstone) or b"", *deletes])
    upserts = [event for rank, event in sorted(ranked, key=itemgetter(0)) if rank > tombstone]
    written = {table.current_name(name) for each in upserts for name in each.columns or ()}
    if not upserts or written >= table.columns.keys():
        return None
    cell, oldest = upserts[0].ancestry, upserts[0].rank[:CLOCK_BYTES]
    named = () if cell is None else ancestry.named_untrusted(cell, context.membership.by_site)
    return min((clock for clock in named if tombstone < clock < oldest), default=oldest if after_gap else None)


def _awaited_write(
    context: Context, tx: Tx, table: ReplicatedTable, state: RowState | None, new: _Ranked, *, after_gap: bool
) -> bytes | None:
    """Return the clock of the write that a row should wait for after these events, or None."""
    # This device's own events never wait, because its next write would claim to have seen them.
    if (state and state.exists) or any(event.site == context.site for _, event in new):
        return None
    waiting = waiting_events(tx, context.sites, table.no, new[0][1].key_bytes)
    clock = missing_write(context, table, state, [*new, *((each.rank, each) for each in waiting)], after_gap=after_gap)
    return clock if clock and _may_arrive(context, tx, table, clock) else None


def _changeset_id(table_no: int, key: bytes) -> bytes:
    return changesets.MISSING_WRITE + blake3_256(table_no.to_bytes(8) + key)[:16]


def _with_claims(events: _ByRow) -> set[bytes]:
    """Return the keys of the rows in which an event has an ancestry cell. The others name no write."""
    return {key for key, ranked in events.items() for _, event in ranked if event.ancestry}


def _may_arrive(context: Context, tx: Tx, table: ReplicatedTable, clock: bytes) -> bool:
    """Return whether this device would accept the write with this clock, and its watermark has not passed it."""
    physical, logical, site = split_clock(clock)
    entry = context.tables.numbered(tx, table.no)
    group = watermarks.load(tx, context.sites.number(tx, site), table.no)
    is_passed = (physical, logical) < entry.horizon or (group is not None and (physical, logical) <= group.applied)
    return not is_passed and context.policy.accepts_full_history(entry.schema, entry.name, entry.table_class)
