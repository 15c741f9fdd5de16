"""The store calls that links and pairing make: each is one transaction, in its peer's turn of the writer (§8, §10)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import TypeVar

from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.engine.delivery import inbox, incarnation, outbox, session_setup
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.delivery.watermark_reports import save_peer_watermarks_untrusted
from meshnode.engine.members.membership import (
    accept_introduction_untrusted,
    accept_own_retirement_untrusted,
    load_introduction,
    load_retirement_proof,
)
from meshnode.errors import CloseCode
from meshnode.features.pairing import invite_store, invite_validation
from meshnode.features.pairing.invite_validation import Admission, PendingApproval
from meshnode.features.pairing.proofs import Proof
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.runtime.verifier_pool import VerificationContext, finished
from meshnode.store.delivery import peers
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.writer import OWN
from meshnode.sync.effects import Advance, Commit, NewEpoch, Resend
from meshnode.util.notifier import ChangeNotifier
from meshnode.wire.frames import Batch, Hello, Live, Request
from meshnode.wire.stream_state import (
    PATH,
    AdvanceResult,
    CommitResult,
    GroupName,
    LinkState,
    OutboundStream,
    PeerWatermark,
    ReceivedFrame,
    StagedFrame,
)

T = TypeVar("T")

STRANGERS = b""  # the lane of joiners: all of them together have one turn


class StoreJobs:
    """Implements `features.replication.session_driver.Jobs` and `features.pairing.invite_handshake.InviteStore` over
    the node's storage.
    """

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    # --- a session's jobs

    async def open_link(self, peer: bytes) -> LinkState:
        """What a new session starts from."""
        return await self._run(peer, lambda context: session_setup.open_link(context, peer, PATH))

    def advance(self, peer: bytes, job: Advance, offered: PeerFilter) -> Awaitable[AdvanceResult | None]:
        """Settle acks and stage further frames; it has its turn when this returns."""
        return self._storage.submit(
            lambda engine: outbox.advance(
                engine.context,
                peer,
                PATH,
                epoch=job.epoch,
                settled=job.settled,
                known_no=job.known_no,
                room=job.room,
                retry=job.retry,
                watermarks=job.watermarks,
                offered=offered,
                batch=job.batch,
                live_after=job.live_after,
                live_room=job.live_room,
                linked=job.linked,
                offer_to=job.offer_to,
            ),
            peer,
            joinable=True,
        )

    async def resend(self, peer: bytes, job: Resend, offered: PeerFilter) -> tuple[StagedFrame, ...] | None:
        """Staged frames again, byte for byte."""
        return await self._run(
            peer,
            lambda context: outbox.resend(context, peer, PATH, epoch=job.epoch, from_no=job.from_no, offered=offered),
        )

    async def open_epoch(self, peer: bytes, job: NewEpoch) -> OutboundStream | None:
        """Begin another epoch."""
        return await self._run(
            peer, lambda context: outbox.open_epoch(context, peer, PATH, expected=job.expected, at=job.at)
        )

    async def queue_answer(self, peer: bytes, request: Request, offered: PeerFilter) -> bool:
        """Queue what the peer asked for."""
        return await self._run(
            peer, lambda context: outbox.queue_answer(context, peer, PATH, request, offers=offered.offers)
        )

    def verify(self, frame: ReceivedFrame) -> Future[Sequence[VerificationResult]]:
        """The door's first step for one batch, off the event loop and off the writer."""
        snapshot = self._storage.engine.context.snapshot
        assert snapshot is not None
        if not isinstance(frame.content, Batch | Live):
            return finished([])
        return self._storage.verify(
            frame.content.events, VerificationContext(snapshot.mesh_id, snapshot.membership, snapshot.generation)
        )

    async def receive(
        self, peer: bytes, job: Commit, checked: Mapping[int, Sequence[VerificationResult]]
    ) -> CommitResult | None:
        """Commit what was verified."""
        return await self._run(
            peer,
            lambda context: inbox.receive(
                context,
                peer,
                PATH,
                adopt=job.adopt,
                epoch=job.epoch,
                frames=job.frames,
                scope=context.policy.scope,
                checked=checked,
                claims=job.claims,
            ),
        )

    async def introduce(self, peer: bytes, public_key: bytes, shown: tuple[bytes, ...]) -> bool:
        """Keep the records that a site shows, if with ours they make it a member (profile §7)."""
        return await self._transact(
            peer,
            lambda context, tx: accept_introduction_untrusted(context, tx, shown, site=peer, public_key=public_key),
        )

    async def own_end(self, peer: bytes, shown: tuple[bytes, ...]) -> bool:
        """Keep the records that a member shows, if with ours they retire this device (profile §13)."""
        return await self._transact(
            peer, lambda context, tx: accept_own_retirement_untrusted(context, tx, shown, peer=peer)
        )

    async def retirement_proof(self, site: bytes) -> tuple[bytes, ...]:
        """The records by which a retired site sees that it is."""
        return await self._transact(site, lambda context, tx: tuple(load_retirement_proof(context, tx, site)))

    async def request_own_history(self, peer: bytes, *, everything: bool) -> tuple[bytes, ...]:
        """This node was restored from an old copy: ask for its own events, or for all."""
        return await self._run(
            peer, lambda context: session_setup.request_own_history(context, peer, PATH, everything=everything)
        )

    async def outstanding(self, peer: bytes) -> tuple[bytes, ...]:
        """All that this node asks of a peer now."""
        return await self._run(peer, lambda context: session_setup.outstanding_requests(context, peer, PATH))

    async def introduction(self) -> tuple[bytes, ...]:
        """The records that make this node a member."""
        return await self._transact(OWN, lambda context, tx: tuple(load_introduction(context, tx, context.site)))

    # --- what is known of peers

    async def record_notice(self, kind: str, peer: bytes | None, text: str) -> None:
        """Store a notice."""
        await self._transact(peer, lambda context, tx: context.record_notice(tx, kind, peer, text))

    async def over(self, kind: str) -> None:
        """The condition of a notice about this node itself came to its end."""

        def end(_context: Context, tx: Tx) -> None:
            if notices.is_active(tx, kind):
                notices.end(tx, kind)

        await self._transact(OWN, end)

    async def record_retirement_claim(self, peer: bytes, text: str) -> None:
        """A peer said that this device was retired: worth a notice unless the records that say so are here by now."""

        def store(context: Context, tx: Tx) -> None:
            if context.membership.retired(context.site) is None:
                context.record_notice(tx, "retired-claim", peer, text)

        await self._transact(peer, store)

    async def record_duplicate_identity(self, text: str) -> None:
        """Another copy of this node runs: keep that until its owner chose."""
        await self._run(OWN, incarnation.record_duplicate_identity)
        await self.record_notice("twin", None, text)

    async def surface_all(self, peer: bytes, noticed: Mapping[str, tuple[int, str]]) -> None:
        """Store what one link surfaced: how often each kind, and its last text."""

        def store(context: Context, _tx: Tx) -> None:
            for kind, (count, text) in noticed.items():
                context.notices.add(kind, peer, "", text, count)

        await self._transact(peer, store)

    async def seen(self, peer: bytes) -> None:
        """Keep when a peer was here last."""
        await self._transact(peer, lambda context, tx: peers.update_last_seen(tx, peer, context.env.wall_ms()))

    async def heard(self, peer: bytes, hello: Hello, clock_offset_ms: int) -> None:
        """Keep what a hello said."""
        await self._transact(peer, lambda context, tx: session_setup.save_hello(context, tx, hello, clock_offset_ms))

    async def told(self, peer: bytes, told: Mapping[GroupName, PeerWatermark], *, anew: bool) -> None:
        """Keep what watermarks said."""
        await self._transact(
            peer, lambda context, tx: save_peer_watermarks_untrusted(context, tx, peer, told, anew=anew)
        )

    async def worked(self, site: bytes, address: str) -> None:
        """Keep an address that led to a member (profile §11)."""
        await self._transact(site, lambda context, tx: peers.save_address(tx, site, address, context.env.wall_ms()))

    # --- the inviter's desk

    async def refusal(self, invite_id: bytes, public_key: bytes) -> CloseCode | None:
        """Why a joiner may not try this invite."""
        return await self._transact(
            STRANGERS, lambda context, tx: invite_validation.invite_rejection_reason(context, tx, invite_id, public_key)
        )

    async def settle(self, invite_id: bytes, proof: Proof, name: str) -> Admission | PendingApproval | CloseCode:
        """Check the proof, consume the invite and vouch, at once."""
        return await self._transact(
            STRANGERS, lambda context, tx: invite_validation.redeem_invite(context, tx, invite_id, proof, name)
        )

    async def decided(self, invite_id: bytes, seconds: float) -> bool:
        """Whether the person that is asked about a candidate has answered; waits for that at most so long."""
        rung = self._storage.changed.listen()

        def look(tx: Tx) -> bool:
            invite = invite_store.get(tx, invite_id)
            return invite is None or not invite.asks(wall_ms())

        if await self._storage.read(look):
            return True
        await ChangeNotifier.wait(rung, seconds)
        return False

    async def nearby_rejection_reason(self, public_key: bytes) -> CloseCode | None:
        """Why a nearby site could not be let in whatever people say."""
        return await self._transact(
            STRANGERS, lambda context, _tx: invite_validation.cannot_admit_reason(context, public_key)
        )

    async def grant_access(self, public_key: bytes, name: str) -> tuple[bytes, ...] | CloseCode:
        """Vouch for a nearby site; the records that it begins with."""

        def vouch(context: Context, tx: Tx) -> tuple[bytes, ...] | CloseCode:
            cannot = invite_validation.cannot_admit_reason(context, public_key)
            if cannot is not None:
                return cannot
            invite_validation.admit(context, tx, public_key, name, "nearby")
            return invite_validation.records_for(context, tx, public_key)

        return await self._transact(STRANGERS, vouch)

    # --- how

    async def _run(self, lane: bytes | None, job: Callable[[Context], T]) -> T:
        return await self._storage.write(lambda engine: job(engine.context), lane)

    async def _transact(self, lane: bytes | None, job: Callable[[Context, Tx], T]) -> T:
        def run(engine: Engine) -> T:
            context = engine.context
            return context.transact(lambda tx: job(context, tx))

        return await self._storage.write(run, lane)
