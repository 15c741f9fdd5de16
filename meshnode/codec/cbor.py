"""Deterministic CBOR for the profile's data model, enforced by re-encoding and comparing (protocol §2, SSP/1 §2)."""

import math
import mmap
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache, partial
from typing import Any, Final, NoReturn

import cbor2

from meshnode.errors import CodecError
from meshnode.limits import CBOR_DEPTH

# A list or dict of values; Any stands for the recursion, which type checkers cannot follow through `list`.
type Value = bool | int | float | str | bytes | list[Any] | dict[Any, Any] | None

_UNSIGNED_END: Final = 2**64
_MAX_ERROR_CHARACTERS: Final = 120  # cbor2's error messages may quote a key of any size, so they are cut to this length
_LARGE_BYTES: Final = 64 * 1024
_ATOMS: Final = frozenset({str, bytes, bool, type(None)})
_KEY_VALUES: Final = frozenset({str, bytes, int})


class _NoTags(Mapping[int, Any]):
    """Rejects every tag, so that cbor2's date, regex and shared-reference decoders never run on untrusted input."""

    def __getitem__(self, tag: int) -> NoReturn:
        raise ValueError(f"CBOR tag {tag} is not allowed")

    def __iter__(self) -> Iterator[int]:
        return iter(())

    def __len__(self) -> int:
        return 1  # cbor2 ignores an empty mapping


_NO_TAGS: Final = _NoTags()


def text_order(text: str) -> tuple[int, str]:
    """Return the sort key of a text map key: encoded length first, then code points (the UTF-8 byte order)."""
    return (len(text) if text.isascii() else len(text.encode()), text)


def _bytes_order(key: bytes) -> tuple[int, bytes]:
    return (len(key), key)


def _ordered_keys(value: dict[Any, Any]) -> list[Any]:
    """Sort a map's keys. With one key type per map, all canonical CBOR orderings agree (protocol §2)."""
    kinds = set(map(type, value))
    if kinds <= {str}:
        return sorted(value, key=text_order)
    if kinds == {bytes}:
        return sorted(value, key=_bytes_order)
    if kinds == {int} and min(value) >= 0 and max(value) < _UNSIGNED_END:
        return sorted(value)
    raise CodecError("map keys must be all text, all byte strings or all unsigned 64-bit integers")


def _checked(value: Any, depth: int) -> bool:
    """Validate the types and key order of `value`, and return whether it contains a float."""
    kind = type(value)
    if kind in _ATOMS:  # text, bytes, booleans and null
        return False
    if kind is int:
        if not -_UNSIGNED_END <= value < _UNSIGNED_END:
            raise CodecError("an integer must fit in 64 bits")
        return False
    if kind is float:
        if not math.isfinite(value):
            raise CodecError("cannot encode NaN or infinity")
        return True
    if kind is not list and kind is not dict:
        raise CodecError(f"cannot encode a value of type {kind.__name__}")
    if depth == CBOR_DEPTH:
        raise CodecError(f"value is nested deeper than {CBOR_DEPTH} levels")
    if kind is dict:
        if len(value) > 0 and _ordered_keys(value) != list(value):
            raise CodecError("map keys are not in deterministic order")
        value = value.values()
    has_floats = False
    for item in value:
        if type(item) not in _ATOMS:
            has_floats |= _checked(item, depth + 1)
    return has_floats


def _sorted(value: Any, depth: int) -> Any:
    """Copy `value` with every map sorted. Excessive nesting is left for `_checked` to reject."""
    if type(value) is list and depth < CBOR_DEPTH:
        return [_sorted(item, depth + 1) for item in value]
    if type(value) is dict and depth < CBOR_DEPTH:
        return {key: _sorted(value[key], depth + 1) for key in _ordered_keys(value)} if value else value
    return value


def _content_size(value: Any) -> int:
    """Return the total length of the strings in a validated value."""
    kind = type(value)
    if kind is bytes or kind is str:
        return len(value)
    return sum(map(_content_size, value.values() if kind is dict else value)) if kind is dict or kind is list else 0


def _require_memory(size: int) -> None:
    """Raise MemoryError unless cbor2 has room for data of this size, since it aborts the process if it has not."""
    if size > _LARGE_BYTES:
        try:
            mmap.mmap(-1, 4 * size).close()  # a buffer that doubles, and the result
        except OSError:
            raise MemoryError from None


def dump(value: Value, *, floats: bool) -> bytes:
    """Encode a validated, sorted value. `floats` selects the slower encoder, which shortens floats."""
    try:
        return cbor2.dumps(value, canonical=floats)
    except (cbor2.CBOREncodeError, ValueError) as error:  # a lone surrogate in text is a ValueError
        raise CodecError(f"cannot encode the value: {str(error)[:_MAX_ERROR_CHARACTERS]}") from None


dump_scalar: Final = partial(cbor2.dumps, canonical=True)
"""Encodes a validated number, boolean or null."""


def text(value: str) -> bytes:
    """Encode a text string, about twice as fast as `dump`."""
    try:
        data = value.encode()
    except UnicodeEncodeError:
        raise CodecError("cannot encode text that contains a lone surrogate") from None
    return head(0x60, len(data)) + data


def byte_string(value: bytes) -> bytes:
    return head(0x40, len(value)) + value


def integer(value: int) -> bytes:
    """Encode an integer of at most 64 bits, faster than `dump`."""
    return head(0, value) if value >= 0 else head(0x20, -1 - value)


def array(items: Collection[bytes]) -> bytes:
    """Join encoded items into an array. For small nested arrays, this is several times faster than `dump`."""
    return head(0x80, len(items)) + b"".join(items)


@lru_cache(maxsize=2048)  # a batch repeats the same lengths and times
def head(major: int, length: int) -> bytes:
    """Return the shortest CBOR head for a major type (in the upper three bits) and a length, count or value."""
    if length < 24:
        return (major | length).to_bytes()
    if length < 0x100:
        return ((major | 24) << 8 | length).to_bytes(2)
    if length < 0x1_0000:
        return ((major | 25) << 16 | length).to_bytes(3)
    if length < 0x1_0000_0000:
        return ((major | 26) << 32 | length).to_bytes(5)
    return ((major | 27) << 64 | length).to_bytes(9)


def load_untrusted(data: bytes) -> Any:
    """Decode CBOR, rejecting tags, indefinite lengths, duplicate keys and nesting beyond CBOR_DEPTH.

    This does not check that the encoding is deterministic. The caller must check types and key order, and compare the
    input with `dump`.
    """
    _require_memory(len(data))
    try:
        return cbor2.loads(
            data,
            semantic_decoders=_NO_TAGS,
            max_depth=CBOR_DEPTH,
            allow_indefinite=False,
            allow_duplicate_keys=False,
        )
    except (cbor2.CBORDecodeError, ValueError, TypeError, OverflowError, RecursionError) as error:
        if isinstance(error.__cause__, MemoryError):  # which says nothing about the data
            raise error.__cause__ from None
        raise CodecError(f"invalid or unsupported CBOR: {str(error)[:_MAX_ERROR_CHARACTERS]}") from None


def check_items_untrusted(data: bytes, most: int) -> None:
    """Raise CodecError above `most` items. This bounds memory: a one-byte empty array takes 70 once decoded."""
    at = 0
    items = 0
    end = len(data)
    if end <= most:
        return  # every item takes at least one byte
    while at < end:
        items += 1
        if items > most:
            raise CodecError(f"CBOR data has more than {most} items")
        first = data[at]
        info = first & 0x1F
        at += 1
        if info >= 24:  # 28 and above are not definite lengths; the decoder rejects them later
            width = 1 << (info - 24) if info < 28 else 0
            info = int.from_bytes(data[at : at + width], "big")
            at += width
        if 0x40 <= first < 0x80:  # skip the content of byte and text strings
            at += info


def encode(value: Value) -> bytes:
    """Return the deterministic encoding of `value`. Raises CodecError if it is outside the data model."""
    try:
        if type(value) is dict and set(map(type, value.values())) <= _KEY_VALUES:  # a row's key, which needs one pass
            for item in value.values():
                _checked(item, 1)
            return dump({key: value[key] for key in _ordered_keys(value)}, floats=False)
        ordered = _sorted(value, 0)
        has_floats = _checked(ordered, 0)
        _require_memory(_content_size(ordered))
        return dump(ordered, floats=has_floats)
    except UnicodeEncodeError:
        raise CodecError("cannot encode text that contains a lone surrogate") from None


def decode_untrusted(data: bytes) -> Value:
    """Decode `data`. Raises CodecError unless it is exactly the deterministic encoding of its value."""
    value: Value = load_untrusted(data)
    if dump(value, floats=_checked(value, 0)) != data:
        raise CodecError("the CBOR encoding is not deterministic")
    return value
