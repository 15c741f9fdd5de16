"""Read the membership: the member list, its warnings, and who has acknowledged a retirement (protocol §9).

Nothing here loads the engine.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

import msgspec

from meshnode.api.times import checked_time, local_iso
from meshnode.api.views.common import RetirementPreview
from meshnode.api.views.members import MemberView, RecordView
from meshnode.engine.members.membership import stored_records
from meshnode.errors import UsageError
from meshnode.home.directory import Home
from meshnode.mesh.members.record_acks import is_acknowledged
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.model.authorization import NO_MEMBER_HERE, RETIRED_HERE, authorities
from meshnode.model.membership import Member, Membership
from meshnode.model.progress_report import ID_BYTES
from meshnode.model.record import Record, Retirement
from meshnode.model.site import short_text, site_text
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.store.delivery import peers
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import ChangeNotifier

ACK_TIMEOUT_S: Final = 3.0


class RetirementPreviewer(Protocol):
    def __call__(self, mesh: MeshSnapshot, site: bytes, at_ms: int | None, /, *, alone: bool) -> RetirementPreview: ...


class MemberQueries:
    def __init__(self, mesh: Mesh, preview: RetirementPreviewer) -> None:
        self._mesh = mesh
        self._preview = preview

    async def members(self) -> list[MemberView]:
        return await self._mesh.read(member_views)

    async def preview_retirement(
        self, subject: str, *, at_ms: int | None = None, alone: bool = True
    ) -> RetirementPreview:
        def read(mesh: MeshSnapshot) -> RetirementPreview:
            site = find_site(subject, named_sites(mesh.tx, mesh.membership.members()))
            if at_ms is not None:
                _check_cutoff(mesh, site, checked_time("at_ms", at_ms))
            return self._preview(mesh, site, at_ms, alone=alone)

        return await self._mesh.read(read)


def _check_cutoff(mesh: MeshSnapshot, site: bytes, at_ms: int) -> None:
    """Refuse a cutoff from before a device joined. A slip in the year or the unit would revoke all of its writes."""
    joined_ms = mesh.membership.by_site[site].admitted_at.physical
    if at_ms < joined_ms <= mesh.now_ms:  # an inviter's clock that was ahead must not rule out every cutoff
        raise UsageError(
            f"the cutoff {local_iso(at_ms)} is before {mesh.name_of(site)} joined: to revoke all of its writes, give "
            f"the time when it did, {local_iso(joined_ms)}"
        )


def member_views(mesh: MeshSnapshot) -> list[MemberView]:
    """List all members: authorities by seniority, then others by join time, then retired devices."""
    active = authorities(mesh.membership)
    seniority = {each.site: number for number, each in enumerate(active, 1)}
    retirements, addresses = _retirements(mesh.tx, mesh.membership), peers.addresses(mesh.tx)
    views = [
        _view(mesh, each, seniority.get(each.site), retirements.get(each.site), addresses.get(each.site, []))
        for each in mesh.membership.members()
    ]
    return sorted(views, key=lambda each: (each.retired, each.seniority or len(views), each.since_ms, each.site))


def membership_warnings(home: Home, mesh: MeshSnapshot) -> list[str]:
    membership, own = mesh.membership, mesh.own
    if membership.retired(own) is not None:
        return [RETIRED_HERE]
    warnings = [] if own in membership.by_site else [NO_MEMBER_HERE]
    if home.recovery_key_path.exists():
        warnings.append(
            f"the recovery key is still on this device: move {home.recovery_key_path} to a safe place elsewhere"
        )
    active = authorities(membership)
    if not active:
        warnings.append(
            "no device can add or retire devices: appoint one with `meshnode role DEVICE authority --recovery FILE`"
        )
    elif [each.site for each in active] == [own]:
        warnings.append(
            f"{mesh.label_of(own)} is the only device that can add or retire devices: use "
            "`meshnode role DEVICE authority` to appoint another"
        )
    return warnings


def _view(
    mesh: MeshSnapshot, member: Member, seniority: int | None, retirement: Record | None, stored_addresses: list[str]
) -> MemberView:
    stored_peer, live = mesh.rows.get(member.site), mesh.state_of(member.site)
    acknowledged, unacknowledged = ((), ()) if retirement is None else acknowledgements(mesh, retirement)
    return MemberView(
        site=site_text(member.site),
        short=short_text(member.site),
        name=mesh.name_of(member.site),
        role=member.role,
        own=member.site == mesh.own,
        seniority=seniority,
        by=_name(mesh, member.vouched_by),
        by_site=site_text(member.vouched_by),
        since_ms=member.vouched_at.physical,
        retired=member.cutoff is not None,
        cutoff=None if member.cutoff is None else member.cutoff[:],
        retired_by="" if retirement is None else _name(mesh, retirement.signer),
        linked=live.linked,
        last_seen_ms=mesh.now_ms if live.linked else stored_peer.last_seen_ms if stored_peer else None,
        address=live.address or (stored_addresses[0] if stored_addresses else None),
        software=stored_peer.software if stored_peer else "",
        via=mesh.relay_of(member.site),
        acknowledged=acknowledged,
        unacknowledged=unacknowledged,
    )


def _name(mesh: MeshSnapshot, site: bytes) -> str:
    # The mesh's founding key is the recovery key, and belongs to no device.
    return "the recovery key" if site == mesh.membership.founder else mesh.name_of(site)


def _retirements(tx: Tx, membership: Membership) -> dict[bytes, Record]:
    """Return the record that set the cutoff of each retired site. Only `counted` records are in effect."""
    return {
        record.body.site: record
        for record in stored_records(tx)
        if isinstance(record.body, Retirement)
        and record.record_id in membership.counted
        and record.body.cutoff == membership.retired(record.body.site)
    }


def acknowledgements(mesh: MeshSnapshot, retirement: Record) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the names of the other active members that have acknowledged a retirement, and of those that have not."""
    acknowledged: list[str] = []
    pending: list[str] = []
    for member in mesh.others():
        if member.cutoff is None:  # not retired
            names = acknowledged if _has_record(mesh, member.site, retirement) else pending
            names.append(mesh.name_of(member.site))
    return tuple(sorted(acknowledged)), tuple(sorted(pending))


async def await_acknowledgements(
    record: RecordView, members: Callable[[], Awaitable[Sequence[MemberView]]], changed: ChangeNotifier
) -> RecordView:
    """Wait briefly for connected members to acknowledge a new retirement, and add the outcome to its view."""

    def is_done(views: Sequence[MemberView]) -> bool:
        awaited = {name for view in views if view.site == record.site for name in view.unacknowledged}
        return not any(view.linked and view.name in awaited for view in views)

    for view in await changed.poll(members, is_done, ACK_TIMEOUT_S):
        if view.site == record.site:
            return msgspec.structs.replace(record, acknowledged=view.acknowledged, unacknowledged=view.unacknowledged)
    return record  # its vouch was revoked meanwhile


def _has_record(mesh: MeshSnapshot, site: bytes, record: Record) -> bool:
    """Return whether a member's progress report or acks confirm a record. A newer report overrides the acks."""
    stored = mesh.report_of(site)
    if stored is not None:
        reported = record.record_id[:ID_BYTES] in stored.signed.content.records
        if reported or mesh.reports.overrides_acks(stored):
            return reported
    return site == record.signer or is_acknowledged(mesh.tx, site, record.record_id)
