"""An in-memory connection that delivers bytes in order and preserves close codes."""

import asyncio
from collections.abc import Callable
from typing import Any

from meshnode.errors import CloseCode
from meshnode.mesh.pairing.invite_format import Invite
from meshnode.mesh.pairing.proofs import PairingParties
from meshnode.model.site import SiteKey
from meshnode.net.transport.interface import CloseInfo


class MemoryLink:
    """One end of the connection. Records the data sent and how it was closed."""

    def __init__(self, peer: SiteKey, spki: bytes, own_spki: bytes) -> None:
        self.site, self.public_key = peer.site, peer.public_key
        self.spki, self.own_spki = spki, own_spki
        self.on_control: Callable[[bytes], None] = lambda _data: None
        self.on_closed: Callable[[CloseCode | None, str, bool], None] = lambda *_: None
        self.other: MemoryLink
        self.sent: list[bytes] = []
        self.ending: CloseInfo | None = None

    def send_control(self, data: bytes) -> None:
        if self.ending is None:
            self.sent.append(data)
            asyncio.get_running_loop().call_soon(self.other._receive, data)

    def close(self, code: CloseCode, reason: str) -> None:
        if self.ending is None:
            self._end(code, reason, True)
            asyncio.get_running_loop().call_soon(self.other._end, code, reason, False)

    def lose(self) -> None:
        """Simulate a network failure at both ends."""
        for end in (self, self.other):
            end._end(None, "silence", False)

    def _receive(self, data: bytes) -> None:
        if self.ending is None:
            self.on_control(data)

    def _end(self, code: CloseCode | None, reason: str, local: bool) -> None:
        if self.ending is None:
            self.ending = CloseInfo(code, reason, local)
            self.on_closed(code, reason, local)


def memory_links(acceptor: SiteKey, dialer: SiteKey) -> tuple[MemoryLink, MemoryLink]:
    """Return the (acceptor, dialer) ends of a new connection."""
    ours, theirs = b"a" * 32, b"d" * 32
    first, second = MemoryLink(dialer, theirs, ours), MemoryLink(acceptor, ours, theirs)
    first.other, second.other = second, first
    return first, second


def inviter_ends(link: Any, mesh_id: bytes, site: bytes) -> PairingParties:
    """Return the pairing parties as seen by the inviter, whose site id is `site`."""
    return PairingParties(mesh_id, site, link.own_spki, link.public_key, link.spki)


def joiner_ends(link: Any, invite: Invite, public_key: bytes) -> PairingParties:
    """Return the pairing parties as seen by the joiner, whose key is `public_key`."""
    return PairingParties(invite.mesh_id, invite.site, link.spki, public_key, link.own_spki)
