"""Run the state machines of `invite_protocol` over a connection, with timeouts and close codes (protocol §10)."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, Literal, Protocol

from meshnode.errors import CloseCode, ErrorText, MeshError, PairingError, ProtocolError, UnansweredError
from meshnode.limits import (
    CONFIRM_HOLD_S,
    FRAME_BYTES,
    HANDSHAKE_S,
    HELLO_BYTES,
    PAIRING_S,
    UNKNOWN_INVITES_PER_MINUTE,
)
from meshnode.mesh.pairing import invite_protocol
from meshnode.mesh.pairing.frame_stream import FrameStream, LinkClosedError
from meshnode.mesh.pairing.invite_format import Invite
from meshnode.mesh.pairing.invite_validation import InviterReply, PendingApproval
from meshnode.mesh.pairing.proofs import NONCE_BYTES, PairingParties, Proof
from meshnode.model.site import SiteKey
from meshnode.net.transport.link import Link
from meshnode.util.tasks import racing
from meshnode.wire.frames import PairHello

_REFUSAL = "pairing refused"  # the same for every refusal with code 2, so that it reveals nothing
WAITING = "waiting for confirmation"  # close reason for a proven joiner that awaits approval (protocol §10.3)
DECLINED: Final = "declined"  # close reason after the user denied it
ASKED_S = 2.0  # delay after which the joiner reports that it may be waiting for approval
# Close codes after which the joiner retries immediately.
_LOST = frozenset({None, CloseCode.DUPLICATE, CloseCode.LIMIT, CloseCode.SHUTTING_DOWN})
_POLL_S = 1.0  # polling interval for the user's decision
_MINUTE_MS = 60_000
_FRAMES = 4  # limit on received frames; the handshake has two each way


class InviteStore(Protocol):
    """The inviter's store; each call is one transaction on the writer."""

    async def refusal(self, invite_id: bytes, public_key: bytes) -> CloseCode | None:
        """Return why this joiner may not use the invite, or None (`invite_rejection_reason`)."""

    async def settle(
        self, invite_id: bytes, proof: Proof, name: str, app: str
    ) -> InviterReply | PendingApproval | CloseCode:
        """Check the proof, consume the invite and vouch, atomically (`redeem_invite`)."""

    async def decided(self, invite_id: bytes, seconds: float) -> bool:
        """Wait up to `seconds` and return whether the invite is no longer awaiting approval."""


class UnknownInvites:
    """Rate-limits replies to invalid invite ids, across all senders. They use up no invite's attempts."""

    def __init__(self, now_ms: Callable[[], int], per_minute: int = UNKNOWN_INVITES_PER_MINUTE) -> None:
        self._now_ms = now_ms
        self._per_minute = per_minute
        self._refused: deque[int] = deque()

    def may_answer(self) -> bool:
        """Count a refusal and return True, or return False if the last minute's limit is reached."""
        now = self._now_ms()
        # Entries in the future are dropped too, in case the clock was set back.
        while self._refused and not now - _MINUTE_MS < self._refused[0] <= now:
            self._refused.popleft()
        if len(self._refused) >= self._per_minute:
            return False
        self._refused.append(now)
        return True


def run_inviter(
    link: Link, parties: PairingParties, store: InviteStore, *, name: str, nonce: bytes, unknown: UnknownInvites
) -> Coroutine[Any, Any, bytes | None]:
    """Start reading, and return a coroutine that runs the inviter's side and closes the connection.

    Its result is the admitted public key, or None. Call this as the connection is handed over, because the joiner's
    first frame may already be there.
    """
    frames = FrameStream(link, HELLO_BYTES, _FRAMES)

    async def run() -> bytes | None:
        admitted: bytes | None = None
        code, reason = CloseCode.NOT_AUTHENTICATED, _REFUSAL
        try:
            async with asyncio.timeout(HANDSHAKE_S) as deadline:
                outcome = await _admit(
                    frames, invite_protocol.Inviter(parties, nonce), store, parties, name, unknown, deadline
                )
                if isinstance(outcome, PendingApproval):
                    reason = WAITING
                elif isinstance(outcome, str):  # the user declined
                    reason = outcome
                elif outcome is None:  # success
                    admitted = parties.joiner_public_key
                    code, reason = CloseCode.DONE, ""
                    await frames.next()  # wait for the joiner to close; another frame or a timeout also ends it
                else:
                    code = outcome
        except ProtocolError as error:
            code, reason = error.code, str(error)
        except MeshError:
            code, reason = CloseCode.INTERNAL, "internal error"
            raise
        except LinkClosedError, TimeoutError:
            pass  # the outcome so far stands, including an admission
        finally:
            link.close(code, reason)
        return admitted

    return run()


async def _admit(
    frames: FrameStream,
    inviter: invite_protocol.Inviter,
    store: InviteStore,
    parties: PairingParties,
    name: str,
    unknown: UnknownInvites,
    deadline: asyncio.Timeout,
) -> CloseCode | PendingApproval | Literal["declined"] | None:
    """Check the joiner's invite and proof. Return None if it was admitted, and otherwise why not.

    `name` is the inviter's device name. `deadline` is extended while the user is asked for approval.
    """
    hello = inviter.receive_untrusted(await frames.next())
    assert isinstance(hello, PairHello)
    refused = await store.refusal(hello.invite, parties.joiner_public_key)
    if refused is not None:
        if refused is CloseCode.NOT_AUTHENTICATED and not unknown.may_answer():
            await frames.next()  # stall until the joiner gives up or times out, to slow down guessing
        return refused
    frames.send(inviter.opened())
    proof_message = inviter.receive_untrusted(await frames.next())
    assert isinstance(proof_message, invite_protocol.ProofReceived)
    settle = partial(store.settle, proof_message.invite_id, proof_message.proof, proof_message.name, proof_message.app)
    answer = await settle()
    if isinstance(answer, PendingApproval):
        # Wait a little for the user's approval. If it takes longer, the joiner connects again.
        until = asyncio.get_running_loop().time() + CONFIRM_HOLD_S
        deadline.reschedule(until + HANDSHAKE_S)
        if await _wait_for_decision(frames, store, proof_message.invite_id, until):
            answer = await settle()
            if answer is CloseCode.NOT_AUTHENTICATED:  # the proof was valid, so the user has denied it
                return DECLINED
    if not isinstance(answer, InviterReply):
        return answer
    frames.send(inviter.paired(answer.mac, answer.records, name))
    return None


async def _wait_for_decision(frames: FrameStream, store: InviteStore, invite_id: bytes, until: float) -> bool:
    """Return whether the user decided before `until`. The joiner may disconnect, but must not send a frame."""
    clock = asyncio.get_running_loop().time

    async def is_decided() -> bool:
        while clock() < until:
            if await store.decided(invite_id, min(_POLL_S, until - clock())):
                return True
        return False

    async with racing(frames.next(), is_decided()) as (incoming, decision):
        if incoming.done():
            incoming.result()  # raises if the connection closed
            raise ProtocolError("unexpected pairing frame")
        return decision.result()


async def run_joiner(
    link: Link,
    parties: PairingParties,
    invite: Invite,
    *,
    key: SiteKey,
    name: str,
    app: str = "",
    random_bytes: Callable[[int], bytes],
    now_ms: Callable[[], int],
    on_asked: Callable[[], None] = lambda: None,
) -> invite_protocol.Joined:
    """Run the joiner's side and close the connection. Raises PairingError.

    Raises UnansweredError if the attempt can be retried: the connection was lost, or approval is pending. `on_asked` is
    called when approval appears to be pending.
    """
    frames = FrameStream(link, FRAME_BYTES, _FRAMES)
    code, reason = CloseCode.NOT_AUTHENTICATED, "pairing cancelled"
    approval_timer: asyncio.TimerHandle | None = None
    try:
        async with asyncio.timeout(PAIRING_S):
            if link.site != invite.site:
                raise PairingError("a device other than the inviter answered; the invite was not sent to it")
            joiner = invite_protocol.Joiner(invite, parties, key, name, random_bytes(NONCE_BYTES), app)
            frames.send(joiner.hello())
            while True:
                step = joiner.receive_untrusted(await frames.next(), now_ms())
                if isinstance(step, invite_protocol.Joined):
                    code, reason = CloseCode.DONE, ""
                    return step
                frames.send(step)
                # A slow reply to our proof suggests that the inviter is asking its user.
                approval_timer = asyncio.get_running_loop().call_later(ASKED_S, on_asked)
    except ProtocolError as error:
        code, reason = error.code, str(error)
        raise PairingError(f"the inviter broke the pairing protocol: {error}") from error
    except LinkClosedError as error:
        if app and error.code is CloseCode.PROTOCOL_ERROR:
            raise invite_protocol.too_old_error() from error
        raise _error_for_close(error, on_asked) from error
    except TimeoutError as error:
        raise UnansweredError("the inviter did not answer in time: try again", asked=False) from error
    finally:
        if approval_timer is not None:
            approval_timer.cancel()
        link.close(code, reason)


def _error_for_close(error: LinkClosedError, on_asked: Callable[[], None]) -> PairingError:
    """Return the error for a connection that closed during pairing. UnansweredError means that a retry may work."""
    if error.code is CloseCode.NOT_AUTHENTICATED and str(error) == WAITING:
        on_asked()
        return UnansweredError(
            "the inviter has not approved this device yet: try again with the same invite", asked=True
        )
    if error.code is CloseCode.NOT_AUTHENTICATED and str(error) == DECLINED:
        return PairingError(invite_protocol.DECLINED_MESSAGE, outcome="refused", text=ErrorText.DENIED)
    if error.code is not None and error.code in invite_protocol.REFUSED:
        return PairingError(invite_protocol.REFUSED[error.code], error.code)
    lost = f"the connection to the inviter was lost ({error}): try again with the same invite"
    return UnansweredError(lost, asked=False) if error.code in _LOST else PairingError(lost)
