"""Test which interfaces can currently use multicast DNS (protocol §11, RFC 6762)."""

import socket
import struct
import sys
from collections.abc import Sequence
from contextlib import closing, suppress

import msgspec

from meshnode.errors import TransportError
from meshnode.limits import MULTICAST_INTERFACES
from meshnode.net.host.interfaces import Interface, Selection
from meshnode.net.host.socket_errors import describe_socket_error

MDNS_PORT = 5353
GROUP_V4 = "224.0.0.251"
GROUP_V6 = "ff02::fb"
# From linux/in.h and linux/in6.h; Python's socket module lacks them.
_IP_MULTICAST_ALL, _IPV6_MULTICAST_ALL = 49, 29


class Paths(msgspec.Struct, frozen=True):
    """The local addresses to multicast from. `beyond_loopback` is False if they are all loopback."""

    hosts: tuple[str, ...]
    beyond_loopback: bool
    refused: tuple[str, ...]  # one message per interface that cannot multicast
    names: frozenset[str] = frozenset()  # of the interfaces that are used

    @property
    def dual_stack(self) -> bool:
        return any(":" in host for host in self.hosts)


def multicast_paths(selection: Selection) -> Paths:
    """Test every selected interface, falling back to loopback if none can multicast.

    Raises TransportError if no interface works or port 5353 cannot be shared. Testing on separate sockets provides the
    reason: zeroconf either skips an interface silently or raises with its sockets still open.
    """
    if not selection.used:
        raise TransportError(_why_no_interface(selection))
    paths = _probe_interfaces(selection.used)
    if not paths.hosts and selection.spare:
        loopback = _probe_interfaces(selection.spare)
        paths = Paths(loopback.hosts, loopback.beyond_loopback, (*paths.refused, *loopback.refused), loopback.names)
    if not paths.hosts:
        raise TransportError(f"no interface can multicast: {'; '.join(paths.refused)}")
    _try_port(paths.dual_stack)
    return paths


def multicast_problems(interface: Interface) -> tuple[str, ...]:
    paths = _probe_interfaces((interface,))
    return () if paths.hosts else paths.refused


def _why_no_interface(selection: Selection) -> str:
    if not selection.skipped:
        return "no network interface has an address"
    return f"every network interface is skipped: {'; '.join(f'{name}: {why}' for name, why in selection.skipped)}"


def _probe_interfaces(interfaces: Sequence[Interface]) -> Paths:
    hosts: list[str] = []
    refused: list[str] = []
    names: set[str] = set()
    beyond_loopback, ipv4_only = False, _must_choose_ipv4(interfaces)
    for interface in interfaces[:MULTICAST_INTERFACES]:
        candidates = [host for host in _candidates(interface) if not (ipv4_only and ":" in host)]
        if not candidates:
            lacking = "no IPv4 address" if ipv4_only else "neither an IPv4 nor an IPv6 link-local address"
            refused.append(f"{interface.name}: it has {lacking}")
        for host in candidates:
            try:
                _try_group(host, interface.index)
            except OSError as error:
                refused.append(f"{interface.name} ({host}): {describe_socket_error(error)}")
                continue
            hosts.append(host)
            names.add(interface.name)
            beyond_loopback = beyond_loopback or not interface.loopback
    return Paths(tuple(hosts), beyond_loopback, tuple(refused), frozenset(names))


def _must_choose_ipv4(interfaces: Sequence[Interface]) -> bool:
    """Return whether using IPv6 would lose IPv4.

    zeroconf listens on one dual-stack socket. On macOS that cannot join an IPv4 group, and zeroconf ignores the error.
    """
    has_ipv4 = any(address.version == 4 for interface in interfaces for address in interface.addresses)
    return has_ipv4 and sys.platform == "darwin"


def _candidates(interface: Interface) -> list[str]:
    """Return one IPv4 address and the IPv6 link-local one. Answers from a global address would lack a scope."""
    first = next((one.ip.compressed for one in interface.addresses if one.version == 4), None)
    return [host for host in (first, interface.link_local) if host is not None]


def _try_group(host: str, index: int) -> None:
    """Bind, join the group and look up the route, without sending anything.

    Binding fails while an IPv6 address is tentative, for a second or two after its interface comes up.
    """
    if ":" not in host:
        with closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as trial:
            own = socket.inet_aton(host)
            trial.bind((host, 0))
            trial.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP_V4) + own)
            trial.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, own)
            trial.connect((GROUP_V4, MDNS_PORT))
        return
    with closing(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)) as trial:
        trial.bind((host, 0, 0, index))
        scope = struct.pack("@I", index)
        group = socket.inet_pton(socket.AF_INET6, GROUP_V6)
        trial.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, group + scope)
        trial.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, scope)
        trial.connect((GROUP_V6, MDNS_PORT, 0, index))


def _try_port(dual_stack: bool) -> None:
    """Raise TransportError if another responder holds port 5353 exclusively."""
    with closing(socket.socket(socket.AF_INET6 if dual_stack else socket.AF_INET, socket.SOCK_DGRAM)) as trial:
        if dual_stack:
            trial.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if hasattr(socket, "SO_REUSEPORT"):
            trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        try:
            trial.bind(("", MDNS_PORT))
        except OSError as error:
            raise TransportError(
                f"UDP port {MDNS_PORT} is taken by a program that does not share it ({describe_socket_error(error)}); "
                "with avahi, set disallow-other-stacks=no in avahi-daemon.conf"
            ) from error


def receive_joined_groups_only(listening: socket.socket) -> None:
    """Receive multicast only on the interfaces where this socket joined the group.

    By default Linux, unlike other systems, delivers from every interface where any program joined. With avahi running,
    the node would otherwise receive and answer queries on skipped interfaces.
    """
    if not sys.platform.startswith("linux"):
        return
    with suppress(OSError):  # IPv4 sockets and old kernels lack the IPv6 option
        listening.setsockopt(socket.IPPROTO_IP, _IP_MULTICAST_ALL, 0)
        listening.setsockopt(socket.IPPROTO_IPV6, _IPV6_MULTICAST_ALL, 0)
