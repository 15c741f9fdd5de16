"""Conversion between Python field values and column values (SSP/1 §2, protocol §4).

SSP/1 §2 adds three logical types to CBOR's: timestamps (ISO-8601 text in UTC with a Z), decimals (text) and binary
(byte strings). Dates, UUIDs, paths and attachments are stored as text, and enum members as their values.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal, InvalidOperation
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec.structs import replace

from meshnode.api.json_values import INTEGER_HIGH, INTEGER_LOW
from meshnode.model.blobs import Attachment
from meshnode.model.event import Scalar
from meshnode.store.tables.affinity import Affinity
from meshnode.util.decimals import EXACT

_DECIMAL: Final = re.compile(r"[+-]?(\d+(\.\d*)?|\.\d+)([eE][+-]?\d+)?", re.ASCII)
_SHOWN_CHARACTERS: Final = 60  # of a value quoted in an error


class FieldCodec(msgspec.Struct, frozen=True):
    """The conversions for one field type. Both raise ValueError for an invalid value."""

    name: str  # the Python type
    sql: str  # the type declared for new columns
    keeps: frozenset[Affinity]  # the affinities that preserve its values
    write: Callable[[Any], Scalar]
    read: Callable[[Any], Any]
    keyable: bool = True  # protocol §4
    is_json: bool = False  # a collection or a nested object
    has_objects: bool = False  # JSON with objects, to which another version of the type may add fields


def to_column_value(value: Any) -> Scalar:
    """Convert a value according to its own type. Raises ValueError if it cannot be stored."""
    if value is None:
        return None
    if (codec := FIELD_CODECS.get(type(value))) is not None:
        return codec.write(value)
    if isinstance(value, Enum):
        return to_column_value(value.value)
    if isinstance(value, PurePath):
        return _write_path(value)
    for kind in FIELD_CODECS:
        if isinstance(value, kind):
            return FIELD_CODECS[kind].write(value)
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    raise ValueError(
        f"{format_value(value)} has unsupported type {type(value).__name__}; use {SUPPORTED_TYPES_TEXT} or None"
    )


def enum_codec(python: type[Enum]) -> FieldCodec | None:
    """Return a codec that stores a member as its value, or None if no column can store the values."""
    underlying = _common_codec([member.value for member in python.__members__.values()])
    if underlying is None:
        return None

    def member(value: Any) -> Enum:
        try:
            return python(value)
        except TypeError, ValueError:
            raise ValueError(f"{format_value(value)} is not a member of {python.__name__}") from None

    return replace(
        underlying,
        name=python.__name__,
        write=lambda value: underlying.write(member(value).value),
        read=lambda value: member(underlying.read(value)),
    )


def literal_codec(choices: Sequence[Any]) -> FieldCodec | None:
    """Return a codec that accepts only these values, or None if no column can store them."""
    underlying = _common_codec([each.value if isinstance(each, Enum) else each for each in choices])
    if underlying is None:
        return None
    stored = {to_column_value(each): each for each in choices}
    name = f"Literal{list(choices)}"

    def write(value: Any) -> Scalar:
        converted = underlying.write(value.value if isinstance(value, Enum) else value)
        read(converted)  # raises unless it is one of the choices
        return converted

    def read(value: Any) -> Any:
        if value not in stored:
            raise _type_error(name, value)
        return stored[value]

    return replace(underlying, name=name, write=write, read=read)


def path_codec(python: type[PurePath]) -> FieldCodec:
    """Return a codec that stores a path with forward slashes, which every platform reads."""
    return FieldCodec(python.__name__, "TEXT", _TEXT, _write_path, lambda value: python(_read_str(value)))


def type_name(hint: Any) -> str:
    return hint.__name__ if isinstance(hint, type) else str(hint)


def _common_codec(values: Sequence[Any]) -> FieldCodec | None:
    """Return a codec for all these values, or None. Mixed types need BLOB affinity, which converts nothing."""
    kinds = set(map(type, values))
    if len(kinds) == 1:
        return FIELD_CODECS.get(kinds.pop())
    if kinds and kinds <= {int, float, str, bytes}:
        return replace(ANY_CODEC, keeps=frozenset({Affinity.BLOB}), keyable=float not in kinds)
    return None


def format_value(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}…"


def _only(python: type) -> Callable[[Any], Any]:
    """Return a conversion that only checks a value's type."""

    def check(value: Any) -> Any:
        if not isinstance(value, python):
            raise _type_error(python.__name__, value)
        return value

    return check


_read_str: Final = _only(str)


def _read_int(value: Any) -> int:
    if not isinstance(value, int):
        raise _type_error("int", value)
    return int(value)


def _read_bool(value: Any) -> bool:
    if not isinstance(value, int) or value not in (0, 1):
        raise _type_error("bool", value)
    return bool(value)


def _write_int(value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise _type_error("int", value)
    if not INTEGER_LOW <= value <= INTEGER_HIGH:
        raise ValueError(f"an int of {value.bit_length()} bits does not fit a signed 64-bit integer; store it as text")
    return int(value)


def _write_float(value: Any) -> float:
    try:
        exact = _read_float(value)
    except OverflowError:
        raise ValueError("the number is too large for a 64-bit float; store it as text") from None
    if not math.isfinite(exact):
        raise ValueError(f"{value!r} is not a finite number; use None for a missing value")
    if exact != value:
        raise ValueError(f"{format_value(value)} is not exact as a 64-bit float; store it as text or as an int")
    return exact


def _read_float(value: Any) -> float:
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise _type_error("float", value)
    return float(value)


def _write_str(value: Any) -> str:
    try:
        _read_str(value).encode()
    except UnicodeEncodeError:
        raise ValueError("the text is not valid Unicode: it contains an unpaired surrogate") from None
    return str.__str__(value)  # the text itself, even if a subclass such as an enum overrides __str__


def _write_bytes(value: Any) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise _type_error("bytes", value)
    return bytes(value)


def _write_datetime(value: Any) -> str:
    """Format with six fractional digits, so that text order matches time order."""
    if not isinstance(value, datetime):
        raise _type_error("datetime", value)
    if value.utcoffset() is None:
        raise ValueError(f"{value!r} has no time zone; use datetime.now(UTC) or .astimezone()")
    try:
        moment = value.astimezone(UTC)
    except OverflowError:
        raise ValueError(f"{value!r} is out of range when converted to UTC") from None
    return moment.replace(tzinfo=None).isoformat(timespec="microseconds") + "Z"


def _read_datetime(value: Any) -> datetime:
    if not isinstance(value, str):
        raise _type_error("datetime", value)
    try:
        moment = datetime.fromisoformat(value)
        if moment.utcoffset() is not None:
            return moment.astimezone(UTC)
    except ValueError, OverflowError:
        pass
    raise ValueError(f"{format_value(value)} is not an ISO-8601 timestamp with a time zone")


def _write_decimal(value: Any) -> str:
    if not isinstance(value, Decimal):
        raise _type_error("Decimal", value)
    if not value.is_finite():
        raise ValueError(f"{value!r} is not a finite number; use None for a missing value")
    return EXACT.to_sci_string(value)


def _read_decimal(value: Any) -> Decimal:
    if isinstance(value, int) and not isinstance(value, bool):
        return Decimal(value)
    if not isinstance(value, str) or not _DECIMAL.fullmatch(value):
        raise _type_error("Decimal", value)
    try:
        return Decimal(value, EXACT)
    except InvalidOperation:
        raise _type_error("Decimal", value) from None


def _text_codec(python: type, parse: Callable[[str], Any]) -> FieldCodec:
    """Return a codec that stores `str(value)`. It reads no other spelling, which filters and keys would not match."""

    def write(value: Any) -> str:
        if not isinstance(value, python) or isinstance(value, datetime):  # a datetime is also a date
            raise _type_error(python.__name__, value)
        return str(value)

    def read(value: Any) -> Any:
        with suppress(ValueError):
            if str(parsed := parse(_read_str(value))) == value:
                return parsed
        raise _type_error(python.__name__, value)

    return FieldCodec(python.__name__, "TEXT", _ANY, write, read)


def _read_any_datetime(value: Any) -> datetime:
    """A time without a zone stays so, because only its writer knows whether it is in UTC."""
    moment = datetime.fromisoformat(_read_str(value))
    return moment if moment.utcoffset() is None else _read_datetime(value)


def _write_path(value: Any) -> str:
    if not isinstance(value, PurePath):
        raise _type_error("Path", value)
    return _write_str(value.as_posix())


def _write_attachment(value: Any) -> str:
    # An Attachment that was built directly may have fields that would not survive being stored as text.
    if not isinstance(value, Attachment) or Attachment.parse(str(value)) != value:
        raise _type_error("an Attachment from add_attachment()", value)
    return str(value)


def _read_attachment(value: Any) -> Attachment:
    if not isinstance(value, str) or (attachment := Attachment.parse(value)) is None:
        raise _type_error("Attachment", value)
    return attachment


def _type_error(name: str, value: Any) -> ValueError:
    return ValueError(f"expected {name}, got {format_value(value)}")


_ANY: Final = frozenset(Affinity)
_INTEGER: Final = frozenset({Affinity.INTEGER, Affinity.NUMERIC, Affinity.BLOB})
_NUMBER: Final = _ANY - {Affinity.TEXT}
_TEXT: Final = frozenset({Affinity.TEXT, Affinity.BLOB})  # these preserve "007"

ANY_CODEC: Final = FieldCodec("Any", "BLOB", _ANY, to_column_value, _only(object))
"""For untyped fields: writes any supported value and reads it as SQLite returns it."""

FIELD_CODECS: Final[Mapping[type, FieldCodec]] = {  # bool and datetime must precede their base classes
    bool: FieldCodec("bool", "INTEGER", _INTEGER, _only(bool), _read_bool, keyable=False),
    int: FieldCodec("int", "INTEGER", _INTEGER, _write_int, _read_int),
    float: FieldCodec("float", "REAL", _NUMBER, _write_float, _read_float, keyable=False),
    str: FieldCodec("str", "TEXT", _TEXT, _write_str, _read_str),
    bytes: FieldCodec("bytes", "BLOB", _ANY, _write_bytes, _only(bytes)),
    datetime: FieldCodec("datetime", "TEXT", _ANY, _write_datetime, _read_datetime),
    Decimal: FieldCodec("Decimal", "TEXT", _TEXT, _write_decimal, _read_decimal),
    date: _text_codec(date, date.fromisoformat),
    UUID: _text_codec(UUID, UUID),
    Attachment: FieldCodec("Attachment", "TEXT", _ANY, _write_attachment, _read_attachment, keyable=False),
}
ORM_READERS: Final[Mapping[object, Callable[[Any], Any]]] = {
    _read_datetime: _read_any_datetime,
    _read_decimal: lambda value: _read_decimal(repr(value) if isinstance(value, float) else value),
    FIELD_CODECS[UUID].read: lambda value: UUID(bytes=value) if isinstance(value, bytes) else UUID(_read_str(value)),
}
"""Replacements for some codecs' readers, which also accept the forms that ORMs store."""

SUPPORTED_TYPES_TEXT: Final = ", ".join(kind.name for kind in FIELD_CODECS.values()) + ", Path, Enum"
