"""Join a mesh with an invite: find the inviter, run the handshake and initialize the home (protocol §10)."""

import asyncio
import os
import platform
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path

from meshnode.api.views.pairing import JoinView
from meshnode.errors import CloseCode, ErrorText, PairingError, TransportError, UnansweredError, UsageError
from meshnode.home.app_home import app_name
from meshnode.home.config import Config, require_enabled, require_pairing_transport
from meshnode.home.directory import JOINING, Home
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.home.iroh_settings import iroh_options, require_extra
from meshnode.home.lock import acquire_lock
from meshnode.mesh.discovery.dial_state import DialAddress
from meshnode.mesh.pairing.invite_format import Invite, parse_invite_untrusted
from meshnode.mesh.pairing.invite_handshake import run_joiner
from meshnode.mesh.pairing.invite_protocol import DECLINED_MESSAGE, REFUSED, Joined
from meshnode.mesh.pairing.proofs import PairingParties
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
from meshnode.net.transport.interface import Route
from meshnode.net.transport.link import Link
from meshnode.net.transports import Transports
from meshnode.net.udp.datagram_socket import bind
from meshnode.runtime.bootstrap import SEED_BYTES, JoinedMesh, check_name, initialize_joined_home, join_view
from meshnode.runtime.storage import wall_ms
from meshnode.util.public_errors import public
from meshnode.util.tasks import ChangeNotifier, run_in_thread_shielded

AGAIN_S = 0.5  # delay before retrying an undecided handshake

ProgressCallback = Callable[[str], None]
"""Receives progress messages for the user during pairing."""

ROUND_S = 1.0  # interval between attempts on one address
DIAL_S = 4.0  # timeout per address
_CHECK_INVITER = "check that meshnode is running there, and that its sync is not paused"


@public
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
    device, parsed = home if isinstance(home, Home) else Home(Path(home)), parse_invite_untrusted(invite)
    check_not_expired(parsed)
    require_extra(device.config)  # before the home is changed

    async def admit(key: SiteKey, own_name: str) -> tuple[JoinedMesh, str]:
        if key.site == parsed.site:  # possible because `write_site_key` keeps a key that is already in the home
            raise UsageError("this invite was created by this device: use it on the device that should join")
        joined, addresses = await pair(parsed, key, device.config, own_name, timeout_s, tell, app=app_name(device.path))
        return JoinedMesh(parsed.mesh_id, parsed.founder, parsed.site, joined.records, addresses), joined.inviter_name

    return await join_new_home(device, "join", name, admit)


async def join_new_home(
    home: Home, command: str, name: str, admit: Callable[[SiteKey, str], Awaitable[tuple[JoinedMesh, str]]]
) -> JoinView:
    """Create a node in an empty home. `admit` takes its key and name, and returns the mesh and who admitted it."""
    name = name or platform.node() or "meshnode"
    check_name(name)
    home.refuse_founded()
    home.prepare()
    with await acquire_lock(home.lock_path, command):
        home.begin(JOINING)  # checks again under the lock
        seed = secrets.token_bytes(SEED_BYTES)
        may_ask = home.passphrase.may_ask  # a prompt must stay on the thread that has the terminal
        key = home.write_site_key(seed) if may_ask else await run_in_thread_shielded(lambda: home.write_site_key(seed))
        mesh, admitted_by = await admit(key, name)
        await run_in_thread_shielded(lambda: initialize_joined_home(home, key, mesh, name))
        return join_view(home, key, mesh, name, admitted_by)


def check_not_expired(invite: Invite) -> None:
    if invite.expired(wall_ms()):
        raise PairingError(
            "this invite has expired: make a new one with `meshnode invite`, or set this device's clock",
            outcome="timed out",
            text=ErrorText.INVITE_EXPIRED,
        )


async def pair(
    invite: Invite,
    key: SiteKey,
    config: Config,
    name: str,
    timeout_s: float,
    tell: ProgressCallback = lambda _text: None,
    *,
    app: str = "",
) -> tuple[Joined, tuple[str, ...]]:
    """Run the handshake, and return the result and the inviter's addresses.

    It is repeated after a lost connection, and while the inviter's user has yet to approve this device.
    `app` is the application that this device belongs to. It may be left out to rejoin the device's own mesh.
    """
    require_enabled(config)
    search, last_error = InviterSearch(invite, key, config, tell), ""
    who = f"this device is {name!r} ({short_text(key.site)})"
    has_waited, timeout_text = False, ErrorText.OUT_OF_REACH

    def announce_waiting() -> None:
        nonlocal has_waited
        if not has_waited:
            has_waited = True
            tell(f"waiting for the other device, which may require approval: {who}")

    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout_s  # for finding the inviter; the handshake has its own timeout
    async with search.running():
        while True:
            try:
                async with asyncio.timeout_at(deadline):
                    link = await search.reach()
                joined = await _handshake(link, invite, key, name, app, announce_waiting)
                return joined, _addresses_to_keep(link, invite)
            except TimeoutError:
                raise PairingError(last_error or search.unreachable(), outcome="timed out", text=timeout_text) from None
            except UnansweredError as error:
                last_error = str(error)
                if error.asked:  # wait for approval until the invite expires
                    last_error = "the invite expired before the inviter approved this device: ask for a new one"
                    timeout_text = ErrorText.INVITE_EXPIRED
                    deadline = clock() + max(0.0, (invite.expires_ms - wall_ms()) / 1000)
            except PairingError as error:
                # A denial invalidates the invite, so a refusal after waiting for approval probably means one.
                if has_waited and error.refusal is CloseCode.NOT_AUTHENTICATED:
                    raise PairingError(DECLINED_MESSAGE, outcome="refused", text=ErrorText.DENIED) from error
                raise
            await asyncio.sleep(AGAIN_S)


def _addresses_to_keep(link: Link, invite: Invite) -> tuple[str, ...]:
    """Return the inviter's addresses on both transports, because the device may move before it first syncs."""
    # A LAN connection shows which QUIC address works. After pairing over iroh, keep them all.
    quic = (link.remote_address,) if link.route is Route.LAN else invite.addrs
    return quic if invite.iroh is None else (*quic, invite.iroh.text())


def _handshake(
    link: Link, invite: Invite, key: SiteKey, name: str, app: str, on_asked: Callable[[], None]
) -> Awaitable[Joined]:
    parties = PairingParties(invite.mesh_id, invite.site, link.spki, key.public_key, link.own_spki)
    return run_joiner(
        link,
        parties,
        invite,
        key=key,
        name=name,
        app=app,
        random_bytes=secrets.token_bytes,
        now_ms=wall_ms,
        on_asked=on_asked,
    )


class InviterSearch:
    def __init__(self, invite: Invite, key: SiteKey, config: Config, tell: ProgressCallback) -> None:
        self._invite = invite
        self._tell = tell
        self._config = config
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
        try:
            if self._uses_quic:
                await self._transports.listen_quic(bind("", 0))
            if self._uses_iroh:  # under a temporary id, so that no stale path to the device's own id remains
                await self._transports.listen_iroh(iroh_options(self._config, secrets.token_bytes(SEED_BYTES)))
            async with self._discovery.running(enabled=self._config.mdns_enabled and self._uses_quic):
                yield
        finally:
            await self._transports.close(CloseCode.DONE, "")

    async def reach(self) -> Link:
        has_told = False
        while True:
            change = self._found.listen()
            link = await race(self._addresses, lambda address, _: self._try_dial(address), stagger_s=0)
            if link is not None:
                return link
            if not has_told:
                has_told = True
                self._tell(f"the other device does not answer yet: {_CHECK_INVITER}")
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
        hosts = [parse_host(address.host) for address in self._addresses if isinstance(address, Address)]
        return bool(hosts) and all(host is not None and ip_address(host).is_loopback for host in hosts)

    def _on_sighting(self, sighting: DiscoveredSite) -> None:
        """Add announced addresses. They are unverified until the TLS binding proves the site (protocol §11)."""
        if sighting.site == self._invite.site and sighting.tag == mesh_tag(self._invite.mesh_id):
            self._addresses.update(dict.fromkeys(Address(host, sighting.port) for host in sighting.addresses))
            self._found.notify()

    def unreachable(self) -> str:
        tried = "; ".join(self._failures.get(address, f"{address.label}: no answer") for address in self._addresses)
        hint = f"{_CHECK_INVITER}."
        if not self._uses_iroh:
            hint += (
                " It must be on the same network. Over a VPN, add its interface to `allow_interfaces` there, and "
                "create a new invite."
            )
        if self._invite.iroh is not None and not self._uses_iroh:
            hint += " To join from another network, add iroh to `transports` (`meshnode join --iroh` in a new home)"
        return f"the inviter {short_text(self._invite.site)} cannot be reached (tried {tried or 'nothing'}): {hint}"
