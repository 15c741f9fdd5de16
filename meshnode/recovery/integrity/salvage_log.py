"""Recover the log of a damaged database, and recreate this device's lost events from the rows that they wrote.

Encoding and signing are deterministic, and a row's clocks contain the ids of its events. An event with a matching id is
therefore the original, byte for byte, and does not reuse an HLC.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from meshnode.codec import cbor
from meshnode.engine.apply.ancestry_writer import AncestryWriter
from meshnode.engine.apply.commit import IngestBatch
from meshnode.engine.apply.local_changes import API_VIEW, CURRENT, LocalChange
from meshnode.engine.apply.rematerialize import Rematerializer, Shown
from meshnode.engine.core.ancestry_periods import OwnRange, periods
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerifiedEvent
from meshnode.errors import CorruptStateError, EnvelopeError, MeshError
from meshnode.limits import BATCH_EVENTS, MIB
from meshnode.merge.rows import RowState
from meshnode.model.blobs import LargeValue
from meshnode.model.event import Event, KeyValue, author_event, encode_key, open_event_untrusted
from meshnode.model.hlc import Rank, hlc_of_rank, split_clock
from meshnode.model.scope import Scope
from meshnode.recovery.integrity.check_state import UNREADABLE
from meshnode.recovery.integrity.salvage_reader import Salvage
from meshnode.store.log import event_log, held
from meshnode.store.sqlite import layouts, stored_events, stored_states
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_heads, row_states
from meshnode.store.tables.definition import ReplicatedTable

_BATCH_BYTES = 4 * MIB


@dataclass(slots=True)
class LogTally:
    read: int = 0
    reconstructed: int = 0
    own_missing: int = 0  # own events that a row depends on and that could not be recovered


class LogSalvage:
    """Replays the verified events through the ingest pipeline, in HLC order, without writing to replicated tables."""

    def __init__(self, context: Context, tx: Tx, source: Salvage, progress: Callable[[int], None]) -> None:
        self._context = context
        self._tx = tx
        self._source = source
        self._progress = progress
        self._tally = LogTally()

    def run(self) -> LogTally:
        """Fill the log and the row clocks."""
        self._tx.execute("CREATE TEMP TABLE meshnode_salvaged (rank BLOB PRIMARY KEY, event BLOB, position)")
        self._read_events()
        self._reconstruct_own()
        self._replay()
        if self._tally.own_missing:  # an event's ancestry can be worked out only now that the earlier ones are back
            self._reconstruct_own()
            self._replay()
        self._tx.execute("DROP TABLE temp.meshnode_salvaged")
        self._restore_row_states()
        return self._tally

    def _restore_row_states(self) -> None:
        """Replace the replayed clocks by the stored ones, which also cover evicted and lost events."""
        for row, stored in self._rows():
            # A live row that is missing from its SQL table (`shown` is None) was lost if that table is damaged.
            has_lost_values = row.state.exists and row.shown is None and row.entry.text in self._source.damaged
            if not has_lost_values:  # otherwise its clocks would make the refetched events look already applied
                row_states.save(self._tx, [stored])
                # The state may name events that were not replayed, so stop assuming that one author wrote the whole
                # table (`stored[0]`) without gaps.
                row_heads.set_sole_run(self._tx, stored[0], b"")

    def _read_events(self) -> None:
        """Queue each event of the damaged log for the replay, if its signature is valid."""
        tx = self._tx
        tx.execute("CREATE TEMP TABLE meshnode_salvaged_deltas (source, delta BLOB)")
        for row in self._source.rows(tx, "meshnode_log", verified=True):
            stored = bytes(row["event"]) if isinstance(row.get("event"), bytes) else b""
            if position := stored_events.source_of(stored):  # a delta, whose source may not have been read yet
                tx.execute("INSERT INTO meshnode_salvaged_deltas VALUES (?, ?)", (position, stored))
            else:
                self._stage_if_valid(stored_events.unpack(stored), row.get("position"))
        tx.execute("CREATE INDEX temp.meshnode_salvaged_position ON meshnode_salvaged (position)")
        for delta, source_bytes in tx.execute(
            "SELECT delta, (SELECT event FROM meshnode_salvaged WHERE position = source) FROM meshnode_salvaged_deltas"
        ):
            self._stage_if_valid(stored_events.unpack(delta, source_bytes or b""))
        tx.execute("DROP TABLE temp.meshnode_salvaged_deltas")

    def _stage_if_valid(self, data: bytes, position: int | None = None) -> None:
        context = self._context
        try:
            event = open_event_untrusted(data, mesh_id=context.mesh_id, key_of=context.membership.key_of)
        except EnvelopeError:
            self._source.damaged.add("meshnode_log")
            return
        self._tally.read += self._stage(event, position)
        self._progress(self._tally.read)

    def _stage(self, event: Event, position: int | None = None) -> bool:
        """Queue an event for the replay, with its position in the damaged log. Return False if it is queued already."""
        sql = "INSERT OR IGNORE INTO meshnode_salvaged VALUES (?, ?, ?)"
        return bool(self._tx.execute(sql, (event.rank, event.data, position)).rowcount)

    @cached_property
    def _layouts(self) -> dict[bytes, bytes]:
        """The intact layouts of the damaged file, from either copy, by reference."""
        rows = (row for table in layouts.TABLES for row in self._source.rows(self._tx, table, verified=True))
        return {
            layouts.reference_to(row["no"]): row["layout"]
            for row in rows
            if layouts.is_intact(row.get("no"), row.get("layout"))
        }

    def _rows(self) -> Iterator[tuple[SurvivingRow, row_states.StoredRow]]:
        """Yield each readable, plausible row state of the damaged file: decoded with its values, and packed."""
        context, tx = self._context, self._tx
        tables = {
            destination.no: (entry, destination, Rematerializer(context, tx, entry, destination))
            for entry in context.tables.registered(tx)
            if (destination := context.destination(tx, entry)) is not None
        }
        for row in self._source.rows(tx, "meshnode_rows"):
            if row["table_no"] not in tables:
                continue
            entry, destination, rematerializer = tables[row["table_no"]]
            try:
                packed = stored_states.expand_with(self._layouts, row["state"])
                key, state = key_of(destination, row["key"]), row_states.unpack_state(packed)
                stored = (destination.no, row["key"], packed, row["reason"])
                plausible = all(self._is_plausible(rank) for rank in state.ranks())
            except UNREADABLE:
                self._source.damaged.add("meshnode_rows")
                continue
            # Skip keys that no longer fit the table, garbled ranks, and rows erased with `forget`.
            if key is not None and plausible and not held.is_forgotten(tx, destination.no, row["key"]):
                shown = rematerializer.shown([key[column.name] for column in destination.key])
                yield SurvivingRow(entry, key, state, shown), stored

    def _is_plausible(self, rank: Rank) -> bool:
        """Return whether a rank names a known member. Row states are unsigned, so this is the check for garbage."""
        return self._context.membership.key_of(split_clock(rank)[2]) is not None

    def _reconstruct_own(self) -> None:
        """Rebuild this device's lost events from the rows that name them, since no peer may have received them."""
        self._tally.own_missing = 0
        for row, rank in ((each, rank) for each, _ in self._rows() for rank in each.state.ranks()):
            _, _, author = split_clock(rank)
            # Only the author can sign an event, and one that is absent from an intact log was not lost to this damage.
            if author != self._context.site or "meshnode_log" not in self._source.damaged:
                continue
            if self._tx.execute("SELECT 1 FROM meshnode_salvaged WHERE rank = ?", (rank,)).fetchall():
                continue  # the event is not lost
            if event := reconstruct(self._context, self._tx, row, rank):
                self._tally.reconstructed += self._stage(event)
            else:
                self._tally.own_missing += 1

    def _replay(self) -> None:
        batch: list[Event] = []
        size = 0
        for (data,) in self._tx.execute("SELECT event FROM meshnode_salvaged ORDER BY rank"):
            batch.append(event_log.parse(data))
            size += len(data)
            if len(batch) == BATCH_EVENTS or size >= _BATCH_BYTES:
                replay(self._context, self._tx, batch)
                batch, size = [], 0
        replay(self._context, self._tx, batch)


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
        # The two views differ in whether a merge rule takes the write for a user's edit.
        for view in (API_VIEW, CURRENT):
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
    """Return a row's state and SQL values, or None if either is unusable, or the row is withheld."""
    entry = context.tables.numbered(tx, table_no)
    destination = context.destination(tx, entry)
    if destination is None or (key := key_of(destination, key_bytes)) is None:
        return None
    try:
        state, withheld = row_states.load(tx, table_no, [key_bytes])[key_bytes]
    except KeyError, CorruptStateError:
        return None
    shown = Rematerializer(context, tx, entry, destination).shown([key[column.name] for column in destination.key])
    return None if withheld else SurvivingRow(entry, key, state, shown)
