"""The JSON encoding of views and row values, shared by the CLI and the control API.

Byte strings are written as `{"$bytes": "<lowercase hex>"}`. All other values of protocol §4, including booleans, use
their JSON types. No other object is a valid column value.
"""

import json
import math
from collections.abc import Mapping
from typing import Any, NoReturn

import msgspec

from meshnode.errors import UsageError
from meshnode.limits import MIB
from meshnode.model.blobs import Attachment
from meshnode.model.formatting import quoted

BYTES_NAME = "$bytes"
INTEGER_LOW, INTEGER_HIGH = -(2**63), 2**63 - 1  # protocol §4
JSON_ITEMS = 2_000_000  # per request or imported value; a parsed item takes up to 50 times its size as text


def to_json_builtins(value: Any) -> Any:
    """Convert views and row values to objects that `json` can serialize."""
    return _encode_byte_strings(msgspec.to_builtins(value, builtin_types=(bytes,)))


def to_json(value: Any) -> str:
    return json.dumps(to_json_builtins(value), ensure_ascii=False, separators=(",", ":"))


def from_json_builtins[T](raw: Any, kind: type[T]) -> T:
    """Convert parsed JSON to `kind`. Raises UsageError with the location of a mismatch."""
    try:
        return msgspec.convert(_decode_byte_strings(raw), kind)
    except msgspec.ValidationError as error:
        raise UsageError(str(error)) from error
    except RecursionError as error:
        raise UsageError("the value is nested too deeply") from error


def parse_json(text: str | bytes) -> Any:
    """Parse JSON and decode byte strings. Raises UsageError for invalid JSON, NaN or duplicate keys."""
    try:
        return _decode_byte_strings(
            json.loads(text, parse_constant=_reject_constant, object_pairs_hook=_object_without_duplicates)
        )
    except RecursionError as error:
        raise UsageError("invalid JSON: nested too deeply") from error
    except ValueError as error:
        raise UsageError(f"invalid JSON: {error}") from error


def check_item_count(text: str) -> None:
    """Raise UsageError if JSON has too many array items and object members, without parsing it."""
    # Every item follows a comma or an opening bracket. Counting those in strings too gives a cheap upper bound.
    if len(text) <= JSON_ITEMS or sum(map(text.count, ",[{")) <= JSON_ITEMS:
        return
    text = text.replace("\\\\", "").replace('\\"', "")  # each remaining quote starts or ends a string
    items = quotes = 0
    for start in range(0, len(text), MIB):
        pieces = text[start : start + MIB].split('"')
        outside_strings = "".join(pieces[quotes % 2 :: 2])  # after an odd count, the chunk starts inside a string
        items += sum(map(outside_strings.count, ",[{"))
        quotes += len(pieces) - 1
        if items > JSON_ITEMS:
            raise UsageError(f"the JSON value has more than {JSON_ITEMS} items: split it into smaller ones")


def parse_value(text: str | bytes) -> Any:
    """Parse one column value from JSON. Raises UsageError."""
    return validate_value(parse_json(text))


def validate_value(value: Any) -> Any:
    """Return a valid column value (protocol §4) unchanged and an attachment as its text, or raise UsageError."""
    if isinstance(value, str):
        try:
            value.encode("utf-8")
        except UnicodeEncodeError as error:
            raise UsageError("text is not valid Unicode: it contains invalid UTF-8 or a lone surrogate") from error
        return value
    if isinstance(value, int):
        if not INTEGER_LOW <= value <= INTEGER_HIGH:
            raise UsageError(f"{value} does not fit a signed 64-bit integer: write it as text")
        return value
    if isinstance(value, float):
        if math.isnan(value):
            raise UsageError("NaN cannot be stored (SSP/1 §2); use null instead")
        if math.isinf(value):
            raise UsageError("infinity or a number too large for a 64-bit float cannot be stored: write it as text")
        return value
    if value is None or isinstance(value, bytes):
        return value
    if isinstance(value, Attachment):
        return str(value)
    kind = "an array" if isinstance(value, list) else "an object"
    if not isinstance(value, list | dict):
        raise UsageError(
            f"a value of type {type(value).__name__} cannot be stored in a column: write it as text, or use "
            "`node.table(…)` for datetime and Decimal"
        )
    raise UsageError(f'{kind} is not a column value: write it as text, and bytes as {{"{BYTES_NAME}": "<hex>"}}')


def validate_values(values: Mapping[str, Any]) -> dict[str, Any]:
    """Validate a mapping of column names to values and return a copy. Raises UsageError."""
    if not isinstance(values, (dict, Mapping)):
        raise UsageError(f"columns must be a mapping of names to values, got {type(values).__name__}")
    checked = {}
    for name, value in values.items():
        try:
            checked[name] = validate_value(value)
        except UsageError as error:
            raise UsageError(f"column {name!r}: {error}") from error
    return checked


def _encode_byte_strings(value: Any) -> Any:
    if isinstance(value, bytes):
        return {BYTES_NAME: value.hex()}
    if isinstance(value, dict):
        return {name: _encode_byte_strings(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_encode_byte_strings(item) for item in value]
    return value


def _decode_byte_strings(raw: Any) -> Any:
    if isinstance(raw, dict):
        if BYTES_NAME in raw and len(raw) == 1:
            return _bytes(raw[BYTES_NAME])
        return {name: _decode_byte_strings(item) for name, item in raw.items()}
    if isinstance(raw, list):
        return [_decode_byte_strings(item) for item in raw]
    return raw


def _bytes(text: Any) -> bytes:
    try:
        return bytes.fromhex(text)
    except (TypeError, ValueError) as error:
        raise UsageError(f'"{BYTES_NAME}" takes an even number of hex digits') from error


def _object_without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for name, value in pairs:
        if name in members:
            raise ValueError(f"key {quoted(name)} appears twice in one object")
        members[name] = value
    return members


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON number")
