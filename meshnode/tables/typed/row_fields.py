"""Find the fields of a dataclass, a msgspec.Struct or a pydantic model, and choose a codec for each."""

import dataclasses
import json
import typing
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import Enum
from pathlib import PurePath
from typing import Any, Final, cast

import msgspec
import msgspec.inspect
from msgspec.structs import replace

from meshnode.errors import UsageError
from meshnode.model.blobs import Attachment
from meshnode.model.event import Scalar
from meshnode.tables.typed import pydantic_models
from meshnode.tables.typed.field_types import (
    ANY_CODEC,
    FIELD_CODECS,
    SUPPORTED_TYPES_TEXT,
    FieldCodec,
    enum_codec,
    format_value,
    literal_codec,
    path_codec,
    type_name,
)

_NONE: Final = type(None)
_DEPTH = 8  # levels of a value that are searched for attachments


class Field(msgspec.Struct, frozen=True):
    name: str  # the attribute name
    column: str
    kind: FieldCodec
    optional: bool  # accepts None
    default: Callable[[], Any] | None
    check: Callable[[Any], object] | None = None  # raises ValueError if a value breaks the field's constraints
    varies: bool = False  # its default may differ from call to call, like a new UUID or the time

    @property
    def required(self) -> bool:
        """Whether a row without a value for this field cannot be read."""
        return not self.optional and self.default is None

    def needs_own_default(self, cell: object) -> bool:
        """Return whether a cell reads as a default that varies. An optional field keeps a written null."""
        return self.varies and (cell is msgspec.UNSET or (cell is None and not self.optional))

    def stored_default(self) -> Scalar:
        """Return the default as a column value, or None if there is no single one that a column can hold."""
        try:
            return None if self.default is None or self.varies else self.kind.write(self.default())
        except ValueError:
            return None


def is_row_class(python: type) -> bool:
    return issubclass(python, msgspec.Struct) or dataclasses.is_dataclass(python) or pydantic_models.is_model(python)


def fields_of(python: Any) -> Iterator[Field]:
    """Yield the fields of a row class. Raises UsageError for a field whose type no column can store."""
    if pydantic_models.is_model(python):
        yield from _model_fields(python)
        return
    try:
        hints = typing.get_type_hints(python)
    except NameError as error:
        raise UsageError(f"cannot resolve the field types of {python.__name__}: {error}") from error
    if issubclass(python, msgspec.Struct):
        for each in msgspec.structs.fields(python):
            default = _default(each.default, each.default_factory, msgspec.NODEFAULT)
            field = _field(python, each.name, each.encode_name, hints[each.name], default)
            yield _with_factory(field, each.default_factory)
        return
    pydantic_fields = getattr(python, "__pydantic_fields__", {})  # of a pydantic dataclass
    # Rows are built through the constructor, so a field with `init=False` gets no column.
    for entry in dataclasses.fields(python):
        if entry.init and entry.name in pydantic_fields:
            yield _pydantic_field(python, entry.name, hints[entry.name], pydantic_fields[entry.name])
        elif entry.init:
            default = _default(entry.default, entry.default_factory, dataclasses.MISSING)
            field = _field(python, entry.name, entry.name, hints[entry.name], default)
            yield _with_factory(field, entry.default_factory)


def _model_fields(model: Any) -> Iterator[Field]:
    if model.model_config.get("extra") == "allow":
        raise UsageError(
            f"{model.__name__} allows extra fields, which no column would store; keep them in a dict field"
        )
    model.model_rebuild(raise_errors=False)  # resolves forward references
    for name, info in model.model_fields.items():
        yield _pydantic_field(model, name, info.annotation, info)


def _pydantic_field(python: type, name: str, hint: Any, info: Any) -> Field:
    # A default that is computed from other fields has no value of its own.
    has_default = not (info.is_required() or info.default_factory_takes_validated_data)
    default = (lambda: info.get_default(call_default_factory=True)) if has_default else None
    field = replace(_field(python, name, name, hint, default), check=pydantic_models.constraint_check(info))
    return _with_factory(field, info.default_factory)


def _with_factory(field: Field, factory: object) -> Field:
    """Mark a field whose default factory may give another value at each call."""
    if field.default is None or not callable(factory):
        return field
    # Two equal results prove nothing for a function such as `date.today`, so they count only for a class or collection.
    may_be_constant = isinstance(factory, type) or field.kind.is_json
    if may_be_constant and field.stored_default() == field.stored_default():
        return field
    return replace(field, varies=True)


def _default(value: Any, factory: Any, missing: Any) -> Callable[[], Any] | None:
    """Return a function that gives a field's default, or None. `missing` is the library's marker for "not set"."""
    if factory is not missing:
        return cast("Callable[[], Any]", factory)
    return None if value is missing else lambda: value


def _field(python: type, name: str, column: str, hint: Any, default: Callable[[], Any] | None) -> Field:
    """Describe a field of the class `python`. None and UNSET mean "no value", so they do not affect the codec."""
    members = list(_members(hint))
    kind = _codec([each for each in members if each not in (_NONE, msgspec.UnsetType)])
    if kind is None:
        raise UsageError(
            f"field {name!r} of {python.__name__} has unsupported type {type_name(hint)}; use {SUPPORTED_TYPES_TEXT}, "
            "a Literal, or a list, dict or dataclass of these"
        )
    return Field(name, column, kind, _NONE in members or hint is Any, default)


def _members(hint: Any) -> Iterator[Any]:
    """Yield the members of a union, without the wrappers that do not affect values. Each Literal has one value."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Union:
        for each in arguments:
            yield from _members(each)
    elif origin is typing.Literal:
        yield from (_NONE if each is None else origin[each] for each in arguments)
    elif origin is typing.Annotated:
        yield from _members(arguments[0])
    elif isinstance(hint, typing.NewType):
        yield from _members(hint.__supertype__)
    elif isinstance(hint, typing.TypeAliasType):
        yield from _members(hint.__value__)
    else:
        yield pydantic_models.standard_type(hint)


def _codec(members: list[Any]) -> FieldCodec | None:
    """Return the codec for the members of a union type, or None if there is none. Only literals can be mixed."""
    if members and all(typing.get_origin(each) is typing.Literal for each in members):
        return literal_codec([typing.get_args(each)[0] for each in members])
    if len(members) != 1:
        return None
    (hint,) = members
    if hint is Any:
        return ANY_CODEC
    if isinstance(hint, type):
        if hint in FIELD_CODECS:
            return FIELD_CODECS[hint]
        if issubclass(hint, Enum):
            return enum_codec(hint)
        if issubclass(hint, PurePath):
            return path_codec(hint)
    return json_codec(hint) or _pydantic_text_codec(hint)


def _pydantic_text_codec(python: Any) -> FieldCodec | None:
    """Return the codec for a type such as `HttpUrl`."""
    if not (pydantic_models.is_pydantic_type(python) and pydantic_models.is_text(python)):
        return None
    text = FIELD_CODECS[str]

    def write(value: Any) -> Scalar:
        valid = pydantic_models.from_json_value(python, value)
        return text.write(pydantic_models.to_json_value(valid))

    return replace(
        text, name=python.__name__, write=write, read=lambda value: pydantic_models.from_json_value(python, value)
    )


def json_codec(hint: Any) -> FieldCodec | None:
    """Return the codec that stores a collection or a nested object as JSON text, or None for any other type."""
    if not _is_structured(typing.get_origin(hint) or hint):
        return None
    try:
        decoder = msgspec.json.Decoder(hint, dec_hook=_decode_custom)
        parts = list(_types_within(msgspec.inspect.type_info(hint), set()))
        if not all(map(_is_convertible, parts)):
            return None
    except TypeError, NameError:
        return None
    name, text = type_name(hint), FIELD_CODECS[str]

    def read(value: Any) -> Any:
        try:
            return decoder.decode(text.read(value))
        except (ValueError, msgspec.MsgspecError, RecursionError) as error:
            raise ValueError(f"expected {name}, got {format_value(value)}: {error}") from error

    def write(value: Any) -> Any:
        stored = text.write(_encode_json(value))
        read(stored)  # encoding alone does not check the type
        return stored

    has_objects = any(_is_structured(getattr(each, "cls", None)) for each in parts)
    return FieldCodec(name, "TEXT", text.keeps, write, read, keyable=False, has_objects=has_objects, is_json=True)


def json_text(plain: Any) -> str:
    """Return the stored form of a JSON value. Raises ValueError for NaN, which msgspec would write as null."""
    return json.dumps(plain, allow_nan=False, ensure_ascii=False, separators=(",", ":"), sort_keys=True)


def _encode_json(value: Any) -> str:
    """Sort keys and sets, so that equal values have equal text."""
    if _has_attachment(value, _DEPTH):
        raise ValueError("an Attachment must be a field by itself; for several, use a table with a row for each")
    try:
        plain = msgspec.to_builtins(value, enc_hook=_encode_custom, str_keys=True, order="deterministic")
        return json_text(plain)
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


def _types_within(info: Any, seen: set[int]) -> Iterator[Any]:
    """Yield the nodes of a msgspec type description.

    `info` is a node, a tuple of nodes or a plain attribute. `seen` has the ids of those visited, for recursive types.
    """
    if isinstance(info, tuple):
        for each in info:
            yield from _types_within(each, seen)
    elif isinstance(info, msgspec.inspect.Type | msgspec.inspect.Field) and id(info) not in seen:
        seen.add(id(info))
        yield info
        yield from _types_within(msgspec.structs.astuple(info), seen)


def _is_convertible(info: Any) -> bool:
    """Return whether a node of a msgspec type description can be converted to and from JSON."""
    if isinstance(info, msgspec.inspect.CustomType):
        return issubclass(info.cls, PurePath) or pydantic_models.is_pydantic_type(info.cls)
    return getattr(info, "cls", None) is not Attachment  # inside JSON, nothing would keep or replicate its content


def _encode_custom(value: Any) -> Any:
    if isinstance(value, PurePath):
        return value.as_posix()
    if pydantic_models.is_pydantic_type(type(value)):
        return pydantic_models.to_json_value(value)
    raise TypeError(f"unsupported type {type(value).__name__}")


def _decode_custom(python: type, value: Any) -> Any:
    return python(value) if issubclass(python, PurePath) else pydantic_models.from_json_value(python, value)
