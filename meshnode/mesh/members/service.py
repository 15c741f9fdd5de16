"""Operations that change the membership (protocol §9)."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from meshnode.api.interface import LEAVE_S, Operations
from meshnode.api.views.members import LeaveView, RecordView
from meshnode.engine.conflicts import revoked_shares
from meshnode.engine.members.authority import check_can_leave
from meshnode.errors import ErrorText, MembershipError
from meshnode.mesh.members import administration
from meshnode.mesh.members.queries import await_acknowledgements
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.model.membership import Member
from meshnode.model.site import site_text
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.store.delivery.backlog import lacks_own_events
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx

_POLL_S = 1.0


class MemberService:
    def __init__(
        self, runtime: Runtime, mesh: Mesh, node: Operations, read_last_files: Callable[[Member], Awaitable[None]]
    ) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._node = node
        self._read_last_files = read_last_files  # of a member, from the sync folder

    async def vouch(
        self, subject: str, *, name: str = "", recovery: str | None = None, passphrase: str | None = None
    ) -> RecordView:
        key = await administration.recovery_signer(recovery, passphrase)
        return await self._runtime.write_membership(lambda engine: administration.vouch(engine, subject, name, key))

    async def set_role(
        self, subject: str, role: str, *, recovery: str | None = None, passphrase: str | None = None
    ) -> RecordView:
        key = await administration.recovery_signer(recovery, passphrase)
        return await self._runtime.write_membership(lambda engine: administration.set_role(engine, subject, role, key))

    async def retire(
        self,
        subject: str,
        *,
        at_ms: int | None = None,
        alone: bool = True,
        recovery: str | None = None,
        passphrase: str | None = None,
    ) -> RecordView:
        key = await administration.recovery_signer(recovery, passphrase)
        if member := await self._mesh.read(lambda now: _active_peer(now, subject)):
            await self._read_last_files(member)
        # The preview warns of the writes that would be reverted, so it must run before the retirement reverts them.
        preview = await self._node.preview_retirement(subject, at_ms=at_ms, alone=alone)
        await self._runtime.files.flush()  # a recent SQL write may build on an edit that is about to be revoked
        await self._runtime.finish_merges()
        record = await self._runtime.write_membership(
            lambda engine: administration.retire(engine, subject, at_ms, key, alone=alone)
        )
        shares = await self._runtime.storage.read(lambda tx: notices.latest(tx, -1, kind=revoked_shares.KIND))
        warnings = (*preview.warnings, *(f"in {each.table}, {each.sample}" for each in shares))
        record = msgspec.structs.replace(record, warnings=warnings)
        return await await_acknowledgements(record, self._node.members, self._runtime.storage.changed)

    async def leave(self, *, timeout_s: float = LEAVE_S) -> LeaveView:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        await self._runtime.storage.write(lambda engine: check_can_leave(engine.context))
        # A retired device can send nothing, so its last changes must be delivered first.
        if self._runtime.peers.linked:
            await self._node.wait(timeout_s=timeout_s, live_only=True)
        if timeout_s:
            await self._require_received()
        view = await self._runtime.write_membership(administration.leave)

        async def notified() -> set[bytes]:  # a peer shows that it has the retirement by refusing this device
            return set(self._mesh.network.turned_away_by if self._mesh.network else ())

        runtime = self._runtime
        told = await runtime.storage.changed.poll(
            notified, lambda sites: runtime.peers.linked <= sites or runtime.closed, deadline - loop.time(), _POLL_S
        )
        return administration.with_told(view, await self._node.peers(), set(map(site_text, told)))

    async def _require_received(self) -> None:
        """Require that some member has this device's changes, which it cannot send once it is retired."""
        stale = await self._runtime.files.flush()  # sign recent SQL writes to adopted files, so that they count too
        others = [peer for peer in await self._node.peers() if not peer.retired]
        if others and stale:
            path, reason = min(stale.items())
            raise MembershipError(
                f"this device has not left, because no other has confirmed that it has all of {path}: {reason}",
                text=ErrorText.LAST_CHANGES_UNSENT,
            )

        def all_lack_writes(tx: Tx) -> bool:  # `behind` also counts records and relayed events
            return all(
                peer.blobs_behind or (peer.behind and lacks_own_events(tx, bytes.fromhex(peer.site))) for peer in others
            )

        if len(others) > 0 and await self._runtime.storage.read(all_lack_writes):
            raise MembershipError(
                "this device has not left, because no other has confirmed its last changes: sync until one has, or "
                "leave without them by retiring this device from another, or with `node.leave(timeout_s=0)`",
                text=ErrorText.LAST_CHANGES_UNSENT,
            )


def _active_peer(mesh: MeshSnapshot, subject: str) -> Member | None:
    """Return the member with this name or id, unless it is this device, or either of the two is retired."""
    site = find_site(subject, named_sites(mesh.tx, mesh.membership.members()))
    is_active = mesh.membership.retired(site) is None and mesh.membership.retired(mesh.own) is None
    return mesh.membership.by_site[site] if is_active and site != mesh.own else None
