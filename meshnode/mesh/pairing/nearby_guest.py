"""The guest's side of nearby pairing: find an open device and join by comparing six digits (protocol §10.4)."""

import asyncio
import os
import secrets
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from meshnode.api.views.pairing import ANY_DEVICE, JoinView, NearbyDeviceView
from meshnode.errors import CloseCode, ErrorText, PairingError, TransportError, UsageError
from meshnode.home.app_home import app_name
from meshnode.home.config import Config, require_enabled
from meshnode.home.directory import Home
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.mesh.pairing.invite_join import DIAL_S, join_new_home
from meshnode.mesh.pairing.nearby_handshake import BUSY, Confirm, endpoint_config, run_guest
from meshnode.model.formatting import quoted
from meshnode.model.site import SiteKey, short_text, site_text
from meshnode.net.host.addresses import Address, parse_address
from meshnode.net.mdns.announcement import attestation_opener
from meshnode.net.mdns.announcement_cache import DiscoveredSite
from meshnode.net.mdns.discovery import Discovery
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.endpoint import Endpoint
from meshnode.net.quic.error_messages import OTHER_PROTOCOL
from meshnode.net.transport.config import ALPN_NEARBY, Admission
from meshnode.net.transport.link import Link
from meshnode.runtime.bootstrap import JoinedMesh
from meshnode.runtime.storage import wall_ms
from meshnode.util.tasks import ChangeNotifier
from meshnode.wire.pairing_code import NO_MESH, NONCE_BYTES, NearbyParties, Party

SETTLE_S = 1.0  # how long to keep browsing after a match, in case another device has the same name
_OPEN_IT = "run `meshnode nearby --open` on it"


class Nearby:
    """Browses for devices that are open to pairing. Announcements are unverified and grant nothing."""

    def __init__(self, config: Config | None = None) -> None:
        settings = Config() if config is None else config
        self._disabled_reason = "" if settings.mdns_enabled else "`mdns_enabled` is off"
        self._seen: dict[bytes, DiscoveredSite] = {}
        self._changed = ChangeNotifier()
        self._discovery = Discovery(
            None,
            # A guest does not know the mesh or its members' keys, so it cannot verify announcements.
            open_attestation=attestation_opener(NO_MESH, lambda _site: None),
            on_sighting=self._on_sighting,
            on_gone=self._on_gone,
            scan=lambda: select_interfaces(settings),
            guard=make_wifi_guard(settings),
        )

    @classmethod
    @asynccontextmanager
    async def looking(cls, config: Config) -> AsyncIterator[Nearby]:
        nearby = cls(config)
        async with nearby._discovery.running(enabled=config.mdns_enabled):
            yield nearby

    def _on_sighting(self, sighting: DiscoveredSite) -> None:
        if sighting.nearby:
            self._seen[sighting.site] = sighting
        else:
            self._seen.pop(sighting.site, None)
        self._changed.notify()

    def _on_gone(self, site: bytes) -> None:
        self._seen.pop(site, None)

    @property
    def problem(self) -> str:
        return self._disabled_reason or self._discovery.state.reason

    def devices(self) -> list[NearbyDeviceView]:
        return sorted(map(_view, self._seen.values()), key=lambda each: (each.name.casefold(), each.site))

    async def find(self, named: str, timeout_s: float) -> DiscoveredSite:
        """Return the open device with this name, short id or site id. Raises PairingError on timeout."""
        loop = asyncio.get_running_loop()
        deadline, accept_at = loop.time() + timeout_s, 0.0  # `accept_at` is 0 while nothing matches
        while True:
            change, matches = self._changed.listen(), self._matching(named)
            if len(matches) > 1 and named == ANY_DEVICE:
                raise UsageError(
                    "several nearby devices are open to pairing: name one, or use an invite",
                    text=ErrorText.SEVERAL_NEARBY,
                )
            if len(matches) > 1:
                ids = ", ".join(short_text(each.site) for each in matches)
                raise UsageError(
                    f"several nearby devices are named {quoted(named)}: use a short id instead ({ids})",
                    text=ErrorText.SEVERAL_NEARBY,
                )
            now = loop.time()
            # An id is unique. For a name, wait a moment in case a second device announces it too.
            has_waited = accept_at and now >= accept_at
            if matches and (matches[0].site.hex().startswith(named) or has_waited):
                return matches[0]
            accept_at = (accept_at or now + SETTLE_S) if matches else 0.0
            if not matches and (now >= deadline or self._disabled_reason):
                raise PairingError(self._not_found_message(named), outcome="timed out", text=ErrorText.OUT_OF_REACH)
            await ChangeNotifier.wait(change, max(0.0, (accept_at or deadline) - now))

    def _matching(self, named: str) -> list[DiscoveredSite]:
        """Return the devices with this id, or else this name, so that a chosen name cannot shadow another's id."""
        if named == ANY_DEVICE:
            return list(self._seen.values())
        ids = [each for each in self._seen.values() if named in (short_text(each.site), site_text(each.site))]
        return ids or [each for each in self._seen.values() if each.name.casefold() == named.casefold()]

    def _not_found_message(self, named: str) -> str:
        open_now = ", ".join(repr(each.name) for each in self.devices())
        seen = f" (open: {open_now})" if open_now else f" ({self.problem})" if self.problem else ""
        return f"no device named {quoted(named)} is open to pairing on this network{seen}: {_OPEN_IT}"


async def nearby_devices(config: Config, seconds: float) -> tuple[list[NearbyDeviceView], str]:
    async with Nearby.looking(config) as nearby:
        await asyncio.sleep(seconds)
        return nearby.devices(), nearby.problem


async def pair_nearby(
    home: Home | str | os.PathLike[str], where: str, *, ask: Confirm, name: str = "", timeout_s: float = 30.0
) -> JoinView:
    """Join the mesh of a nearby device that is open to pairing. Afterwards, `Node(home)` runs this device.

    `where` is the other device's name, short id, site id or `host:port`. `ask` shows the code to the user and returns
    whether it matches. A failed attempt can be repeated with the same home.

    Raises PairingError if pairing fails, UsageError if `home` already contains a node, and BusyError if another process
    is using it.
    """
    device = home if isinstance(home, Home) else Home(Path(home))

    def admit(key: SiteKey, own_name: str) -> Awaitable[tuple[JoinedMesh, str]]:
        return pair_as_guest(device.config, key, own_name, where, ask, timeout_s, app=app_name(device.path))

    return await join_new_home(device, "pair", name, admit)


async def pair_as_guest(
    config: Config, key: SiteKey, name: str, where: str, ask: Confirm, timeout_s: float, *, app: str
) -> tuple[JoinedMesh, str]:
    require_enabled(config)
    addresses, expected = await _resolve(config, where, timeout_s)
    endpoint = await Endpoint.create(
        "",
        0,
        identity=EndpointIdentity.create(NO_MESH, key, wall_ms()),
        admit=lambda _site, _key, _alpn: Admission.REFUSED,  # a guest only dials
        on_link=lambda _link: None,
        config=endpoint_config(),
    )
    try:
        link = await _reach(endpoint, addresses, expected, min(DIAL_S, timeout_s))
        host, at = link.site, parse_address(link.remote_address)
        parties = NearbyParties(Party(link.public_key, link.spki), Party(key.public_key, link.own_spki))
        nonce = secrets.token_bytes(NONCE_BYTES)
        welcome, host_name = await run_guest(link, parties, ask, name=name, app=app, nonce=nonce, now_ms=wall_ms)
    finally:
        await endpoint.close(CloseCode.DONE, "")
    # The host syncs on the port in its welcome, which need not be the one that was dialed.
    address = Address(at.host, welcome.port).text()
    return JoinedMesh(welcome.mesh, welcome.founder, host, welcome.records, (address,)), host_name


async def _resolve(config: Config, where: str, timeout_s: float) -> tuple[list[Address], bytes | None]:
    """Resolve `where` to addresses and, unless it is an address itself, the expected site."""
    if ":" in where:
        return [parse_address(where)], None
    async with Nearby.looking(config) as nearby:
        sighting = await nearby.find(where, timeout_s)
    return [Address(host, sighting.nearby) for host in sighting.addresses], sighting.site


async def _reach(endpoint: Endpoint, addresses: Sequence[Address], expected: bytes | None, each_s: float) -> Link:
    """Dial the addresses in turn, because the host accepts one guest at a time."""
    failures: list[str] = []
    for address in addresses:
        try:
            return await endpoint.dial(
                address.host, address.port, alpn=ALPN_NEARBY, expect_site=expected, timeout=each_s
            )
        except TransportError as error:
            if error.reason == BUSY:
                raise PairingError(
                    "the other device is busy pairing with another one: try again", text=ErrorText.PAIRING_BUSY
                ) from error
            if error.reason == OTHER_PROTOCOL:  # a node accepts guests only while it is open to pairing
                raise PairingError(
                    f"the device at {address.text()} is not open to pairing: {_OPEN_IT}", text=ErrorText.OUT_OF_REACH
                ) from error
            failures.append(str(error))
    tried = "; ".join(failures) or "nothing"
    raise PairingError(
        f"the other device cannot be reached (tried {tried}): check that it is running and open to pairing",
        outcome="timed out",
        text=ErrorText.OUT_OF_REACH,
    )


def _view(sighting: DiscoveredSite) -> NearbyDeviceView:
    return NearbyDeviceView(
        name=sighting.name,
        site=site_text(sighting.site),
        short=short_text(sighting.site),
        mesh_tag=sighting.tag.hex(),
        addresses=[Address(host, sighting.nearby).text() for host in sighting.addresses],
    )
