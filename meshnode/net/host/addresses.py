"""Parse addresses, choose which to announce, and order them for dialing (protocol §11)."""

import re
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from typing import Final

import msgspec

from meshnode.errors import UsageError
from meshnode.limits import ADDRESS_CHARS, ADDRESSES_PER_SITE, HOSTS_PER_ANNOUNCEMENT
from meshnode.model.iroh_address import PREFIX, IrohAddress, parse_iroh_address_untrusted
from meshnode.net.host.interfaces import Interface

NAME_CHARS = 253  # of a host name (RFC 1035)
_LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")
_SCOPE = re.compile(r"[A-Za-z0-9_.:-]{1,64}")

_IROH: Final = re.compile(rf"(?:{PREFIX})?([0-9a-fA-F]{{64}})(,.*)?")


class Address(msgspec.Struct, frozen=True):
    """A host (a name, an IPv4 address, an IPv6 address with or without `%scope`) and a UDP port."""

    host: str
    port: int

    @property
    def label(self) -> str:
        return self.text()

    def text(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str) -> Address:
    """Parse `host:port` or `[v6%scope]:port`. Raises UsageError naming the invalid part."""
    trimmed = text.strip()
    if len(trimmed) > ADDRESS_CHARS:
        raise UsageError(f"an address must have at most {ADDRESS_CHARS} characters, got {len(trimmed)}")
    host, port_text = _split(trimmed)
    if port_text is None:
        raise UsageError(f"no port in {trimmed!r}: write host:port or [v6 address]:port")
    if not (port_text.isascii() and port_text.isdigit() and len(port_text) <= 5 and 0 < int(port_text) < 65536):
        raise UsageError(f"invalid port {port_text!r} in {trimmed!r}: use a number from 1 to 65535")
    return Address(_host(host, trimmed), int(port_text))


def _split(text: str) -> tuple[str, str | None]:
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")) or ":" not in host:
            raise UsageError(f"invalid address {text!r}: write an IPv6 address as [address]:port")
        return host, rest[1:] if rest else None
    if text.count(":") > 1:
        raise UsageError(f"invalid address {text!r}: write an IPv6 address as [address]:port")
    host, colon, port = text.partition(":")
    return host, port if colon else None


def _host(host: str, text: str) -> str:
    parsed = parse_host(host)
    if parsed is not None:
        return parsed
    labels = host.removesuffix(".").split(".")
    # A last label of digits is a mistyped IPv4 address, never a name.
    if len(host) <= NAME_CHARS and all(_LABEL.fullmatch(label) for label in labels) and not labels[-1].isdigit():
        return host.lower()
    raise UsageError(f"{host!r} in {text!r} is neither a host name nor an IP address")


def parse_host(host: str) -> str | None:
    """Return the canonical form of an IP address with its scope, or None if `host` is not an IP address.

    An IPv4-mapped IPv6 address is converted to IPv4, so that the same checks apply to both forms.
    """
    bare, percent, scope = host.partition("%")
    try:
        parsed = ip_address(bare)
    except ValueError:
        return None
    if isinstance(parsed, IPv6Address) and parsed.ipv4_mapped is not None:
        parsed = parsed.ipv4_mapped
    if percent and (parsed.version == 4 or not _SCOPE.fullmatch(scope)):
        return None
    return f"{parsed.compressed}{percent}{scope}"


def announced_addresses(interfaces: Sequence[Interface]) -> tuple[str, ...]:
    """Return the addresses to announce. Loopback is included only if there are no others."""
    # Physical interfaces come first, so that the limit cuts off virtual ones.
    ordered = sorted(interfaces, key=lambda interface: interface.order)
    hosts = [address.ip for interface in ordered for address in interface.addresses if not address.ip.is_loopback]
    hosts = hosts or [address.ip for interface in ordered for address in interface.addresses]
    return tuple(dict.fromkeys(host.compressed for host in hosts))[:ADDRESSES_PER_SITE]


def invite_addresses(interfaces: Sequence[Interface], port: int, *, limit: int = 4) -> tuple[Address, ...]:
    """Return a few addresses, to keep an invite short. Link-local ones are omitted because their scope is local."""
    hosts = [host for host in announced_addresses(interfaces) if not ip_address(host).is_link_local]
    return tuple(Address(host, port) for host in hosts[:limit])


def is_own(address: Address, port: int, interfaces: Sequence[Interface]) -> bool:
    """Return whether an address leads to this node, which listens on `port`.

    A peer can announce such an address, because a container bridge has the same one on every machine.
    """
    bare = parse_host(address.host.partition("%")[0])
    if address.port != port or bare is None:
        return False
    return ip_address(bare).is_loopback or any(
        bare == own.ip.compressed for interface in interfaces for own in interface.addresses
    )


def dialable_untrusted(hosts: Iterable[str], interfaces: Sequence[Interface]) -> tuple[str, ...]:
    """Return at most 16 dialable hosts from an announcement, nearest first (protocol §11)."""
    distances: dict[str, int] = {}
    for host in islice(hosts, HOSTS_PER_ANNOUNCEMENT):
        parsed = parse_host(host)
        if parsed is None:
            continue
        bare = ip_address(parsed.partition("%")[0])
        if bare.is_unspecified or bare.is_multicast or (bare.version == 4 and bare == IPv4Address("255.255.255.255")):
            continue
        for scoped in _scoped(parsed, bare, interfaces):
            distances.setdefault(scoped, _distance(bare, interfaces))
    return tuple(sorted(distances, key=distances.__getitem__))[:ADDRESSES_PER_SITE]


def _scoped(host: str, bare: IPv4Address | IPv6Address, interfaces: Sequence[Interface]) -> tuple[str, ...]:
    """Add a local scope to a link-local address. If its scope is unknown, return one candidate per interface."""
    plain, _, scope = host.partition("%")
    if bare.version == 4 or not bare.is_link_local:
        return (plain,)
    candidates = [interface for interface in interfaces if interface.link_local is not None]
    named = [one for one in candidates if scope in (str(one.index), one.name)]
    return tuple(f"{plain}%{interface.index}" for interface in named or candidates)


def _distance(bare: IPv4Address | IPv6Address, interfaces: Sequence[Interface]) -> int:
    """Rank an address: 0 local subnet, 1 link-local, 2 local virtual network, 3 remote, 4 loopback."""
    if bare.is_loopback:
        return 4
    if bare.is_link_local:
        return 1
    for interface in interfaces:
        if any(bare in network.network for network in interface.addresses if network.version == bare.version):
            return 2 if interface.is_virtual else 0
    return 3


def parse_peer(text: str) -> Address | IrohAddress:
    """Parse an entry of the setting `peers`: `host:port`, or an iroh id with optional hints. Raises MeshError."""
    if found := _IROH.fullmatch(text):  # 64 hex digits, with an optional `iroh:` prefix and hints
        return parse_iroh_address_untrusted(PREFIX + found[1].lower() + (found[2] or ""))
    if text.startswith(PREFIX) and not text.removeprefix(PREFIX).isdigit():  # a host may be named "iroh"
        return parse_iroh_address_untrusted(text)  # malformed, so this raises with the expected form
    return parse_address(text)
