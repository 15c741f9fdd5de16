"""Sign, verify and parse change events under the protocol's restrictions (SSP/1 §1, §3, §4, protocol §4).

An event's id is the hash of its bytes, so its payload must have exactly one encoding. Parsing enforces that by encoding
the payload again and comparing. Local and received events thus pass the same checks, which are in the encoder. A
payload is parsed only after its signature has been verified.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, cast

import msgspec

from meshnode.codec import cbor, cose
from meshnode.codec.digest import blake3_256
from meshnode.errors import CodecError, EnvelopeError, MalformedError, UsageError
from meshnode.limits import EVENT_BYTES, KEY_COLUMNS, KIB, NAME_BYTES, PAYLOAD_COLUMNS, VALUE_BYTES
from meshnode.model.blobs import (
    REFERENCE_SUFFIX,
    Attachment,
    LargeValue,
    content_of,
    decode_references_untrusted,
    encode_references,
    reference_in,
)
from meshnode.model.hlc import U64_MAX, Hlc, Rank, rank_bytes
from meshnode.model.site import SiteKey
from meshnode.model.tokens import is_lost_value, with_lost_values

CONTENT_TYPE: Final = "sovm/ssp-event-v1"
UPSERT: Final = "upsert"
DELETE: Final = "delete"
ANCESTRY_CELL: Final = ":meshnode-seen"

type Scalar = bool | int | float | str | bytes | None
type Cell = Scalar | LargeValue
type KeyValue = int | str | bytes

# The payload's fields in deterministic CBOR order.
_FIELDS: Final = (
    "payload",
    "row_key",
    "operation",
    "table_name",
    "hlc_logical",
    "table_schema",
    "hlc_physical_ms",
)
_OPENING: Final = cbor.head(0xA0, len(_FIELDS)) + cbor.encode(_FIELDS[0])
_ROW_KEY: Final = cbor.encode(_FIELDS[1])
_NULL: Final = cbor.encode(None)
_PLAIN: Final = frozenset({type(None), bool, bytes})
_SIZED: Final = frozenset({str, bytes})
_MAPS: Final = (dict, Mapping)  # the first is faster to test for
_NO_COLUMNS: Final[tuple[str, ...]] = ()
_LAYOUT_CACHE_SIZE: Final = 128  # at most 100 KiB each, so a peer that invents names cannot exhaust memory
_INT_MIN: Final = -(2**63)
_INT_MAX: Final = 2**63 - 1
_REFERENCE_BYTES: Final = REFERENCE_SUFFIX.encode()
_PAYLOAD_BYTES: Final = cose.largest_payload(CONTENT_TYPE, EVENT_BYTES)
_SMALLEST_MOVED: Final = 2 * KIB  # 256 values below this size leave half an event for the key
_RESERVED_STARTS: Final = (b"sqlite_", b"meshnode_")


class Event(msgspec.Struct, frozen=True, gc=False):
    """A change event and its exact signed bytes (SSP/1 §2, byte stability)."""

    site: bytes
    event_id: bytes
    data: bytes
    schema: str
    table: str
    key: dict[str, KeyValue] | None  # None or empty: dropped as `empty-key` (SSP/1 §13.6)
    key_bytes: bytes  # deterministic CBOR of the row key
    columns: dict[str, Cell] | None  # None deletes the row
    hlc: Hlc
    referring: tuple[str, ...] = ()  # the columns that refer to a blob (protocol §24)
    ancestry: bytes | None = None  # the ancestry cell, which is not among `columns` (`model/ancestry.py`)

    @property
    def is_annotation(self) -> bool:
        """Whether the event writes no cell, and only carries ancestry or values that have lost (protocol §27.1)."""
        # The first byte of the ancestry cell is 1 for an annotation. Lost values travel under reserved column names.
        is_flagged = self.ancestry is not None and self.ancestry[:1] == b"\1"
        return is_flagged and all(map(is_lost_value, self.columns or ()))

    @property
    def written_or_lost(self) -> dict[str, Cell]:
        """The cells that the event writes, or an annotation's lost values under their columns' names."""
        return with_lost_values(self.columns or {}) if self.is_annotation else self.columns or {}

    def references(self) -> dict[str, LargeValue | Attachment]:
        """Return the large values and attachments that the event writes, by column."""
        return {name: found for name in self.referring if (found := reference_in((self.columns or {})[name]))}

    @property
    def rank(self) -> Rank:
        """The sort key: the clock followed by the event id (protocol §1)."""
        return rank_bytes(self.hlc, self.site, self.event_id)


class Draft(msgspec.Struct, frozen=True, gc=False):
    """An event before it is signed: its payload, then the fields of `Event` from `schema` on."""

    payload: bytes
    schema: str
    table: str
    key: dict[str, KeyValue] | None
    key_bytes: bytes
    columns: dict[str, Cell] | None
    hlc: Hlc
    referring: tuple[str, ...]
    ancestry: bytes | None

    def to_event(self, site: bytes, data: bytes) -> Event:
        return Event(site, blake3_256(data), data, *msgspec.structs.astuple(self)[1:])


def is_reserved(schema: str, table: str) -> bool:
    """Return whether either name has a prefix reserved for SQLite or meshnode, or contains a dot (protocol §4)."""
    # bytes.lower() folds only ASCII letters, as the protocol requires.
    return any("." in name or name[:9].encode().lower().startswith(_RESERVED_STARTS) for name in (schema, table))


def signers_untrusted(events: Iterable[bytes]) -> set[bytes]:
    """Return the sites that the events claim as signers. Malformed events yield arbitrary bytes."""
    return {cose.kid_at(data, CONTENT_TYPE) for data in events}


def split_event_untrusted(data: bytes) -> cose.Envelope:
    """Check an event's size and split its envelope (protocol §6). Raises MalformedError."""
    if len(data) > EVENT_BYTES:
        raise MalformedError(f"an event of {len(data)} bytes exceeds the limit of {EVENT_BYTES}")
    return cose.split_untrusted(data, CONTENT_TYPE)


def parse_event_untrusted(envelope: cose.Envelope, data: bytes) -> Event:
    """Parse an event whose signature has been verified. Raises MalformedError if it violates the protocol."""
    try:
        value = cbor.load_untrusted(envelope.payload)
        if type(value) is not dict or tuple(value) != _FIELDS:
            raise MalformedError(f"an event's payload must be a map of {', '.join(_FIELDS)}, in this order")
        columns, key, operation, table, logical, schema, physical = value.values()
        if operation != (DELETE if columns is None else UPSERT):
            raise MalformedError("operation must be upsert with a payload map, or delete with null")
        # Encoding it again also validates every field, and the order of the columns.
        key_bytes = _encode_key(key)[1]
        if _encode(schema, table, key_bytes, _encode_columns(columns)[1], physical, logical) != envelope.payload:
            raise MalformedError("the payload is not deterministic CBOR")
    except CodecError as error:
        raise MalformedError(str(error)) from None
    return _event(envelope, data, value, key_bytes)


def reparse_event(data: bytes, key_bytes: bytes) -> Event:
    """Parse bytes that `parse_event_untrusted` has accepted, without validating them again."""
    envelope = split_event_untrusted(data)
    return _event(envelope, data, cbor.load_untrusted(envelope.payload), key_bytes)


def _event(envelope: cose.Envelope, data: bytes, payload: dict[str, Any], key_bytes: bytes) -> Event:
    """Build an event from its decoded payload, separating the ancestry cell and decoding references to blobs."""
    columns, key, _, table, logical, schema, physical = payload.values()
    hlc, referring = Hlc(physical, logical), _NO_COLUMNS
    ancestry = _take_ancestry(columns)
    if columns and _REFERENCE_BYTES in envelope.payload:  # a quick test for the suffix of a reference's column
        columns, referring = decode_references_untrusted(columns)
    return Event(envelope.kid, blake3_256(data), data, schema, table, key, key_bytes, columns, hlc, referring, ancestry)


def _take_ancestry(columns: dict[str, Any] | None) -> bytes | None:
    """Remove and return the cell that names the earlier writes that the event had seen, or return None."""
    if columns and ANCESTRY_CELL in columns and type(columns[ANCESTRY_CELL]) is bytes:
        cell: bytes = columns.pop(ANCESTRY_CELL)
        return cell
    return None


def encode_key(key: Mapping[str, KeyValue]) -> bytes:
    """Return a row key as events encode it. Raises UsageError if it violates the protocol."""
    try:
        return _encode_key(key)[1]
    except (MalformedError, CodecError) as error:
        raise UsageError(str(error)) from None


def key_bytes_untrusted(data: bytes) -> bytes:
    """Return an event's encoded row key without validating the rest, which is faster. Raises MalformedError."""
    try:
        payload: Any = cbor.load_untrusted(split_event_untrusted(data).payload)
        return _encode_key(payload["row_key"])[1]
    except (CodecError, KeyError, TypeError) as error:
        raise MalformedError(f"an event has no readable row key: {error}") from None


def ancestry_untrusted(data: bytes) -> bytes | None:
    """Return an event's ancestry cell without validating the rest, which is faster. Raises MalformedError."""
    try:
        payload: Any = cbor.load_untrusted(split_event_untrusted(data).payload)
        return _take_ancestry(payload["payload"])
    except (CodecError, KeyError, TypeError) as error:
        raise MalformedError(f"an event has no readable payload: {error}") from None


def open_event_untrusted(data: bytes, *, mesh_id: bytes, key_of: Callable[[bytes], bytes | None]) -> Event:
    """Check size, envelope, signer, signature and shape in that order (protocol §6). Raises EnvelopeError."""
    (opened,) = open_events_untrusted([data], mesh_id=mesh_id, key_of=key_of)
    if isinstance(opened, EnvelopeError):
        raise opened
    return opened


def open_events_untrusted(
    events: Sequence[bytes], *, mesh_id: bytes, key_of: Callable[[bytes], bytes | None]
) -> list[Event | EnvelopeError]:
    """Verify and parse a batch, returning an event or an error for each input.

    All signatures are verified before any payload is parsed. That is 10% faster than alternating, where libsodium and
    the interpreter evict each other from the CPU caches.
    """
    signed: list[cose.Envelope | EnvelopeError] = []
    for data in events:
        try:
            envelope = split_event_untrusted(data)
            cose.check_envelope(envelope, external_aad=mesh_id, key_of=key_of)
            signed.append(envelope)
        except EnvelopeError as error:
            signed.append(_without_traceback(error))
    opened: list[Event | EnvelopeError] = []
    for data, each in zip(events, signed, strict=True):
        try:
            opened.append(parse_event_untrusted(each, data) if isinstance(each, cose.Envelope) else each)
        except EnvelopeError as error:
            opened.append(_without_traceback(error))
    return opened


def _without_traceback(error: EnvelopeError) -> EnvelopeError:
    """Strip the traceback, whose frames would keep the decoded event in memory."""
    error.__context__ = None
    return error.with_traceback(None)


def author_event(
    key: SiteKey,
    mesh_id: bytes,
    *,
    schema: str,
    table: str,
    row_key: Mapping[str, KeyValue] | None,
    columns: Mapping[str, Cell] | None,
    hlc: Hlc,
    store: Callable[[str | bytes], LargeValue] | None = None,
    ancestry: bytes | None = None,
) -> Event:
    return sign_drafts(key, mesh_id, [draft_event(schema, table, row_key, columns, hlc, store, ancestry)])[0]


def sign_drafts(key: SiteKey, mesh_id: bytes, drafts: Sequence[Draft]) -> list[Event]:
    """Sign a batch. As in `open_events_untrusted`, running libsodium apart from other work is faster."""
    site = key.site
    signed = cose.seal_all(CONTENT_TYPE, site, [each.payload for each in drafts], external_aad=mesh_id, sign=key.sign)
    return [draft.to_event(site, data) for draft, data in zip(drafts, signed, strict=True)]


def draft_event(
    schema: str,
    table: str,
    row_key: Mapping[str, KeyValue] | None,
    columns: Mapping[str, Cell] | None,
    hlc: Hlc,
    store: Callable[[str | bytes], LargeValue] | None = None,
    ancestry: bytes | None = None,
) -> Draft:
    """Encode an upsert, or a delete if `columns` is None. Raises UsageError if the write violates the protocol.

    If the event would be too large, its largest values are replaced by the references that `store` returns.
    """
    # Sizes and names of the values that may move to blobs, smallest first.
    movable = _large_value_candidates(columns) if columns and store else []
    if ancestry is not None:
        columns = {**(columns or {}), ANCESTRY_CELL: ancestry}
    while True:
        may_fit = not movable or sum(size for size, _ in movable) <= EVENT_BYTES  # avoids encoding huge values
        if may_fit:
            draft = _draft(schema, table, row_key, columns, hlc)
            if len(draft.payload) <= _PAYLOAD_BYTES:
                return draft
            if not movable:
                size = len(draft.payload) + EVENT_BYTES - _PAYLOAD_BYTES
                raise UsageError(f"this write needs a change of {size} bytes; the limit is {EVENT_BYTES}")
        assert columns
        assert store
        _, largest = movable.pop()
        columns = {**columns, largest: store(cast("str | bytes", columns[largest]))}


def _large_value_candidates(columns: Mapping[str, Any]) -> list[tuple[int, str]]:
    """Return the size and column of each value that may move to a blob, smallest first.

    Raises UsageError for a value that is too large even for that.
    """
    sizes = []
    for name, value in columns.items():
        if type(value) in _SIZED and len(value) >= _SMALLEST_MOVED:
            if (size := len(content_of(value))) > VALUE_BYTES:
                raise UsageError(
                    f"column {name!r}: a value of {size} bytes exceeds the limit of {VALUE_BYTES}; use an attachment"
                )
            sizes.append((size, name))
    return sorted(sizes)


def _draft(
    schema: str, table: str, row_key: Mapping[str, KeyValue] | None, columns: Mapping[str, Cell] | None, hlc: Hlc
) -> Draft:
    """Encode a write without moving any value to a blob. The draft's cells are those that a peer will parse."""
    try:
        key, key_bytes = _encode_key(row_key)
        # A cell that already refers to a blob is sent under a suffixed column name.
        if columns and any(map(reference_in, columns.values())):
            names, _ = _encode_columns(dict.fromkeys(columns))  # checked and sorted
            columns = encode_references({name: columns[name] for name in names or ()})
        ordered, cells = _encode_columns(columns)
        payload = _encode(schema, table, key_bytes, cells, hlc[0], hlc[1])
    except (MalformedError, CodecError) as error:
        raise UsageError(str(error)) from None
    referring = _NO_COLUMNS  # the columns that refer to blobs
    ancestry = _take_ancestry(ordered)
    # Decode the references again, so that the author applies the same cells as its peers.
    if ordered and _REFERENCE_BYTES in payload:
        ordered, referring = decode_references_untrusted(ordered)
    return Draft(payload, schema, table, key, key_bytes, ordered, hlc, referring, ancestry)


def _encode(schema: Any, table: Any, key_bytes: bytes, cells: bytes, physical: Any, logical: Any) -> bytes:
    """Encode an event payload, a delete if `cells` is null. Raises MalformedError if it violates the protocol."""
    if type(schema) is not str or type(table) is not str:
        raise MalformedError(f"table_schema and table_name must be text of 1 to {NAME_BYTES} bytes")
    if type(physical) is not int or not 0 <= physical <= U64_MAX:
        raise MalformedError("hlc_physical_ms must be an unsigned 64-bit integer")
    if type(logical) is not int or not 0 <= logical <= U64_MAX:
        raise MalformedError("hlc_logical must be an unsigned 64-bit integer")
    before_logical, before_physical = _encode_constant_parts(schema, table, DELETE if cells == _NULL else UPSERT)
    clock = cbor.head(0, logical) + before_physical + cbor.head(0, physical)
    return b"".join((_OPENING, cells, _ROW_KEY, key_bytes, before_logical, clock))


@lru_cache(maxsize=_LAYOUT_CACHE_SIZE)
def _encode_constant_parts(schema: str, table: str, operation: str) -> tuple[bytes, bytes]:
    """Return the bytes between the row key and the logical clock, and between the logical and physical clocks."""
    _check_name(schema, "table_schema")
    _check_name(table, "table_name")
    before = ("operation", operation, "table_name", table, "hlc_logical")
    after = ("table_schema", schema, "hlc_physical_ms")
    return b"".join(map(cbor.encode, before)), b"".join(map(cbor.encode, after))


@lru_cache(maxsize=_LAYOUT_CACHE_SIZE, typed=True)  # an object that merely equals a str must miss the cache
def _layout(*names: Any) -> tuple[tuple[str, bytes], ...]:
    """Validate, sort and encode column names. Cached, because events repeat the same few columns."""
    for name in names:
        _check_name(name, "a column name")
    return tuple((name, cbor.encode(name)) for name in sorted(names, key=cbor.text_order))


def _check_name(name: Any, what: str) -> None:
    if type(name) is not str or not 0 < len(name) <= NAME_BYTES:
        raise MalformedError(f"{what} must be text of 1 to {NAME_BYTES} bytes")
    if not name.isascii():
        try:
            size = len(name.encode())
        except UnicodeEncodeError:  # a lone surrogate, which only a local write can contain
            raise MalformedError(f"{what} must be valid Unicode text") from None
        if size > NAME_BYTES:
            raise MalformedError(f"{what} must be text of 1 to {NAME_BYTES} bytes")


def _encode_key(key: Any) -> tuple[dict[str, KeyValue] | None, bytes]:
    """Return a row key in deterministic order, and encoded. Rejects types that SQLite treats as equal (protocol §4)."""
    if key is None:
        return None, _NULL
    if not isinstance(key, _MAPS) or len(key) > KEY_COLUMNS:
        raise MalformedError(f"row_key must be null or a map of at most {KEY_COLUMNS} columns")
    return _encode_map(key, is_key=True)


def _encode_columns(columns: Any) -> tuple[dict[str, Cell] | None, bytes]:
    """Return an event's cells in deterministic order, and encoded."""
    if columns is None:
        return None, _NULL
    if not isinstance(columns, _MAPS) or len(columns) > PAYLOAD_COLUMNS:
        raise MalformedError(f"a payload must be null or a map of at most {PAYLOAD_COLUMNS} columns")
    return _encode_map(columns, is_key=False)


def _encode_map(given: Mapping[str, Any], *, is_key: bool) -> tuple[dict[str, Any], bytes]:
    """Sort, validate and encode the values of a key or payload in one pass."""
    ordered, pieces = {}, [cbor.head(0xA0, len(given))]
    for name, encoded_name in _layout(*given):
        value = ordered[name] = given[name]
        kind = type(value)
        if kind is str:
            pieces += encoded_name, cbor.text(value)
            continue
        if kind is int:
            if not _INT_MIN <= value <= _INT_MAX:
                what = "key column" if is_key else "column"
                raise MalformedError(f"{what} {name!r}: an integer must be in the signed 64-bit range")
            pieces += encoded_name, cbor.integer(value)
            continue
        if is_key and kind is not bytes:
            raise MalformedError(f"key column {name!r}: a key must be an integer, text or a byte string")
        if not (math.isfinite(value) if kind is float else kind in _PLAIN):
            raise MalformedError(f"column {name!r}: a value must be null, bool, integer, finite float, text or bytes")
        pieces += encoded_name, cbor.byte_string(value) if kind is bytes else cbor.dump_scalar(value)
    return ordered, b"".join(pieces)
