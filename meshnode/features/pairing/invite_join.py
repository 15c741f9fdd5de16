"""Join a mesh with an invite: find the inviter, run the handshake and initialize the home (profile §10)."""

from __future__ import annotations

import asyncio
import os
import platform
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path

from meshnode.api.views.pairing import JoinView
from meshnode.errors import CloseCode, PairingError, TransportError, UnansweredError, UsageError
from meshnode.features.pairing.invite_format import Invite, parse_invite_untrusted
from meshnode.features.pairing.invite_handshake import run_joiner
from meshnode.features.pairing.invite_protocol import DECLINED_MESSAGE, REFUSED, Joined
from meshnode.features.pairing.proofs import PairingParties
from meshnode.home.config import Config, require_enabled
from meshnode.home.directory import JOINING, Home
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.home.lock import acquire_lock
from meshnode.model.site import SiteKey, mesh_tag, short_text
from meshnode.net.host.adapters import loopback_selection
from meshnode.net.host.addresses import Address, parse_address, parse_host
from meshnode.net.mdns.announcement import attestation_opener
from meshnode.net.mdns.announcement_cache import DiscoveredSite
from meshnode.net.mdns.discovery import Discovery
from meshnode.net.quic.endpoint import ALPN_PAIRING, Admission, Endpoint, EndpointConfig, EndpointIdentity, Link
from meshnode.runtime.bootstrap import SEED_BYTES, JoinedMesh, check_name, initialize_joined_home, join_view
from meshnode.runtime.storage import wall_ms
from meshnode.util.notifier import ChangeNotifier
from meshnode.util.tasks import cancel_and_wait, run_in_thread_shielded

ROUND_S = 1.0  # interval between attempts on one address
AGAIN_S = 0.5  # delay before retrying an undecided handshake
DIAL_S = 4.0  # timeout per address

ProgressCallback = Callable[[str], None]
"""Receives progress messages for the user during pairing."""

_NO_SUCH_INVITE = REFUSED[CloseCode.NOT_AUTHENTICATED]


async def join(
    home: Home | str | os.PathLike[str],
    invite: str,
    *,
    name: str = "",
    timeout_s: float = 60.0,
    tell: ProgressCallback = lambda _text: None,
) -> JoinView:
    """Join a mesh with an invite. Afterwards, `Node(home)` runs this device.

    `home` must not contain a node yet; one that does joins with `Node.join`. `name` is the device name shown to other
    members (default: the host name), and `tell` receives progress messages. If the invite requires approval, this
    waits until the invite expires. A failed attempt can be repeated with the same invite and home.

    Raises InviteError for a malformed invite, PairingError if it has expired or the inviter is unreachable or refuses,
    UsageError if `home` already contains a node, and BusyError if another process is using it.
    """
    device = home if isinstance(home, Home) else Home(Path(home))
    asked, called = parse_invite_untrusted(invite), name or platform.node() or "meshnode"
    check_name(called)
    check_not_expired(asked)
    device.refuse_founded()
    device.prepare()
    with await acquire_lock(device.lock_path, "join"):
        device.begin(JOINING)  # checks again under the lock
        return await _join(device, asked, called, timeout_s, tell)


async def _join(home: Home, invite: Invite, name: str, timeout_s: float, tell: ProgressCallback) -> JoinView:
    seed = secrets.token_bytes(SEED_BYTES)
    may_ask = home.passphrase.may_ask
    key = home.write_site_key(seed) if may_ask else await run_in_thread_shielded(lambda: home.write_site_key(seed))
    if key.site == invite.site:
        raise UsageError("this invite was created by this device: use it on the device that should join")
    joined, address = await pair(invite, key, home.config, name, timeout_s, tell)
    mesh = JoinedMesh(invite.mesh_id, invite.founder, invite.site, joined.records, address)
    await run_in_thread_shielded(lambda: initialize_joined_home(home, key, mesh, name))
    return join_view(home, key, mesh, name, joined.inviter_name)


def check_not_expired(invite: Invite) -> None:
    """Raise PairingError if the invite has expired."""
    if invite.expired(wall_ms()):
        raise PairingError("this invite has expired: make a new one with `meshnode invite`, or set this device's clock")


async def pair(
    invite: Invite,
    key: SiteKey,
    config: Config,
    name: str,
    timeout_s: float,
    tell: ProgressCallback = lambda _text: None,
) -> tuple[Joined, str]:
    """Run the handshake, retrying while it is undecided. Return the result and the inviter's address."""
    require_enabled(config)
    search, undecided = _Search(invite, config), ""
    who = f"this device is {name!r}, site {short_text(key.site)}"
    asked = _Once(tell, f"waiting for the other device, which may require approval: {who}")
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout_s  # for finding the inviter; the handshake has its own timeout
    async with dialing_endpoint(invite.mesh_id, key) as endpoint, search.discovery.running(enabled=config.mdns_enabled):
        while True:
            try:
                async with asyncio.timeout_at(deadline):
                    link = await search.reach(endpoint)
                return await _handshake(link, invite, key, name, asked), link.remote_address
            except TimeoutError:
                raise PairingError(undecided or search.unreachable()) from None
            except UnansweredError as error:
                undecided = str(error)
                if error.asked:  # wait for approval until the invite expires
                    undecided = "the invite expired before the inviter approved this device: ask for a new one"
                    deadline = clock() + max(0.0, (invite.expires_ms - wall_ms()) / 1000)
            except PairingError as error:
                if asked.called and str(error) == _NO_SUCH_INVITE:
                    raise PairingError(DECLINED_MESSAGE) from error
                raise
            await asyncio.sleep(AGAIN_S)


def _handshake(link: Link, invite: Invite, key: SiteKey, name: str, asked: Callable[[], None]) -> Awaitable[Joined]:
    ends = PairingParties(invite.mesh_id, invite.site, link.spki, key.public_key, link.own_spki)
    return run_joiner(
        link, ends, invite, key=key, name=name, random_bytes=secrets.token_bytes, now_ms=wall_ms, on_asked=asked
    )


class _Once:
    """Reports a message on the first call only."""

    def __init__(self, tell: ProgressCallback, text: str) -> None:
        self.called = False
        self._tell, self._text = tell, text

    def __call__(self) -> None:
        if not self.called:
            self.called = True
            self._tell(self._text)


@asynccontextmanager
async def dialing_endpoint(
    mesh_id: bytes, key: SiteKey, config: EndpointConfig | None = None
) -> AsyncIterator[Endpoint]:
    """Open an endpoint that refuses all incoming connections."""
    endpoint = await Endpoint.create(
        "",
        0,
        identity=EndpointIdentity.create(mesh_id, key, wall_ms()),
        admit=lambda _site, _key, _alpn: Admission.REFUSED,
        on_link=lambda _link: None,
        config=config,
    )
    try:
        yield endpoint
    finally:
        await endpoint.close(CloseCode.DONE, "")


class _Search:
    """Finds the inviter by the invite's addresses and by mDNS (profile §10)."""

    def __init__(self, invite: Invite, config: Config) -> None:
        self._invite = invite
        self._addresses = dict.fromkeys(parse_address(text) for text in invite.addrs)
        self._failures: dict[Address, str] = {}
        self._found = ChangeNotifier()
        self.discovery = Discovery(
            None,
            open_attestation=attestation_opener(invite.mesh_id, lambda _site: None),
            on_sighting=self._seen,
            scan=loopback_selection if self._on_this_machine() else lambda: select_interfaces(config),
            guard=make_wifi_guard(config),
        )

    async def reach(self, endpoint: Endpoint) -> Link:
        """Dial every address repeatedly, and return the first connection to the inviter."""
        while True:
            change = self._found.listen()
            link = await self._race(endpoint, list(self._addresses))
            if link is not None:
                return link
            await self._found.wait(change, ROUND_S)

    async def _race(self, endpoint: Endpoint, addresses: list[Address]) -> Link | None:
        tasks = [asyncio.ensure_future(self._try(endpoint, address)) for address in addresses]
        try:
            for finished in asyncio.as_completed(tasks):
                link = await finished
                if link is not None:
                    return link
            return None
        finally:
            await cancel_and_wait(*tasks)

    async def _try(self, endpoint: Endpoint, address: Address) -> Link | None:
        try:
            return await endpoint.dial(
                address.host, address.port, alpn=ALPN_PAIRING, expect_site=self._invite.site, timeout=DIAL_S
            )
        except TransportError as error:
            if error.code in REFUSED and "another site" not in str(error):
                raise PairingError(REFUSED[error.code]) from error  # a retry would not change the inviter's refusal
            self._failures[address] = str(error)
            return None

    def _on_this_machine(self) -> bool:
        """Return whether the invite has only loopback addresses, so that the network need not be searched."""
        hosts = [parse_host(address.host) for address in self._addresses]
        return bool(hosts) and all(host is not None and ip_address(host).is_loopback for host in hosts)

    def _seen(self, sighting: DiscoveredSite) -> None:
        """Add announced addresses. They are unverified until the TLS binding proves the site (profile §11)."""
        if sighting.site == self._invite.site and sighting.tag == mesh_tag(self._invite.mesh_id):
            self._addresses.update(dict.fromkeys(Address(host, sighting.port) for host in sighting.addresses))
            self._found.ring()

    def unreachable(self) -> str:
        """Return an error message with the outcome for each address."""
        tried = "; ".join(self._failures.get(address, f"{address.text()}: no answer") for address in self._addresses)
        return (
            f"the inviter {short_text(self._invite.site)} cannot be reached (tried {tried or 'nothing'}): is "
            "`meshnode up` running there, on the same network?"
        )
