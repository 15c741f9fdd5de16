"""Interfaces through which the features above replication use the node's connections."""

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Final, NamedTuple, Protocol

from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.net.transport.link import Link
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import CompareFrame, DeletedRow


class PairingHandler(Protocol):
    """Serves connections that use the pairing ALPN (protocol §10)."""

    def open_until(self, tx: Tx) -> int:
        """Return the time, in Unix milliseconds, until which the stored invites must be served."""

    def accept(self, link: Link) -> Awaitable[bytes | None]:
        """Attach to the link before returning, because the joiner's first frame may already have arrived.

        The result resolves to the admitted public key, or None if the joiner was not admitted.
        """


class RowComparison(NamedTuple):
    """The result of comparing checksums with a member. By default, nothing differs."""

    pending: str = ""  # why there is no result yet
    differences: tuple[str, ...] = ()  # those that could not be repaired
    intended: tuple[str, ...] = ()  # differences that follow from `forget` or `evict --all`
    changing: bool = False  # single writes keep the two sides apart
    unequal: tuple[tuple[str, Hashable, Hashable], ...] = ()  # each pending table, with its checksums here and there


CONNECTION_CLOSED: Final = RowComparison(pending="the connection closed before rows were compared")


class ComparisonHandler(Protocol):
    """Compares this node with members, by range-based set reconciliation and by checksums (protocol §15, §26)."""

    def start(self, open_drivers: Callable[[], Sequence[SessionDriver]]) -> None:
        """Start the background work. `open_drivers` returns the current connections."""

    async def compare_rows(self, driver: SessionDriver) -> RowComparison:
        """Compare checksums with a peer once, and take the next step in repairing a difference."""

    async def unasked_rows(self) -> list[DeletedRow]:
        """Return the deleted rows whose values a conflict needs, and for which no member has answered yet."""

    def on_frame_untrusted(self, driver: SessionDriver, frame: CompareFrame) -> None:
        """Handle a peer's frame. A ProtocolError closes the connection."""

    def ended(self, driver: SessionDriver) -> None:
        """Abort the comparisons on a closed connection."""

    async def stop(self) -> None:
        """Abort all comparisons."""
