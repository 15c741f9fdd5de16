"""Fields that are stored as JSON text: collections and nested objects."""

from __future__ import annotations

import dataclasses
import json
import typing
from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from pathlib import PurePath
from typing import Any

import msgspec
import msgspec.inspect

from meshnode.features.tables import pydantic_models
from meshnode.features.tables.field_types import FIELD_CODECS, FieldCodec, format_value, type_name
from meshnode.model.blobs import Attachment

_DEPTH = 8  # levels of a value that are searched for attachments


def json_codec(hint: Any) -> FieldCodec | None:
    """Return the codec for a collection or a nested object, or None if the type is neither or has no JSON form."""
    if not _is_structured(typing.get_origin(hint) or hint):
        return None
    try:
        decoder = msgspec.json.Decoder(hint, dec_hook=_decode_custom)
        if not _is_convertible(msgspec.inspect.type_info(hint), set()):
            return None
    except (TypeError, NameError):
        return None
    name, text = type_name(hint), FIELD_CODECS[str]

    def read(value: Any) -> Any:
        try:
            return decoder.decode(text.read(value))
        except (ValueError, msgspec.MsgspecError, RecursionError) as error:
            raise ValueError(f"expected {name}, got {format_value(value)}: {error}") from error

    def write(value: Any) -> Any:
        stored = text.write(_encode(value))
        read(stored)  # encoding alone does not check the type
        return stored

    return FieldCodec(name, "TEXT", text.keeps, write, read, keyable=False)


def _encode(value: Any) -> str:
    """Sort keys and sets, so that equal values have equal text."""
    if _has_attachment(value, _DEPTH):
        raise ValueError("an Attachment must be a field by itself; for several, use a table with a row for each")
    try:
        plain = msgspec.to_builtins(value, enc_hook=_encode_custom, str_keys=True, order="deterministic")
        # msgspec would write NaN as null.
        return json.dumps(plain, allow_nan=False, ensure_ascii=False, separators=(",", ":"), sort_keys=True)
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"cannot store this {type(value).__name__} as JSON: {error}") from error


def _has_attachment(value: Any, depth: int) -> bool:
    """Return whether an untyped collection or a nested object holds an attachment within `depth` levels."""
    if isinstance(value, Attachment | str | bytes | int | float | Enum) or not depth:
        return isinstance(value, Attachment)
    if isinstance(value, Mapping):
        items: Iterable[Any] = value.values()
    elif isinstance(value, Collection):
        items = value
    else:
        names = getattr(value, "__struct_fields__", None) or getattr(value, "__dataclass_fields__", None)
        items = (getattr(value, name) for name in names or getattr(value, "__dict__", ()))
    return any(_has_attachment(each, depth - 1) for each in items)


def _is_structured(python: Any) -> bool:
    """Return whether a type is a collection other than text or bytes, or a class with fields."""
    if not isinstance(python, type) or issubclass(python, str | bytes | bytearray | memoryview):
        return False
    is_object = dataclasses.is_dataclass(python) or pydantic_models.is_model(python)
    return is_object or issubclass(python, Collection | msgspec.Struct)


def _is_convertible(info: Any, seen: set[int]) -> bool:
    """Return whether every type within a msgspec type description can be converted to and from JSON.

    `info` is a node of that description, or a tuple of nodes. `seen` has the ids of those visited, for recursive types.
    """
    if isinstance(info, msgspec.inspect.CustomType):
        return issubclass(info.cls, PurePath) or pydantic_models.is_pydantic_type(info.cls)
    if getattr(info, "cls", None) is Attachment:
        return False  # inside JSON, nothing would keep or replicate its content
    if isinstance(info, tuple):
        return all(_is_convertible(each, seen) for each in info)
    if not isinstance(info, msgspec.inspect.Type | msgspec.inspect.Field) or id(info) in seen:
        return True  # a plain attribute of a node, such as a name, or a node that was already visited
    seen.add(id(info))
    return _is_convertible(msgspec.structs.astuple(info), seen)


def _encode_custom(value: Any) -> Any:
    if isinstance(value, PurePath):
        return value.as_posix()
    if pydantic_models.is_pydantic_type(type(value)):
        return pydantic_models.to_json_value(value)
    raise TypeError(f"unsupported type {type(value).__name__}")


def _decode_custom(python: type, value: Any) -> Any:
    return python(value) if issubclass(python, PurePath) else pydantic_models.from_json_value(python, value)
