"""The stored form of an event in `meshnode_log.event`. Every reader of that column goes through this module.

`pack` cuts out the byte strings that the protocol repeats in every event, and `load` puts them back. The first byte
tells the forms apart:

    0x01, 0x02   an upsert or a delete: four lengths, then the parts between the fixed strings
    0x03         a delta: its source's log position, the row key with its length, and a `codec/deltas.py` frame.
                 Position 0 means no source. This is the only form that can depend on another row
    0x00         the rest is the original, which itself starts with one of these four bytes
    other        the original, as up to format 10

The encoded row key is never cut, so SQL's `instr` finds it in any form. To search for other bytes, use `may_contain`.
"""

import struct
from typing import Final, TypeGuard

from meshnode.codec import deltas
from meshnode.codec.digest import blake3_256
from meshnode.limits import EVENT_BYTES
from meshnode.store.sqlite.database import Queryable

# These strings are part of the stored format, so they are not derived from the codec.
_HEADER: Final = b"\x84\x58\x28\xa3\x01\x27\x03\x71sovm/ssp-event-v1\x04\x50"
_PAYLOAD: Final = b"\xa7\x67payload"
_ROW_KEY: Final = b"\x67row_key"
_OPERATIONS: Final = {1: b"\x69operation\x66upsert\x6atable_name", 2: b"\x69operation\x66delete\x6atable_name"}
_LOGICAL: Final = b"\x6bhlc_logical"
_PHYSICAL: Final = b"\x6ctable_schema\x64main\x6fhlc_physical_ms\x1b\x00\x00"
_TAIL_BYTES: Final = 72  # the rest of the physical time, and the signature with its head
_TAIL_START: Final = -len(_PHYSICAL) - _TAIL_BYTES
_ESCAPE: Final = b"\x00"
_DELTA: Final = b"\x03"
_DELTA_HEAD: Final = struct.Struct(">cqI")  # the tag, the source's position and the key's length
_TAGS: Final = (_ESCAPE, b"\x01", b"\x02", _DELTA)
_PREAMBLE_BYTES: Final = 5  # the tag and the four lengths
_SAVED_BYTES: Final = len(_HEADER + _PAYLOAD + _ROW_KEY + _OPERATIONS[1] + _LOGICAL + _PHYSICAL) - _PREAMBLE_BYTES
_LARGEST_PACKED: Final = 4096  # a larger event would gain under 3%, and `SIZE_SQL` would have to read all of it

SIZE_SQL: Final = (
    f"length(event) + CASE WHEN length(event) > {_LARGEST_PACKED} THEN 0"
    f" WHEN substr(event, 1, 1) IN (x'01', x'02') THEN {_SAVED_BYTES} ELSE 0 END"
)
"""An SQL expression for the original size of a log row's event, unless that is a delta."""


def may_contain(part: bytes) -> str:
    """Return an SQL condition that holds at least for the events that contain part of a column name."""
    return f"(instr(event, x'{part.hex()}') OR substr(event, 1, 1) = x'{_DELTA.hex()}')"


def pack(data: bytes) -> bytes:
    """Return the stored form of any byte string. One that lacks the usual layout is stored whole."""
    if len(data) <= _LARGEST_PACKED and data.startswith(_HEADER) and data.startswith(_PHYSICAL, _TAIL_START):
        signer, has_payload, rest = data[len(_HEADER) : _TAIL_START].partition(_PAYLOAD)
        # A key may contain these strings too. Searching from both ends towards it never cuts it.
        columns, has_key, rest = rest.partition(_ROW_KEY)
        rest, has_logical, logical = rest.rpartition(_LOGICAL)
        tag = 2 if columns == b"\xf6" else 1  # a delete's payload is CBOR null
        key, has_operation, table = rest.rpartition(_OPERATIONS[tag])
        numbers = (tag, len(signer), len(key), len(table), len(logical))
        if has_payload and has_key and has_logical and has_operation and max(numbers) <= 0xFF:
            return b"".join((bytes(numbers), signer, key, table, logical, columns, data[-_TAIL_BYTES:]))
    return _ESCAPE + data if data.startswith(_TAGS) else data


def packed_key(stored: object) -> bytes | None:
    """Return the encoded row key of an event that `pack` has cut, or None if only parsing can tell it."""
    if not isinstance(stored, bytes) or len(stored) < _PREAMBLE_BYTES or stored[0] not in _OPERATIONS:
        return None
    key_at = _PREAMBLE_BYTES + stored[1]
    part = stored[key_at : key_at + stored[2]]
    # If a value or the table's name contains one of these strings, the part has more than the key.
    return None if _ROW_KEY in part or _OPERATIONS[stored[0]] in part else part


def pack_delta(data: bytes, key_bytes: bytes, source_position: int = 0, source: bytes = b"") -> bytes:
    """Return an event's stored form as a delta against the event at a log position, or else just compressed."""
    return _DELTA_HEAD.pack(_DELTA, source_position, len(key_bytes)) + key_bytes + deltas.encode(data, source)


def is_delta(stored: object) -> TypeGuard[bytes]:
    return isinstance(stored, bytes) and stored.startswith(_DELTA) and len(stored) > _DELTA_HEAD.size


def source_of(stored: object) -> int:
    """Return the log position of the event that a stored one depends on, or 0."""
    return int(_DELTA_HEAD.unpack_from(stored)[1]) if is_delta(stored) else 0


def load[T](tx: Queryable, stored: T) -> T | bytes:
    """Return a logged event's original bytes. Damage to it or its source yields something `verified` rejects."""
    if not (position := source_of(stored)):
        return unpack(stored)
    row = tx.execute("SELECT CAST(event AS BLOB) FROM meshnode_log WHERE position = ?", (position,)).fetchone()
    return unpack(stored, unpack(row and row[0]) or b"")


def unpack[T](stored: T, source: bytes = b"") -> T | bytes:
    """Return the bytes that were packed, given those of the `source_of` event, if any. Never raises."""
    if not isinstance(stored, bytes) or not stored.startswith(_TAGS):
        return stored
    if stored.startswith(_DELTA):
        frame_at = _DELTA_HEAD.size + _DELTA_HEAD.unpack_from(stored)[2] if is_delta(stored) else 0
        return deltas.decode(stored[frame_at:], source, EVENT_BYTES) or b""
    # An escaped original, or a damaged value that is too short to hold the four lengths.
    if stored[0] == 0 or len(stored) < _PREAMBLE_BYTES:
        return stored[1:]
    key_at = _PREAMBLE_BYTES + stored[1]
    table_at = key_at + stored[2]
    logical_at = table_at + stored[3]
    columns_at = logical_at + stored[4]
    parts = (
        _HEADER,
        stored[_PREAMBLE_BYTES:key_at],
        _PAYLOAD,
        stored[columns_at:-_TAIL_BYTES],
        _ROW_KEY,
        stored[key_at:table_at],
        _OPERATIONS[stored[0]],
        stored[table_at:logical_at],
        _LOGICAL,
        stored[logical_at:columns_at],
        _PHYSICAL,
        stored[-_TAIL_BYTES:],
    )
    return b"".join(parts)


def id_prefix(event_id: bytes) -> int:
    return int.from_bytes(event_id[:8], signed=True)


def verified(tx: Queryable, stored: object, prefix: object) -> bytes | None:
    """Return the original bytes, or None if they do not match the row's id prefix (SSP/1 §3)."""
    data = load(tx, stored)
    return data if type(data) is bytes and id_prefix(blake3_256(data)) == prefix else None
