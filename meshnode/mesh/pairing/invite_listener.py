"""The admitting side of pairing: the listener for invites, and the transactions that admit a device (protocol §10)."""

import secrets
from collections.abc import Awaitable
from functools import partial

from meshnode.engine.core.context import Context
from meshnode.errors import CloseCode
from meshnode.home.network_settings import NetworkSettings
from meshnode.mesh.pairing import invite_store, invite_validation
from meshnode.mesh.pairing.invite_handshake import UnknownInvites, run_inviter
from meshnode.mesh.pairing.invite_validation import InviterReply, PendingApproval
from meshnode.mesh.pairing.proofs import NONCE_BYTES, PairingParties, Proof
from meshnode.model.record import MEMBER
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite.database import Tx

JOINERS = b""  # all joiners share one writer lane, so they cannot crowd out members


class InviteListener:
    """The network's `PairingHandler`: runs the inviter's side of the handshake on each connection."""

    def __init__(self, settings: NetworkSettings, storage: Storage) -> None:
        self._settings = settings
        self._jobs = PairingJobs(storage, own_app=settings.app)
        self._unknown = UnknownInvites(wall_ms)

    def open_until(self, tx: Tx) -> int:
        return invite_store.answered_until(tx) or 0

    def accept(self, link: Link) -> Awaitable[bytes | None]:
        parties = PairingParties(
            mesh_id=self._settings.mesh_id,
            inviter=self._settings.key.site,
            inviter_spki=link.own_spki,
            joiner_public_key=link.public_key,
            joiner_spki=link.spki,
        )
        nonce = secrets.token_bytes(NONCE_BYTES)
        return run_inviter(link, parties, self._jobs, name=self._settings.name, nonce=nonce, unknown=self._unknown)


class PairingJobs:
    """Implements `InviteStore` and `NearbyStore` on the node's storage."""

    def __init__(self, storage: Storage, nearby_role: str = MEMBER, own_app: str = "") -> None:
        self._own_app = own_app
        self._nearby_role = nearby_role
        self._storage = storage

    async def refusal(self, invite_id: bytes, public_key: bytes) -> CloseCode | None:
        return await self._storage.transact(
            lambda context, tx: invite_validation.invite_rejection_reason(context, tx, invite_id, public_key), JOINERS
        )

    async def settle(
        self, invite_id: bytes, proof: Proof, name: str, app: str
    ) -> InviterReply | PendingApproval | CloseCode:
        redeem = partial(
            invite_validation.redeem_invite, invite_id=invite_id, proof=proof, name=name, app=app, own_app=self._own_app
        )
        return await self._storage.transact(redeem, JOINERS)

    async def decided(self, invite_id: bytes, seconds: float) -> bool:
        def is_decided(tx: Tx) -> bool:
            invite = invite_store.get(tx, invite_id)
            return invite is None or not invite.awaits_approval(wall_ms())

        return await self._storage.changed.poll(lambda: self._storage.read(is_decided), bool, seconds)

    async def nearby_rejection_reason(self, public_key: bytes, app: str) -> CloseCode | None:
        return await self._storage.transact(partial(self._guest_rejection_reason, public_key, app), JOINERS)

    async def grant_access(self, public_key: bytes, name: str, app: str = "") -> tuple[bytes, ...] | CloseCode:
        def vouch(context: Context, tx: Tx) -> tuple[bytes, ...] | CloseCode:
            rejection = self._guest_rejection_reason(public_key, app, context, tx)
            if rejection is not None:
                return rejection
            invite_validation.admit(context, tx, public_key, name, "nearby", self._nearby_role)
            return invite_validation.records_for(context, tx, public_key, app or self._own_app)

        return await self._storage.transact(vouch, JOINERS)

    def _guest_rejection_reason(self, public_key: bytes, app: str, context: Context, tx: Tx) -> CloseCode | None:
        if invite_validation.is_other_app(tx, app, self._own_app):
            return CloseCode.OTHER_APP
        return invite_validation.cannot_admit_reason(context, public_key)
