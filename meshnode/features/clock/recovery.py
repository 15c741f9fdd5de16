"""Recover from a clock that was ahead: void and reissue what it dated, and rewind the HLC (profile §16)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from meshnode.codec.digest import blake3_256
from meshnode.engine.apply.rebuild import drop_horizon
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_table_history
from meshnode.engine.delivery.outbox import reopen
from meshnode.engine.members.authority import CLOCK_AHEAD, HOW_TO_REPAIR, own_key
from meshnode.engine.members.membership import add_records
from meshnode.engine.members.reissue import own_writes
from meshnode.errors import MembershipError, UsageError
from meshnode.features.clock.future_data import FutureData
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, EARLIEST_PLAUSIBLE_MS
from meshnode.model.authorization import site_label
from meshnode.model.formatting import pluralize, time_text
from meshnode.model.hlc import ZERO, Hlc, future_limit, tick
from meshnode.model.record import READER, Record, Retirement, Role, Void, Vouch, seal_record
from meshnode.model.site import SiteKey
from meshnode.store.delivery import outbound_stream
from meshnode.store.log import clock_bounds, clock_ranges, notices, watermarks
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx


def is_ahead(context: Context) -> bool:
    """Return whether the HLC is so far ahead of the wall clock that peers would reject new writes."""
    return context.clock > future_limit(context.env.wall_ms())


def recover_if_confirmed(context: Context, tx: Tx, peer: bytes, peer_wall_ms: int, peer_holds: Hlc) -> bool:
    """Recover if a peer's clock confirms ours and nothing is ambiguous. Return whether the HLC was rewound.

    `peer_holds` is the newest event of this device that the peer has accepted.
    """
    now_ms = context.env.wall_ms()
    is_confirmed = now_ms >= EARLIEST_PLAUSIBLE_MS and abs(peer_wall_ms - now_ms) < CLOCK_OFFSET_NOTICE_MS
    if not (is_ahead(context) and is_confirmed):
        return False
    future = FutureData(tx, context.membership, now_ms)
    # The reason why the future-dated data cannot be reissued without the user, if there is one.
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
    _check_own_role(context, future, keys)
    written = (write.hlc for write in own_writes(context, tx, future.limit))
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


def _check_own_role(context: Context, future: FutureData, keys: dict[bytes, SiteKey]) -> None:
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
                f"{site_label(membership, record.signer)} gave this device its role at a future date; run "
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
    """Sign the smallest void record that covers these readings."""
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
    new_dates: dict[tuple[bytes, Hlc], Hlc] = {}  # a reader's vouch and role must keep sharing one (profile §9.2)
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
                f". {site_label(context.membership, site)} is retired as of {time_text(cutoff.physical)}; "
                "`meshnode retire SITE --at TIME` sets an earlier cutoff"
            )
    context.record_notice(tx, "clock-recovered", None, text)
