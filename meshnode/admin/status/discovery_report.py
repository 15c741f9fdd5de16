"""The `discover` operation: the devices on the network, and why each is or is not dialed (protocol §11)."""

import math
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshnode.api.views.discovery import (
    AnnouncementView,
    DialView,
    DiscoverView,
    FoundMemberView,
    InterfaceView,
    PassedOverView,
    PeerAddressView,
)
from meshnode.home.interfaces import select_interfaces
from meshnode.mesh.discovery.dial_state import DialAddress, DialReason, DialState
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.peer_status import MeshSnapshot, PeerState
from meshnode.model.formatting import pluralize
from meshnode.model.membership import Member
from meshnode.model.site import short_text, site_text
from meshnode.net.host.addresses import Address
from meshnode.net.host.interfaces import ALLOW, DENY, OFF_LINE
from meshnode.net.mdns.announcement import AnnouncementStatus, SeenAnnouncement
from meshnode.runtime.runtime import NOT_RUNNING, Runtime
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # mDNS is loaded only for a scan
    from meshnode.home.config import Config
    from meshnode.mesh.discovery.snapshot import DiscoverySnapshot
    from meshnode.net.host.interfaces import Interface

_SETTLED = frozenset({DialState.LINKED, DialState.OWN})  # states in which earlier failures are not shown
OFF = "off"
IN_NO_MESH = "cannot be verified: this device has not joined a mesh"
SERVICE = "._meshnode._udp.local."
OFFLINE_MESSAGE = "this device is offline"
RETIRED = "not dialed: the device is retired"


async def scan_network(runtime: Runtime, mesh: Mesh, mdns_off: str, seconds: float) -> tuple[DiscoverySnapshot, str]:
    """Return the scan result, and the reason if dialing is disabled. `mdns_off` says why mDNS is off."""
    from meshnode.mesh.discovery.snapshot import DiscoverySnapshot, MeshKeys, browse_once

    if mesh.network is not None:
        scan = await mesh.network.finder.look(seconds)
        return replace(scan, isolation_reason=mdns_off or scan.isolation_reason), ""
    if runtime.running:  # running, but set offline
        interfaces = select_interfaces(mesh.settings.config)
        return DiscoverySnapshot(OFFLINE_MESSAGE, interfaces, isolation_reason=OFFLINE_MESSAGE), OFFLINE_MESSAGE

    def read(tx: Tx) -> MeshKeys:
        own = meta.read_bytes(tx, meta.SITE)
        membership = runtime.membership(tx)
        return MeshKeys(meta.read_bytes(tx, meta.MESH_ID), own, membership.key_of)

    keys = await runtime.storage.read(read)
    return await browse_once(runtime.home.config, seconds, keys), NOT_RUNNING


async def discover_without_node(config: Config, seconds: float) -> DiscoverView:
    """Scan from a device that has not joined a mesh. Every device found is a non-member."""
    from meshnode.mesh.discovery.snapshot import browse_once

    return discover_view(await browse_once(config, seconds), None, NOT_RUNNING)


def discover_view(scan: DiscoverySnapshot, mesh: MeshSnapshot | None, disabled_reason: str) -> DiscoverView:
    """Build the report. `mesh` is None if this device is in no mesh.

    `disabled_reason` is empty unless all dialing is disabled.
    """
    members = [] if mesh is None else mesh.others()
    by_member: dict[bytes, list[AnnouncementView]] = {member.site: [] for member in members}
    non_members: list[AnnouncementView] = []
    own: list[AnnouncementView] = []
    for seen in scan.seen:
        if mesh is None and seen.standing is AnnouncementStatus.UNKNOWN_SITE:
            seen = replace(seen, reason=IN_NO_MESH)
        view = _announcement_view(seen)
        if seen.standing is AnnouncementStatus.VERIFIED and seen.site in by_member:
            by_member[seen.site].append(view)
        elif seen.standing is AnnouncementStatus.OWN:
            own.append(view)
        else:
            non_members.append(view)
    return DiscoverView(
        running=disabled_reason != NOT_RUNNING,
        discovery=scan.discovery,
        interfaces=tuple(_interfaces(scan)),
        members=tuple(
            _member_view(mesh, each, by_member[each.site], scan, disabled_reason)
            for each in members
            if mesh is not None
        ),
        # `scan.dialing` is keyed by site for members, and by address for the `peers` setting.
        peers=tuple(
            _static_peer_view(name, scan, disabled_reason) for name in scan.dialing if isinstance(name, DialAddress)
        ),
        strangers=tuple(non_members),
        own=tuple(own),
        deaf=scan.isolation_reason,
        # Interface patterns that match nothing. The test drops empty notes and those already in `discovery`.
        notes=tuple(
            note for note in map(scan.selection.describe_unmatched, (ALLOW, DENY)) if note not in scan.discovery
        ),
    )


def _interfaces(scan: DiscoverySnapshot) -> list[InterfaceView]:
    reasons = {interface.name: _why_unused(interface, scan) for interface in scan.selection.every}
    return [
        InterfaceView(
            name=interface.name,
            used=not reasons[interface.name],
            reason=reasons[interface.name],
            up=interface.up,
            addresses=tuple(address.ip.compressed for address in interface.addresses),
        )
        for interface in scan.selection.every
    ]


def _why_unused(interface: Interface, scan: DiscoverySnapshot) -> str:
    """Return why mDNS does not use an interface, or an empty string. Must agree with `scan.discovery`."""
    skipped, name = dict(scan.selection.skipped), interface.name
    if name in skipped:
        return skipped[name]
    if not interface.up:
        return OFF_LINE
    if name in scan.listening:
        return ""
    if not scan.listening:
        return "mDNS is off" if scan.discovery == OFF else "not currently used by mDNS"
    # `refused` has one message per interface that cannot multicast, each starting with its name.
    for sentence in scan.refused:
        if sentence.startswith((f"{name}: ", f"{name} (")):
            return f"cannot multicast: {sentence}"
    return (
        "loopback is used only if there is no other interface" if interface.loopback else "mDNS interface limit reached"
    )


def _announcement_view(seen: SeenAnnouncement) -> AnnouncementView:
    return AnnouncementView(
        instance=seen.instance.removesuffix(SERVICE),
        standing=seen.standing.value,
        reason=seen.reason,
        site="" if seen.site is None else site_text(seen.site),
        short="" if seen.site is None else short_text(seen.site),
        mesh_tag="" if seen.tag is None else seen.tag.hex(),
        addresses=tuple(Address(host, seen.port).text() for host in seen.addresses),
    )


def _member_view(
    mesh: MeshSnapshot, member: Member, seen: list[AnnouncementView], scan: DiscoverySnapshot, disabled_reason: str
) -> FoundMemberView:
    peer = mesh.state_of(member.site)
    retired = member.cutoff is not None
    reason = scan.dialing.get(member.site, DialReason(DialState.NO_TARGET))
    skip_reason = RETIRED if retired and reason.state is not DialState.LINKED else disabled_reason
    return FoundMemberView(
        site=site_text(member.site),
        short=short_text(member.site),
        name=mesh.name_of(member.site),
        retired=retired,
        linked=peer.linked,
        seen=tuple(seen),
        dial=_dial_view(reason, skip_reason, peer),
    )


def _static_peer_view(address: DialAddress, scan: DiscoverySnapshot, disabled_reason: str) -> PeerAddressView:
    site = scan.owners.get(address)
    return PeerAddressView(
        address=address.text(),
        site="" if site is None else site_text(site),
        short="" if site is None else short_text(site),
        dial=_dial_view(scan.dialing[address], disabled_reason, PeerState()),
    )


def _dial_view(reason: DialReason, skip_reason: str, peer: PeerState) -> DialView:
    """Describe why a peer is or is not being dialed. A `skip_reason`, such as retirement, overrides `reason`."""
    if skip_reason:
        state = "retired" if skip_reason == RETIRED else "cut-off" if skip_reason == OFFLINE_MESSAGE else "no-node"
        return DialView(state=state, why=skip_reason)
    waits = reason.state in (DialState.WAITING, DialState.YIELDING)
    return DialView(
        state=reason.state.value,
        why=dial_words(reason, peer),
        in_s=round(reason.in_s, 1) if waits else None,
        failures=reason.failures,
        error=reason.error,
        addresses=tuple(address.label for address in reason.addresses),
        passed_over=tuple(
            PassedOverView(address=address.text(), site=site_text(site), short=short_text(site))
            for address, site in reason.elsewhere
        ),
    )


def dial_words(reason: DialReason, peer: PeerState) -> str:
    """Describe a dial state for the user, without past failures if the target is connected or is this node."""
    words = [_WORDS[reason.state](reason, peer)]
    if reason.failures and reason.state not in _SETTLED:
        words.append(f"{pluralize(reason.failures, 'failure')} so far")
    if reason.error and reason.state not in _SETTLED:
        words.append(f"last error: {reason.error}")
    for address, site in reason.elsewhere:
        words.append(f"skipped {address.text()}, which belongs to {short_text(site)}")
    return "; ".join(words)


def _describe_link(reason: DialReason, peer: PeerState) -> str:
    """Describe an open connection. A transport other than "lan" or "hyperswarm" is a kind of iroh path."""
    if peer.address is None:
        return "connected"
    direction = "" if peer.opened_by_us else " (incoming)"
    if peer.transport == "hyperswarm":
        return f"connected over Hyperswarm at {peer.address}{direction}"
    if peer.transport not in (None, "lan"):
        return f"connected over iroh, {peer.transport}, at {peer.address}{direction}"
    known = {address.text() for address in reason.addresses}
    note = "; other addresses are not needed" if known and peer.address not in known else ""
    return f"connected at {peer.address}{direction}{note}"


_WORDS: Mapping[DialState, Callable[[DialReason, PeerState], str]] = {
    DialState.LINKED: _describe_link,
    DialState.DIALING: lambda reason, _: (
        f"dialing {len(reason.addresses)} address{'' if len(reason.addresses) == 1 else 'es'}"
    ),
    DialState.WAITING: lambda reason, _: f"next attempt in {math.ceil(reason.in_s)} s",
    DialState.YIELDING: lambda reason, _: f"waiting {reason.in_s:.1f} s: the lower id dials first",
    DialState.QUEUED: lambda _reason, _peer: "queued behind other connection attempts",
    DialState.NO_ADDRESS: lambda _reason, _peer: "no address is known: not discovered, and never reached before",
    DialState.NO_PLACE: lambda _reason, _peer: "connection limit (`max_links`) reached: waiting for a free slot",
    DialState.DOUBLED: lambda _reason, _peer: "one of its addresses is being dialed already",
    DialState.OWN: lambda _reason, _peer: "this device's own address: harmless, and can be removed from peers",
    DialState.NO_TARGET: lambda _reason, _peer: "not dialed yet: the device has just joined",
}
