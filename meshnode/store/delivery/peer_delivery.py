"""Answer whether a peer has an event of this node's log, from the stream to it (protocol §8.3, §14.2).

A cursor alone does not say: an event behind it may be in flight, queued to be sent again, or part of a backfill.
"""

from functools import cached_property

from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.scope import WILDCARD
from meshnode.store.delivery import backfills, outbound_stream, resend_queue
from meshnode.store.delivery.backlog import own_number
from meshnode.store.delivery.outbound_stream import Outbound, Stream
from meshnode.store.log import clock_ranges
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.wire.stream_state import PATH, GroupName


class PeerDelivery:
    """What one peer has been sent and has acknowledged, in one snapshot. Raises CorruptStateError."""

    def __init__(self, tx: Tx, peer: bytes, path: str = PATH) -> None:
        self._tx = tx
        self._sites = SiteNumbers()
        self._tables = TableNumbers()
        self._stream = Stream(peer, self._sites.find(tx, peer) or -1, path)  # -1 matches no row, for an unknown peer
        stored = outbound_stream.read_outbound(tx, self._stream)
        self.staged = outbound_stream.read_staged(tx, self._stream, stored) if stored else []
        outbound = stored or Outbound(b"")
        self.acknowledged = outbound.cursors
        self.sent = outbound.after(self.staged).cursors

    def has(self, position: int, author_no: int, table_no: int) -> bool:
        """Return whether the peer has acknowledged an event, and has not asked for it since."""
        table = self._tables.numbered(self._tx, table_no)
        return (
            position <= self.acknowledged.of(own=author_no == self._own_no)
            and position not in self._in_flight
            and not resend_queue.contains(self._tx, self._stream, position)
            and not self._is_backfilling(table.schema, table.name)
        )

    def may_have(self, position: int, author_no: int) -> bool:
        """Return whether the peer has been sent or offered an event, even if no ack has arrived."""
        return position <= self.sent.of(own=author_no == self._own_no) or position in self._in_flight

    def first_unconfirmed(self, group: GroupName, watermark: Hlc) -> Hlc | None:
        """Return the clock of a group's first event that neither the peer's acks nor its watermark cover, or None."""
        author, schema, table = group
        if self._is_backfilling(schema, table):  # the peer is waiting for events that it confirmed or skipped before
            return clock_ranges.first_after(self._tx, group, ZERO, after_position=0)
        cursor = self.acknowledged.of(own=self._sites.find(self._tx, author) == self._own_no)
        return clock_ranges.first_after(self._tx, group, watermark, after_position=cursor)

    def _is_backfilling(self, schema: str, table: str) -> bool:
        """Return whether earlier events of this table are still to be resent in bulk, as after the peer's request."""
        return any(each.schema in (WILDCARD, schema) and each.name in (WILDCARD, table) for each in self._backfills)

    @cached_property
    def _backfills(self) -> list[backfills.BackfillSelector]:
        return [each.wanted for each in backfills.pending(self._tx, self._stream)]

    @cached_property
    def _in_flight(self) -> set[int]:
        """The log positions of the events in unacknowledged frames. Records have positions of their own."""
        events = (each.items for each in self.staged if resend_queue.kind_of(each.items) == resend_queue.EVENT)
        return {position for items in events for position in items.positions}

    @cached_property
    def _own_no(self) -> int | None:
        return own_number(self._tx)
