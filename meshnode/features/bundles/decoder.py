"""Strict decoding of bundle frames (see `bundle_format`). Input is untrusted; all failures are ProtocolError."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeAlias

from meshnode.codec import cbor, cose
from meshnode.codec.digest import DIGEST_BYTES
from meshnode.codec.ed25519 import PUBLIC_KEY_BYTES
from meshnode.errors import CloseCode, CodecError, EnvelopeError, ProtocolError
from meshnode.features.bundles.bundle_format import BUNDLE_VERSION, SEAL_TYPE, Bundle, BundleRequests, Seal
from meshnode.limits import (
    BUNDLE_CURSORS,
    CONTROL_FRAME_ITEMS,
    FRAME_NUMBER_MAX,
    FRONTIER_SITES,
    HELLO_BYTES,
    LABEL_BYTES,
    REQUESTS_PER_PEER,
)
from meshnode.model.site import MESH_TAG_BYTES, SITE_BYTES, site_id_of
from meshnode.wire import field_decoder
from meshnode.wire.field_decoder import FieldReader
from meshnode.wire.frame_decoder import decode_control_untrusted, decode_events_untrusted
from meshnode.wire.frames import EPOCH_BYTES, FEATURE_DEFLATE, EventFrame, Inbound, Introduce, Watermarks

FEATURES: Final = frozenset({FEATURE_DEFLATE})
"""The protocol features that a bundle may use."""

Part: TypeAlias = Introduce | BundleRequests | EventFrame | Watermarks

_SITE: Final = field_decoder.byte_string(SITE_BYTES)
_EPOCH: Final = field_decoder.byte_string(EPOCH_BYTES)
_LABEL: Final = field_decoder.text(LABEL_BYTES)


def _bounded(read_array: FieldReader, most: int) -> FieldReader:
    def read(value: Any) -> Any:
        if type(value) is list and len(value) > most:
            raise ProtocolError(f"more than {most} entries", CloseCode.LIMIT)
        return read_array(value)

    return read


def _stream_position(value: Any) -> tuple[bytes, int]:
    if type(value) is not list or len(value) != 2:
        raise ProtocolError("expected an epoch and a frame number")
    return _EPOCH(value[0]), field_decoder.unsigned(0, FRAME_NUMBER_MAX)(value[1])


_INBOUND: Final = field_decoder.struct(
    Inbound,
    {
        "epoch": _EPOCH,
        "next": field_decoder.unsigned(1, FRAME_NUMBER_MAX),
        "digest": field_decoder.byte_string(0, DIGEST_BYTES),
    },
)
_READS: Final[Mapping[str, FieldReader]] = {
    "bundle": field_decoder.struct(
        Bundle,
        {
            "tag": field_decoder.byte_string(MESH_TAG_BYTES),
            "site": _SITE,
            "public_key": field_decoder.byte_string(PUBLIC_KEY_BYTES),
            "to": field_decoder.optional(_SITE),
            "name": _LABEL,
            "software": _LABEL,
            "scope": field_decoder.array(field_decoder.text(HELLO_BYTES)),
            "after": field_decoder.optional(_bounded(field_decoder.array(_stream_position), BUNDLE_CURSORS)),
            "holds": field_decoder.mapping(_SITE, _INBOUND, FRONTIER_SITES),
        },
    ),
    "asks": field_decoder.struct(
        BundleRequests,
        {
            "site": _SITE,
            "requests": _bounded(lambda value: tuple(field_decoder.byte_strings(value)), REQUESTS_PER_PEER),
        },
    ),
    "seal": field_decoder.struct(Seal, {"record": lambda value: field_decoder.byte_strings([value])[0]}),
}


def _decode_map(data: bytes, expected: str) -> dict[str, Any]:
    """Return a frame's fields without its type tag `t`, which must equal `expected`."""
    try:
        cbor.check_items_untrusted(data, CONTROL_FRAME_ITEMS)
        value = cbor.decode_untrusted(data)
    except CodecError as error:
        raise ProtocolError(f"a frame is not deterministic CBOR: {error}") from None
    tag = value.pop("t", None) if type(value) is dict else None
    if type(value) is not dict or tag != expected:
        raise ProtocolError(f"expected a frame of type {expected}")
    return value


def decode_head_untrusted(data: bytes) -> Bundle:
    """Decode the header. It is not authenticated until the seal is verified."""
    if len(data) > HELLO_BYTES:
        raise ProtocolError(f"the header has {len(data)} bytes; the limit is {HELLO_BYTES}", CloseCode.LIMIT)
    value = _decode_map(data, "bundle")
    version = field_decoder.u64(value.pop("v", None))  # checked first: later versions may have other keys
    if version != BUNDLE_VERSION:
        raise ProtocolError(
            f"it has format {version}, but this meshnode reads {BUNDLE_VERSION}; use the same version on both devices",
            CloseCode.VERSION,
        )
    head: Bundle = _read_fields("bundle", value)
    if site_id_of(head.public_key) != head.site:
        raise ProtocolError("the writer's public key does not match its site id")
    return head


def check_seal_untrusted(data: bytes, head: Bundle, mesh_id: bytes, digest: bytes) -> None:
    """Raise ProtocolError unless the header's site signed this digest for this mesh."""
    seal: Seal = _read_fields("seal", _decode_map(data, "seal"))
    try:
        envelope = cose.split_untrusted(seal.record, SEAL_TYPE)
        cose.check_signature(envelope, mesh_id, head.public_key)
    except EnvelopeError as error:
        raise ProtocolError(f"invalid seal: {error}", CloseCode.NOT_AUTHENTICATED) from None
    if envelope.kid != head.site or envelope.payload != cbor.encode({"digest": digest}):
        raise ProtocolError("the contents do not match the seal", CloseCode.NOT_AUTHENTICATED)


def decode_part_untrusted(data: bytes) -> Part:
    """Decode a frame between the header and the seal."""
    tag = _tag_in_untrusted(data)
    if tag in ("introduce", "watermarks"):
        control: Any = decode_control_untrusted(data)
        return control  # type: ignore[no-any-return]
    if tag == "asks":
        asks: BundleRequests = _read_fields(tag, _decode_map(data, tag))
        return asks
    return decode_events_untrusted(data, FEATURES)


def _tag_in_untrusted(data: bytes) -> str:
    """Read a frame's tag without decoding it. In deterministic CBOR, `t` is the first key."""
    # After the map's header come the key "t" and its value. A text of under 24 bytes starts with 0x60 plus its length.
    length = data[3] - 0x60 if data[1:3] == b"\x61t" and len(data) > 3 else 0
    return data[4 : 4 + length].decode("ascii", "replace") if 0 < length < 24 else ""


def _read_fields(tag: str, value: dict[str, Any]) -> Any:
    try:
        return _READS[tag](value)
    except ProtocolError as error:
        raise ProtocolError(f"{tag}: {error}", error.code) from None
