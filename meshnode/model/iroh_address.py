"""A device's iroh identity, the hints by which others reach it, and its signed record of both (protocol §7.7, §23)."""

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

import msgspec

from meshnode.codec import cbor, cose, ed25519
from meshnode.codec.digest import derive_key
from meshnode.errors import CodecError, MalformedError
from meshnode.limits import IROH_DIRECT_ADDRESSES
from meshnode.model.record import split_record_untrusted
from meshnode.model.site import SiteKey
from meshnode.model.transports import is_relay_url

PREFIX: Final = "iroh:"

_KEY_CONTEXT: Final = "meshnode 2026 iroh key v1"
_ID: Final = re.compile(r"[0-9a-f]{64}")
_SOCKET: Final = re.compile(r"(?:([0-9.]+)|\[([0-9a-f.]*:[0-9a-f:.]+)\]):([0-9]{1,5})")
CONTENT_TYPE: Final = "sovm/ssp-iroh-address-v1"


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
    return ed25519.secret_key_from_seed(iroh_secret(key, mesh_id))[0]


def _is_socket(text: str) -> bool:
    """Return whether the text is `IPv4:port` or `[IPv6]:port`, and not a multicast address."""
    found = _SOCKET.fullmatch(text)
    try:
        return found is not None and 0 < int(found[3]) < 2**16 and not ip_address(found[1] or found[2]).is_multicast
    except ValueError:
        return False


class IrohRecord(msgspec.Struct, frozen=True):
    """A verified record and its exact bytes. `address` is None if the site has stopped using iroh."""

    site: bytes
    address: IrohAddress | None
    issued: int
    data: bytes


def seal_iroh_record(key: SiteKey, mesh_id: bytes, address: IrohAddress | None, issued: int) -> IrohRecord:
    """Sign this site's address, or with None the statement that it has none."""
    payload = cbor.encode({"address": "" if address is None else address.text(), "issued": issued})
    data = cose.seal(CONTENT_TYPE, key.site, payload, external_aad=mesh_id, sign=key.sign)
    return IrohRecord(key.site, address, issued, data)


def open_iroh_record_untrusted(data: bytes, mesh_id: bytes, key_of: Callable[[bytes], bytes | None]) -> IrohRecord:
    """Verify and parse a record. Raises EnvelopeError."""
    envelope = split_record_untrusted(data, (CONTENT_TYPE,))
    cose.check_envelope(envelope, external_aad=mesh_id, key_of=key_of)
    try:
        fields = cbor.decode_untrusted(envelope.payload)
    except CodecError as error:
        raise MalformedError(str(error)) from None
    if type(fields) is not dict or fields.keys() != {"address", "issued"}:
        raise MalformedError("an iroh record must have exactly the fields address and issued")
    text, issued = fields["address"], fields["issued"]
    if type(text) is not str or type(issued) is not int or not 0 <= issued < 2**63:
        raise MalformedError("an iroh record's address must be text, and issued a time")
    # An empty address withdraws the earlier one.
    return IrohRecord(envelope.kid, parse_iroh_address_untrusted(text) if text else None, issued, data)
