"""Serve incoming pairing connections on the node's main endpoint (profile §10.2)."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable

from meshnode.features.pairing import invite_store
from meshnode.features.pairing.invite_handshake import UnknownInvites, run_inviter
from meshnode.features.pairing.pairing_jobs import PairingJobs
from meshnode.features.pairing.proofs import NONCE_BYTES, PairingParties
from meshnode.home.network_settings import NetworkSettings
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite.database import Tx


class InviteListener:
    """The network's `PairingHandler`: runs the inviter's side of the handshake on each connection."""

    def __init__(self, settings: NetworkSettings, storage: Storage) -> None:
        self._settings = settings
        self._jobs = PairingJobs(storage)
        self._unknown = UnknownInvites(wall_ms)

    def open_until(self, tx: Tx) -> int:
        """Return the time until which the stored invites must be served, or 0 if there are none."""
        return invite_store.answered_until(tx) or 0

    def accept(self, link: Link) -> Awaitable[bytes | None]:
        """Attach to the link and return the pending handshake."""
        parties = PairingParties(
            mesh_id=self._settings.mesh_id,
            inviter=self._settings.key.site,
            inviter_spki=link.own_spki,
            joiner_public_key=link.public_key,
            joiner_spki=link.spki,
        )
        nonce = secrets.token_bytes(NONCE_BYTES)
        return run_inviter(link, parties, self._jobs, name=self._settings.name, nonce=nonce, unknown=self._unknown)
