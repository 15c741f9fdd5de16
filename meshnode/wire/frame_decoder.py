"""Decode and validate a peer's frames (protocol §8, §10, §12).

All input is untrusted, and only ProtocolError is raised.
"""

from collections.abc import Mapping
from itertools import pairwise
from typing import Any, Final, cast

from msgspec import structs

from meshnode import limits
from meshnode.codec import cbor
from meshnode.codec.digest import DIGEST_BYTES
from meshnode.codec.ed25519 import PUBLIC_KEY_BYTES, SIGNATURE_BYTES
from meshnode.codec.framing import FrameReader
from meshnode.errors import CloseCode, CodecError, ProtocolError
from meshnode.model.progress_report import ID_BYTES, ReportVersion
from meshnode.model.site import SITE_BYTES
from meshnode.wire import frames, pairing_code
from meshnode.wire.comparison_decoder import CHECKSUM_FRAMES, COMPARE_FRAMES, DELETED_FRAMES
from meshnode.wire.deflate import inflate_untrusted
from meshnode.wire.field_decoder import (
    FieldReader,
    array,
    boolean,
    byte_string,
    byte_string_array,
    byte_strings,
    hlc,
    mapping,
    optional,
    struct,
    text,
    u64,
    unsigned,
)
from meshnode.wire.offer_encoding import offered_untrusted


def _events(value: Any) -> list[bytes]:
    events = byte_strings(value)
    if len(events) > limits.BATCH_EVENTS:
        raise ProtocolError(f"a batch of {len(events)} events is larger than {limits.BATCH_EVENTS}", CloseCode.LIMIT)
    return events


_NUMBER: Final = unsigned(1, limits.FRAME_NUMBER_MAX)
_SITE: Final = byte_string(SITE_BYTES)
_EPOCH: Final = byte_string(frames.EPOCH_BYTES)
_DIGEST: Final = byte_string(DIGEST_BYTES)
_REQUEST_ID: Final = byte_string(frames.REQUEST_ID_BYTES)
_NONCE: Final = byte_string(frames.NONCE_BYTES)
_MAC: Final = byte_string(frames.MAC_BYTES)
_PUBLIC_KEY: Final = byte_string(PUBLIC_KEY_BYTES)
_LABEL: Final = text(limits.LABEL_BYTES)
_NAME: Final = text(limits.NAME_BYTES, 1)


def _watermark(value: Any) -> frames.WatermarkEntry:
    if type(value) is not list or len(value) != 5:
        raise ProtocolError("not a site, schema, table, physical and logical time")
    site, schema, table, physical, logical = value
    return frames.WatermarkEntry(_SITE(site), _NAME(schema), _NAME(table), u64(physical), u64(logical))


# `next` and `digest` are only compared with the sender's state, so they need not be consistent with each other.
_INBOUND: Final = struct(
    frames.Inbound,
    {"epoch": _EPOCH, "next": _NUMBER, "digest": byte_string(0, DIGEST_BYTES)},
    open_ended=True,
)
_AFTER: Final = struct(frames.After, {"epoch": _EPOCH, "no": u64})
_HELLO: Final = struct(
    frames.Hello,
    {
        "site": _SITE,
        "name": _LABEL,
        "software": _LABEL,
        "incarnation": byte_string(frames.INCARNATION_BYTES),
        "boot": byte_string(frames.BOOT_BYTES),
        "wall": u64,
        "hlc": hlc,
        "scope": array(text(limits.HELLO_BYTES)),  # parsed by parse_scope_untrusted
        "features": array(text(limits.HELLO_BYTES)),
        "inbound": optional(_INBOUND),
        "max_hlc": mapping(_SITE, hlc),
    },
    open_ended=True,
)
_TABLE_REQUEST: Final = struct(frames.Request, {"id": _REQUEST_ID, "what": _NAME, "schema": _NAME, "table": _NAME})
_SITE_REQUEST: Final = struct(frames.Request, {"id": _REQUEST_ID, "what": _NAME, "site": _SITE})
_CLOCK: Final = mapping(_SITE, lambda value: min(u64(value), limits.COUNTER_MAX), limits.FRONTIER_SITES)


def _hello(value: dict[str, Any]) -> frames.Hello:
    # Check the version first: a later one may have other keys, and should get a version error.
    version = u64(value.pop("v", None))
    if version != frames.VERSION:
        raise ProtocolError(f"the peer speaks version {version}, this node {frames.VERSION}", CloseCode.VERSION)
    hello: frames.Hello = _HELLO(value)
    return hello


def _request(value: dict[str, Any]) -> frames.Request:
    """Read a request to resend the events of a table or of an author, as its field `what` says."""
    what, covering = value.get("what"), value.pop("covering", None)
    if what != frames.WHAT_TABLE and what != frames.WHAT_SITE:
        raise ProtocolError("field `what` must be table or site")
    if covering is not None and (covering is not True or what != frames.WHAT_TABLE):
        raise ProtocolError("covering must be true, and is allowed only in a table request")
    request: frames.Request = (_TABLE_REQUEST if what == frames.WHAT_TABLE else _SITE_REQUEST)(value)
    return structs.replace(request, covering=covering)


def _if_key(key: str, read_with: FieldReader, read_without: FieldReader) -> FieldReader:
    """Return a reader for a frame with an optional key."""
    return lambda value: (read_with if key in value else read_without)(value)


def _ascending(read_item: FieldReader, most: int) -> FieldReader:
    read_array = array(read_item, most)

    def read(value: Any) -> tuple[Any, ...]:
        items: tuple[Any, ...] = read_array(value)
        if any(after <= before for before, after in pairwise(items)):
            raise ProtocolError("entries are not in ascending order")
        return items

    return read


_BATCH: Final[Mapping[str, FieldReader]] = {"epoch": _EPOCH, "no": _NUMBER, "clock": _CLOCK, "events": _events}
_PLAIN_BATCH: Final = struct(frames.BatchFrame, _BATCH)
_ACK_FIELDS: Final[Mapping[str, FieldReader]] = {
    "epoch": _EPOCH,
    "no": _NUMBER,
    "digest": _DIGEST,
    "hlc": hlc,
    "rejected": array(u64),
    "held": u64,
    "dropped": u64,
}
_ACK: Final = struct(frames.Ack, _ACK_FIELDS)
_OFFER_ACK: Final = struct(frames.Ack, {**_ACK_FIELDS, "wanted": _ascending(u64, limits.OFFER_EVENTS)})


def _stage(value: Any) -> frames.Stage:
    if type(value) is not str or value not in list(frames.Stage):
        raise ProtocolError(f"not one of {', '.join(frames.Stage)}")
    return frames.Stage(value)


_PHASE: Final = struct(
    frames.Phase,
    {
        "stage": _stage,
        "omits": boolean,
        "until": hlc,
        **dict.fromkeys(("done", "total"), unsigned(0, limits.COUNTER_MAX)),
    },
)
_PHASED_BATCH: Final = struct(frames.BatchFrame, {**_BATCH, "phase": _PHASE})


def _report_version(value: Any) -> ReportVersion:
    """Read the version of a member's progress report. The digest is empty if there is no report."""
    if type(value) is not list or len(value) != 2:
        raise ProtocolError("not a pair of sequence number and digest")
    return ReportVersion(u64(value[0]), byte_string(0, ID_BYTES)(value[1]))


_RECORDS: Final = byte_string_array()
_PROGRESS: Final = struct(
    frames.Progress,
    {"have": mapping(_SITE, _report_version, limits.REPORT_SITES), "reports": byte_string_array(limits.REPORT_SITES)},
)
_CONTROL: Final[Mapping[str, FieldReader]] = {
    "introduce": struct(frames.Introduce, {"records": _RECORDS}),
    "hello": _hello,
    "ack": _if_key("wanted", _OFFER_ACK, _ACK),
    "nak": struct(frames.Nak, {"epoch": _EPOCH, "expected": u64, "reason": _LABEL}),
    "watermarks": struct(frames.Watermarks, {"after": _AFTER, "entries": array(_watermark)}),
    "request": _request,
    "bye": struct(frames.Bye, {"code": u64, "reason": _LABEL}),
    "links": struct(frames.Links, {"sites": _ascending(_SITE, limits.LINKED_SITES)}),
    "progress": _PROGRESS,
    "backlog": struct(frames.Pending, {"events": unsigned(0, limits.COUNTER_MAX)}),
    "iroh": struct(frames.IrohRecords, {"records": byte_string_array(limits.IROH_RECORDS)}),
    **COMPARE_FRAMES,
    **CHECKSUM_FRAMES,
    **DELETED_FRAMES,
}
_BUNDLED_EVENTS: Final[Mapping[str, FieldReader]] = {
    "open": struct(frames.Open, {"epoch": _EPOCH, "next": _NUMBER}),
    "batch": _PLAIN_BATCH,
    "records": struct(frames.Records, {"epoch": _EPOCH, "no": _NUMBER, "records": byte_strings}),
    "answered": struct(frames.Answered, {"epoch": _EPOCH, "no": _NUMBER, "id": _REQUEST_ID}),
}
_EVENTS: Final[Mapping[str, FieldReader]] = {
    **_BUNDLED_EVENTS,
    "batch": _if_key("phase", _PHASED_BATCH, _PLAIN_BATCH),
    "live": struct(frames.Live, _BATCH),
    "offer": struct(frames.Offer, {"epoch": _EPOCH, "no": _NUMBER, "events": offered_untrusted}),
}


def _with_optional_app(kind: type[frames.Frame], reads: Mapping[str, FieldReader]) -> FieldReader:
    return _if_key("app", struct(kind, {**reads, "app": text(limits.LABEL_BYTES, 1)}), struct(kind, reads))


_PAIRING: Final[Mapping[str, FieldReader]] = {
    "pair-hello": struct(frames.PairHello, {"invite": byte_string(frames.INVITE_ID_BYTES), "nonce": _NONCE}),
    "pair-open": struct(frames.PairOpen, {"nonce": _NONCE}),
    "pair": _with_optional_app(
        frames.Pair, {"public_key": _PUBLIC_KEY, "name": _LABEL, "mac": _MAC, "sig": byte_string(SIGNATURE_BYTES)}
    ),
    "paired": struct(frames.Paired, {"mac": _MAC, "records": _RECORDS, "name": _LABEL}),
}
_COMMITTED: Final[Mapping[str, FieldReader]] = {"commit": byte_string(DIGEST_BYTES), "name": _LABEL}
_NEARBY: Final[Mapping[str, FieldReader]] = {
    "near-hello": _with_optional_app(frames.NearHello, _COMMITTED),
    "near-open": struct(frames.NearOpen, _COMMITTED),
    "near-reveal": struct(frames.NearReveal, {"nonce": byte_string(pairing_code.NONCE_BYTES)}),
    "near-yes": struct(frames.NearYes, {}),
    "near-welcome": struct(
        frames.NearWelcome,
        {
            "mesh": byte_string(len(pairing_code.NO_MESH)),
            "founder": _PUBLIC_KEY,
            "records": _RECORDS,
            "port": unsigned(1, 65535),
        },
    ),
}
_SIZE_LIMITS: Final[Mapping[str, int]] = {"hello": limits.HELLO_BYTES, "introduce": limits.INTRODUCE_BYTES}


def _decode(data: bytes, reads: Mapping[str, FieldReader], items: int) -> Any:
    """Decode a frame with the reader that `reads` has for its tag. `items` limits its CBOR items."""
    try:
        cbor.check_items_untrusted(data, items)
        value = cbor.decode_untrusted(data)
    except CodecError as error:
        raise ProtocolError(f"a frame is not deterministic CBOR: {error}") from None
    if type(value) is not dict:
        raise ProtocolError("a frame must be a map")
    tag = value.pop("t", None)
    if type(tag) is not str or tag not in reads:
        raise ProtocolError(f"unexpected frame type: {tag[:32]!r}" if type(tag) is str else "a frame's t must be text")
    if len(data) > _SIZE_LIMITS.get(tag, len(data)):
        raise ProtocolError(f"{tag}: {len(data)} bytes exceed the limit of {_SIZE_LIMITS[tag]}", CloseCode.LIMIT)
    if tag == "batch" and "deflated" in value:
        _inflate_events(value)
    try:
        return reads[tag](value)
    except ProtocolError as error:
        raise ProtocolError(f"{tag}: {error}", error.code) from None


def _inflate_events(value: dict[str, Any]) -> None:
    packed = value.pop("deflated")
    if type(packed) is not bytes or "events" in value:
        raise ProtocolError("deflated must be a byte string and cannot be combined with events")
    unpacked = inflate_untrusted(packed)
    try:
        cbor.check_items_untrusted(unpacked, limits.EVENT_FRAME_ITEMS)
        value["events"] = cbor.decode_untrusted(unpacked)
    except CodecError as error:
        raise ProtocolError(f"deflated does not contain deterministic CBOR: {error}") from None


def decode_control_untrusted(data: bytes) -> frames.ControlFrame:
    return cast("frames.ControlFrame", _decode(data, _CONTROL, limits.CONTROL_FRAME_ITEMS))


def boot_in_untrusted(control: bytes) -> bytes | None:
    """Return the boot id from the hello at the start of a control stream, or None if there is no valid hello."""
    try:
        # An `introduce` frame may precede the hello.
        for data in FrameReader(limits.INTRODUCE_BYTES).feed(control):
            frame = decode_control_untrusted(data)
            if isinstance(frame, frames.Hello):
                return frame.boot
    except ProtocolError:
        return None
    return None


def decode_events_untrusted(data: bytes) -> frames.EventFrame:
    return cast("frames.EventFrame", _decode(data, _EVENTS, limits.EVENT_FRAME_ITEMS))


def decode_bundled_events_untrusted(data: bytes) -> frames.EventFrame:
    """Decode an event frame of a bundle, which has no offers, live frames or catch-ups (protocol §8.12)."""
    return cast("frames.EventFrame", _decode(data, _BUNDLED_EVENTS, limits.EVENT_FRAME_ITEMS))


def decode_pairing_untrusted(data: bytes) -> frames.PairingFrame:
    return cast("frames.PairingFrame", _decode(data, _PAIRING, limits.EVENT_FRAME_ITEMS))


def decode_nearby_untrusted(data: bytes) -> frames.NearbyFrame:
    return cast("frames.NearbyFrame", _decode(data, _NEARBY, limits.EVENT_FRAME_ITEMS))
