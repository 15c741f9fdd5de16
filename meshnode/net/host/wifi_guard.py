"""Enforce the Wi-Fi policy, querying the current networks only when the policy depends on them."""

import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import msgspec

from meshnode.limits import WIFI_POLL_S
from meshnode.net.host.interfaces import Interface
from meshnode.net.host.wifi_linux import read_linux
from meshnode.net.host.wifi_macos import read_macos
from meshnode.net.host.wifi_policy import Network, Unknown, WifiPolicy, blocked_reasons
from meshnode.net.host.wifi_windows import read_windows

Reader = Callable[[Iterable[str]], Awaitable[Mapping[str, Network]]]


TOOLS = {"darwin": "ipconfig", "win32": "netsh"}


def platform_reader(platform: str = sys.platform) -> Reader:
    if platform == "darwin":
        return read_macos
    if platform == "win32":
        return read_windows
    return read_linux if platform.startswith("linux") else _read_nothing


async def _read_nothing(interfaces: Iterable[str]) -> dict[str, Network]:
    return {name: Unknown("Wi-Fi detection is not supported on this platform") for name in interfaces}


class BlockedInterfaces(msgspec.Struct, frozen=True):
    reasons: Mapping[str, str] = {}
    # True if an allowed interface moved to a blocked network. No mDNS goodbye may be sent then, because it would reveal
    # this node to that network.
    moved: bool = False


class WifiGuard:
    """Applies a policy to the current interfaces. `now` is a monotonic clock in seconds."""

    def __init__(self, policy: WifiPolicy, *, now: Callable[[], float], read: Reader | None = None) -> None:
        self._policy = policy
        self._now = now
        self.tool = TOOLS.get(sys.platform, "nmcli")  # the command that is queried
        self._read = platform_reader() if read is None else read
        self._cached_interfaces: tuple[Interface, ...] = ()
        self._networks: Mapping[str, Network] = {}
        self._cache_expires_at = float("-inf")
        self._allowed: dict[str, Network] = {}  # the network of each interface allowed by the last check

    @property
    def is_restricting(self) -> bool:
        return not self._policy.everywhere

    def follow(self, policy: WifiPolicy) -> None:
        self._policy = policy
        self.forget()

    def forget(self) -> None:
        """Have the next check query the networks again."""
        self._cache_expires_at = float("-inf")

    async def look(self, interfaces: Sequence[Interface]) -> BlockedInterfaces:
        """Return the blocked interfaces. Networks are cached until the interfaces change or WIFI_POLL_S passes."""
        if self._policy.everywhere:
            self._allowed.clear()
            return BlockedInterfaces()
        external = tuple(interface for interface in interfaces if not interface.loopback)
        if external != self._cached_interfaces or self._now() >= self._cache_expires_at:
            self._networks = await self._read([interface.name for interface in external])
            self._cached_interfaces, self._cache_expires_at = external, self._now() + WIFI_POLL_S
        reasons = blocked_reasons(self._networks, self._policy)
        newly_blocked = reasons.keys() & self._allowed.keys()
        moved = any(self._allowed[name] != self._networks[name] for name in newly_blocked)
        self._allowed = {name: network for name, network in self._networks.items() if name not in reasons}
        return BlockedInterfaces(reasons, moved)
