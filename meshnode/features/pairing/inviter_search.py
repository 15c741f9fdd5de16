"""Find the inviter and connect to it, over any enabled transport (profile §10.2)."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_address

from meshnode.errors import CloseCode, PairingError, TransportError
from meshnode.features.discovery.dial_state import DialAddress
from meshnode.features.pairing.invite_format import Invite
from meshnode.features.pairing.invite_protocol import REFUSED
from meshnode.home.config import Config, require_pairing_transport
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.home.iroh_settings import iroh_options
from meshnode.model.site import SiteKey, mesh_tag, short_text
from meshnode.model.transports import TRANSPORT_IROH, TRANSPORT_QUIC
from meshnode.net.host.adapters import loopback_selection
from meshnode.net.host.addresses import Address, parse_address, parse_host
from meshnode.net.mdns.announcement import attestation_opener
from meshnode.net.mdns.announcement_cache import DiscoveredSite
from meshnode.net.mdns.discovery import Discovery
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.transport.config import ALPN_PAIRING, Admission, EndpointConfig
from meshnode.net.transport.happy_eyeballs import race
from meshnode.net.transport.link import Link
from meshnode.net.transports import Transports
from meshnode.runtime.bootstrap import SEED_BYTES
from meshnode.runtime.storage import wall_ms
from meshnode.util.tasks import ChangeNotifier

ROUND_S = 1.0  # interval between attempts on one address
DIAL_S = 4.0  # timeout per address


class InviterSearch:
    """Finds the inviter by the invite's addresses and by mDNS (profile §10)."""

    def __init__(self, invite: Invite, key: SiteKey, config: Config) -> None:
        self._invite = invite
        self._config = config
        # A joiner only dials, so it refuses every incoming connection.
        self._transports = Transports(
            EndpointIdentity.create(invite.mesh_id, key, wall_ms()),
            EndpointConfig(),
            admit=lambda _site, _key, _alpn: Admission.REFUSED,
            on_link=lambda _link: None,
        )
        require_pairing_transport(config)
        self._uses_quic = TRANSPORT_QUIC in config.transports
        self._uses_iroh = TRANSPORT_IROH in config.transports and invite.iroh is not None
        self._addresses: dict[DialAddress, None] = {}
        if self._uses_quic:
            self._addresses.update(dict.fromkeys(parse_address(text) for text in invite.addrs))
        if self._uses_iroh and invite.iroh is not None:
            self._addresses[invite.iroh] = None
        self._failures: dict[DialAddress, str] = {}
        self._found = ChangeNotifier()
        self._discovery = Discovery(
            None,
            # A joiner knows no member's key yet, so it cannot verify announcements.
            open_attestation=attestation_opener(invite.mesh_id, lambda _site: None),
            on_sighting=self._on_sighting,
            scan=loopback_selection if self._on_this_machine() else lambda: select_interfaces(config),
            guard=make_wifi_guard(config),
        )

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Open the transports and browse mDNS. Incoming connections are refused."""
        try:
            if self._uses_quic:
                await self._transports.listen_quic("", 0)
            if self._uses_iroh:  # under a temporary id, so that no stale path to the device's own id remains
                await self._transports.listen_iroh(iroh_options(self._config, secrets.token_bytes(SEED_BYTES)))
            async with self._discovery.running(enabled=self._config.mdns_enabled and self._uses_quic):
                yield
        finally:
            await self._transports.close(CloseCode.DONE, "")

    async def reach(self) -> Link:
        while True:
            change = self._found.listen()
            link = await race(self._addresses, lambda address, _: self._try_dial(address), stagger_s=0)
            if link is not None:
                return link
            # Retry after ROUND_S, or as soon as mDNS finds an address.
            await self._found.wait(change, ROUND_S)

    async def _try_dial(self, address: DialAddress) -> Link | None:
        """Dial one address, or record the failure and return None. Raises PairingError if the inviter refuses."""
        try:
            return await self._transports.dial(
                address, alpn=ALPN_PAIRING, expect_site=self._invite.site, timeout=DIAL_S
            )
        except TransportError as error:
            # A retry would not change a refusal, unless it came from another device at that address.
            if error.code in REFUSED and error.site in (None, self._invite.site):
                raise PairingError(REFUSED[error.code], error.code) from error
            self._failures[address] = str(error)
            return None

    def _on_this_machine(self) -> bool:
        """Return whether the invite has only loopback addresses, so that the network need not be searched."""
        # Iroh addresses are not considered. `parse_host` returns None for a host name.
        hosts = [parse_host(address.host) for address in self._addresses if isinstance(address, Address)]
        return bool(hosts) and all(host is not None and ip_address(host).is_loopback for host in hosts)

    def _on_sighting(self, sighting: DiscoveredSite) -> None:
        """Add announced addresses. They are unverified until the TLS binding proves the site (profile §11)."""
        if sighting.site == self._invite.site and sighting.tag == mesh_tag(self._invite.mesh_id):
            self._addresses.update(dict.fromkeys(Address(host, sighting.port) for host in sighting.addresses))
            self._found.notify()

    def unreachable(self) -> str:
        """Return an error message with the outcome for each address."""
        tried = "; ".join(self._failures.get(address, f"{address.label}: no answer") for address in self._addresses)
        hint = "is `meshnode up` running there" + ("?" if self._uses_iroh else ", on the same network?")
        if not self._uses_iroh:
            hint += " Over a VPN, add its interface to `allow_interfaces` there, and create a new invite."
        if self._invite.iroh is not None and not self._uses_iroh:
            hint += " To join from another network, enable iroh with `meshnode join --iroh`"
        return f"the inviter {short_text(self._invite.site)} cannot be reached (tried {tried or 'nothing'}): {hint}"
