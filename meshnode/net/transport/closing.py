"""How connections and side streams end, and the timeout that ends a connection (profile §7.4)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from meshnode.errors import CloseCode, TransportError

STREAM_CLOSED = "the stream is closed"
STREAM_ABORTED = "the peer aborted the stream"
STREAM_STOPPED = "the peer stopped reading the stream"


class CloseInfo(msgspec.Struct, frozen=True):
    """How a connection ended. `code` is None after a timeout or a QUIC-level error."""

    code: CloseCode | None
    reason: str
    local: bool
    abandoned: bool = False  # the dialing peer gave up during the handshake
    unreachable: bool = False  # no handshake could be completed


TOO_MANY_PEERS = "too many peers"
PEER_FULL = "the peer has reached its connection limit (max_links)"
FULL_HERE = "this node has reached its connection limit (max_links)"


def describe_close(ending: CloseInfo) -> str:
    if ending.code is CloseCode.LIMIT and ending.reason == TOO_MANY_PEERS:
        return FULL_HERE if ending.local else PEER_FULL
    if ending.unreachable:  # no handshake was completed, so nobody refused
        return ending.reason
    who = "closed by this node" if ending.local else "refused"
    code = "no reason given" if ending.code is None else ending.code.name.lower().replace("_", " ")
    return f"{who}: {ending.reason or code}"


def close_code_of(number: int) -> CloseCode | None:
    try:
        return CloseCode(number)
    except ValueError:
        return None


def closed_error(ending: CloseInfo) -> TransportError:
    return TransportError(f"connection closed: {ending.reason}", ending.code)


class Deadline:
    """Runs one action later. Setting another replaces it."""

    def __init__(self) -> None:
        self._timer: asyncio.TimerHandle | None = None

    def set(self, seconds: float, action: Callable[[], None]) -> None:
        self.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, action)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
