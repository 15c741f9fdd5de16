"""An invite store for pairing handshake tests that uses the test's clock and no threads."""

import asyncio

from meshnode.api.views.pairing import CandidateView
from meshnode.errors import CloseCode
from meshnode.mesh.pairing import approval, invite_store, invite_validation
from meshnode.mesh.pairing.invite_validation import InviterReply, PendingApproval
from meshnode.mesh.pairing.proofs import Proof
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import ChangeNotifier
from support.mesh_context import NodeStore


class SyncInviteStore:
    """Implements `mesh.pairing.invite_handshake.InviteStore`.

    `asked` is set once a candidate awaits approval. `decide` stands in for the user's decision.
    """

    def __init__(self, device: NodeStore) -> None:
        self.device = device
        self.asked = asyncio.Event()
        self._changed = ChangeNotifier()

    async def refusal(self, invite_id: bytes, public_key: bytes) -> CloseCode | None:
        context = self.device.context
        return self.device.run(lambda tx: invite_validation.invite_rejection_reason(context, tx, invite_id, public_key))

    async def settle(
        self, invite_id: bytes, proof: Proof, name: str, app: str
    ) -> InviterReply | PendingApproval | CloseCode:
        context = self.device.context
        answer = self.device.run(lambda tx: invite_validation.redeem_invite(context, tx, invite_id, proof, name, app))
        if isinstance(answer, PendingApproval):
            self.asked.set()
        return answer

    async def decided(self, invite_id: bytes, seconds: float) -> bool:
        def look(tx: Tx) -> bool:
            invite = invite_store.get(tx, invite_id)
            return invite is None or not invite.awaits_approval(self.device.time.wall_ms())

        rung = self._changed.listen()
        if self.device.run(look):
            return True
        await ChangeNotifier.wait(rung, seconds)
        return False

    def decide(self, named: str, *, approve: bool) -> CandidateView:
        context = self.device.context
        candidate = self.device.run(lambda tx: approval.decide(context, tx, named, approve=approve))
        self._changed.notify()
        return candidate
