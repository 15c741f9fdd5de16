"""A device's iroh identity, and the hints by which other devices reach it (profile §7.7, §23)."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from meshnode.codec import ed25519
from meshnode.codec.digest import derive_key
from meshnode.errors import MalformedError
from meshnode.limits import IROH_DIRECT_ADDRESSES
from meshnode.model.site import SiteKey
from meshnode.model.transports import is_relay_url

PREFIX: Final = "iroh:"

_KEY_CONTEXT: Final = "meshnode 2026 iroh key v1"
_ID: Final = re.compile(r"[0-9a-f]{64}")
_SOCKET: Final = re.compile(r"(?:([0-9.]+)|\[([0-9a-f.]*:[0-9a-f:.]+)\]):([0-9]{1,5})")


@dataclass(frozen=True, slots=True)
class IrohAddress:
    """An endpoint id, with the URL of its relay and its `ip:port` addresses as far as they are known."""

    id: bytes
    relay: str = ""
    direct: tuple[str, ...] = ()

    @classmethod
    def bounded(cls, endpoint_id: bytes, relay: str, direct: Iterable[str]) -> IrohAddress:
        """Return an address with only the hints that other devices accept."""
        valid = tuple(text for text in direct if _is_socket(text))
        return cls(endpoint_id, relay if is_relay_url(relay) else "", valid[:IROH_DIRECT_ADDRESSES])

    @property
    def label(self) -> str:
        """A short form for messages."""
        return PREFIX + self.id.hex()[:10]

    def text(self) -> str:
        """Return `iroh:` and the id in hex, followed by the hints, separated by commas."""
        return ",".join((PREFIX + self.id.hex(), *filter(None, (self.relay,)), *self.direct))


def parse_iroh_address_untrusted(text: str) -> IrohAddress:
    """Parse the result of `IrohAddress.text`. Raises MalformedError."""
    name, *hints = text.removeprefix(PREFIX).split(",")
    relay = hints.pop(0) if hints and is_relay_url(hints[0]) else ""
    if not (text.startswith(PREFIX) and _ID.fullmatch(name)):
        raise MalformedError("an iroh address must be `iroh:` and 64 lowercase hex digits")
    if len(hints) > IROH_DIRECT_ADDRESSES or not all(map(_is_socket, hints)):
        raise MalformedError(f"an iroh address may have one relay URL and {IROH_DIRECT_ADDRESSES} IP addresses")
    return IrohAddress(bytes.fromhex(name), relay, tuple(hints))


def iroh_secret(key: SiteKey, mesh_id: bytes) -> bytes:
    """Derive a site's iroh secret key. It needs no storage, and its id reveals neither the site nor the mesh."""
    return derive_key(_KEY_CONTEXT, key.seed + mesh_id)


def iroh_id(key: SiteKey, mesh_id: bytes) -> bytes:
    """Return a site's own endpoint id."""
    return ed25519.secret_key_from_seed(iroh_secret(key, mesh_id))[0]


def _is_socket(text: str) -> bool:
    """Return whether the text is `IPv4:port` or `[IPv6]:port`, and not a multicast address."""
    found = _SOCKET.fullmatch(text)
    try:
        return found is not None and 0 < int(found[3]) < 2**16 and not ip_address(found[1] or found[2]).is_multicast
    except ValueError:
        return False
