"""Snapshots of discovery state, and one-off browsing without a running node (protocol §11)."""

import asyncio
from collections.abc import Callable, Mapping

import msgspec

from meshnode.home.config import DISABLED, Config
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.mesh.discovery.dial_state import DialAddress, DialReason
from meshnode.model.site import mesh_tag
from meshnode.net.host.interfaces import Selection
from meshnode.net.mdns.announcement import SeenAnnouncement, attestation_opener
from meshnode.net.mdns.discovery import Discovery
from meshnode.wire.pairing_code import NO_MESH

OFF = "off"
MDNS_OFF = "`mdns_enabled` is off"
DISABLED_AT_START = "mDNS was disabled at startup (--no-mdns)"
NO_TIME = "the scan was skipped (--seconds 0)"


class DiscoverySnapshot(msgspec.Struct, frozen=True):
    """Immutable discovery state that any thread may read."""

    discovery: str  # `on`, `off`, or why it is limited
    selection: Selection
    seen: tuple[SeenAnnouncement, ...] = ()
    isolation_reason: str = ""  # why other machines cannot be discovered; empty if they can
    listening: frozenset[str] = frozenset()  # the interfaces of `selection` that are in use, by name
    refused: tuple[str, ...] = ()  # one message per selected interface that cannot multicast
    # Dial state by site or static address, and the site that answered at each static address.
    dialing: Mapping[bytes | DialAddress, DialReason] = {}
    owners: Mapping[DialAddress, bytes] = {}


class MeshKeys(msgspec.Struct, frozen=True):
    mesh_id: bytes
    own_site: bytes
    key_of: Callable[[bytes], bytes | None]


NO_MESH_KEYS = MeshKeys(NO_MESH, b"", lambda _site: None)


def state_of(discovery: Discovery | None) -> str:
    if discovery is None:
        return OFF
    state = discovery.state
    return state.reason or ("on" if state.working else "not working")


def snapshot_discovery(discovery: Discovery, isolation_reason: str = "") -> DiscoverySnapshot:
    """Return the state of a running discovery. A given `isolation_reason` replaces its own."""
    return DiscoverySnapshot(
        state_of(discovery),
        discovery.selection,
        tuple(discovery.seen()),
        isolation_reason or discovery.isolation_reason,
        discovery.listening,
        discovery.refused,
    )


async def browse_once(config: Config, seconds: float, mesh: MeshKeys = NO_MESH_KEYS) -> DiscoverySnapshot:
    """Browse for `seconds` without announcing. Sends nothing if mDNS or the mesh is disabled.

    `mesh` has the keys that verify members' announcements. A home without a node has none.
    """
    if not (config.enabled and config.mdns_enabled):
        return DiscoverySnapshot(
            OFF, select_interfaces(config), isolation_reason=MDNS_OFF if config.enabled else DISABLED
        )
    discovery = Discovery(
        None,
        open_attestation=attestation_opener(mesh.mesh_id, mesh.key_of),
        scan=lambda: select_interfaces(config),
        guard=make_wifi_guard(config),
        own=None if mesh is NO_MESH_KEYS else (mesh.own_site, mesh_tag(mesh.mesh_id)),
    )
    async with discovery.running():
        await asyncio.sleep(seconds)
        return snapshot_discovery(discovery, NO_TIME if seconds == 0 else "")
