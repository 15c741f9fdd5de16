"""The network interfaces and addresses that the settings allow (protocol §11)."""

import time
from ipaddress import ip_address

from meshnode.home.config import Config, wifi_policy_of
from meshnode.net.host.adapters import selection_at
from meshnode.net.host.addresses import Address, invite_addresses
from meshnode.net.host.interfaces import Rules, Selection
from meshnode.net.host.wifi_guard import WifiGuard


def select_interfaces(config: Config) -> Selection:
    """Return the current interfaces for discovery, before the Wi-Fi policy is applied."""
    rules = Rules(tuple(config.allow_interfaces), tuple(config.deny_interfaces))
    return selection_at(config.listen, rules)


def make_wifi_guard(config: Config) -> WifiGuard:
    return WifiGuard(wifi_policy_of(config), now=time.monotonic)


def reachable_addresses(config: Config, port: int) -> list[str]:
    """Return the listen address or, if that is a wildcard, the addresses of the selected interfaces and of VPNs."""
    if not ip_address(config.listen).is_unspecified:
        return [Address(config.listen, port).text()]
    selected = select_interfaces(config)
    addresses = (*invite_addresses(selected.used, port), *invite_addresses(selected.tunnels, port, limit=2))
    return [each.text() for each in addresses]
