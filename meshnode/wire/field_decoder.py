"""Readers that validate the type, size and range of a frame's fields (protocol §8, §10).

All input is untrusted, and only ProtocolError is raised.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from meshnode.errors import CloseCode, ProtocolError
from meshnode.model.hlc import U64_MAX, Hlc

type FieldReader = Callable[[Any], Any]


def byte_string(*lengths: int) -> FieldReader:

    def read(value: Any) -> bytes:
        if type(value) is not bytes or len(value) not in lengths:
            raise ProtocolError(f"not a byte string of {' or '.join(map(str, lengths))} bytes")
        return value

    return read


def unsigned(least: int = 0, most: int = U64_MAX) -> FieldReader:

    def read(value: Any) -> int:
        if type(value) is not int or not least <= value <= most:
            raise ProtocolError(f"not an unsigned integer from {least} to {most}")
        return value

    return read


def text(most: int, least: int = 0) -> FieldReader:
    """Return a reader for text whose length in UTF-8 bytes is in an inclusive range."""

    def read(value: Any) -> str:
        if type(value) is not str or not least <= len(value.encode()) <= most:
            raise ProtocolError(f"not text of {least} to {most} bytes")
        return value

    return read


def array(read_item: FieldReader, most: int = U64_MAX) -> FieldReader:
    """Return a reader that turns an array into a tuple. More than `most` entries close with `CloseCode.LIMIT`."""

    def read(value: Any) -> tuple[Any, ...]:
        if type(value) is not list:
            raise ProtocolError("not an array")
        if len(value) > most:
            raise ProtocolError(f"more than {most} entries", CloseCode.LIMIT)
        return tuple([read_item(item) for item in value])

    return read


def mapping(read_key: FieldReader, read_value: FieldReader, most: int = U64_MAX) -> FieldReader:
    """Return a reader for a map. More than `most` entries close the connection with `CloseCode.LIMIT`."""

    def read(value: Any) -> dict[Any, Any]:
        if type(value) is not dict:
            raise ProtocolError("not a map")
        if len(value) > most:
            raise ProtocolError(f"a map of {len(value)} entries is larger than {most}", CloseCode.LIMIT)
        return {read_key(key): read_value(item) for key, item in value.items()}

    return read


u64: Final = unsigned()


def boolean(value: Any) -> bool:
    if type(value) is not bool:
        raise ProtocolError("not true or false")
    return value


def hlc(value: Any) -> Hlc:
    """Read `[physical, logical]`. The session checks the skew bound."""
    if type(value) is not list or len(value) != 2:
        raise ProtocolError("not a pair of physical and logical time")
    return Hlc(u64(value[0]), u64(value[1]))


def byte_strings(value: Any) -> list[bytes]:
    """Read an array of byte strings without copying it."""
    # A wrong type is a protocol error. Bytes that are not a valid event are only `malformed` (protocol §8).
    if type(value) is not list or not set(map(type, value)) <= {bytes}:
        raise ProtocolError("not an array of byte strings")
    return value


def byte_string_array(most: int = U64_MAX) -> FieldReader:
    def read(value: Any) -> tuple[bytes, ...]:
        if len(byte_strings(value)) > most:
            raise ProtocolError(f"more than {most} entries", CloseCode.LIMIT)
        return tuple(value)

    return read


def struct(kind: type[Any], reads: Mapping[str, FieldReader], *, open_ended: bool = False) -> FieldReader:
    """Return a reader that turns a map with these keys into `kind`. If `open_ended`, it ignores extra keys."""

    def read(value: Any) -> Any:
        if type(value) is not dict or not reads.keys() <= value.keys():
            raise ProtocolError(f"not a map with the keys {', '.join(reads)}")
        if len(value) > len(reads) and not open_ended:
            raise ProtocolError(f"a map has keys other than {', '.join(reads)}")
        fields: dict[str, Any] = {}
        for name, read_field in reads.items():
            try:
                fields[name] = read_field(value[name])
            except ProtocolError as error:
                raise ProtocolError(f"{name}: {error}", error.code) from None
        return kind(**fields)

    return read


def optional(read_value: FieldReader) -> FieldReader:
    return lambda value: None if value is None else read_value(value)
