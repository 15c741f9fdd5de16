"""Select the interfaces to use for discovery, with a reason for each one skipped. No I/O (protocol §11)."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from ipaddress import IPv4Interface, IPv6Interface

import msgspec

ALLOW, DENY = "allow_interfaces", "deny_interfaces"  # the settings
OFF_LINE = "cable unplugged or interface disabled"

_TUNNEL = "a tunnel"
# Interfaces that rarely reach the user's other devices, by the start of their names. Windows has descriptions as names.
_VIRTUAL = {
    "a container network": r"docker|br-|veth|lxc|lxd|cni|flannel|podman|cali|kube",
    "a virtual machine network": r"virbr|vnet\d|vme?net|vmware virtual|vboxnet|virtualbox|hyper-v virtual|bridge1\d\d",
    _TUNNEL: r"u?tun|tap|wg|wireguard|wintun|tailscale|zt[a-z0-9]{8}|zerotier|feth\d|ppp|sit\d|ipsec\d|cscotun|"
    r"cisco (anyconnect|secure client)|openvpn",
    "a link between Apple devices": r"awdl\d|llw\d|anpi\d",
}
# Usual names of physical cards. Containers also use them for their uplink, whatever its type.
_CARD_NAME = re.compile(r"eth\d|en[a-z]?\d|enx|wl[a-z]*\d|wlx|em\d|p\d+p\d|bond\d|lan\d|usb\d", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Device:
    """An interface's device properties. Available only on Linux."""

    card: bool = False  # backed by real or emulated hardware
    tunnel: bool = False  # not Ethernet, or backed by a program (tun, tap)
    bridge: bool = False
    ports: tuple[tuple[str, Device], ...] = ()  # of a bridge
    up: bool = True  # enabled and has a carrier


UNKNOWN = Device()


@dataclass(frozen=True, slots=True)
class Interface:
    """A snapshot of one network interface. `index` is the scope of its IPv6 link-local addresses."""

    name: str
    index: int
    addresses: tuple[IPv4Interface | IPv6Interface, ...]
    # Excluded from equality, because bridge ports change as virtual machines start and stop.
    device: Device = field(default=UNKNOWN, compare=False)
    up: bool = True  # included in equality, because unplugging a cable leaves the addresses unchanged

    @property
    def loopback(self) -> bool:
        return bool(self.addresses) and all(address.ip.is_loopback for address in self.addresses)

    @property
    def link_local(self) -> str | None:
        found = (address.ip for address in self.addresses if address.version == 6 and address.ip.is_link_local)
        return next((ip.compressed for ip in found), None)

    @property
    def is_virtual(self) -> bool:
        return bool(virtual_reason(self.name, self.device))

    @property
    def order(self) -> tuple[bool, bool, int]:
        """The sort key: physical interfaces, then virtual ones, then loopback."""
        return (self.loopback, self.is_virtual, self.index)


def is_physical(name: str, device: Device) -> bool:
    return device.card or bool(_CARD_NAME.match(name))


def virtual_reason(name: str, device: Device = UNKNOWN) -> str:
    """Describe why an interface is virtual, or return an empty string if it reaches a real network.

    A bridge with a physical port is the LAN regardless of its name, as on a NAS or VM host. So is a container's `eth0`,
    regardless of its type.
    """
    # A `card` is backed by hardware. In a container, a port may reach the LAN without being one.
    if is_physical(name, device) or any(port.card for _, port in device.ports):
        return ""
    if device.bridge and any(not virtual_reason(port_name, port) for port_name, port in device.ports):
        return ""
    for description, pattern in _VIRTUAL.items():
        if re.match(pattern, name, re.IGNORECASE):
            return f"{description}, judging by its name"
    if device.tunnel:
        return _TUNNEL
    if device.bridge:
        return "a bridge with only virtual ports" if device.ports else "a bridge with no ports"
    return ""


class Rules(msgspec.Struct, frozen=True):
    allow: tuple[str, ...] = ()  # empty allows every non-virtual interface
    deny: tuple[str, ...] = ()  # takes precedence over `allow`

    def allowing(self, names: Iterable[str]) -> Rules:
        return Rules((*self.allow, *names), self.deny)


NO_RULES = Rules()


class Selection(msgspec.Struct, frozen=True):
    """The interfaces to announce and browse on, best first, and the reasons for skipping the others."""

    used: tuple[Interface, ...]
    skipped: tuple[tuple[str, str], ...] = ()  # name and reason
    spare: tuple[Interface, ...] = ()  # loopback, as a fallback if nothing in `used` can multicast
    every: tuple[Interface, ...] = ()  # includes interfaces without an address
    unmatched: tuple[tuple[str, str], ...] = ()  # (setting, pattern) of rules that match no interface

    @property
    def unplugged(self) -> bool:
        """Whether eligible interfaces exist but all are down."""
        skipped = dict(self.skipped)
        real = [one for one in self.every if not one.loopback and one.name not in skipped]
        return bool(real) and not any(one.up for one in real)

    @property
    def tunnels(self) -> list[Interface]:
        """The connected VPN interfaces that are skipped only for being tunnels, and not by a setting."""
        skipped = dict(self.skipped)
        return [one for one in self.every if one.up and skipped.get(one.name, "").startswith(_TUNNEL)]

    def describe_unmatched(self, setting: str) -> str:
        """Describe a setting's patterns that match no interface, or return an empty string."""
        names = ", ".join(pattern for pattern_setting, pattern in self.unmatched if pattern_setting == setting)
        available = ", ".join(interface.name for interface in self.every) or "none"
        return f"no interface matches {names} in `{setting}` (available: {available})" if names else ""

    @property
    def networks(self) -> frozenset[str]:
        """The addresses of all interfaces, including skipped ones. A different set means a network change.

        Link-local addresses are excluded, because they change whenever a container starts or stops.
        """
        addresses = (address for interface in self.every for address in interface.addresses)
        return frozenset(str(address) for address in addresses if not address.ip.is_link_local)

    def without(self, reasons: Mapping[str, str]) -> Selection:
        """Return a copy that also skips these interfaces, given as a mapping from name to reason."""
        eligible = [interface for interface in (*self.used, *self.spare) if interface.name not in reasons]
        return _selection(eligible, (*self.skipped, *reasons.items()), self.every, self.unmatched)


def select(interfaces: Iterable[Interface], rules: Rules = NO_RULES) -> Selection:
    every = tuple(sorted(interfaces, key=lambda interface: interface.order))
    reasons = {interface.name: _skip_reason(interface, rules) for interface in every}
    eligible = [interface for interface in every if interface.addresses and not reasons[interface.name]]
    skipped = tuple((one.name, reasons[one.name]) for one in every if one.addresses and reasons[one.name])
    return _selection(eligible, skipped, every, _unmatched(every, rules))


def _unmatched(every: Iterable[Interface], rules: Rules) -> tuple[tuple[str, str], ...]:
    names = [interface.name for interface in every]
    settings = ((ALLOW, rules.allow), (DENY, rules.deny))
    return tuple(
        (setting, pattern)
        for setting, patterns in settings
        for pattern in patterns
        if not any(_matches(name, (pattern,)) for name in names)
    )


def _selection(
    eligible: Iterable[Interface],
    skipped: tuple[tuple[str, str], ...],
    every: tuple[Interface, ...],
    unmatched: tuple[tuple[str, str], ...],
) -> Selection:
    """Build a selection that uses loopback only as a last resort, so that local nodes still find each other."""
    used = tuple(interface for interface in eligible if not interface.loopback)
    loopback = tuple(interface for interface in eligible if interface.loopback)
    if used:
        return Selection(used, skipped, loopback, every, unmatched)
    return Selection(loopback, skipped, (), every, unmatched)


def _skip_reason(interface: Interface, rules: Rules) -> str:
    """Return why an interface is skipped, or an empty string. Loopback is the fallback, so need not be allowed."""
    name = interface.name
    if _matches(name, rules.deny):
        return "listed in `deny_interfaces`"
    if interface.loopback or _matches(name, rules.allow):
        return ""
    if rules.allow:
        return "not listed in `allow_interfaces`"
    what = virtual_reason(name, interface.device)
    return f"{what}; add it to `allow_interfaces` to use it" if what else ""


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
