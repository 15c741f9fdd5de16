"""Build the member list and the membership warnings shown by `status` (profile §9)."""

from __future__ import annotations

from meshnode.api.views.members import MemberView
from meshnode.engine.members.membership import stored_records
from meshnode.features.members.retirement_acks import acknowledgements
from meshnode.features.replication.peer_status import MeshSnapshot, PeerState
from meshnode.home.directory import Home
from meshnode.model.authorization import NO_MEMBER_HERE, RETIRED_HERE, authorities, site_label
from meshnode.model.membership import Member, Membership
from meshnode.model.record import Record, Retirement
from meshnode.model.site import short_text, site_text
from meshnode.store.delivery import peers
from meshnode.store.sqlite.database import Tx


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


def membership_warnings(home: Home, membership: Membership, own: bytes) -> list[str]:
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
            "no device can add or retire members: appoint one with `meshnode role SITE authority --recovery FILE`"
        )
    elif [each.site for each in active] == [own]:
        warnings.append(
            f"{site_label(membership, active[0].site)} is the only device that can add or retire members: run "
            "`meshnode role SITE authority` to appoint another"
        )
    return warnings


def _view(
    mesh: MeshSnapshot, member: Member, seniority: int | None, retirement: Record | None, stored_addresses: list[str]
) -> MemberView:
    stored_peer, live = mesh.rows.get(member.site), mesh.peer_states.get(member.site, PeerState())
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
