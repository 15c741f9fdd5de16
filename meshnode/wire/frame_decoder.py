"""Decode and validate a peer's frames (profile §8, §10, §12).

All input is untrusted, and only ProtocolError is raised.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from typing import Any, Final

from msgspec import structs

from meshnode.codec import cbor
from meshnode.codec.digest import DIGEST_BYTES
from meshnode.codec.ed25519 import PUBLIC_KEY_BYTES, SIGNATURE_BYTES
from meshnode.codec.framing import FrameReader
from meshnode.errors import CloseCode, CodecError, ProtocolError
from meshnode.limits import (
    BATCH_EVENTS,
    CONTROL_FRAME_ITEMS,
    COUNTER_MAX,
    EVENT_FRAME_ITEMS,
    FRAME_NUMBER_MAX,
    FRONTIER_SITES,
    HELLO_BYTES,
    INTRODUCE_BYTES,
    IROH_RECORDS,
    LABEL_BYTES,
    LINKED_SITES,
    NAME_BYTES,
    OFFER_EVENTS,
    REPORT_SITES,
)
from meshnode.model.progress_report import ID_BYTES, ReportVersion
from meshnode.model.site import SITE_BYTES
from meshnode.wire import field_decoder, frames, pairing_code
from meshnode.wire.comparison_decoder import CHECKSUM_FRAMES, COMPARE_FRAMES, DELETED_FRAMES
from meshnode.wire.deflate import inflate_untrusted
from meshnode.wire.field_decoder import FieldReader
from meshnode.wire.offer_encoding import offered_untrusted

NO_FEATURES: Final[frozenset[str]] = frozenset()


def _events(value: Any) -> list[bytes]:
    events = field_decoder.byte_strings(value)
    if len(events) > BATCH_EVENTS:
        raise ProtocolError(f"a batch of {len(events)} events is larger than {BATCH_EVENTS}", CloseCode.LIMIT)
    return events


_NUMBER: Final = field_decoder.unsigned(1, FRAME_NUMBER_MAX)
_SITE: Final = field_decoder.byte_string(SITE_BYTES)
_EPOCH: Final = field_decoder.byte_string(frames.EPOCH_BYTES)
_DIGEST: Final = field_decoder.byte_string(DIGEST_BYTES)
_REQUEST_ID: Final = field_decoder.byte_string(frames.REQUEST_ID_BYTES)
_NONCE: Final = field_decoder.byte_string(frames.NONCE_BYTES)
_MAC: Final = field_decoder.byte_string(frames.MAC_BYTES)
_LABEL: Final = field_decoder.text(LABEL_BYTES)
_NAME: Final = field_decoder.text(NAME_BYTES, 1)


def _watermark(value: Any) -> frames.WatermarkEntry:
    if type(value) is not list or len(value) != 5:
        raise ProtocolError("not a site, schema, table, physical and logical time")
    site, schema, table, physical, logical = value
    return frames.WatermarkEntry(
        _SITE(site), _NAME(schema), _NAME(table), field_decoder.u64(physical), field_decoder.u64(logical)
    )


# `next` and `digest` are only compared with the sender's state, so they need not be consistent with each other.
_INBOUND: Final = field_decoder.struct(
    frames.Inbound,
    {"epoch": _EPOCH, "next": _NUMBER, "digest": field_decoder.byte_string(0, DIGEST_BYTES)},
    open_ended=True,
)
_AFTER: Final = field_decoder.struct(frames.After, {"epoch": _EPOCH, "no": field_decoder.u64})
_HELLO: Final = field_decoder.struct(
    frames.Hello,
    {
        "site": _SITE,
        "name": _LABEL,
        "software": _LABEL,
        "incarnation": field_decoder.byte_string(frames.INCARNATION_BYTES),
        "boot": field_decoder.byte_string(frames.BOOT_BYTES),
        "wall": field_decoder.u64,
        "hlc": field_decoder.hlc,
        "scope": field_decoder.array(field_decoder.text(HELLO_BYTES)),  # parsed by parse_scope_untrusted
        "features": field_decoder.array(field_decoder.text(HELLO_BYTES)),
        "inbound": field_decoder.optional(_INBOUND),
        "max_hlc": field_decoder.mapping(_SITE, field_decoder.hlc),
    },
    open_ended=True,
)
_TABLE_REQUEST: Final = field_decoder.struct(
    frames.Request, {"id": _REQUEST_ID, "what": _NAME, "schema": _NAME, "table": _NAME}
)
_SITE_REQUEST: Final = field_decoder.struct(frames.Request, {"id": _REQUEST_ID, "what": _NAME, "site": _SITE})
_CLOCK: Final = field_decoder.mapping(_SITE, lambda value: min(field_decoder.u64(value), COUNTER_MAX), FRONTIER_SITES)


def _hello(value: dict[str, Any]) -> frames.Hello:
    # Check the version first: a later one may have other keys, and should get a version error.
    version = field_decoder.u64(value.pop("v", None))
    if version != frames.VERSION:
        raise ProtocolError(f"the peer speaks version {version}, this node {frames.VERSION}", CloseCode.VERSION)
    hello: frames.Hello = _HELLO(value)
    return hello


def _request(value: dict[str, Any]) -> frames.Request:
    """Read a request to resend the events of a table or of an author, as its field `what` says."""
    what = value.get("what")
    if what != frames.WHAT_TABLE and what != frames.WHAT_SITE:
        raise ProtocolError("field `what` must be table or site")
    request: frames.Request = (_TABLE_REQUEST if what == frames.WHAT_TABLE else _SITE_REQUEST)(value)
    return request


def _covering_request(value: dict[str, Any]) -> frames.Request:
    """Read a request that may ask for only the events behind a table's current rows (feature `covering`)."""
    covering = value.pop("covering", None)
    if covering is not None and (covering is not True or value.get("what") != frames.WHAT_TABLE):
        raise ProtocolError("covering must be true, and is allowed only in a table request")
    return structs.replace(_request(value), covering=covering)


def _ascending(read_item: FieldReader, most: int) -> FieldReader:
    """Return a reader for an array in strictly ascending order."""
    read_array = field_decoder.array(read_item)

    def read(value: Any) -> tuple[Any, ...]:
        items: tuple[Any, ...] = read_array(value)
        if len(items) > most:
            raise ProtocolError(f"more than {most} entries", CloseCode.LIMIT)
        if any(after <= before for before, after in pairwise(items)):
            raise ProtocolError("entries are not in ascending order")
        return items

    return read


_BATCH: Final[Mapping[str, FieldReader]] = {"epoch": _EPOCH, "no": _NUMBER, "clock": _CLOCK, "events": _events}
_PLAIN_BATCH: Final = field_decoder.struct(frames.BatchFrame, _BATCH)
_ACK_FIELDS: Final[Mapping[str, FieldReader]] = {
    "epoch": _EPOCH,
    "no": _NUMBER,
    "digest": _DIGEST,
    "hlc": field_decoder.hlc,
    "rejected": field_decoder.array(field_decoder.u64),
    "held": field_decoder.u64,
    "dropped": field_decoder.u64,
}
_ACK: Final = field_decoder.struct(frames.Ack, _ACK_FIELDS)
_OFFER_ACK: Final = field_decoder.struct(
    frames.Ack, {**_ACK_FIELDS, "wanted": _ascending(field_decoder.u64, OFFER_EVENTS)}
)


def _ack(value: dict[str, Any]) -> frames.Ack:
    """Read an ack. That of an offer also lists the events that the peer wants (feature `offer`)."""
    ack: frames.Ack = (_OFFER_ACK if "wanted" in value else _ACK)(value)
    return ack


def _stage(value: Any) -> frames.Stage:
    if type(value) is not str or value not in list(frames.Stage):
        raise ProtocolError(f"not one of {', '.join(frames.Stage)}")
    return frames.Stage(value)


_PHASE: Final = field_decoder.struct(
    frames.Phase,
    {
        "stage": _stage,
        "omits": field_decoder.boolean,
        "until": field_decoder.hlc,
        **dict.fromkeys(("done", "total"), field_decoder.unsigned(0, COUNTER_MAX)),
    },
)
_PHASED_BATCH: Final = field_decoder.struct(frames.BatchFrame, {**_BATCH, "phase": _PHASE})


def _batch(value: dict[str, Any]) -> frames.BatchFrame:
    """Read a batch that may have the key `phase` (feature `state`)."""
    batch: frames.BatchFrame = (_PHASED_BATCH if "phase" in value else _PLAIN_BATCH)(value)
    return batch


def _report_version(value: Any) -> ReportVersion:
    """Read the version of a member's progress report. The digest is empty if there is no report."""
    if type(value) is not list or len(value) != 2:
        raise ProtocolError("not a pair of sequence number and digest")
    return ReportVersion(field_decoder.u64(value[0]), field_decoder.byte_string(0, ID_BYTES)(value[1]))


def _byte_strings(most: int) -> FieldReader:
    def read(value: Any) -> tuple[bytes, ...]:
        if len(field_decoder.byte_strings(value)) > most:
            raise ProtocolError(f"more than {most} entries", CloseCode.LIMIT)
        return tuple(value)

    return read


_PROGRESS: Final = field_decoder.struct(
    frames.Progress,
    {"have": field_decoder.mapping(_SITE, _report_version, REPORT_SITES), "reports": _byte_strings(REPORT_SITES)},
)
_CONTROL: Final[Mapping[str, FieldReader]] = {
    "introduce": field_decoder.struct(
        frames.Introduce, {"records": lambda value: tuple(field_decoder.byte_strings(value))}
    ),
    "hello": _hello,
    "ack": _ACK,
    "nak": field_decoder.struct(frames.Nak, {"epoch": _EPOCH, "expected": field_decoder.u64, "reason": _LABEL}),
    "watermarks": field_decoder.struct(
        frames.Watermarks, {"after": _AFTER, "entries": field_decoder.array(_watermark)}
    ),
    "request": _request,
    "bye": field_decoder.struct(frames.Bye, {"code": field_decoder.u64, "reason": _LABEL}),
}
_CONTROL_BY_FEATURE: Final[Mapping[str, Mapping[str, FieldReader]]] = {
    frames.FEATURE_COVERING: {"request": _covering_request},
    frames.FEATURE_OFFER: {
        "ack": _ack,
        "links": field_decoder.struct(frames.Links, {"sites": _ascending(_SITE, LINKED_SITES)}),
    },
    frames.FEATURE_VERIFY: COMPARE_FRAMES,
    frames.FEATURE_CHECKSUMS: CHECKSUM_FRAMES,
    frames.FEATURE_DELETED: DELETED_FRAMES,
    frames.FEATURE_PROGRESS: {"progress": _PROGRESS},
    frames.FEATURE_BACKLOG: {
        "backlog": field_decoder.struct(frames.Pending, {"events": field_decoder.unsigned(0, COUNTER_MAX)})
    },
    frames.FEATURE_IROH: {"iroh": field_decoder.struct(frames.IrohRecords, {"records": _byte_strings(IROH_RECORDS)})},
}
_EVENTS: Final[Mapping[str, FieldReader]] = {
    "open": field_decoder.struct(frames.Open, {"epoch": _EPOCH, "next": _NUMBER}),
    "batch": _PLAIN_BATCH,
    "records": field_decoder.struct(
        frames.Records, {"epoch": _EPOCH, "no": _NUMBER, "records": field_decoder.byte_strings}
    ),
    "answered": field_decoder.struct(frames.Answered, {"epoch": _EPOCH, "no": _NUMBER, "id": _REQUEST_ID}),
}
_EVENTS_BY_FEATURE: Final[Mapping[str, Mapping[str, FieldReader]]] = {
    frames.FEATURE_STATE: {"batch": _batch},
    frames.FEATURE_LIVE: {"live": field_decoder.struct(frames.Live, _BATCH)},
    frames.FEATURE_OFFER: {
        "offer": field_decoder.struct(frames.Offer, {"epoch": _EPOCH, "no": _NUMBER, "events": offered_untrusted})
    },
}
_PAIRING: Final[Mapping[str, FieldReader]] = {
    "pair-hello": field_decoder.struct(
        frames.PairHello,
        {"invite": field_decoder.byte_string(frames.INVITE_ID_BYTES), "nonce": _NONCE},
    ),
    "pair-open": field_decoder.struct(frames.PairOpen, {"nonce": _NONCE}),
    "pair": field_decoder.struct(
        frames.Pair,
        {
            "public_key": field_decoder.byte_string(PUBLIC_KEY_BYTES),
            "name": _LABEL,
            "mac": _MAC,
            "sig": field_decoder.byte_string(SIGNATURE_BYTES),
        },
    ),
    "paired": field_decoder.struct(
        frames.Paired,
        {
            "mac": _MAC,
            "records": lambda value: tuple(field_decoder.byte_strings(value)),
            "name": _LABEL,
        },
    ),
}
_COMMITTED: Final[Mapping[str, FieldReader]] = {"commit": field_decoder.byte_string(DIGEST_BYTES), "name": _LABEL}
_NEARBY: Final[Mapping[str, FieldReader]] = {
    "near-hello": field_decoder.struct(frames.NearHello, _COMMITTED),
    "near-open": field_decoder.struct(frames.NearOpen, _COMMITTED),
    "near-reveal": field_decoder.struct(
        frames.NearReveal, {"nonce": field_decoder.byte_string(pairing_code.NONCE_BYTES)}
    ),
    "near-yes": field_decoder.struct(frames.NearYes, {}),
    "near-welcome": field_decoder.struct(
        frames.NearWelcome,
        {
            "mesh": field_decoder.byte_string(len(pairing_code.NO_MESH)),
            "founder": field_decoder.byte_string(PUBLIC_KEY_BYTES),
            "records": lambda value: tuple(field_decoder.byte_strings(value)),
            "port": field_decoder.unsigned(1, 65535),
        },
    ),
}
_SIZE_LIMITS: Final[Mapping[str, int]] = {"hello": HELLO_BYTES, "introduce": INTRODUCE_BYTES}


def _readers_for(
    plain: Mapping[str, FieldReader], more: Mapping[str, Mapping[str, FieldReader]], features: frozenset[str]
) -> Mapping[str, FieldReader]:
    """Return a stream's frame readers, including those of the negotiated features."""
    reads = dict(plain)
    for feature in features:
        reads.update(more.get(feature, {}))
    return reads


def _split_tag(data: bytes, reads: Mapping[str, FieldReader], items: int) -> tuple[str, dict[str, Any]]:
    """Return a frame's tag, which must be a key of `reads`, and its other fields. `items` limits its CBOR items."""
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
    return tag, value


def _read(tag: str, value: dict[str, Any], reads: Mapping[str, FieldReader]) -> Any:
    try:
        return reads[tag](value)
    except ProtocolError as error:
        raise ProtocolError(f"{tag}: {error}", error.code) from None


def _inflate_events(value: dict[str, Any]) -> None:
    """Replace `deflated` with the decompressed `events` (feature `deflate`)."""
    packed = value.pop("deflated")
    if type(packed) is not bytes or "events" in value:
        raise ProtocolError("deflated must be a byte string and cannot be combined with events")
    unpacked = inflate_untrusted(packed)
    try:
        cbor.check_items_untrusted(unpacked, EVENT_FRAME_ITEMS)
        value["events"] = cbor.decode_untrusted(unpacked)
    except CodecError as error:
        raise ProtocolError(f"deflated does not contain deterministic CBOR: {error}") from None


def decode_control_untrusted(data: bytes, features: frozenset[str] = NO_FEATURES) -> frames.ControlFrame:
    reads = _readers_for(_CONTROL, _CONTROL_BY_FEATURE, features)
    tag, value = _split_tag(data, reads, CONTROL_FRAME_ITEMS)
    frame: frames.ControlFrame = _read(tag, value, reads)
    return frame


def boot_in_untrusted(control: bytes) -> bytes | None:
    """Return the boot id from the hello at the start of a control stream, or None if there is no valid hello."""
    try:
        # An `introduce` frame may precede the hello.
        for data in FrameReader(INTRODUCE_BYTES).feed(control):
            frame = decode_control_untrusted(data)
            if isinstance(frame, frames.Hello):
                return frame.boot
    except ProtocolError:
        return None
    return None


def decode_events_untrusted(data: bytes, features: frozenset[str] = NO_FEATURES) -> frames.EventFrame:
    reads = _readers_for(_EVENTS, _EVENTS_BY_FEATURE, features)
    tag, value = _split_tag(data, reads, EVENT_FRAME_ITEMS)
    if tag == "batch" and frames.FEATURE_DEFLATE in features and "deflated" in value:
        _inflate_events(value)
    frame: frames.EventFrame = _read(tag, value, reads)
    return frame


def decode_pairing_untrusted(data: bytes) -> frames.PairingFrame:
    tag, value = _split_tag(data, _PAIRING, EVENT_FRAME_ITEMS)
    frame: frames.PairingFrame = _read(tag, value, _PAIRING)
    return frame


def decode_nearby_untrusted(data: bytes) -> frames.NearbyFrame:
    tag, value = _split_tag(data, _NEARBY, EVENT_FRAME_ITEMS)
    frame: frames.NearbyFrame = _read(tag, value, _NEARBY)
    return frame
