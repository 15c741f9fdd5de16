"""Recover the event log and the row clocks of a damaged database."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from meshnode.engine.apply.rematerialize import Rematerializer
from meshnode.engine.core.context import Context
from meshnode.errors import EnvelopeError
from meshnode.features.integrity.check_state import UNREADABLE
from meshnode.features.integrity.reconstruct import SurvivingRow, key_of, reconstruct, replay
from meshnode.features.integrity.salvage_reader import Salvage
from meshnode.limits import BATCH_EVENTS, MIB
from meshnode.model.event import Event, open_event_untrusted
from meshnode.model.hlc import Rank, split_clock
from meshnode.store.log import event_log, held
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_heads, row_states

_BATCH_BYTES = 4 * MIB


@dataclass(slots=True)
class LogTally:
    """Event counts for the repair report."""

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
        tx.execute("CREATE TEMP TABLE meshnode_salvaged_deltas (base, delta BLOB)")
        # `verified` also yields rows from orphaned pages, since the signature check rejects any that do not belong.
        for row in self._source.rows(tx, "meshnode_log", verified=True):
            stored = bytes(row["event"]) if isinstance(row.get("event"), bytes) else b""
            if base := stored_events.base_of(stored):  # its base may not have been read yet
                tx.execute("INSERT INTO meshnode_salvaged_deltas VALUES (?, ?)", (base, stored))
            else:
                self._stage_if_valid(stored_events.unpack(stored), row.get("position"))
        tx.execute("CREATE INDEX temp.meshnode_salvaged_position ON meshnode_salvaged (position)")
        for delta, base_bytes in tx.execute(
            "SELECT delta, (SELECT event FROM meshnode_salvaged WHERE position = base) FROM meshnode_salvaged_deltas"
        ):
            self._stage_if_valid(stored_events.unpack(delta, base_bytes or b""))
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

    def _rows(self) -> Iterator[tuple[SurvivingRow, row_states.StoredRow]]:
        """Yield each readable, plausible row state of the damaged file: decoded with its values, and as stored."""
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
                key, state = key_of(destination, row["key"]), row_states.unpack_state(row["state"])
                stored = (destination.no, row["key"], row["state"], row["reason"])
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
        """Replay the queued events in batches of bounded size."""
        batch: list[Event] = []
        size = 0
        for (data,) in self._tx.execute("SELECT event FROM meshnode_salvaged ORDER BY rank"):
            batch.append(event_log.parse(data))
            size += len(data)
            if len(batch) == BATCH_EVENTS or size >= _BATCH_BYTES:
                replay(self._context, self._tx, batch)
                batch, size = [], 0
        replay(self._context, self._tx, batch)
