"""Operations that add devices, by invite or by nearby pairing (protocol §10)."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from meshnode.api.views.pairing import CandidateView, InvitedView, InviteView, NearbyView, OpenInviteView
from meshnode.errors import EnvelopeError, NotFoundError, UsageError
from meshnode.home.config import Config, require_enabled, require_pairing_transport
from meshnode.limits import INVITE_TRIES, INVITE_TTL_MS, NEARBY_LONGEST_MS, NEARBY_TTL_MS
from meshnode.mesh.pairing import approval, invite_store
from meshnode.mesh.pairing.invite_store import StoredInvite
from meshnode.mesh.replication.mesh import Mesh
from meshnode.model.authorization import check_role
from meshnode.model.formatting import quoted
from meshnode.model.iroh_address import IrohAddress, iroh_id, open_iroh_record_untrusted
from meshnode.model.membership import Membership
from meshnode.model.problems import Problem, Remedy
from meshnode.model.record import MEMBER
from meshnode.model.site import short_text, site_id_of, site_text
from meshnode.model.transports import PUBLIC_RELAYS, TRANSPORT_IROH, TRANSPORT_QUIC
from meshnode.runtime.runtime import NOT_RUNNING, Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.delivery import peers
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import INVITE_ID_BYTES

if TYPE_CHECKING:  # keeps read-only commands fast
    from meshnode.mesh.pairing.nearby_host import PairingMode
    from meshnode.runtime.engine import Engine


EXPIRY_POLL_S = 1.0  # an invite expires without a change notification
OPEN = "open"


class PairingService:
    def __init__(self, runtime: Runtime, mesh: Mesh) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._nearby: PairingMode | None = None

    async def invite(self, ttl_ms: int = INVITE_TTL_MS, *, confirm: bool = False, role: str = "member") -> InviteView:
        from meshnode.mesh.pairing.invite_validation import create_invite  # loads the engine

        self._runtime.check_open()
        require_enabled(self._mesh.config)
        require_pairing_transport(self._mesh.config)
        if self._runtime.running and not self._mesh.is_online:  # a stopped node is expected to start soon
            self._mesh.require_network()
        addresses = self._mesh.addresses() if TRANSPORT_QUIC in self._mesh.config.transports else []
        iroh = await self._iroh_address()
        create = partial(create_invite, addrs=addresses, ttl_ms=ttl_ms, confirm=confirm, role=role)
        invite = await self._runtime.transact(create)
        if self._mesh.network is not None:
            # The network accepts pairing connections only until the last invite expires.
            self._mesh.network.invite_opened(invite.expires_ms)
        return InviteView(
            invite=replace(invite, iroh=iroh).text(),
            expires_ms=invite.expires_ms,
            addresses=list(invite.addrs),
            id=invite.invite_id.hex(),
            confirm=confirm,
            role=role,
        )

    async def _iroh_address(self) -> IrohAddress | None:
        """Return the iroh address for an invite: the live one, the stored one if stopped, or None without iroh."""
        config = self._mesh.config
        if self._mesh.network is not None:
            return await self._mesh.network.iroh_address()
        if TRANSPORT_IROH in config.transports:
            return await self._runtime.write(lambda engine: stored_iroh_address(engine, config))
        return None

    async def invited(self, invite_id: str, *, seen: str = OPEN, timeout_s: float = 0.0) -> InvitedView:
        def read(tx: Tx) -> InvitedView:
            return invite_status(tx, self._runtime.membership(tx), invite_id, wall_ms())

        return await self._long_poll(lambda: self._runtime.storage.read(read), seen, timeout_s)

    async def _long_poll[V: (InvitedView, NearbyView)](
        self, read: Callable[[], Awaitable[V]], seen: str, timeout_s: float
    ) -> V:
        """Return a view once its state differs from the one that the caller has `seen`, or after the timeout."""
        changed = self._runtime.storage.changed
        return await changed.poll(
            read, lambda view: view.state != seen or self._runtime.closed, timeout_s, EXPIRY_POLL_S
        )

    async def invites(self) -> list[OpenInviteView]:
        invites = await self._runtime.storage.read(lambda tx: invite_store.list_open(tx, wall_ms()))
        return [_open_view(each) for each in invites]

    async def withdraw_invite(self, invite_id: str) -> OpenInviteView:
        from meshnode.mesh.pairing.invite_validation import withdraw  # loads the engine

        return _open_view(await self._runtime.transact(lambda context, tx: withdraw(context, tx, _id_bytes(invite_id))))

    async def decide(self, named: str, *, approve: bool) -> CandidateView:
        write = self._runtime.write_membership if approve else self._runtime.write  # a denial adds no record
        decide = partial(approval.decide, named=named, approve=approve)
        return await write(lambda engine: engine.context.transact(partial(decide, engine.context)))

    async def nearby_open(self, ttl_ms: int = NEARBY_TTL_MS, *, role: str | None = None) -> NearbyView:
        self._runtime.check_running()
        from meshnode.mesh.pairing.nearby_host import PairingMode  # loads QUIC

        check_role(role := role or MEMBER)
        if not 0 < ttl_ms <= NEARBY_LONGEST_MS:
            raise UsageError(f"the pairing time must be positive and at most {NEARBY_LONGEST_MS // 60_000} minutes")
        if TRANSPORT_QUIC not in self._mesh.config.transports:
            raise UsageError('nearby pairing needs "quic" in the setting `transports`: use `meshnode invite` instead')
        founder = await self._runtime.storage.write(founder_public_key)
        async with self._mesh.lock:
            await self.stop_nearby("pairing was opened again")
            network = self._mesh.require_network()
            self._nearby = PairingMode(self._mesh.settings, founder, network, self._runtime.storage, role)
            self._nearby.open(ttl_ms)
            return self._nearby.view

    async def nearby(self, *, seen: str = "", timeout_s: float = 0.0) -> NearbyView:
        if not self._runtime.running:
            return NearbyView(state="closed", reason=NOT_RUNNING)

        async def read() -> NearbyView:
            return NearbyView(state="closed") if self._nearby is None else self._nearby.view

        return await self._long_poll(read, seen, timeout_s)

    async def nearby_answer(self, code: str, *, yes: bool) -> NearbyView:
        self._runtime.check_running()
        if self._nearby is None:
            raise NotFoundError(Problem("pairing-closed", "nearby pairing is not open", Remedy("nearby --open")))
        return self._nearby.answer(code, yes)

    async def nearby_close(self) -> NearbyView:
        self._runtime.check_open()
        await self.stop_nearby("closed on this device")
        return await self.nearby()

    async def stop_nearby(self, reason: str) -> None:
        if self._nearby is not None:
            await self._nearby.close(reason)


def stored_iroh_address(engine: Engine, config: Config) -> IrohAddress:
    """Return the iroh address of a node that is not online: the last one, or its id and first relay."""
    from meshnode.engine.members.authority import own_key  # loads the engine

    context = engine.context
    record = context.transact(lambda tx: peers.read_iroh_record(tx, context.site))
    with suppress(EnvelopeError):
        if address := open_iroh_record_untrusted(record, context.mesh_id, context.membership.key_of).address:
            return address
    # No usable address was stored. PUBLIC_RELAYS is a keyword of the setting, not a URL.
    relay = next((url for url in config.iroh_relays if url != PUBLIC_RELAYS), "")
    return IrohAddress(iroh_id(own_key(context), context.mesh_id), relay)


def founder_public_key(engine: Engine) -> bytes:
    """Return the founder's public key for nearby pairing. Raises MembershipError on a non-authority."""
    from meshnode.mesh.pairing.invite_validation import may_admit, no_authority_error  # loads the engine

    if not may_admit(engine.context):
        raise engine.context.transact(lambda tx: no_authority_error(engine.context, tx))
    return engine.context.founder


def invite_status(tx: Tx, membership: Membership, invite_id: str, now_ms: int) -> InvitedView:
    """Return the state of an invite. Raises UsageError for a malformed id."""
    invite = invite_store.get(tx, _id_bytes(invite_id))
    if invite is None:
        return InvitedView(state="expired")  # expired invites are deleted when a new one is created
    # The device that asked for approval, if any. Without one, "burnt" means too many wrong proofs.
    candidate = approval.candidate_of(invite)
    if invite.consumed_by is not None:
        return InvitedView(state="joined", who=_joined_view(membership, invite.consumed_by, invite))
    if invite.withdrawn:
        return InvitedView(state="withdrawn", who=candidate)
    if invite.tries >= INVITE_TRIES:  # denying a device uses up all the tries
        return InvitedView(state="burnt" if candidate is None else "denied", who=candidate)
    if now_ms > invite.expires_ms:
        return InvitedView(state="expired", who=candidate)
    return InvitedView(state=OPEN if candidate is None else "asks", who=candidate)


def _id_bytes(text: str) -> bytes:
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raw = b""
    if len(raw) != INVITE_ID_BYTES:
        raise UsageError(f"invalid invite id {quoted(text)}: expected {2 * INVITE_ID_BYTES} hex digits")
    return raw


def _joined_view(membership: Membership, public_key: bytes, invite: StoredInvite) -> CandidateView:
    """Describe the device that used an invite. It may have lost its membership since."""
    site = site_id_of(public_key)
    member = membership.by_site.get(site)
    name = member.name if member is not None else invite.candidate_name
    return CandidateView(site=site_text(site), short=short_text(site), name=name, expires_ms=invite.expires_ms)


def _open_view(invite: StoredInvite) -> OpenInviteView:
    hex_id, who = invite.invite_id.hex(), approval.candidate_of(invite)
    return OpenInviteView(
        id=hex_id, expires_ms=invite.expires_ms, confirm=bool(invite.confirm), who=who, role=invite.role
    )
