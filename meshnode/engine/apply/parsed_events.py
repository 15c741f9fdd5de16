"""Keep waiting events parsed, which shortens the one transaction that merges a catch-up or a large changeset."""

from collections.abc import Mapping
from typing import Final

from meshnode.engine.core.writer_state import Cache
from meshnode.limits import KIB, MIB
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx

KEPT_BYTES: Final = 32 * MIB
_CELL_BYTES: Final = 128  # Python's overhead for a parsed cell

type Logged = tuple[int, Event]  # with its log position


class ParsedEvents(Cache):
    """Holds waiting events by rank, up to `KEPT_BYTES`. The others are read from the log again."""

    def __init__(self) -> None:
        self._events: dict[Rank, Logged] = {}
        self._bytes = 0

    def log_changed(self) -> None:
        self._events.clear()

    def keep(self, rank: Rank, position: int, event: Event) -> None:
        if not self._events:  # the size is counted only upwards, which keeps `take` cheap
            self._bytes = 0
        self._bytes += KIB // 2 + 2 * len(event.data) + _CELL_BYTES * len(event.columns or ())
        if self._bytes <= KEPT_BYTES:
            self._events[rank] = position, event

    def take(self, tx: Tx, keys: Mapping[Rank, bytes]) -> dict[Rank, Logged]:
        """Return those of these events that are still logged, given the row key of each, and stop keeping them."""
        if tx.log_touched:
            self.log_changed()
        kept = {rank: self._events.pop(rank) for rank in keys if rank in self._events}
        others = {rank: key for rank, key in keys.items() if rank not in kept}
        return kept | event_log.read_known(tx, others) if others else kept
