"""Operations that add devices, by invite or by nearby pairing (profile §10)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from meshnode.api.views.pairing import CandidateView, InvitedView, InviteView, NearbyView, OpenInviteView
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.pairing import approval, invite_management
from meshnode.features.replication.mesh import Mesh
from meshnode.home.config import require_enabled, require_pairing_transport
from meshnode.limits import INVITE_TTL_MS, NEARBY_LONGEST_MS, NEARBY_TTL_MS
from meshnode.model.iroh_address import IrohAddress
from meshnode.model.transports import TRANSPORT_IROH, TRANSPORT_QUIC
from meshnode.runtime.runtime import NOT_RUNNING, Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import ChangeNotifier

if TYPE_CHECKING:
    from meshnode.features.pairing.nearby_host import PairingMode

V = TypeVar("V", InvitedView, NearbyView)

EXPIRY_POLL_S = 1.0  # an invite expires without a change notification


class PairingService:
    def __init__(self, runtime: Runtime, mesh: Mesh) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._nearby: PairingMode | None = None

    async def invite(self, ttl_ms: int = INVITE_TTL_MS, *, confirm: bool = False, role: str = "member") -> InviteView:
        self._runtime.check_open()
        require_enabled(self._mesh.config)
        require_pairing_transport(self._mesh.config)
        addresses = self._mesh.addresses() if TRANSPORT_QUIC in self._mesh.config.transports else []
        iroh = await self._iroh_address()
        view = await self._runtime.write(
            lambda engine: invite_management.open_invite(
                engine, addresses, ttl_ms, confirm=confirm, role=role, iroh=iroh
            )
        )
        if self._mesh.network is not None:  # None while the node is offline
            # The network accepts pairing connections only until the last invite expires.
            self._mesh.network.invite_opened(view.expires_ms)
        return view

    async def _iroh_address(self) -> IrohAddress | None:
        """Return the iroh address for an invite: the live one, the stored one if offline, or None without iroh."""
        config = self._mesh.config
        if self._mesh.network is not None:
            return await self._mesh.network.iroh_address()
        if TRANSPORT_IROH in config.transports:
            return await self._runtime.write(lambda engine: invite_management.stored_iroh_address(engine, config))
        return None

    async def invited(
        self, invite_id: str, *, seen: str = invite_management.OPEN, timeout_s: float = 0.0
    ) -> InvitedView:
        def read(tx: Tx) -> InvitedView:
            return invite_management.invite_status(tx, self._runtime.membership(tx), invite_id, wall_ms())

        return await self._long_poll(lambda: self._runtime.storage.read(read), seen, timeout_s)

    async def _long_poll(self, read: Callable[[], Awaitable[V]], seen: str, timeout_s: float) -> V:
        """Return a view once its state differs from the one that the caller has `seen`, or after the timeout."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        while True:
            changed = self._runtime.storage.changed.listen()
            view = await read()
            if view.state != seen or clock() >= deadline or self._runtime.closed:
                return view
            await ChangeNotifier.wait(changed, min(deadline - clock(), EXPIRY_POLL_S))

    async def invites(self) -> list[OpenInviteView]:
        return await self._runtime.storage.read(lambda tx: invite_management.open_invites(tx, wall_ms()))

    async def withdraw_invite(self, invite_id: str) -> OpenInviteView:
        return await self._runtime.write(lambda engine: invite_management.withdraw(engine, invite_id))

    async def decide(self, named: str, *, approve: bool) -> CandidateView:
        """Approve or deny a waiting joiner, given by name or id. Only an approval changes the membership."""
        write = self._runtime.write_membership if approve else self._runtime.write
        decide = partial(approval.decide, named=named, approve=approve)
        return await write(lambda engine: engine.context.transact(partial(decide, engine.context)))

    async def nearby_open(self, ttl_ms: int = NEARBY_TTL_MS) -> NearbyView:
        self._runtime.check_running()
        from meshnode.features.pairing.nearby_host import PairingMode  # loads QUIC

        if not 0 < ttl_ms <= NEARBY_LONGEST_MS:
            raise UsageError(f"the pairing time must be positive and at most {NEARBY_LONGEST_MS // 60_000} minutes")
        if TRANSPORT_QUIC not in self._mesh.config.transports:
            raise UsageError('nearby pairing needs "quic" in the setting `transports`: use `meshnode invite` instead')
        founder = await self._runtime.storage.write(invite_management.founder_public_key)
        async with self._mesh.lock:
            await self.stop_nearby("pairing was opened again")
            network = self._mesh.require_network()
            self._nearby = PairingMode(self._mesh.settings, founder, network, self._runtime.storage)
            await self._nearby.open(ttl_ms)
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
            raise NotFoundError("nearby pairing is not open: run `meshnode nearby --open`")
        return self._nearby.answer(code, yes)

    async def nearby_close(self) -> NearbyView:
        self._runtime.check_open()
        await self.stop_nearby("closed on this device")
        return await self.nearby()

    async def stop_nearby(self, reason: str) -> None:
        if self._nearby is not None:
            await self._nearby.close(reason)
