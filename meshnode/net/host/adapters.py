"""Read network interfaces from the operating system: their addresses and, on Linux, their device types."""

import os
import socket
from collections.abc import Callable, Iterable
from dataclasses import replace
from ipaddress import IPv4Interface, IPv6Interface, ip_address
from pathlib import Path

import ifaddr

from meshnode.errors import TransportError
from meshnode.net.host.addresses import parse_host
from meshnode.net.host.interfaces import NO_RULES, UNKNOWN, Device, Interface, Rules, Selection, is_physical, select

SYSFS = Path("/sys/class/net")
DEPTH = 4  # levels of bridges, bonds and VLANs to search for a physical card
PORTS = 64  # bridge ports to inspect; on a host with many VMs, the card is among the first
# ARPHRD_NONE, ARPHRD_PPP, ARPHRD_TUNNEL, ARPHRD_TUNNEL6, ARPHRD_SIT, ARPHRD_IPGRE, ARPHRD_IP6GRE (Linux if_arp.h)
_TUNNELS = frozenset({"65534", "512", "768", "769", "776", "778", "823"})
_NOT_UP = frozenset({"down", "lowerlayerdown", "notpresent", "dormant"})  # RFC 2863; some drivers report no state
_STACKED_TYPES = frozenset({"vlan", "bond", "macvlan", "ipvlan"})

DescribeDevice = Callable[[str, int], Device]  # (interface name, index) -> device


def linux_device(name: str, index: int, root: Path = SYSFS) -> Device:
    """Describe an interface from sysfs. Return UNKNOWN if sysfs is absent or belongs to another network namespace."""
    # The name comes from the kernel, which guarantees that it is a single path component.
    if _read_attribute(root / name / "ifindex") != str(index):
        return UNKNOWN
    return replace(_device(root / name, DEPTH), up=_read_attribute(root / name / "operstate") not in _NOT_UP)


def mtu_of(name: str) -> int | None:
    text = _read_attribute(SYSFS / name / "mtu")
    return int(text) if text.isascii() and text.isdigit() else None


def _device(path: Path, depth: int) -> Device:
    """Describe a device from its folder in sysfs, following bridge ports and lower devices `depth` levels down."""
    if depth == 0:
        return UNKNOWN
    uevent = _read_attribute(path / "uevent").splitlines()
    kind = next((line.removeprefix("DEVTYPE=") for line in uevent if line.startswith("DEVTYPE=")), "")
    is_card = os.path.exists(path / "device")  # only hardware has this link
    is_tunnel = os.path.exists(path / "tun_flags") or _read_attribute(path / "type") in _TUNNELS
    if kind == "bridge":
        ports = tuple((name, _device(path.parent / name, depth - 1)) for name in _lower_devices(path))
        return Device(is_card, is_tunnel, bridge=True, ports=ports)
    # A VLAN or bond shares its card's network. Other types, such as VXLAN, use the card only as a carrier.
    if kind in _STACKED_TYPES and not is_card:
        is_card = any(_device(path.parent / name, depth - 1).card for name in _lower_devices(path))
    return Device(is_card, is_tunnel)


def _lower_devices(path: Path) -> list[str]:
    """Return the devices that an interface is built on, such as a bridge's ports or a VLAN's network card."""
    try:
        names = [each.name.removeprefix("lower_") for each in path.iterdir() if each.name.startswith("lower_")]
    except OSError:
        return []
    return sorted(names)[:PORTS]


def _read_attribute(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii").strip()
    except OSError, UnicodeDecodeError, ValueError:
        return ""


def local_interfaces(describe: DescribeDevice = linux_device) -> tuple[Interface, ...]:
    """Return every interface that has an address, and physical ones that are down and have none.

    Raises TransportError if the interfaces cannot be listed.
    """
    try:
        adapters, named = tuple(ifaddr.get_adapters()), socket.if_nameindex()
    except (OSError, ValueError, AssertionError) as error:  # out of descriptors, non-UTF-8 name, or no netmask
        raise TransportError(f"cannot list network interfaces: {error}") from error
    found = []
    for adapter in adapters:
        addresses = tuple(sorted({_network(ip) for ip in adapter.ips}, key=lambda one: (one.version, one)))
        if addresses:
            # `nice_name` differs from `name` only on Windows, where `name` is a GUID.
            name, index = adapter.nice_name, adapter.index or 0
            device = describe(name, index)
            found.append(Interface(name, index, addresses, device, device.up))
    return (*found, *_without_address({one.name for one in found}, named, describe))


def _without_address(known: set[str], named: Iterable[tuple[int, str]], describe: DescribeDevice) -> list[Interface]:
    """Return network cards that lost their addresses by going down, so that diagnostics can still show them."""
    found = []
    for index, name in named:
        if name not in known and is_physical(name, device := describe(name, index)) and not device.up:
            found.append(Interface(name, index, (), device, up=False))
    return found


def _network(ip: ifaddr.IP) -> IPv4Interface | IPv6Interface:
    if isinstance(ip.ip, tuple):  # ifaddr gives an IPv6 address as (host, flow label, scope)
        return IPv6Interface((ip.ip[0].partition("%")[0], ip.network_prefix))
    return IPv4Interface((ip.ip, ip.network_prefix))


def selection(rules: Rules = NO_RULES) -> Selection:
    return select(local_interfaces(), rules)


def loopback_selection() -> Selection:
    """Select only loopback, for nodes that should be discoverable only on this machine."""
    return select(interface for interface in local_interfaces() if interface.loopback)


def selection_at(host: str, rules: Rules = NO_RULES) -> Selection:
    """Select the interface that has the address `host`, or choose among all for `::` and `0.0.0.0`.

    An explicit listen address allows its interface even if that is virtual.
    """
    bare = parse_host(host.partition("%")[0]) if host else None
    if bare is None or ip_address(bare).is_unspecified:
        return selection(rules)
    matching = [
        replace(one, addresses=tuple(each for each in one.addresses if each.ip.compressed == bare))
        for one in local_interfaces()
        if any(each.ip.compressed == bare for each in one.addresses)
    ]
    return select(matching, rules.allowing(one.name for one in matching))
