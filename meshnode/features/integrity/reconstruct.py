"""Recreate this device's lost events from the rows that they wrote.

Encoding and signing are deterministic, and a row's clocks contain the ids of its events. An event with a matching id is
therefore the original, byte for byte, and does not reuse an HLC.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from meshnode.codec import cbor
from meshnode.engine.apply.ancestry_writer import AncestryWriter
from meshnode.engine.apply.commit import IngestBatch
from meshnode.engine.apply.local_changes import API_VIEW, LocalChange, View
from meshnode.engine.apply.rematerialize import Rematerializer, Shown
from meshnode.engine.core.ancestry_periods import OwnRange, periods
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerifiedEvent
from meshnode.errors import CorruptStateError, MeshError
from meshnode.merge.rows import RowState
from meshnode.model.blobs import LargeValue
from meshnode.model.event import Event, KeyValue, author_event, encode_key
from meshnode.model.hlc import Rank, hlc_of_rank, split_clock
from meshnode.model.scope import Scope
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable


class SurvivingRow(NamedTuple):
    """A row's clocks, and its values if the table has it."""

    entry: TableEntry
    key: Mapping[str, KeyValue]
    state: RowState
    shown: Shown | None


def key_of(destination: ReplicatedTable, key_bytes: bytes) -> Mapping[str, KeyValue] | None:
    """Decode a row key. Return None if it belongs to an earlier primary key."""
    key: Any = cbor.decode_untrusted(key_bytes)
    return key if destination.resolves(key) else None


def reconstruct(context: Context, tx: Tx, row: SurvivingRow, rank: Rank) -> Event | None:
    """Return the event of this rank, or None if it is another device's or the row no longer has all its values.

    Signing is deterministic and a rank includes the event's hash, so guesses can be signed until one matches.
    """
    if context.key is None or split_clock(rank)[2] != context.site:  # [2] is the author
        return None
    # Take the cells that this event has won. `shown` pairs each value with whether it is the column's default.
    values = {name: value for name, (value, _) in (row.shown or {}).items() if row.state.columns.get(name) == rank}
    # SQLite stores True and False as 1 and 0.
    booleans = {name: bool(value) if value in (0, 1) else value for name, value in values.items()}
    # A delete has None for its columns.
    payloads = (None,) if rank == row.state.tombstone else (values, booleans)
    ancestries = _likely_ancestry(context, tx, row, rank, values)
    guesses = ((ancestry, columns) for ancestry in ancestries for columns in payloads)
    for ancestry, columns in guesses:
        with suppress(MeshError):
            event = author_event(
                context.key,
                context.mesh_id,
                schema=row.entry.schema,
                table=row.entry.name,
                row_key=row.key,
                columns=columns,
                hlc=hlc_of_rank(rank),
                store=LargeValue.of,
                ancestry=ancestry,
            )
            if event.rank == rank:
                return event
    return None


def _likely_ancestry(
    context: Context, tx: Tx, row: SurvivingRow, rank: Rank, values: Mapping[str, Any]
) -> Iterator[bytes | None]:
    """Yield guesses at a lost write's ancestry, the encoded list of earlier writes that it knowingly replaced.

    The first guess is none. The others follow from the row's earlier events, one for each way of making a write.
    """
    yield None
    start = periods(context, tx).start(rank)  # None if the device did not record ancestry at that time
    table = context.destination(tx, row.entry)
    if start is None or table is None or rank == row.state.tombstone:
        return
    with suppress(MeshError):  # those events may be damaged too
        logged = event_log.of_row(tx, table.no, encode_key(row.key), annotations=True)
        earlier = [each for _, each in logged if each.rank < rank]
        change = LocalChange(row.entry.schema, row.entry.name, row.key, values)
        if not (earlier or table.merge_rules):
            return  # there was nothing to replace
        # A view says what the author had seen and edited. `edits=None` means every column, and the default none.
        for view in (API_VIEW, View(edits=None), View()):
            yield AncestryWriter(context, tx, OwnRange(start), view).cell_after(row.entry, table, earlier, change)


def replay(context: Context, tx: Tx, events: Sequence[Event]) -> None:
    """Ingest verified events without writing to the replicated tables."""
    verified = [VerifiedEvent(event, context.generation) for event in events]
    IngestBatch(context, tx, author_stream=False, scope=Scope(), peer=None, states_only=True).run(verified)


def restore_own_events(context: Context, keys: Sequence[tuple[int, bytes]]) -> None:
    """Put the lost own events of these rows back into the log; rows are given by table number and key bytes."""
    with context.transaction() as tx:
        rows = filter(None, (_load(context, tx, *key) for key in dict.fromkeys(keys)))
        events = [event for row in rows for rank in row.state.ranks() if (event := reconstruct(context, tx, row, rank))]
        replay(context, tx, sorted(events, key=lambda event: event.rank))


def _load(context: Context, tx: Tx, table_no: int, key_bytes: bytes) -> SurvivingRow | None:
    """Return a row's state and SQL values.

    Return None if its table is unusable, its key or state is invalid, or a constraint keeps it out of the table.
    """
    entry = context.tables.numbered(tx, table_no)
    destination = context.destination(tx, entry)
    if destination is None or (key := key_of(destination, key_bytes)) is None:
        return None
    try:
        state, withheld = row_states.load(tx, table_no, [key_bytes])[key_bytes]
    except (KeyError, CorruptStateError):
        return None
    shown = Rematerializer(context, tx, entry, destination).shown([key[column.name] for column in destination.key])
    return None if withheld else SurvivingRow(entry, key, state, shown)
