"""Interfaces through which the features above replication use the node's connections."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Protocol

from meshnode.features.replication.session_driver import SessionDriver
from meshnode.net.transport.link import Link
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import CompareFrame


class PairingHandler(Protocol):
    """Serves connections that use the pairing ALPN (profile §10)."""

    def open_until(self, tx: Tx) -> int:
        """Return the time, in Unix milliseconds, until which the stored invites must be served."""

    def accept(self, link: Link) -> Awaitable[bytes | None]:
        """Attach to the link before returning, because the joiner's first frame may already have arrived.

        The result resolves to the admitted public key, or None if the joiner was not admitted.
        """


class ComparisonHandler(Protocol):
    """Serves the frames of range-based set reconciliation (profile §15)."""

    def on_frame_untrusted(self, driver: SessionDriver, frame: CompareFrame) -> None:
        """Handle a peer's frame. A ProtocolError closes the connection."""

    def ended(self, driver: SessionDriver) -> None:
        """Abort the comparisons on a closed connection."""

    async def stop(self) -> None:
        """Abort all comparisons."""
