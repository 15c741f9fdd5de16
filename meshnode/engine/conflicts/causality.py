"""Decide from clocks, acks and the log whether a remote event is concurrent with one of ours.

This runs when their event is first applied, so we had not seen it when writing ours. The cases are:

- Theirs has the lower clock. Concurrent: had its author seen ours, its clock would be higher.
- Theirs is later than its author's ack of a frame that carried ours. Sequential.
- Ours has not been sent, or went only to their author, and theirs is not later than the first ack. Concurrent. Had ours
  gone to other peers too, one of them could have relayed it before that ack.
- Otherwise the relation is unknown.

An event that arrives for the second time, after an eviction or a restore, gives no evidence.
"""

from __future__ import annotations

from functools import cached_property

from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.model.ack_ranges import AckRange, acked_by, first_acked, was_sent
from meshnode.model.ancestry import Periods
from meshnode.model.conflict import EVENT_ID_OF_RANK, SITE_OF_RANK, Relation
from meshnode.model.hlc import Hlc, Rank, hlc_of_rank
from meshnode.model.scope import Scope
from meshnode.store.blobs import holders, references
from meshnode.store.delivery import ack_history, bundles, outbound_stream, peers
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import event_log, gaps, history_gaps, replay_bounds
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry


class Concurrency:
    """Answers causality queries, caching the stored evidence for one transaction."""

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context = context
        self._tx = tx
        self._ranges: dict[int, list[AckRange]] = {}  # what each peer acknowledged and when, by site number
        self._replay_bounds: dict[bytes, Hlc | None] = {}  # by site: events up to this clock may have been here before
        self._scopes: dict[bytes, Scope] = {}
        self._positions: dict[Rank, int | None] = {}
        self._sent: dict[tuple[int, str], tuple[int, frozenset[int]]] | None = None
        self._bundled_to = 0  # any peer may have the log up to here, through a bundle
        self._blobs_since: dict[bytes, int | None] = {}

    def have_ancestry(self, one: Rank, other: Rank) -> bool:
        """Return whether both events record which writes their authors had seen, so that nothing need be inferred."""
        return self._periods.start(one) is not None and self._periods.start(other) is not None

    @cached_property
    def _periods(self) -> Periods:
        return periods(self._context, self._tx)

    def relation(self, entry: TableEntry, ours: Rank, theirs: Rank) -> Relation | None:
        """Return the causal relation of two events, or None if either may have been received before."""
        if self._may_repeat(ours):
            return None
        if hlc_of_rank(theirs) > hlc_of_rank(ours):
            return self.relation_to_later(entry, ours, self.position(ours), theirs)
        # If their event was here before, we may have seen it when writing ours, unless it had yet to be merged.
        if self._may_repeat(theirs) and not self._has_waited(theirs, ours):
            return None
        return Relation.CONCURRENT

    def relation_to_later(self, entry: TableEntry, ours: Rank, position: int | None, theirs: Rank) -> Relation:
        """Return the relation when their event has the higher clock, so that we cannot have seen it.

        If ours predates `identity renew` or may come from another copy of this site, its earlier recipients are
        unknown.
        """
        if position is None:  # our event is no longer in the log
            return Relation.UNKNOWN
        site, hlc = theirs[SITE_OF_RANK], hlc_of_rank(theirs)
        their_no = self._context.sites.find(self._tx, site)
        # The peer's acks prove nothing about a table that it does not receive.
        ranges = [] if their_no is None or not self._receives_table(entry, site) else self._ack_ranges(their_no)
        acked_at = acked_by(ranges, position)  # the peer had our event by this time, on its own clock
        if acked_at is not None and hlc > acked_at:
            return Relation.SEQUENTIAL
        if ours[SITE_OF_RANK] != self._context.site:  # signed before `identity renew`
            return Relation.UNKNOWN
        # A reissued event is dated before acks that really preceded it (protocol §16).
        reissued = any(hlc.physical <= void.issued.physical for void in self._context.membership.voids.get(site, ()))
        first_ack = None if reissued else first_acked(ranges, position)
        if first_ack is None:  # no ack dates its arrival, so it must not have left this device
            concurrent = not self._may_be_sent(position, None)
        else:  # they wrote before acknowledging it, and no other peer can have relayed it sooner
            concurrent = not self._may_be_sent(position, their_no) and hlc <= first_ack
        return Relation.CONCURRENT if concurrent else Relation.UNKNOWN

    def may_ignore_blobs(self, theirs: Rank) -> bool:
        """Return whether an event's author may have run a release without blobs (protocol §24).

        Such a release acknowledges a large value or attachment but never shows it, so its ack proves nothing.
        """
        if not self._has_blobs:  # no event here refers to a blob, so the author cannot have missed one
            return False
        site = theirs[SITE_OF_RANK]
        if site not in self._blobs_since:
            number = self._context.sites.find(self._tx, site)
            self._blobs_since[site] = None if number is None else holders.supported_since(self._tx, number)
        # When the author gained blob support: 0 if it still lacks it, None if it has never connected.
        since = self._blobs_since[site]
        return not since or hlc_of_rank(theirs).physical <= since

    @cached_property
    def _has_blobs(self) -> bool:
        return references.exist(self._tx)

    @cached_property
    def lacks_history(self) -> bool:
        """Whether a catch-up has brought current state without the events that it replaced (protocol §25)."""
        return history_gaps.is_arriving(self._tx) or gaps.has_declined_history(self._tx)

    def position(self, rank: Rank) -> int | None:
        """Return the log position of an event, or None if it is not in the log."""
        if rank not in self._positions:
            site_no = self._context.sites.find(self._tx, rank[SITE_OF_RANK])
            event_id = rank[EVENT_ID_OF_RANK]
            position = (
                None if site_no is None else event_log.position_of(self._tx, site_no, hlc_of_rank(rank), event_id)
            )
            self._positions[rank] = position
        return self._positions[rank]

    def note_peer_has_ours(self, hlc: Hlc) -> None:
        """Record that a peer has our events up to `hlc`. If this copy never sent them, they left before a restore."""
        position = event_log.position_up_to(self._tx, self._context.sites.number(self._tx, self._context.site), hlc)
        if position is not None and not self._may_be_sent(position, None):
            bundles.mark_exported(self._tx, position)  # as with a bundle, any peer may have them

    def _receives_table(self, entry: TableEntry, site: bytes) -> bool:
        """Return whether all our writes to the table go to the site. Otherwise its acks may span skipped events."""
        if site not in self._scopes:
            try:
                self._scopes[site] = peers.scope_of(self._tx, site)
            except CorruptStateError:  # the scope is stored again at the next connection
                return False
        sends_all_history = self._context.policy.accepts_full_history(entry.schema, entry.name, entry.table_class)
        return sends_all_history and self._scopes[site].contains(entry.schema, entry.name)

    def _ack_ranges(self, number: int) -> list[AckRange]:
        """Return the ack history of the peer with this site number."""
        if number not in self._ranges:
            self._ranges[number] = ack_history.of_peer(self._tx, number)
        return self._ranges[number]

    def _may_repeat(self, rank: Rank) -> bool:
        """Return whether this device may have had an event before, and lost it to an eviction, purge or restore."""
        site = rank[SITE_OF_RANK]
        if site not in self._replay_bounds:
            site_no = self._context.sites.find(self._tx, site)
            self._replay_bounds[site] = None if site_no is None else replay_bounds.up_to(self._tx, site_no)
        # The clock up to which the site's events may have been lost here, or None if none were.
        bound = self._replay_bounds[site]
        return bound is not None and hlc_of_rank(rank) <= bound

    def _has_waited(self, theirs: Rank, ours: Rank) -> bool:
        """Return whether their event was logged before ours, and so has only waited to be merged."""
        arrived, written = self.position(theirs), self.position(ours)
        return arrived is not None and written is not None and arrived < written

    def _may_be_sent(self, position: int, excluded: int | None) -> bool:
        """Return whether the event may have been sent to any peer other than site number `excluded`.

        Any peer, including that one, may have read a bundle. Events written before a restore was detected count as sent
        too, because the record of their frames may be lost.
        """
        if self._sent is None:
            self._sent = {stream.key: self._sent_positions(stream) for stream in outbound_stream.streams(self._tx)}
            self._bundled_to = bundles.bundled_to(self._tx)
        if position <= self._bundled_to:
            return True
        for (number, _path), (cursor, out_of_order) in self._sent.items():
            if number != excluded and (
                position <= cursor or position in out_of_order or was_sent(self._ack_ranges(number), position)
            ):
                return True
        return False

    def _sent_positions(self, stream: Stream) -> tuple[int, frozenset[int]]:
        """Return the stream's cursor, including frames in flight, and the positions in flight out of order."""
        try:
            outbound = outbound_stream.read_outbound(self._tx, stream)
            staged = [] if outbound is None else outbound_stream.read_staged(self._tx, stream, outbound)
        except CorruptStateError:  # assume that everything was sent; the sender reports the damage
            return self._context.next_position, frozenset()
        cursor = staged[-1].cursor_after if staged else (outbound.cursor if outbound else 0)
        # These frames carry events that were sent ahead of the cursor, or sent again.
        unordered_kinds = (*outbound_stream.OVERTAKING, outbound_stream.EVENTS_RESENT)
        return cursor, frozenset(
            at for each in staged if each.items.kind in unordered_kinds for at in each.items.positions
        )
