"""When the Wi-Fi guard queries the platform, and when it allows an mDNS goodbye (NEOTH)."""

from collections.abc import Iterable
from ipaddress import IPv4Interface

import pytest

from meshnode.limits import WIFI_POLL_S
from meshnode.net.host.interfaces import Interface
from meshnode.net.host.wifi_guard import BlockedInterfaces, WifiGuard, platform_reader
from meshnode.net.host.wifi_linux import read_linux
from meshnode.net.host.wifi_macos import read_macos
from meshnode.net.host.wifi_policy import Network, Unknown, Wifi, WifiPolicy, Wired
from meshnode.net.host.wifi_windows import read_windows

CAREFUL = WifiPolicy(announce_on_untrusted_wifi=False, trusted_ssids=frozenset({b"Home"}))
LOOPBACK = Interface("lo", 1, (IPv4Interface("127.0.0.1/8"),))
CABLE = Interface("eth0", 2, (IPv4Interface("10.0.0.1/24"),))
RADIO = Interface("wlan0", 3, (IPv4Interface("10.1.0.1/24"),))
ALL = (CABLE, RADIO, LOOPBACK)
NOT_TRUSTED = {"wlan0": 'connected to "Cafe", which is not in `trusted_ssids`'}


class Platform:
    """A fake laptop with Wi-Fi and Ethernet that counts its queries."""

    def __init__(self, policy: WifiPolicy = CAREFUL) -> None:
        self.now = 0.0
        self.asked: list[list[str]] = []
        self.radio: Network = Wifi(b"Cafe")
        self.guard = WifiGuard(policy, now=lambda: self.now, read=self.read)

    async def read(self, names: Iterable[str]) -> dict[str, Network]:
        self.asked.append(list(names))
        return {name: Wired() if name == "eth0" else self.radio for name in self.asked[-1]}


async def test_the_default_policy_does_not_query_the_platform() -> None:
    platform = Platform(WifiPolicy())
    assert await platform.guard.look(ALL) == BlockedInterfaces()
    assert platform.asked == []


async def test_a_wired_interface_is_used_while_wifi_is_untrusted() -> None:
    platform = Platform()
    assert await platform.guard.look(ALL) == BlockedInterfaces(NOT_TRUSTED)
    assert platform.asked == [["eth0", "wlan0"]]


async def test_the_cache_expires_on_timeout_or_interface_or_policy_change() -> None:
    platform = Platform()
    await platform.guard.look(ALL)
    platform.radio, platform.now = Wifi(b"Home"), WIFI_POLL_S - 0.1
    assert await platform.guard.look(ALL) == BlockedInterfaces(NOT_TRUSTED)
    platform.now = WIFI_POLL_S
    assert await platform.guard.look(ALL) == BlockedInterfaces()
    platform.radio = Wifi(b"Cafe")
    elsewhere = Interface("wlan0", 3, (IPv4Interface("10.1.0.2/24"),))
    assert (await platform.guard.look((CABLE, elsewhere))).reasons == NOT_TRUSTED
    platform.radio = Wifi(b"Home")
    platform.guard.follow(CAREFUL)
    assert await platform.guard.look((CABLE, elsewhere)) == BlockedInterfaces()
    assert len(platform.asked) == 4


@pytest.mark.parametrize("radio", [Wifi(b"Cafe"), Wifi(None, "no answer"), Unknown("no answer")], ids=str)
async def test_goodbye_is_sent_only_on_a_network_that_saw_the_announcement(radio: Network) -> None:
    platform = Platform()
    assert not (await platform.guard.look(ALL)).moved, "it was never spoken on"
    platform.radio, platform.now = Wifi(b"Home"), 100.0
    assert not (await platform.guard.look(ALL)).moved
    platform.radio, platform.now = radio, 200.0
    assert (await platform.guard.look(ALL)).moved
    assert not (await platform.guard.look(ALL)).moved, "that was said"


async def test_withdrawing_trust_sends_a_goodbye() -> None:
    platform = Platform()
    platform.radio = Wifi(b"Home")
    await platform.guard.look(ALL)
    platform.guard.follow(WifiPolicy())
    assert await platform.guard.look(ALL) == BlockedInterfaces()
    platform.radio = Wifi(b"Cafe")  # the default policy announces on any network
    platform.guard.follow(CAREFUL)
    assert await platform.guard.look(ALL) == BlockedInterfaces(NOT_TRUSTED)


async def test_each_platform_has_a_reader_and_unsupported_ones_report_unknown() -> None:
    assert [platform_reader(name) for name in ("linux", "darwin", "win32")] == [read_linux, read_macos, read_windows]
    found = await platform_reader("freebsd14")(["em0"])
    assert isinstance(found["em0"], Unknown)
