"""What an event can carry of an application's row (protocol §4).

A value that is too large for an event travels as a blob, and the event has only a *reference* to it.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from meshnode.app_files.sqlite.tables import Values
from meshnode.limits import EVENT_BYTES, KIB, NAME_BYTES, PAYLOAD_COLUMNS, VALUE_BYTES
from meshnode.model.blobs import fits_reference, reference_in
from meshnode.model.unsynced import Cause
from meshnode.store.sqlite.database import UnreadableText

_PUBLISHED_LENGTH: Final = 256
_SHORT_TEXT: Final = VALUE_BYTES // 4  # characters, which fit however many bytes each takes
_ROOM: Final = EVENT_BYTES - 4 * KIB  # for the key and the values
KEY_BYTES: Final = _ROOM // 2
_COLUMN_COST: Final = NAME_BYTES + 8  # the longest name, and the headers
_REFERENCE_COST: Final = 512  # a column name and the longest reference


def is_valid_key(key: Sequence[Any]) -> bool:
    return key_problem(key) is None


def key_problem(key: Sequence[Any]) -> Cause | None:
    """Return why no event can name a row, or None."""
    if None in key:
        return Cause.NULL_KEY
    for value in key:
        if type(value) not in (int, str, bytes):
            return Cause.INVALID_TEXT_KEY if isinstance(value, UnreadableText) else Cause.FLOAT_KEY
    return Cause.LARGE_KEY if size_of(key) > KEY_BYTES else None


def value_problem(value: Any, column: str = "", key_bytes: int = 0) -> Cause | None:
    """Return why no event can carry a value, or None."""
    if value is None or type(value) is int:
        return None
    if type(value) is str and len(value) <= _SHORT_TEXT and fits_reference(column):
        return None
    if problem := _encoding_problem(value):
        return problem
    if (size := _size(value)) > VALUE_BYTES:
        return Cause.LARGE_VALUE
    # A value that must travel as a blob needs a column name that a reference can hold.
    if not fits_reference(column) and _is_reference(value, _size(column) + size + key_bytes):
        return Cause.LONG_COLUMN_NAME
    return None


def fits_definition(value: Any) -> bool:
    """Return whether a column's default or initial value is small enough to publish in its table's definition."""
    return not value_problem(value) and (not isinstance(value, str | bytes) or len(value) <= _PUBLISHED_LENGTH)


def are_ordinary(values: Collection[Any], key_bytes: int) -> bool:
    unusual = (each for each in values if type(each) not in (int, str, bytes))
    return not any(map(_encoding_problem, unusual)) and _fit_one_event(values, key_bytes)


def payloads(columns: Mapping[str, Any], key_bytes: int) -> Iterator[Values]:
    """Split a write into payloads that each fit an event. A write without columns gives one empty payload.

    Values that travel as blobs come first, so that the rest of the row waits for their content. `key_bytes` is the size
    of the row's key, which every event repeats.
    """
    if _fit_one_event(columns.values(), key_bytes):
        yield dict(columns)
        return
    part: Values = {}
    inline = []
    for name, value in columns.items():
        cost = _size(name) + _size(value)
        if _is_reference(value, cost + key_bytes):
            part[name] = value
        else:
            inline.append((name, value, cost + 8))  # with room for the two CBOR headers
    while len(part) > PAYLOAD_COLUMNS:
        yield {name: part.pop(name) for name in list(part)[:PAYLOAD_COLUMNS]}
    size = key_bytes + len(part) * _REFERENCE_COST
    for name, value, cost in inline:
        if part and (len(part) == PAYLOAD_COLUMNS or size + cost > _ROOM):
            yield part
            part, size = {}, key_bytes
        part[name] = value
        size += cost
    yield part


def _encoding_problem(value: Any) -> Cause | None:
    if isinstance(value, UnreadableText):
        return Cause.INVALID_TEXT
    return Cause.INFINITY if type(value) is float and not math.isfinite(value) else None


def _fit_one_event(values: Collection[Any], key_bytes: int) -> bool:
    """Return whether these cells certainly fit one event, beside a key of `key_bytes`, and none is a reference."""
    size = key_bytes + _COLUMN_COST * len(values) + size_of(values)
    return size <= _ROOM and len(values) <= PAYLOAD_COLUMNS and not any(map(reference_in, values))


def _is_reference(value: Any, size: int) -> bool:
    """Return whether a cell travels as a reference. `size` includes its name and the row's key."""
    return size > _ROOM or reference_in(value) is not None


def size_of(values: Iterable[Any]) -> int:
    return sum([9 if type(each) is int else _size(each) for each in values])  # without a call for each id


def _size(value: Any) -> int:
    if type(value) is str:
        return len(value.encode())
    return len(value) if isinstance(value, bytes) else 9  # the longest number in CBOR
