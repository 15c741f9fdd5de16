"""Run the state machines of `nearby_protocol` over a connection, with prompts and timeouts (protocol §10.4)."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol

from meshnode.errors import CloseCode, MeshError, PairingError, PairingOutcome, ProtocolError
from meshnode.limits import FRAME_BYTES, HANDSHAKE_S, HELLO_BYTES, NEARBY_CONFIRM_S
from meshnode.mesh.pairing import invite_protocol
from meshnode.mesh.pairing.frame_stream import FrameStream, LinkClosedError
from meshnode.mesh.pairing.nearby_protocol import CodeComparison, Guest, Host
from meshnode.net.transport.config import ALPN_NEARBY, EndpointConfig
from meshnode.net.transport.link import Link
from meshnode.util.tasks import cancel_and_wait
from meshnode.wire.frames import NearWelcome
from meshnode.wire.pairing_code import NearbyParties

# Close reasons that the other side matches on. It reports any other as a lost connection.
DECLINED, BUSY, TOO_LATE, REFUSED = "declined", "busy", "not confirmed in time", "nearby pairing refused"
CLOSED = "not open any more"
MAX_HANDSHAKES = 8  # limit on concurrent handshakes; only one guest is expected
_MARGIN_S = 5.0  # lets the handshake time out before the endpoint closes it
_FRAMES = 4  # limit on received frames; the handshake has three each way
_RETIRED = "the other device was retired from the mesh and cannot rejoin with its old key"
_UNABLE = "this device is not allowed to add the other device"
_GUEST_MESSAGES = {
    DECLINED: "declined at the other device",
    BUSY: "the other device is busy pairing with another one: try again",
    TOO_LATE: "not confirmed on both devices in time: reopen pairing on the other device and try again",
    CLOSED: "the other device is no longer open to pairing: reopen it and try again",
    REFUSED: "the other device is not allowed to add this one: pair with an authority of the mesh",
}
_OUTCOMES: dict[str, PairingOutcome] = {DECLINED: "refused", REFUSED: "refused", TOO_LATE: "timed out"}

Confirm = Callable[[CodeComparison], Awaitable[bool]]
"""Shows the code to the user and returns whether it matches. Cancelled if the other side disconnects."""


def endpoint_config() -> EndpointConfig:
    """Return endpoint settings whose timeout leaves the users time to compare codes."""
    pairing_s = HANDSHAKE_S + NEARBY_CONFIRM_S + _MARGIN_S
    return EndpointConfig(alpns=(ALPN_NEARBY,), handshakes=MAX_HANDSHAKES, pairing_s=pairing_s)


class NearbyStore(Protocol):
    """The host's store; each call is one transaction on the writer."""

    async def nearby_rejection_reason(self, public_key: bytes, app: str) -> CloseCode | None:
        """Return why this site cannot be admitted even if confirmed, or None."""

    async def grant_access(self, public_key: bytes, name: str, app: str) -> tuple[bytes, ...] | CloseCode:
        """Vouch for the site and return its initial records, or a close code."""


@dataclass(frozen=True, slots=True)
class HostResult:
    name: str
    compared: bool  # a code was shown, so pairing must be reopened for another guest
    joined: bool = False
    reason: str = ""  # why the guest did not join
    outcome: PairingOutcome = "failed"  # the kind of that reason


@dataclass(frozen=True, slots=True)
class HostContext:
    mesh_id: bytes
    founder: bytes
    name: str
    nonce: bytes
    port: int  # the `ssp/1` port
    turn: Callable[[], bool] = lambda: True  # claims the single comparison; False if another guest has it


def run_host(
    link: Link, parties: NearbyParties, store: NearbyStore, hosting: HostContext, ask: Confirm
) -> Coroutine[Any, Any, HostResult]:
    """Start reading, and return a coroutine that runs the host's side and closes the connection."""
    frames = FrameStream(link, HELLO_BYTES, _FRAMES)

    async def run() -> HostResult:
        host, compared = Host(parties, hosting.nonce, hosting.name), False
        close_code, close_reason = CloseCode.NOT_AUTHENTICATED, CLOSED
        try:
            async with asyncio.timeout(HANDSHAKE_S) as deadline:
                host.receive_untrusted(await frames.next())
                refused = await store.nearby_rejection_reason(parties.guest.public_key, host.guest_app)
                if refused is not None:
                    close_code, close_reason = refused, REFUSED
                    return HostResult(
                        host.guest_name, compared=False, reason=_RETIRED if refused is CloseCode.RETIRED else _UNABLE
                    )
                # Commit to our nonce. The guest replies with its own, from which this side can compute the digits.
                frames.send(host.opened())
                comparison = host.receive_untrusted(await frames.next())
                assert isinstance(comparison, CodeComparison)
                if not hosting.turn():  # only one guest gets to compare digits
                    close_code, close_reason = CloseCode.LIMIT, BUSY
                    return HostResult(host.guest_name, compared=False, reason="another device started pairing first")
                # With our nonce, the guest can compute the digits too.
                frames.send(host.revealed())
                compared = True
                deadline.reschedule(asyncio.get_running_loop().time() + NEARBY_CONFIRM_S)
                if not await _both_agree(frames, host, ask(comparison)):
                    close_reason = DECLINED
                    return HostResult(host.guest_name, compared=True, reason="declined here", outcome="refused")
                deadline.reschedule(None)  # a timeout could not undo a stored vouch
                records = await store.grant_access(parties.guest.public_key, host.guest_name, host.guest_app)
                if isinstance(records, CloseCode):
                    close_code, close_reason = records, REFUSED
                    return HostResult(host.guest_name, compared=True, reason=_UNABLE)
                frames.send(host.welcome(hosting.mesh_id, hosting.founder, records, hosting.port))
                close_code, close_reason = CloseCode.DONE, ""
                await _until_closed(frames)
                return HostResult(host.guest_name, compared=True, joined=True)
        except ProtocolError as error:
            close_code, close_reason = error.code, str(error)
            return HostResult(host.guest_name, compared, reason=f"the guest broke the protocol: {error}")
        except LinkClosedError as error:
            return HostResult(host.guest_name, compared, reason=_host_message(error), outcome=_outcome(error))
        except TimeoutError:
            close_reason = TOO_LATE
            return HostResult(
                host.guest_name, compared, reason="the digits were not confirmed in time", outcome="timed out"
            )
        except MeshError:
            close_code, close_reason = CloseCode.INTERNAL, "internal error"
            raise
        finally:
            link.close(close_code, close_reason)

    return run()


async def _both_agree(frames: FrameStream, host: Host, asking: Awaitable[bool]) -> bool:
    """Return True once both users have confirmed, or False as soon as the local user declines."""
    user = asyncio.ensure_future(asking)
    incoming = asyncio.ensure_future(frames.next())
    guest_confirmed = False
    try:
        while True:
            await asyncio.wait({each for each in (user, incoming) if not each.done()}, return_when="FIRST_COMPLETED")
            if incoming.done():
                host.receive_untrusted(incoming.result())  # raises unless it is the confirmation
                guest_confirmed = True
                incoming = asyncio.ensure_future(frames.next())  # keep reading, to notice a disconnect
            if user.done() and (guest_confirmed or not user.result()):
                return user.result()
    finally:
        await cancel_and_wait(user, incoming)


async def _until_closed(frames: FrameStream) -> None:
    """Wait for the guest to close. It may have received the welcome even if it does not."""
    with suppress(LinkClosedError, ProtocolError, TimeoutError):
        async with asyncio.timeout(HANDSHAKE_S):
            await frames.next()


async def run_guest(
    link: Link,
    parties: NearbyParties,
    ask: Confirm,
    *,
    name: str,
    app: str = "",
    nonce: bytes,
    now_ms: Callable[[], int],
) -> tuple[NearWelcome, str]:
    """Run the guest's side and return the welcome and the host's name. Raises PairingError."""
    frames, guest = FrameStream(link, FRAME_BYTES, _FRAMES), Guest(parties, nonce, name)
    close_code, close_reason = CloseCode.NOT_AUTHENTICATED, "pairing cancelled"
    try:
        async with asyncio.timeout(HANDSHAKE_S) as deadline:
            frames.send(guest.hello(app))
            # The host commits to its nonce, `step` reveals ours, and the host then reveals its own.
            step = guest.receive_untrusted(await frames.next(), now_ms())
            assert isinstance(step, bytes)
            frames.send(step)
            comparison = guest.receive_untrusted(await frames.next(), now_ms())
            assert isinstance(comparison, CodeComparison)
            deadline.reschedule(asyncio.get_running_loop().time() + NEARBY_CONFIRM_S)
            welcome = await _wait_for_welcome(frames, guest, ask(comparison), now_ms)
            if welcome is None:
                close_reason = DECLINED
                raise PairingError("pairing was declined here; this device did not join", outcome="refused")
            close_code, close_reason = CloseCode.DONE, ""
            return welcome, guest.host_name
    except ProtocolError as error:
        close_code, close_reason = error.code, str(error)
        raise PairingError(f"the other device broke the pairing protocol: {error}") from error
    except LinkClosedError as error:
        if app and error.code is CloseCode.PROTOCOL_ERROR:
            raise invite_protocol.too_old_error() from error
        if error.code is CloseCode.OTHER_APP:
            raise PairingError(invite_protocol.REFUSED[error.code], error.code) from error
        refusal = error.code if error.code is CloseCode.RETIRED else None
        raise PairingError(_guest_message(error), refusal, outcome=_outcome(error)) from error
    except TimeoutError as error:
        close_reason = TOO_LATE
        raise PairingError(_GUEST_MESSAGES[TOO_LATE], outcome="timed out") from error
    finally:
        link.close(close_code, close_reason)


async def _wait_for_welcome(
    frames: FrameStream, guest: Guest, asking: Awaitable[bool], now_ms: Callable[[], int]
) -> NearWelcome | None:
    """Return the host's welcome after the local user confirms, or None if the user declines."""
    user = asyncio.ensure_future(asking)
    incoming = asyncio.ensure_future(frames.next())
    confirmed = False
    try:
        while True:
            await asyncio.wait({each for each in (user, incoming) if not each.done()}, return_when="FIRST_COMPLETED")
            if user.done() and not confirmed:
                if not user.result():
                    return None
                frames.send(guest.agreed())
                confirmed = True
            if incoming.done():
                step = guest.receive_untrusted(incoming.result(), now_ms())
                assert isinstance(step, NearWelcome)  # any other frame, or one before the confirmation, has raised
                return step
    finally:
        await cancel_and_wait(user, incoming)


def _outcome(error: LinkClosedError) -> PairingOutcome:
    return _OUTCOMES.get(str(error), "failed")


def _host_message(error: LinkClosedError) -> str:
    if str(error) == DECLINED:
        return "declined at the other device"
    return "the digits were not confirmed in time" if str(error) == TOO_LATE else "the other device disconnected"


def _guest_message(error: LinkClosedError) -> str:
    if error.code is CloseCode.RETIRED:
        return "this device was retired from the mesh and cannot rejoin with its old key: start with a new home"
    lost = f"the connection to the other device was lost ({error}): reopen pairing there and try again"
    return _GUEST_MESSAGES.get(str(error), lost)
