"""Named values in `meshnode_meta`: the mesh and site identity, the clock and counters."""

import struct
from collections.abc import Mapping
from contextlib import suppress
from itertools import chain
from typing import Any, Final

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.model.hlc import ZERO, Hlc, Stride
from meshnode.store.sqlite.database import Queryable, Tx, fetch_cached

MESH_ID: Final = "mesh_id"
FOUNDER: Final = "founder"  # public key
SITE: Final = "site"
DEVICE_NAME: Final = "device_name"  # the name that this device last announced, if it was ever renamed
HOME: Final = "home"  # the path of the home, in a database that is kept elsewhere
FILE_KEY: Final = "file_key"  # of an application's encrypted files, once the store has got another key
INCARNATION: Final = "incarnation"
DUPLICATE_IDENTITY: Final = "twin"  # when this site was seen running twice (protocol §8.8)
CLOCK: Final = "clock"
REWOUND_AT: Final = "rewound_at"  # events before this log position may be ahead of the clock (protocol §16)
STRIDE: Final = "clock_stride"
LOST_UNTIL: Final = "lost_until"  # own events up to this time may be missing; removed when a new ancestry period begins
RESUMED_AT: Final = "resumed_at"  # the clock of the first new write after a restore
NEXT_POSITION: Final = "next_position"
NEXT_CHANGE: Final = "next_change"
NEXT_CONFLICT_CHANGE: Final = "next_conflict_change"
POLICY_GENERATION: Final = "policy_generation"
VISIBILITY_RULES: Final = "visibility_rules"  # the version of the rules by which adopted files hide rows
PROJECTION: Final = "projection"  # in an attached app's database: identifies the source of the copy

_PAIR: Final = struct.Struct(">QQ")
_READ: Final = "SELECT value FROM meshnode_meta WHERE name = ?"


def read(tx: Queryable, name: str) -> Any:
    rows = fetch_cached(tx, _READ, (name,))
    return rows[0][0] if rows else None


def read_bytes(tx: Tx, name: str) -> bytes:
    """Return a required byte string. Raises CorruptStateError if it is missing or has another type."""
    value = read(tx, name)
    if not isinstance(value, bytes):
        raise CorruptStateError(f"{name} is missing or invalid in the database: {REPAIR_ADVICE}")
    return value


def read_records[T](tx: Tx, kind: type[T], prefix: str) -> dict[str, T]:
    """Decode the MessagePack values whose names have a prefix, by name. An unreadable one is left out."""
    records = {}
    for name, value in tx.execute("SELECT name, value FROM meshnode_meta WHERE instr(name, ?) = 1", (prefix,)):
        with suppress(msgspec.DecodeError, TypeError):
            records[name] = msgspec.msgpack.decode(value, type=kind)
    return records


def has_prefix(tx: Tx, prefix: str) -> bool:
    """Return whether any name has a prefix, which must not contain a wildcard."""
    return tx.execute("SELECT 1 FROM meshnode_meta WHERE name GLOB ? LIMIT 1", (f"{prefix}*",)).fetchone() is not None


def write(tx: Tx, name: str, value: int | str | bytes) -> None:
    write_all(tx, {name: value})


def write_all(tx: Tx, values: Mapping[str, int | str | bytes]) -> None:
    sql = f"INSERT OR REPLACE INTO meshnode_meta (name, value) VALUES {', '.join(['(?, ?)'] * len(values))}"  # noqa: S608
    changed = {(name,): [(value,)] for name, value in values.items()}
    tx.write_through(sql, [tuple(chain.from_iterable(values.items()))], _READ, changed)


def remove(tx: Tx, name: str) -> None:
    tx.execute("DELETE FROM meshnode_meta WHERE name = ?", (name,))


def read_counter(tx: Tx, name: str) -> int:
    """Return the next value of a monotonic counter, starting at 1."""
    value = read(tx, name)
    if value is None:
        return 1
    if not isinstance(value, int):
        raise CorruptStateError(f"the counter {name} in the database cannot be read; {REPAIR_ADVICE}")
    return value


def read_clock(tx: Tx) -> Hlc:
    value = read(tx, CLOCK)
    if value is None:
        return ZERO
    if not isinstance(value, bytes) or len(value) != _PAIR.size:
        raise CorruptStateError(f"the clock in the database cannot be read; {REPAIR_ADVICE}")
    return Hlc(*_PAIR.unpack(value))


def read_hlc(tx: Tx, name: str) -> Hlc | None:
    """Return a stored clock reading, or None if it is missing or unreadable."""
    value = read(tx, name)
    return Hlc(*_PAIR.unpack(value)) if isinstance(value, bytes) and len(value) == _PAIR.size else None


def pack_hlc(hlc: Hlc) -> bytes:
    return _PAIR.pack(*hlc)


def write_hlc(tx: Tx, name: str, hlc: Hlc) -> None:
    write(tx, name, pack_hlc(hlc))


def read_stride(tx: Tx) -> Stride:
    """Return the extra step by which a restored device's clock avoids reusing readings. It is 0 if never restored."""
    value = read(tx, STRIDE)
    return Stride(*_PAIR.unpack(value)) if isinstance(value, bytes) and len(value) == _PAIR.size else Stride()


def write_stride(tx: Tx, stride: Stride) -> None:
    write(tx, STRIDE, _PAIR.pack(*stride))


def write_clock(tx: Tx, clock: Hlc) -> None:
    """Save the HLC in the transaction that used it (SSP/1 §13.5, clock durability)."""
    write_hlc(tx, CLOCK, clock)


def may_publish(tx: Tx, beside: bytes | None) -> bool:
    """Return whether the database matches `beside`, the incarnation stored with the key, and has no known duplicate."""
    return bool(read(tx, INCARNATION) == beside) and read(tx, DUPLICATE_IDENTITY) is None
