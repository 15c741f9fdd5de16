"""Find the future-dated data in a store, and decide whether it is safe to reissue without asking (profile §16)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property

from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.engine.members.membership import stored_records
from meshnode.limits import EARLIEST_PLAUSIBLE_MS
from meshnode.model.authorization import site_label
from meshnode.model.hlc import Hlc, future_limit
from meshnode.model.membership import Membership
from meshnode.model.record import Record, Void
from meshnode.store.delivery import outbound_stream, peers, resend_queue
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import clock_ranges
from meshnode.store.log import records as record_rows
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers


def doubtful_above(tx: Tx, now_ms: int) -> Hlc:
    """Return the HLC above which events count as future-dated, so that compaction leaves their rows alone.

    This device's clock may be the wrong one, so the last seen peer's time is used if it is earlier.
    """
    # If a peer was last seen in the future, our clock has been set back since, so its stored offset is outdated.
    seen = (peer for peer in peers.read_all(tx).values() if peer.last_seen_ms <= now_ms)
    last = max(seen, key=lambda peer: peer.last_seen_ms, default=None)
    peer_ms = now_ms + (last.clock_offset_ms if last else 0)
    return future_limit(peer_ms if EARLIEST_PLAUSIBLE_MS <= peer_ms < now_ms else now_ms)


class FutureData:
    """The valid events and records that are dated too far ahead of the wall clock. Lives for one transaction."""

    def __init__(self, tx: Tx, membership: Membership, now_ms: int) -> None:
        self.limit = future_limit(now_ms)
        self.site = meta.read_bytes(tx, meta.SITE)
        self._tx = tx
        self._membership = membership
        self._now_ms = now_ms

    def events(self, site: bytes) -> Iterator[clock_ranges.FutureEvent]:
        """Yield a site's future events in clock order, except those dropped by a void, a retirement or its role."""
        entries = clock_ranges.of_site_above(self._tx, site, self.limit)
        return (entry for entry in entries if self._membership.judge(site, entry.hlc) is None)

    @cached_property
    def records(self) -> list[Record]:
        """The future vouches, roles and retirements that have not been voided, in clock order."""
        found = (
            record
            for record in stored_records(self._tx)
            if record.issued > self.limit
            and not isinstance(record.body, Void)
            and record.record_id not in self._membership.voided
        )
        return sorted(found, key=lambda record: record.issued)

    def other_authors(self) -> list[str]:
        """Return the names of the other signers of future data, which only they can reissue."""
        # `counted` has the membership records that take effect.
        sites = {record.signer for record in self.records if record.record_id in self._membership.counted}
        sites.update(site for site in self._membership.by_site if any(self.events(site)))
        return [site_label(self._membership, site) for site in sorted(sites - {self.site})]

    def obstacle(self, peer: bytes, peer_holds: Hlc) -> str:
        """Return why recovery needs the user's decision, or "" if it does not.

        If another device once agreed with the later time, the wall clock may be the one that is wrong. `peer_holds` is
        the clock of the newest event of this device that `peer` has accepted.
        """
        holders = [stream.peer for stream in outbound_stream.streams(self._tx) if self._was_accepted(stream)]
        if peer_holds > self.limit and not self._membership.is_void(self.site, peer_holds):
            holders.append(peer)
        if holders:
            return f"{site_label(self._membership, holders[0])} has accepted this device's future-dated changes"
        if others := self.other_authors():
            return f"{others[0]} also signed future-dated changes"
        for entry in TableNumbers().registered(self._tx):
            if entry.horizon > self.limit:
                return f"table {entry.text!r} was evicted up to a future date"
        return ""

    def _was_accepted(self, stream: Stream) -> bool:
        """Return whether a peer acknowledged one of our future events or records without rejecting it."""
        tx = self._tx
        outbound = outbound_stream.read_outbound(tx, stream)
        if outbound is None:
            return False
        staged = outbound_stream.read_staged(tx, stream, outbound)
        in_flight = {(resend_queue.kind_of(row.items), position) for row in staged for position in row.items.positions}

        def is_accepted(kind: int, position: int, cursor: int) -> bool:
            # The cursor also passes rejected items, which are then queued or in flight again.
            resent = (kind, position) in in_flight or resend_queue.contains(tx, stream, position, kind)
            return position <= cursor and not resent

        own_records = record_rows.positions(tx, (each.record_id for each in self.records if each.signer == self.site))
        if any(is_accepted(resend_queue.RECORD, position, outbound.record_cursor) for position in own_records):
            return True
        is_sent = TableFilter.read(tx, PeerFilter(peers.scope_of(tx, stream.peer)), self._now_ms)
        # A peer accepts the earliest event first.
        first = next((each for each in self.events(self.site) if is_sent(each.table_no, each.hlc.physical)), None)
        return first is not None and is_accepted(resend_queue.EVENT, first.position, outbound.cursor)
