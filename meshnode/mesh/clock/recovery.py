"""Recover from a clock that was ahead: void and reissue what it dated, and rewind the HLC (protocol §16)."""

from collections.abc import Iterator, Sequence
from functools import cached_property

from msgspec.structs import replace

from meshnode.codec.digest import blake3_256
from meshnode.engine.apply.rebuild import drop_horizon
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_table_history
from meshnode.engine.delivery.outbox import reopen
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.engine.members.authority import CLOCK_AHEAD, HOW_TO_REPAIR, own_key
from meshnode.engine.members.membership import add_records, stored_records
from meshnode.engine.members.reissue import own_writes
from meshnode.errors import MembershipError, UsageError
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, EARLIEST_PLAUSIBLE_MS
from meshnode.model.formatting import pluralize, time_text
from meshnode.model.hlc import ZERO, Hlc, future_limit, tick
from meshnode.model.membership import Membership
from meshnode.model.record import READER, Record, Retirement, Role, Void, Vouch, seal_record
from meshnode.model.site import SiteKey
from meshnode.store.delivery import outbound_stream, peers, resend_queue
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.delivery.site_names import site_label
from meshnode.store.log import clock_bounds, clock_ranges, notices, watermarks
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
        sites = {record.signer for record in self.records if record.record_id in self._membership.counted}
        sites.update(site for site in self._membership.by_site if any(self.events(site)))
        return [site_label(self._tx, self._membership, site) for site in sorted(sites - {self.site})]

    def obstacle(self, peer: bytes, peer_holds: Hlc) -> str:
        """Return why recovery needs the user's decision, or "" if it does not.

        If another device once agreed with the later time, the wall clock may be the one that is wrong. `peer_holds` is
        the clock of the newest event of this device that `peer` has accepted.
        """
        holders = [stream.peer for stream in outbound_stream.streams(self._tx) if self._was_accepted(stream)]
        if peer_holds > self.limit and not self._membership.is_void(self.site, peer_holds):
            holders.append(peer)
        if holders:
            holder = site_label(self._tx, self._membership, holders[0])
            return f"{holder} has accepted this device's future-dated changes"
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
        is_sent = TableFilter.read(tx, PeerFilter.stored(tx, stream.peer), self._now_ms)
        # A peer accepts the earliest event first.
        first = next((each for each in self.events(self.site) if is_sent(each.table_no, each.hlc.physical)), None)
        return first is not None and is_accepted(resend_queue.EVENT, first.position, outbound.cursor)


def is_ahead(context: Context) -> bool:
    """Return whether the HLC is so far ahead of the wall clock that peers would reject new writes."""
    return context.clock > future_limit(context.env.wall_ms())


def recover_if_confirmed(context: Context, tx: Tx, peer: bytes, peer_wall_ms: int, peer_holds: Hlc) -> bool:
    """Recover if a peer's clock confirms ours and nothing is ambiguous. Return whether the HLC was rewound."""
    now_ms = context.env.wall_ms()
    is_confirmed = now_ms >= EARLIEST_PLAUSIBLE_MS and abs(peer_wall_ms - now_ms) < CLOCK_OFFSET_NOTICE_MS
    if not (is_ahead(context) and is_confirmed):
        return False
    future = FutureData(tx, context.membership, now_ms)
    obstacle = future.obstacle(peer, peer_holds)
    if obstacle:
        context.record_notice(
            tx, CLOCK_AHEAD, None, f"cannot recover from a wrong clock, because {obstacle}. {HOW_TO_REPAIR}"
        )
        return False
    recover(context, tx)
    return True


def recover(context: Context, tx: Tx, recovery_key: SiteKey | None = None) -> tuple[int, int]:
    """Trust the wall clock and recover. Return how many events and records were reissued.

    This sets the HLC back, signs the future-dated records again, and signs one void record per key, which cancels the
    future clock readings that the key has used.
    """
    now_ms = context.env.wall_ms()
    future = FutureData(tx, context.membership, now_ms)
    keys = {key.site: key for key in (own_key(context), recovery_key) if key is not None}
    _check_recoverable(context, future, recovery_key, now_ms)
    _check_own_role(context, tx, future, keys)
    written = (write.hlc for write in own_writes(context, tx, context.site, future.limit))
    # Leave out writes that are dropped anyway, such as those that an earlier recovery has voided.
    events = [hlc for hlc in written if context.membership.judge(context.site, hlc) is None]
    records = [record for record in future.records if record.signer in keys]
    if not (events or records or is_ahead(context)):
        return 0, 0
    _rewind(context, tx, future.limit, now_ms)
    signed = [*_reissue_records(context, tx, records, keys, now_ms)]
    readings = {site: [record.issued for record in records if record.signer == site] for site in keys}
    readings[context.site] += events
    if events:
        # Events that have left this log may survive on peers and in bundles, so the void must cover them too.
        readings[context.site] += clock_bounds.removed_readings(tx, future.limit)
    voids = [_sign_void(context, keys[site], hlcs, now_ms) for site, hlcs in readings.items() if hlcs]
    # Voids go last: a peer that got one a frame before the new vouch would purge that member's writes.
    add_records(context, tx, [*signed, *voids], peer=None)  # reissues the events (engine/members/reissue.py)
    if not context.membership.counted.issuperset(map(blake3_256, voids)):
        raise MembershipError("cannot repair the clock, because this device is no longer a member of the mesh")
    # The stored evidence of real times was needed only to date the reissued data.
    clock_bounds.clear(tx)
    _report(context, tx, len(events), records)
    return len(events), len(records)


def _check_recoverable(context: Context, future: FutureData, recovery_key: SiteKey | None, now_ms: int) -> None:
    """Raise an error if the system clock is implausible, or the recovery key is wrong or needed and not given.

    The recovery key is the mesh's `founder` key, and only it can reissue the records that it signed.
    """
    if now_ms < EARLIEST_PLAUSIBLE_MS:
        raise UsageError(f"the system clock shows {time_text(now_ms)}, which cannot be right; set it first")
    if recovery_key is not None and recovery_key.public_key != context.founder:
        raise MembershipError("the key in that file is not the recovery key of this mesh")
    if recovery_key is None and any(record.signer == context.membership.founder for record in future.records):
        raise UsageError("the recovery key signed future-dated records; run `meshnode clock --repair --recovery FILE`")


def _check_own_role(context: Context, tx: Tx, future: FutureData, keys: dict[bytes, SiteKey]) -> None:
    """Raise MembershipError if another device promoted this one in a future-dated record.

    Changes with corrected dates would precede that promotion, and so would have no effect.
    """
    membership = context.membership
    # A demotion to reader, or the role that this device had anyway, is no promotion.
    harmless = (READER, membership.role_at(context.site, future.limit))
    for record in future.records:
        body = record.body
        promotes = isinstance(body, Role) and body.site == context.site and body.role not in harmless
        # A record signed by one of our `keys` is reissued too, and one that is not `counted` has no effect.
        if promotes and record.signer not in keys and record.record_id in membership.counted:
            raise MembershipError(
                f"{site_label(tx, membership, record.signer)} gave this device its role at a future date; run "
                "`meshnode clock --repair` there first and let the devices sync, or retire that device"
            )


def _rewind(context: Context, tx: Tx, limit: Hlc, now_ms: int) -> None:
    """Set the HLC back, and reset the state that was derived from its future readings."""
    context.clock = max(context.newest_known(tx, limit), Hlc(now_ms, 0))
    # A restart resumes the clock from the log, and must ignore the events before this position.
    meta.write(tx, meta.REWOUND_AT, context.next_position)
    # Future-dated acks and watermarks would seem to cover every new write.
    clock_ranges.forget_evidence(tx, limit)
    watermarks.retract(tx, context.sites.number(tx, context.site), lambda hlc: hlc > limit)
    for entry in context.tables.registered(tx):
        # A table that was evicted up to a future date would refuse current events, and needs its history again.
        if entry.horizon > limit:
            drop_horizon(context, tx, entry)
            request_table_history(context, tx, entry)
    for stream in outbound_stream.streams(tx, "meshnode_staged"):
        reopen(context, tx, stream)  # staged frames may carry the originals


def _sign_void(context: Context, key: SiteKey, readings: Sequence[Hlc], now_ms: int) -> bytes:
    logical = max(hlc.logical for hlc in readings)
    void = Void(min(readings).physical, max(readings).physical, logical, context.tick(now_ms))
    return seal_record(key, context.mesh_id, void)


def _reissue_records(
    context: Context, tx: Tx, records: Sequence[Record], keys: dict[bytes, SiteKey], now_ms: int
) -> Iterator[bytes]:
    """Sign the records again, in order, at their real time if that is known and otherwise now.

    Unlike events, they err on the late side: an early retirement or demotion would purge legitimate writes.
    """
    limit, last = future_limit(now_ms), ZERO
    new_ids: dict[bytes, bytes] = {}
    new_dates: dict[tuple[bytes, Hlc], Hlc] = {}  # a reader's vouch and role must keep sharing one (protocol §9.2)
    for record in records:
        body = record.body
        assert isinstance(body, Vouch | Role | Retirement)
        real_time = clock_bounds.wall_time(tx, body.issued)
        if real_time is None or not EARLIEST_PLAUSIBLE_MS <= real_time.physical <= now_ms:
            real_time = context.clock
        signer = context.membership.by_site.get(record.signer)
        role_starts = [start for start in signer.role_starts if start <= limit] if signer else []
        # It must follow the previous record, its signer's current role, and all that was known when it was signed.
        earliest = max(last, real_time, *role_starts, clock_bounds.highest(tx, ZERO, body.issued, limit))
        following = context.membership.skip_voids(record.signer, tick(earliest, 0))
        last = new_dates.setdefault((record.signer, body.issued), following)
        context.clock = max(context.clock, last)
        if isinstance(body, Retirement):
            # It names other records by their hashes, which change when they are signed again.
            honours = tuple(sorted(new_ids.get(each, each) for each in body.honours))
            body = replace(body, cutoff=min(body.cutoff, last), honours=honours)
        data = seal_record(keys[record.signer], context.mesh_id, replace(body, issued=last))
        new_ids[record.record_id] = blake3_256(data)
        yield data


def _report(context: Context, tx: Tx, events: int, records: Sequence[Record]) -> None:
    """Replace the notices about the wrong clock with one that says what was reissued."""
    notices.end(tx, CLOCK_AHEAD)
    notices.end(tx, "clock-behind", context.site)
    text = (
        f"this device's clock had been ahead; reissued {pluralize(events, 'write')} and "
        f"{pluralize(len(records), 'membership change')} with corrected dates"
    )
    for site in (record.body.site for record in records if isinstance(record.body, Retirement)):
        if cutoff := context.membership.retired(site):
            text += (
                f". {site_label(tx, context.membership, site)} is retired as of {time_text(cutoff.physical)}; "
                "`meshnode retire DEVICE --at TIME` sets an earlier cutoff"
            )
    context.record_notice(tx, "clock-recovered", None, text)
