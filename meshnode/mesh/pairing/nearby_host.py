"""The host's side of nearby pairing: open for a limited time and for one code comparison (protocol §10.4).

Guests may connect until one reveals its nonce, so a silent guest cannot block the others. Pairing uses the node's
port, which the firewall already allows, but has its own authenticator and a certificate whose binding names no mesh.
"""

import asyncio
import logging
import secrets
from collections.abc import Coroutine
from typing import Any

import msgspec

from meshnode.api.views.pairing import CandidateView, NearbyView
from meshnode.errors import CloseCode, MeshError, NotFoundError, PairingOutcome
from meshnode.home.interfaces import reachable_addresses
from meshnode.home.network_settings import NetworkSettings
from meshnode.mesh.pairing.invite_listener import JOINERS, PairingJobs
from meshnode.mesh.pairing.nearby_handshake import (
    BUSY,
    HostContext,
    HostResult,
    endpoint_config,
    run_host,
)
from meshnode.mesh.pairing.nearby_protocol import CodeComparison
from meshnode.mesh.replication.network import Network
from meshnode.model.site import parse_site, short_text, site_text
from meshnode.net.quic.certificates import EndpointIdentity
from meshnode.net.quic.endpoint import Endpoint
from meshnode.net.transport.authentication import Authenticator
from meshnode.net.transport.config import ALPN_NEARBY, Admission
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import cancel_and_wait, start_tracked
from meshnode.wire.pairing_code import NO_MESH, NONCE_BYTES, NearbyParties, Party

logger = logging.getLogger("meshnode.nearby")


class PairingMode:
    """One period of being open to pairing. `view` is its state, and changing it wakes those who wait on the storage."""

    def __init__(
        self, settings: NetworkSettings, founder: bytes, network: Network, storage: Storage, role: str
    ) -> None:
        self.view = NearbyView(state="closed")
        self._settings = settings
        self._founder = founder
        self._network = network
        self._jobs = PairingJobs(storage, role, settings.app)
        self._storage = storage
        self._endpoint: Endpoint | None = None  # while open
        self._identity = EndpointIdentity.create(NO_MESH, settings.key, wall_ms())
        # A guest is not a member and does not know the mesh, so any key may connect. The code authenticates it.
        self._authenticator = Authenticator(
            settings.key.site,
            self._identity.spki,
            endpoint_config(),
            admit=lambda _site, _key, _alpn: Admission.UNKNOWN,
            on_link=self._on_link,
            on_notice=lambda _kind, _site, _text: None,
        )
        self._handshakes: set[asyncio.Task[None]] = set()  # bounded by the endpoint's limit, plus the expiry task
        self._is_claimed = False  # a guest has claimed the comparison
        self._answer: asyncio.Future[bool] | None = None
        self._expiry: asyncio.TimerHandle | None = None

    def open(self, ttl_ms: int) -> None:
        """Accept guests and announce it. QUIC must be enabled."""
        self._endpoint = self._network.quic
        assert self._endpoint is not None
        self._endpoint.add_protocol(ALPN_NEARBY, self._identity, self._authenticator)
        port = self._endpoint.port
        self._expiry = asyncio.get_running_loop().call_later(ttl_ms / 1000, self._expire)
        announced = self._network.announce_nearby(port)
        addresses = reachable_addresses(self._settings.config, port)
        self._update_view(state="open", until_ms=wall_ms() + ttl_ms, addresses=addresses, announced=announced)

    def answer(self, code: str, yes: bool) -> NearbyView:
        """Confirm or decline a code. Raises NotFoundError if it is not awaiting confirmation."""
        if self._answer is None or self._answer.done() or code != self.view.code:
            raise NotFoundError("this pairing code is not awaiting confirmation: start pairing again")
        self._answer.set_result(yes)
        # A declined code needs no state of its own: the handshake ends, which closes pairing.
        if yes:
            self._update_view(state="agreed")
        return self.view

    async def close(self, reason: str) -> None:
        """Stop accepting guests. Idempotent."""
        await self._cancel_handshakes()
        outcome: PairingOutcome | None = "cancelled"
        # Once the local user has confirmed the code, the guest may have become a member before the cancellation.
        if self.view.state == "agreed" and self.view.who is not None:
            guest = parse_site(self.view.who.site)
            await self._network.joined()
            if await self._storage.transact(lambda context, _tx: guest in context.membership.by_site, JOINERS):
                outcome, reason = None, ""
        self._end(outcome, reason)

    def _on_link(self, link: Link) -> None:
        if self._is_claimed or self.view.state != "open":
            link.close(CloseCode.LIMIT, BUSY)
            return
        parties = NearbyParties(Party(self._settings.key.public_key, link.own_spki), Party(link.public_key, link.spki))
        hosting = HostContext(
            self._settings.mesh_id,
            self._founder,
            self._settings.name,
            secrets.token_bytes(NONCE_BYTES),
            self._network.port,
            lambda: self._claim_comparison(link),
        )
        handshake = run_host(link, parties, self._jobs, hosting, lambda comparison: self._ask(link, comparison))
        task = start_tracked(self._finish_handshake(handshake), self._handshakes)
        task.add_done_callback(lambda _: handshake.close())  # it may never have started

    def _claim_comparison(self, link: Link) -> bool:
        """Claim the one code comparison for this guest. Return False if another has it, or pairing has closed."""
        if self._is_claimed or self._endpoint is None:
            return False
        self._is_claimed = True
        # Other non-members that connect must not evict this connection.
        self._authenticator.keep(link)
        return True

    async def _finish_handshake(self, handshake: Coroutine[Any, Any, HostResult]) -> None:
        """Wait for a guest's handshake, and close pairing if digits were shown or an error occurred."""
        try:
            result = await handshake
        except MeshError as error:
            result = HostResult("", compared=True, reason=str(error))
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work="nearby pairing")
            result = HostResult("", compared=True, reason="internal error: see the node's log")
        if result.joined:
            await self._network.joined()  # accepts the new member, and sends its records to the other peers
        if result.compared:  # one comparison per opening, or an attacker could retry until the digits match
            self._end(None if result.joined else result.outcome, result.reason)

    async def _ask(self, link: Link, comparison: CodeComparison) -> bool:
        who = CandidateView(
            site=site_text(link.site), short=short_text(link.site), name=comparison.name, since_ms=wall_ms()
        )
        self._answer = asyncio.get_running_loop().create_future()
        self._network.announce_nearby(0)
        self._update_view(state="asks", code=comparison.code, who=who)
        return await self._answer

    def _expire(self) -> None:
        """Close at the end of the TTL. A comparison in progress has its own timeout."""
        if self.view.state == "open":
            start_tracked(self._close_expired(), self._handshakes)

    async def _close_expired(self) -> None:
        await self._cancel_handshakes()
        self._end("timed out", "no device connected in time")

    async def _cancel_handshakes(self) -> None:
        """Cancel the handshakes. The expiry task is stored among them and calls this, so it must not cancel itself."""
        await cancel_and_wait(*(self._handshakes - {asyncio.current_task()}))

    def _end(self, outcome: PairingOutcome | None, reason: str) -> None:
        """Stop announcing and listening, and publish the final state. Only the first call has an effect."""
        if self._expiry is not None:
            self._expiry.cancel()
        endpoint, self._endpoint = self._endpoint, None
        if endpoint is None:
            return
        self._network.announce_nearby(0)
        self._update_view(state="closed" if outcome else "joined", outcome=outcome, reason=reason, code="")
        endpoint.remove_protocol(ALPN_NEARBY)

    def _update_view(self, **changes: Any) -> None:
        self.view = msgspec.structs.replace(self.view, **changes)
        self._storage.changed.notify()
