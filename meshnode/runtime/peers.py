"""The interface through which services notify the network, and its offline implementation."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Protocol

from meshnode.home.config import Config

if TYPE_CHECKING:
    from meshnode.engine.delivery.policy import PolicyChange


class Peers(Protocol):
    """The connected peers. Implemented by `Network` and `Offline`."""

    @property
    def linked(self) -> frozenset[bytes]:
        """The sites with an open connection."""

    @property
    def recovering(self) -> bool:
        """Whether local writes must wait until a peer returns this device's own history."""

    @property
    def awaits_backlog(self) -> bool:
        """Whether a connected peer has yet to send all that it had when it connected."""

    @property
    def is_receiving(self) -> bool:
        """Whether a connected peer has yet to send that, or the rest of a large transfer."""

    def log_grew(self) -> None:
        """Offer new events to connected peers."""

    def hurry(self) -> None:
        """Send batched events now, because a caller is waiting for delivery."""

    def own_events_returned(self) -> None:
        """Record that a peer answered a request for this site's events."""

    async def ask(self) -> None:
        """Send the stored history requests."""

    async def wake(self, sites: Iterable[bytes]) -> None:
        """Start a sync cycle with these sites, dialing them if necessary."""

    async def follow(self, config: Config) -> None:
        """Apply changed discovery and dialing settings."""

    async def policy_changed(self, change: PolicyChange) -> None:
        """Apply a changed replication policy to open connections."""

    async def membership_changed(self) -> None:
        """Check connections and dial targets against the current membership."""

    async def clock_changed(self) -> None:
        """Replace the connections that were opened under the wrong clock."""

    async def resumed(self) -> None:
        """Publish again after the owner chose this copy of the device."""


class Offline:
    """No peers. Notifications can be dropped, because the next connection reads the changes from the database."""

    linked: frozenset[bytes] = frozenset()
    recovering = awaits_backlog = is_receiving = False

    def log_grew(self) -> None: ...
    def hurry(self) -> None: ...
    def own_events_returned(self) -> None: ...
    async def ask(self) -> None: ...
    async def wake(self, sites: Iterable[bytes]) -> None: ...
    async def follow(self, config: Config) -> None: ...
    async def policy_changed(self, change: PolicyChange) -> None: ...
    async def membership_changed(self) -> None: ...
    async def clock_changed(self) -> None: ...
    async def resumed(self) -> None: ...
