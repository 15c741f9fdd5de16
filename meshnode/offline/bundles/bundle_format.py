"""The bundle format: one direction of a sync session, stored in a signed file (protocol §8.12, path `bundle`).

```
file      = "meshnode bundle\n" frame*         a frame as on a stream: 4 bytes of length, big-endian, then CBOR (§7)
bundle    = { t:"bundle", v:1, tag: bstr8, site, public_key: bstr32, to: site / null, name, software, scope:[text],
              after: null / [[epoch, no]], holds: { site => { epoch, next, digest } } }        first, at most 64 KiB
blobs                                                           §24.4, in the form of `introduce` frames
introduce = { t:"introduce", records:[bstr] }                                         §7, omitted if too large
asks      = { t:"asks", site, requests:[bstr] }                 unanswered requests to that site: their frames, §8
open, records, batch, answered                                  §8, numbered from 1; batches may be deflated
watermarks                                                      §8, applied once all earlier frames are committed
seal      = { t:"seal", record: bstr }                                                last; nothing follows it
```

Frames appear in this order, with all `records` before any event. `tag` is the mesh tag, and a null `to` addresses any
member. `site` signs the seal record (content type `sovm/ssp-bundle-v1`, payload `{ digest }`) for the mesh, over the
BLAKE3-256 of all preceding bytes. A reader must verify the seal before using any frame. An `envelope` or a sync
folder encrypts the whole.

**Sender.** A bundle starts at the furthest position that the peer has confirmed, in a bundle or on a connection. It
starts at the beginning of the log if nothing is confirmed or the peer has an open request. Each bundle therefore
repeats what may have been lost, under a new epoch. `after` lists positions of which the receiver must have reached at
least one; it is null for a complete bundle. The peer confirms a bundle by naming its epoch, last frame and that frame's
digest in `holds`. If `holds` names no known bundle, the next one starts at the beginning.

**Receiver.** State is kept per peer and path, as for connections. Each frame is one transaction and advances the
cursor, but never past a frame with a rejected item, which the next bundle then repeats. A receiver that has reached no
position in `after` requests the full history, and treats the stream as incomplete until it arrives.
"""

from collections.abc import Mapping
from typing import Any, Final

from meshnode import limits
from meshnode.codec import cbor, cose
from meshnode.codec.digest import DIGEST_BYTES
from meshnode.codec.ed25519 import PUBLIC_KEY_BYTES
from meshnode.codec.framing import frame
from meshnode.errors import CloseCode, CodecError, EnvelopeError, ProtocolError
from meshnode.model.site import MESH_TAG_BYTES, SITE_BYTES, SiteKey, site_id_of
from meshnode.wire import field_decoder, frames
from meshnode.wire.field_decoder import FieldReader
from meshnode.wire.frame_decoder import decode_bundled_events_untrusted, decode_control_untrusted

MAGIC: Final = b"meshnode bundle\n"
BUNDLE_VERSION: Final = 1
SEAL_TYPE: Final = "sovm/ssp-bundle-v1"
SCHEMA_SITE: Final = bytes(16)  # `asks` frames for this site carry schema records (§21)
PROBE_SITE: Final = bytes(15) + b"\1"  # likewise for the rollback probes of `peer_cursors`


class Bundle(frames.Frame, frozen=True, tag="bundle"):
    tag: bytes
    site: bytes
    public_key: bytes
    to: bytes | None
    name: str
    software: str
    scope: tuple[str, ...]
    after: tuple[tuple[bytes, int], ...] | None
    holds: dict[bytes, frames.Inbound]
    v: int = BUNDLE_VERSION


class BundleRequests(frames.Frame, frozen=True, tag="asks"):
    site: bytes
    requests: tuple[bytes, ...]


class Seal(frames.Frame, frozen=True, tag="seal"):
    record: bytes


def encode_bundle_frame(part: frames.Frame) -> bytes:
    return frame(frames.encode_frame(part))


def seal(key: SiteKey, mesh_id: bytes, digest: bytes) -> bytes:
    payload = cbor.encode({"digest": digest})
    return encode_bundle_frame(Seal(cose.seal(SEAL_TYPE, key.site, payload, external_aad=mesh_id, sign=key.sign)))


type Part = frames.Introduce | BundleRequests | frames.EventFrame | frames.Watermarks

_SITE: Final = field_decoder.byte_string(SITE_BYTES)
_EPOCH: Final = field_decoder.byte_string(frames.EPOCH_BYTES)
_LABEL: Final = field_decoder.text(limits.LABEL_BYTES)


def _stream_position(value: Any) -> tuple[bytes, int]:
    if type(value) is not list or len(value) != 2:
        raise ProtocolError("expected an epoch and a frame number")
    return _EPOCH(value[0]), field_decoder.unsigned(0, limits.FRAME_NUMBER_MAX)(value[1])


_INBOUND: Final = field_decoder.struct(
    frames.Inbound,
    {
        "epoch": _EPOCH,
        "next": field_decoder.unsigned(1, limits.FRAME_NUMBER_MAX),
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
            "scope": field_decoder.array(field_decoder.text(limits.HELLO_BYTES)),
            "after": field_decoder.optional(field_decoder.array(_stream_position, limits.BUNDLE_CURSORS)),
            "holds": field_decoder.mapping(_SITE, _INBOUND, limits.FRONTIER_SITES),
        },
    ),
    "asks": field_decoder.struct(
        BundleRequests,
        {
            "site": _SITE,
            "requests": field_decoder.byte_string_array(limits.REQUESTS_PER_PEER),
        },
    ),
    "seal": field_decoder.struct(Seal, {"record": lambda value: field_decoder.byte_strings([value])[0]}),
}


def _decode_map(data: bytes, expected: str) -> dict[str, Any]:
    """Return a frame's fields without its type tag `t`, which must equal `expected`."""
    try:
        cbor.check_items_untrusted(data, limits.CONTROL_FRAME_ITEMS)
        value = cbor.decode_untrusted(data)
    except CodecError as error:
        raise ProtocolError(f"a frame is not deterministic CBOR: {error}") from None
    tag = value.pop("t", None) if type(value) is dict else None
    if type(value) is not dict or tag != expected:
        raise ProtocolError(f"expected a frame of type {expected}")
    return value


def decode_head_untrusted(data: bytes) -> Bundle:
    """Decode the header. It is not authenticated until the seal is verified."""
    if len(data) > limits.HELLO_BYTES:
        raise ProtocolError(f"the header has {len(data)} bytes; the limit is {limits.HELLO_BYTES}", CloseCode.LIMIT)
    value = _decode_map(data, "bundle")
    version = field_decoder.u64(value.pop("v", None))  # checked first: later versions may have other keys
    if version != BUNDLE_VERSION:
        raise ProtocolError(
            f"it has format {version}, which this meshnode cannot read; use the same version on both devices",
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
    tag = _tag_in_untrusted(data)
    if tag in ("introduce", "watermarks"):
        control: Any = decode_control_untrusted(data)
        return control  # type: ignore[no-any-return]
    if tag == "asks":
        asks: BundleRequests = _read_fields(tag, _decode_map(data, tag))
        return asks
    return decode_bundled_events_untrusted(data)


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
