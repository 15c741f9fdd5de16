"""Mapping rows to dataclasses, msgspec.Structs and dicts (SSP/1 §2, profile §5).

Each field maps to the column of the same name. A column that is unwritten, or null where the field does not allow None,
reads as the field's default. If the field has no default and is not optional, the row does not fit the type.
"""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar, cast

import msgspec

from meshnode.api.views.common import RowView
from meshnode.errors import RowError, UsageError
from meshnode.features.tables.field_types import (
    ANY_CODEC,
    FIELD_CODECS,
    SUPPORTED_TYPES_TEXT,
    FieldCodec,
    to_column_value,
)
from meshnode.model.event import Scalar
from meshnode.store.tables.definition import ReplicatedTable, quote

T = TypeVar("T")

_NO_DEFAULT: Final = object()


@dataclass(frozen=True, slots=True)
class Field:
    """A field of a row type and its column."""

    name: str  # the attribute name
    column: str
    kind: FieldCodec
    optional: bool  # accepts None
    default: Callable[[], Any] | None


class RowType(Generic[T]):
    """Converts between a table's rows and a Python type. `fields` is empty for dicts."""

    def __init__(self, table: str, python: type[T], fields: tuple[Field, ...]) -> None:
        self.table = table
        self.python = python
        self.fields = fields
        self._by_column = {field.column: field for field in fields}

    @classmethod
    def of(cls, table: str, python: type[T]) -> RowType[T]:
        """Inspect a Python type. Raises UsageError if it or one of its fields is unsupported."""
        if not isinstance(python, type):
            raise UsageError(
                f"the row type of table {table!r} must be a dataclass, a msgspec.Struct or dict, not {python!r}"
            )
        if issubclass(python, dict):
            return cls(table, python, ())
        if not (issubclass(python, msgspec.Struct) or dataclasses.is_dataclass(python)):
            raise UsageError(
                f"the row type of table {table!r} must be a dataclass, a msgspec.Struct or dict, not {python.__name__}"
            )
        return cls(table, python, tuple(_fields(python)))

    # --- writing

    def values(self, row: T) -> dict[str, Scalar]:
        """Convert a row to column values. Raises RowError naming an invalid column."""
        if not isinstance(row, self.python):
            raise RowError(self.table, "", f"expected a row of type {self.python.__name__}, got {type(row).__name__}")
        if isinstance(row, dict):
            return self.columns(row)
        found = ((field.column, getattr(row, field.name)) for field in self.fields)
        return self.columns({column: value for column, value in found if value is not msgspec.UNSET})

    def columns(self, values: Mapping[str, Any]) -> dict[str, Scalar]:
        """Convert some of a row's fields to column values."""
        return {name: self.value(name, value) for name, value in values.items()}

    def value(self, column: str, value: Any) -> Scalar:
        """Convert one field to its column value."""
        if not isinstance(column, str):
            raise RowError(self.table, "", f"a column name must be a string, got {column!r}")
        field = self._by_column.get(column)
        if field is None:
            if self.fields:
                raise RowError(self.table, column, f"{self.python.__name__} has no such field")
            return self._convert(column, to_column_value, value)
        if value is None:
            if not field.optional:
                raise RowError(self.table, column, f"expected {field.kind.name}, got None")
            return None
        return self._convert(column, field.kind.write, value)

    # --- reading

    def row(self, view: RowView) -> T:
        """Build a typed row. Raises RowError if the stored values do not fit."""
        values = view.flat()
        if not self.fields:
            return cast(T, values if self.python is dict else cast(Any, self.python)(values))
        given = {field.name: self._read(field, values) for field in self.fields}
        try:
            return self.python(**given)
        except (TypeError, ValueError) as error:  # raised by __post_init__
            raise RowError(self.table, "", f"row {view.key} is not a valid {self.python.__name__}: {error}") from error

    def read(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Convert column values to field values, leaving those that do not fit unchanged."""
        return {name: self._read_or_raw(name, value) for name, value in values.items()}

    def _read_or_raw(self, column: str, value: Any) -> Any:
        field = self._by_column.get(column)
        if field is None or value is None:
            return value
        try:
            return field.kind.read(value)
        except ValueError:
            return value

    def _read(self, field: Field, values: Mapping[str, Any]) -> Any:
        value = values.get(field.column)
        if value is not None:
            try:
                return field.kind.read(value)
            except ValueError as error:
                raise RowError(self.table, field.column, str(error)) from error
        if field.optional and (field.column in values or field.default is None):
            return None
        if field.default is not None:
            return field.default()
        what = "null" if field.column in values else "unset"
        raise RowError(self.table, field.column, f"the value is {what}; give the field a default or make it optional")

    def _convert(self, column: str, convert: Callable[[Any], Scalar], value: Any) -> Scalar:
        try:
            return convert(value)
        except ValueError as error:
            raise RowError(self.table, column, str(error)) from error

    # --- schema check

    def check(self, destination: ReplicatedTable) -> None:
        """Raise RowError if a column or key field is missing, or a column's affinity would alter its values."""
        columns = {**{column.name: column for column in destination.key}, **destination.columns}
        for field in self.fields:
            column = columns.get(field.column)
            if column is None:
                add = f"ALTER TABLE {destination.quoted} ADD COLUMN {quote(field.column)} {field.kind.sql}"
                raise RowError(self.table, field.column, f"{self.python.__name__} needs this column; add it with {add}")
            if column.affinity not in field.kind.keeps:
                raise RowError(
                    self.table,
                    field.column,
                    f"the column is declared {column.declared}, which does not preserve {field.kind.name} values; "
                    f"declare it {field.kind.sql} or change the field's type",
                )
        missing = [column.name for column in destination.key if self.fields and column.name not in self._by_column]
        if missing:
            what = f"the column is part of the key, but {self.python.__name__} has no such field"
            raise RowError(self.table, missing[0], what)


def _fields(python: Any) -> Iterator[Field]:
    try:
        hints = typing.get_type_hints(python)
    except NameError as error:
        raise UsageError(f"cannot resolve the field types of {python.__name__}: {error}") from error
    if issubclass(python, msgspec.Struct):
        for each in msgspec.structs.fields(python):
            default = _default(each.default, each.default_factory, msgspec.NODEFAULT)
            yield _field(python, each.name, each.encode_name, hints[each.name], default)
        return
    for entry in dataclasses.fields(python):
        if entry.init:
            default = _default(entry.default, entry.default_factory, dataclasses.MISSING)
            yield _field(python, entry.name, entry.name, hints[entry.name], default)


def _default(value: Any, factory: Any, none: Any) -> Callable[[], Any] | None:
    if factory is not none:
        return cast("Callable[[], Any]", factory)
    return None if value is none else lambda: value


def _field(python: type, name: str, column: str, hint: Any, default: Callable[[], Any] | None) -> Field:
    if typing.get_origin(hint) in (typing.Union, types.UnionType):
        parts = [each for each in typing.get_args(hint) if each not in (type(None), msgspec.UnsetType)]
        optional = type(None) in typing.get_args(hint)
    else:
        parts, optional = [hint], hint is Any
    kind = ANY_CODEC if parts == [Any] else FIELD_CODECS.get(parts[0]) if len(parts) == 1 else None
    if kind is None:
        shown = getattr(hint, "__name__", None) or str(hint)
        raise UsageError(
            f"field {name!r} of {python.__name__} has unsupported type {shown}; use {SUPPORTED_TYPES_TEXT}"
        )
    return Field(name, column, kind, optional, default)
