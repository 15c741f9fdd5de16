"""The stored forms of a base row in `meshnode_base.row`. The adoption feature defines the row's fields.

The *full* form is the MessagePack array of those fields. A *settled* row, which the file shows as the store has it, has
a short record instead (`layouts.py`): the reference, and a `_Short` array. A row with an unsigned change is never
settled, so the only record of such a change depends on no layout.

In either form, a large value is replaced by its digest (`store/tables/base_values.py`).
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from meshnode.codec.digest import DIGEST_BYTES, blake3_256, derive_key
from meshnode.codec.encoders import msgpack_encoder
from meshnode.store.sqlite import layouts
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.layouts import REFERENCE_BYTES, TAG
from meshnode.store.sqlite.oversized import OVERSIZED

type Content = str | bytes

_UNREADABLE_TEXT, _STORED_VALUE, _OVERSIZED = range(3)  # MessagePack extension types
_STORED_VALUE_HEAD: Final = bytes([0xC7, DIGEST_BYTES, _STORED_VALUE])
_TEXT_CONTEXT: Final = "meshnode 2027 base text v1"
_HLC_BYTES: Final = 16  # a clock is an HLC and a site id
# The fields of a settled row from `mapped` to `local`, and the defaults of all fields after `values`.
_SETTLED: Final[list[Any]] = [{}, None, None, "", False, [], [], False, False, {}]
_DEFAULTS: Final[list[Any]] = [[], [], b"", "", {}, *_SETTLED, {}, b"", []]


class _Layout(msgspec.Struct, array_like=True):
    names: list[str]  # of the cells
    unclocked: dict[str, bytes]  # the empty entries of `other_clocks`, as for the key
    site: bytes  # the end of `usual_clock`


class _Short(msgspec.Struct, array_like=True):
    cells: list[Any]
    claims: list[bytes]
    parents: list[tuple[int, bytes]]
    hlc: bytes  # the start of `usual_clock`
    order: bytes | None  # None if it equals `usual_clock`
    clocks: dict[str, bytes] = {}  # the rest of `other_clocks`
    kept: dict[str, Any] = {}


class StoredValue:
    """Takes the place of a large value, and equals it. `read` returns the content that has a digest."""

    # Not a dataclass or tuple, so that other encoders fail instead of writing it as if it were the value.
    __slots__ = ("_read", "digest")

    def __init__(self, digest: bytes, read: Callable[[bytes], Content] | None = None) -> None:
        self.digest = digest
        self._read = read

    def load(self) -> Content:
        assert self._read is not None
        return self._read(self.digest)

    def __conform__(self, _protocol: object) -> Content:
        """Give SQLite the content, if a statement binds the value."""
        return self.load()

    def __eq__(self, other: object) -> bool:
        if type(other) is StoredValue:
            return self.digest == other.digest
        return (type(other) is bytes or type(other) is str) and self.digest == digest_of(other)

    def __hash__(self) -> int:
        return hash(self.load())


def digest_of(content: Content) -> bytes:
    """Return a value's digest, which differs between a text and a blob of the same bytes."""
    return derive_key(_TEXT_CONTEXT, content.encode()) if isinstance(content, str) else blake3_256(content)


def loaded(value: Any) -> Any:
    """Return the content of a `StoredValue`, and any other cell as it is."""
    return value.load() if type(value) is StoredValue else value


def all_loaded(cells: dict[str, Any]) -> dict[str, Any]:
    return {name: loaded(value) for name, value in cells.items()}


def may_have_stored_value(record: bytes) -> bool:
    return _STORED_VALUE_HEAD in record


def _encode_cell(value: Any) -> msgspec.msgpack.Ext:
    """Encode a placeholder or invalid UTF-8 as an extension type, so that it does not come back as a blob."""
    if type(value) is StoredValue:
        return msgspec.msgpack.Ext(_STORED_VALUE, value.digest)
    return msgspec.msgpack.Ext(_OVERSIZED if value is OVERSIZED else _UNREADABLE_TEXT, bytes(value))


def decode_cell(code: int, data: memoryview) -> bytes | StoredValue:
    if code == _OVERSIZED:
        return OVERSIZED
    return StoredValue(bytes(data)) if code == _STORED_VALUE else UnreadableText(data)


encode: Final = msgpack_encoder(enc_hook=_encode_cell)
_decode_full = msgspec.msgpack.Decoder(list[Any], ext_hook=decode_cell).decode
_decode_short = msgspec.msgpack.Decoder(_Short, ext_hook=decode_cell).decode
_decode_layout = lru_cache(maxsize=256)(msgspec.msgpack.Decoder(_Layout).decode)


def is_short(stored: bytes) -> bool:
    return stored[:1] == TAG


def short_form(references: layouts.References, fields: Sequence[Any]) -> bytes | None:
    """Return the short record for a base row's fields, or None if it must be stored in full."""
    values, claims, parents, order, hidden, kept, *rest, other_clocks, usual, unconverted = fields
    if hidden or unconverted or rest != _SETTLED:
        return None
    unclocked, clocks = other_clocks, None
    if any(other_clocks.values()):
        unclocked = {name: clock for name, clock in other_clocks.items() if not clock}
        clocks = {name: clock for name, clock in other_clocks.items() if clock}
    if not (reference := references[encode(([*values], unclocked, usual[_HLC_BYTES:]))]):
        return None
    short = [*values.values()], claims, parents, usual[:_HLC_BYTES], None if order == usual else order
    return reference + encode((*short, clocks or {}, kept) if clocks or kept else short)


def shorten(references: layouts.References, stored: bytes) -> bytes:
    """Return a stored row in its short form, if it has one. `check` reports a damaged row, which stays as it is."""
    try:
        fields = _decode_full(stored)
        fields += _DEFAULTS[len(fields) - 1 :]  # an earlier release had fewer fields
        return short_form(references, fields) or stored
    except msgspec.DecodeError, ValueError, TypeError, AttributeError:
        return stored


def settled_fields(tx: Tx, stored: bytes) -> tuple[dict[str, Any], _Short, dict[str, bytes], bytes]:
    """Return a short record's values, array, `other_clocks` and `usual_clock`. Raises ValueError if it is damaged."""
    if (packed := layouts.get(tx, stored[:REFERENCE_BYTES])) is None:
        raise ValueError("its column names are missing")
    layout, short = _decode_layout(packed), _decode_short(memoryview(stored)[REFERENCE_BYTES:])
    values = dict(zip(layout.names, short.cells, strict=True))
    return values, short, layout.unclocked | short.clocks, short.hlc + layout.site
