"""The stored forms of a base row in `meshnode_base.row`. The adoption feature defines the row's fields.

The *full* form is the MessagePack array of those fields. A *settled* row, which the file shows as the store has it, has
a short record instead (`layouts.py`): the reference, and a `_Short` array. A row with an unsigned change is never
settled, so the only record of such a change depends on nothing else.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from meshnode.codec.encoders import msgpack_encoder
from meshnode.store.sqlite import layouts
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.layouts import REFERENCE_BYTES, TAG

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


def _encode_text(value: Any) -> msgspec.msgpack.Ext:
    """Encode text that is not UTF-8 as an extension type, so that it does not come back as a blob."""
    return msgspec.msgpack.Ext(0, bytes(value))


def decode_text(_code: int, data: memoryview) -> UnreadableText:
    return UnreadableText(data)


encode: Final = msgpack_encoder(enc_hook=_encode_text)
_decode_full = msgspec.msgpack.Decoder(list[Any], ext_hook=decode_text).decode
_decode_short = msgspec.msgpack.Decoder(_Short, ext_hook=decode_text).decode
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
