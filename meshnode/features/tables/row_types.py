"""Mapping rows to dataclasses, msgspec.Structs, pydantic models and dicts (SSP/1 §2, profile §5).

Each field maps to the column that has or had its name. A column that is unwritten, cleared, or null where the field
does not allow None, reads as the field's default. Without a default, the row fits only if the field is optional.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import copy
from typing import Any, Final, Generic, TypeAlias, TypeVar, cast

import msgspec

from meshnode.api.views.common import RowView
from meshnode.errors import RowError, UsageError
from meshnode.features.tables import pydantic_models
from meshnode.features.tables.field_types import to_column_value
from meshnode.features.tables.row_fields import Field, fields_of, is_row_class
from meshnode.model.event import Scalar
from meshnode.model.tokens import is_internal
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.queries import Row

T = TypeVar("T")
V = TypeVar("V")
R = TypeVar("R", bound=Row | RowView)

SHARED_COLUMN: Final = "another field has a former or later name of the same column; choose a name that was never used"

MismatchHandler: TypeAlias = Callable[[RowError], object]
"""Called with the error for each row that is skipped because it does not fit the row type."""


class RowType(Generic[T]):
    """Converts between a table's rows and a Python type. `fields` is empty for dicts."""

    def __init__(self, table: str, python: type[T], fields: tuple[Field, ...]) -> None:
        self.table = table
        self.python = python
        self.fields = fields
        self._by_column = {field.column: field for field in fields}
        self._is_model = pydantic_models.is_model(python)
        self._field_names: dict[str, str] = {}  # by the other names of their columns

    @classmethod
    def of(cls, table: str, python: type[T]) -> RowType[T]:
        """Inspect a Python type. Raises UsageError if it or one of its fields is unsupported."""
        if isinstance(python, type) and issubclass(python, dict):
            return cls(table, python, ())
        if not (isinstance(python, type) and is_row_class(python)):
            raise UsageError(
                f"the row type of table {table!r} must be a pydantic model, a dataclass, a msgspec.Struct or dict, "
                f"not {getattr(python, '__name__', repr(python))}"
            )
        return cls(table, python, tuple(fields_of(python)))

    def for_table(self, table: ReplicatedTable) -> RowType[T]:
        """Return a row type that also finds its fields under the other names of the table's renamed columns."""
        if not (table.aliases and self.fields):
            return self
        field_of_column = {table.current_name(name): name for name in self._by_column}
        bound = copy(self)
        bound._field_names = field_of_column | {
            alias: field_of_column[name] for alias, name in table.aliases.items() if name in field_of_column
        }
        return bound

    def _field_name(self, column: str) -> str:
        return self._field_names.get(column, column)

    def _with_field_names(self, row: R) -> R | RowView:
        """Return the row with its renamed columns under the names that the fields use."""
        if not self._field_names:
            return row
        return RowView(
            key=row.key,
            columns={self._field_name(name): value for name, value in row.columns.items()},
            cleared=list(map(self._field_name, row.cleared)),
            unmaterialized=list(map(self._field_name, row.unmaterialized)),
            incomplete=row.incomplete,
        )

    def field(self, column: str) -> Field | None:
        """Return a column's field, or None for dict rows. Raises RowError if the type has no such field."""
        field = self._by_column.get(column)
        if field is None and self.fields:
            raise RowError(self.table, column, f"{self.python.__name__} has no such field")
        return field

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

    def patch(self, values: Mapping[str, Any]) -> dict[str, Scalar]:
        """Convert like `columns`, and check the fields' constraints, because no row object has checked them."""
        converted = self.columns(values)
        for column, value in values.items():
            field = self.field(column)
            if field is not None and field.check is not None:
                self._convert(column, field.check, value)
        return converted

    def rewritten(self, column: str, row: Row | RowView) -> Scalar:
        """Return the value that reading this row and writing it back unchanged would give a column.

        It differs from the stored value if the field has filled in a default, or dropped what a newer version wrote.
        Raises RowError if the column cannot be read or written.
        """
        column, row = self._field_name(column), self._with_field_names(row)
        field = self._by_column[column]
        if column not in row.columns and column not in row.unmaterialized:
            raise RowError(self.table, column, "the table has no such column")
        value = self._read(field, row.columns, row)
        return None if value is None else self._convert(column, field.kind.write, value)

    def value(self, column: str, value: Any) -> Scalar:
        """Convert one field to its column value."""
        if not isinstance(column, str):
            raise RowError(self.table, "", f"a column name must be a string, got {column!r}")
        field = self.field(column)
        if field is None:  # dict rows have no fields
            return self._convert(column, to_column_value, value)
        if value is None:
            if not field.optional:
                raise RowError(self.table, column, f"expected {field.kind.name}, got None")
            return None
        return self._convert(column, field.kind.write, value)

    # --- reading

    def hides(self, row: Row | RowView) -> bool:
        """Return whether a delete has taken part of this row, so that it reads as absent. Dicts are never hidden."""
        if not (row.cleared and self.fields):
            return False
        row = self._with_field_names(row)
        # An incomplete row is the remainder that an offline edit has left of a deleted row.
        return row.incomplete or any(field.required and field.column in row.cleared for field in self.fields)

    def row(self, view: RowView) -> T:
        """Build a typed row. Raises RowError if the stored values do not fit."""
        view = self._with_field_names(view)
        values = view.flat()
        if not self.fields:
            return cast(T, values if self.python is dict else cast(Any, self.python)(values))
        given = {field.name: self._read(field, values, view) for field in self.fields}
        try:
            return cast(T, pydantic_models.build(self.python, given)) if self._is_model else self.python(**given)
        except (TypeError, ValueError) as error:  # raised by __post_init__ or a validator
            column, why = pydantic_models.first_problem(error)
            raise RowError(self.table, column, f"not a valid {self.python.__name__}: {why}", view.key) from error

    def rows(self, views: Iterable[RowView], misfit: MismatchHandler | None) -> Iterator[T]:
        """Build typed rows. One that does not fit raises RowError, or is passed to `misfit` and skipped."""
        for view in views:
            try:
                row = self.row(view)
            except RowError as error:
                if misfit is None:
                    raise
                misfit(error)
            else:
                yield row

    def read(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Convert column values to field values, leaving those that do not fit unchanged."""
        named = {self._field_name(name): value for name, value in values.items()}
        return {name: self._read_or_raw(name, value) for name, value in named.items()}

    def _read_or_raw(self, column: str, value: Any) -> Any:
        """Convert a stored value to its field's type. Return it unchanged if it has no field or does not fit."""
        field = self._by_column.get(column)
        if field is None or value is None:
            return value
        try:
            return field.kind.read(value)
        except ValueError:
            return value

    def _read(self, field: Field, values: Mapping[str, Any], row: Row | RowView) -> Any:
        """Return a field's value. An optional field keeps a written null, and other empty cells get the default."""
        value = values.get(field.column)
        if value is not None:
            try:
                return field.kind.read(value)
            except ValueError as error:
                raise RowError(self.table, field.column, str(error), row.key) from error
        written = field.column in values and field.column not in row.cleared
        # `default` is a factory, or None if the field has no default.
        if field.optional and (written or field.default is None):
            return None
        if field.default is not None:
            return field.default()
        why = f"the value is {'null' if written else 'unset'}; give the field a default or make it optional"
        raise RowError(self.table, field.column, why, row.key)

    def _convert(self, column: str, convert: Callable[[Any], V], value: Any) -> V:
        try:
            return convert(value)
        except ValueError as error:
            raise RowError(self.table, column, str(error)) from error

    # --- schema check

    def describes(self, table: ReplicatedTable) -> bool:
        """Return whether every field is a column of this table."""
        return self._by_column.keys() <= table.columns.keys() | table.key_names | table.aliases.keys()

    def check(self, destination: ReplicatedTable) -> None:
        """Raise RowError if a column or key field is missing, or a column's affinity would alter its values."""
        columns = {**{column.name: column for column in destination.key}, **destination.columns}
        for field in self.fields:
            column = columns.pop(destination.current_name(field.column), None)
            if column is None and destination.current_name(field.column) in destination.columns:
                # An earlier field has taken this column, under another of its names.
                raise RowError(self.table, field.column, SHARED_COLUMN)
            if column is None:
                add = f"ALTER TABLE {destination.quoted} ADD COLUMN {quote(field.column)} {field.kind.sql}"
                why = f"{self.python.__name__} needs this column; call create(), or add it with {add}"
                raise RowError(self.table, field.column, why)
            if column.affinity not in field.kind.keeps:
                raise RowError(
                    self.table,
                    field.column,
                    f"the column is declared {column.declared}, which does not preserve {field.kind.name} values; "
                    f"declare it {field.kind.sql} or change the field's type",
                )
        # Internal key columns belong to the protocol, and need no field.
        missing = [
            each.name for each in destination.key if not (each.name in self._by_column or is_internal(each.name))
        ]
        if missing and self.fields:
            what = f"the column is part of the key, but {self.python.__name__} has no such field"
            raise RowError(self.table, missing[0], what)
