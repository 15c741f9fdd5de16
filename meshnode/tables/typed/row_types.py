"""Mapping rows to dataclasses, msgspec.Structs, pydantic models and dicts (SSP/1 §2, protocol §5).

Each field maps to the column that has or had its name. A column that is unwritten, cleared, or null where the field
does not allow None, reads as the field's default. Without a default, the row fits only if the field is optional.

A default that varies, such as a new UUID, is computed once for each row, and `Table.create` writes it.
"""

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import lru_cache, partial
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple, TypeVar, cast
from uuid import UUID

from msgspec import UNSET
from msgspec.structs import replace

from meshnode.api.views.common import RowView
from meshnode.errors import RowError, UsageError
from meshnode.model.event import Scalar
from meshnode.model.tokens import is_internal
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.queries import Row, presentable, presentable_column
from meshnode.tables.typed import pydantic_models
from meshnode.tables.typed.field_types import FIELD_CODECS, ORM_READERS, to_column_value
from meshnode.tables.typed.row_fields import Field, fields_of, is_row_class
from meshnode.tables.typed.seen_rows import SEEN_ROWS, Origin
from meshnode.util.public_errors import mark_own

# The type of the rows that a call returns. Type checkers take them for dicts if the call leaves `row` at `DICT`.
RowT = TypeVar("RowT", default=dict[str, Any])
DICT: Final[Any] = dict

SHARED_COLUMN: Final = "another field has a former or later name of the same column; choose a name that was never used"

# These readers only check a value's type, which is quicker done without calling them.
_CHECKS_ONLY: Final = {FIELD_CODECS[kind].read: kind for kind in (int, str, bytes)}
_EMPTY: Final = frozenset({type(None), type(UNSET)})
_DEFAULTS_KEPT: Final = 100_000

type MismatchHandler = Callable[[RowError], object]
"""Called with the error for each row that is skipped because it does not fit the row type."""


class MissingValueError(ValueError):
    """The cause of a RowError if a required field's cell is null or unwritten."""


class Page(NamedTuple):
    """Rows as SQLite has returned them, with UNSET for a cell that is unwritten."""

    row_type: RowType[Any]
    names: Sequence[str]  # of the first cells of each row; any further cells are ignored
    key_names: Sequence[str]
    cells: Sequence[Sequence[Any]]
    origin: Origin | None = None  # None if the rows cannot be saved to a table

    def rows(self, misfit: MismatchHandler | None = None) -> Iterator[Any]:
        """Build typed rows. One that does not fit raises RowError in its turn, or is passed to `misfit` and skipped."""
        if len(self.cells) > 1 and not self._may_need_own_defaults():
            with suppress(Exception):  # building them singly finds the row and reports it
                return iter(self._seen(self.row_type.build_all(self.names, self.cells)))
        return self._rows_singly(misfit)

    def first(self) -> Any:
        return self._row(self.cells[0]) if self.cells else None

    def build(self, cells: Sequence[Any]) -> Any:
        """Build one row, without noting that the program has seen it."""
        values = dict(zip(self.names, cells, strict=False))
        if self.row_type.varying:
            values |= self.own_defaults(values)
        return self.row_type.build(values, self.key_names)

    def stored_values(self, cells: Sequence[Any]) -> dict[str, Scalar]:
        """Return the column values that saving a row unchanged would leave as they are."""
        values = {name: presentable(cell) for name, cell in zip(self.names, cells, strict=False) if cell is not UNSET}
        if not self.row_type.fields:
            return values
        return {field.column: _rewritten(field, values.get(field.column, UNSET)) for field in self.row_type.fields}

    def own_defaults(self, values: Mapping[str, Any]) -> dict[str, Scalar]:
        """Return the row's own value of each varying default that its cells need."""
        needed = [each for each in self.row_type.varying if each.needs_own_default(values.get(each.column, ""))]
        if not (needed and self.key_names and values.keys() >= set(self.key_names)):
            return {}
        key = tuple(values[name] for name in self.key_names)
        defaults = {field.column: _default_of_row(field, key) for field in needed}
        return {name: value for name, value in defaults.items() if value is not None}

    def _may_need_own_defaults(self) -> bool:
        places = (self.names.index(each.column) for each in self.row_type.varying if each.column in self.names)
        return any(not _EMPTY.isdisjoint(map(type, map(itemgetter(place), self.cells))) for place in places)

    def _rows_singly(self, misfit: MismatchHandler | None) -> Iterator[Any]:
        for cells in self.cells:
            try:
                row = self._row(cells)
            except RowError as error:
                if misfit is None:
                    raise
                misfit(error)
            else:
                yield row

    def _row(self, cells: Sequence[Any]) -> Any:
        page = self if len(self.cells) == 1 else self._replace(cells=[cells])
        return page._seen([self.build(cells)])[0]

    def _seen(self, rows: list[Any]) -> list[Any]:
        """Note that the program gets these objects for the page's rows, and return them."""
        if self.origin is not None:
            read_uuid = self.row_type.read_uuid
            SEEN_ROWS.add_page(self, rows, list(map(read_uuid, rows)) if read_uuid else ())
        return rows


@lru_cache(maxsize=_DEFAULTS_KEPT)
def _default_of_row(field: Field, key: tuple[Any, ...]) -> Scalar:
    """Return a varying default as a column value. The cache keeps it the same until it has been written."""
    return replace(field, varies=False).stored_default()


@lru_cache(maxsize=256)
def _inspect(python: Any) -> tuple[tuple[Field, ...], Callable[..., Any]]:
    """Return the fields of a row class, and a function that builds a row from their values."""
    fields = tuple(fields_of(python))
    names = [field.name for field in fields]
    if pydantic_models.is_model(python):
        return fields, lambda *values: pydantic_models.build(python, dict(zip(names, values, strict=True)))
    parameters = inspect.signature(python).parameters.values()
    if [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD] == names:
        return fields, python
    return fields, lambda *values: python(**dict(zip(names, values, strict=True)))


class RowType[T]:
    """Converts between a table's rows and a Python type. `fields` is empty for dicts."""

    def __init__(self, table: str, python: type[T], fields: tuple[Field, ...], construct: Callable[..., T]) -> None:
        self.table = table
        self.python = python
        self.fields = fields
        self.varying = [field for field in fields if field.varies]
        # The other values that show a copy's origin are the cells' own objects (`save_bases.py`).
        uuids = (field.name for field in fields if field.kind is FIELD_CODECS[UUID])
        self.read_uuid = next(map(attrgetter, uuids), None)
        self._by_column = {field.column: field for field in fields}
        self._readers = [(field.column, _CHECKS_ONLY.get(field.kind.read), field) for field in fields]
        self._nested = {field.column for field in fields if field.kind.has_objects}
        self._construct = construct
        self._field_names: dict[str, str] = {}  # by the other names of their columns

    @classmethod
    def of(cls, table: str, python: type[T]) -> RowType[T]:
        """Inspect a Python type. Raises UsageError if it or one of its fields is unsupported."""
        if isinstance(python, type) and issubclass(python, dict):
            return cls(table, python, (), python)
        if not (isinstance(python, type) and is_row_class(python)):
            raise UsageError(
                f"the row type of table {table!r} must be a pydantic model, a dataclass, a msgspec.Struct or dict, "
                f"not {getattr(python, '__name__', repr(python))}"
            )
        return cls(table, python, *_inspect(cast(type, python)))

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

    def for_application_file(self) -> RowType[T]:
        """Return a row type that also reads values in the forms that ORMs store."""
        fields = tuple(
            replace(each, kind=replace(each.kind, read=ORM_READERS.get(each.kind.read, each.kind.read)))
            for each in self.fields
        )
        return RowType(self.table, self.python, fields, self._construct)

    def _field_name(self, column: str) -> str:
        return self._field_names.get(column, column)

    def _with_field_names[R: Row | RowView](self, row: R) -> R | RowView:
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
        return self.columns(self.field_objects(row))

    def field_objects(self, row: T) -> dict[str, Any]:
        """Return a row's values as they are, by column. Raises RowError if it has another type."""
        if not isinstance(row, self.python):
            raise RowError(self.table, "", f"expected a row of type {self.python.__name__}, got {type(row).__name__}")
        if isinstance(row, dict):
            return dict(row)
        found = ((field.column, getattr(row, field.name)) for field in self.fields)
        return {column: value for column, value in found if value is not UNSET}

    def columns(self, values: Mapping[str, Any]) -> dict[str, Scalar]:
        return {name: self.value(name, value) for name, value in values.items()}

    def patch(self, values: Mapping[str, Any]) -> dict[str, Scalar]:
        """Convert like `columns`, and check the fields' constraints, because no row object has checked them."""
        converted = self.columns(values)
        for column, value in values.items():
            field = self.field(column)
            if field is not None and field.check is not None:
                self._convert(column, field.check, value)
        return converted

    def with_objects(self, columns: Iterable[str]) -> list[str]:
        """Return those of the columns whose fields hold nested objects."""
        return [name for name in columns if self._field_name(name) in self._nested] if self._nested else []

    def rewritten(self, column: str, row: Row | RowView) -> Scalar:
        """Return the value that reading this row and writing it back unchanged would give a column.

        It differs from the stored value if the field has filled in a default, or dropped what a newer version wrote.
        Raises RowError if the column cannot be read or written.
        """
        column, row = self._field_name(column), self._with_field_names(row)
        field = self._by_column[column]
        if column not in row.columns and column not in row.unmaterialized:
            raise RowError(self.table, column, "the table has no such column")
        try:
            value = _read(field, UNSET if column in row.cleared else row.columns.get(column, UNSET))
        except ValueError as error:
            raise RowError(self.table, column, str(error), row.key) from error
        return None if value is None else self._convert(column, field.kind.write, value)

    def value(self, column: str, value: Any) -> Scalar:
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
        return row.incomplete or any(field.required and field.column in row.cleared for field in self.fields)

    def row(self, view: RowView, origin: Origin | None = None) -> T:
        """Build a typed row. Raises RowError if the stored values do not fit."""
        view = self._with_field_names(view)
        values = view.flat() | dict.fromkeys((*view.cleared, *view.unmaterialized) if self.fields else (), UNSET)
        row: T = Page(self, list(values), list(view.key), [list(values.values())], origin).first()
        return row

    def build(self, cells: Mapping[str, Any], key_names: Iterable[str]) -> T:
        """Build a row from its cells. Raises RowError, with the row's key, if they do not fit."""
        if not self.fields:
            return self._construct({name: presentable(cell) for name, cell in cells.items() if cell is not UNSET})
        values, column = [], ""
        try:
            for column, kept_type, field in self._readers:
                cell = cells.get(column, UNSET)
                values.append(cell if type(cell) is kept_type else _read(field, presentable(cell)))
            column = ""
            return self._construct(*values)
        except (TypeError, ValueError) as error:
            why = str(error)
            if not column:  # raised by __post_init__ or a validator
                column, why = pydantic_models.first_problem(error)
                why = f"not a valid {self.python.__name__}: {why}"
            key = {name: presentable(cells[name]) for name in key_names if name in cells}
            # If a query leaves out the column, no later event can supply the value.
            raise RowError(self.table, column, why, key) from (None if column and column not in cells else error)
        except Exception as error:
            if not (column or isinstance(error, MemoryError)):  # the row class has raised it
                mark_own(error)
            raise

    def build_all(self, names: Sequence[str], rows: Sequence[Sequence[Any]]) -> list[T]:
        """Build rows a column at a time, which is quicker. An error does not say which row has caused it."""
        columns: dict[str, Sequence[Any]] = dict(zip(names, zip(*rows, strict=False), strict=False))
        if not self.fields:
            return self._dicts(columns)
        values = []
        for column, kept_type, field in self._readers:
            cells = columns.get(column) or [UNSET] * len(rows)
            if (kinds := set(map(type, cells))) != {kept_type}:
                read = field.kind.read if kinds.isdisjoint(_EMPTY) else partial(_read, field)
                cells = list(map(read, presentable_column(cells, kinds)))
            values.append(cells)
        return list(map(self._construct, *values, strict=False))

    def _dicts(self, columns: Mapping[str, Sequence[Any]]) -> list[T]:
        rows = [
            dict(zip(columns, cells, strict=False))
            for cells in zip(*map(presentable_column, columns.values()), strict=True)
        ]
        for name, cells in columns.items():
            for row, cell in zip(rows, cells, strict=True) if UNSET in cells else ():
                if cell is UNSET:
                    del row[name]
        return cast("list[T]", rows) if self.python is dict else list(map(self._construct, rows))

    def read(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Convert column values to field values, leaving those that do not fit unchanged."""
        named = {self._field_name(name): value for name, value in values.items()}
        return {name: self._read_or_raw(name, value) for name, value in named.items()}

    def _read_or_raw(self, column: str, value: Any) -> Any:
        field = self._by_column.get(column)
        if field is None or value is None:
            return value
        try:
            return field.kind.read(value)
        except ValueError:
            return value

    def _convert[V](self, column: str, convert: Callable[[Any], V], value: Any) -> V:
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


def _rewritten(field: Field, cell: Any) -> Scalar:
    """Return the column value of a field that was read from this cell. A varying default has yet to be written."""
    with suppress(ValueError):  # a value that can be read but not written, such as a naive time, has been replaced
        if not field.needs_own_default(cell) and (value := _read(field, cell)) is not None:
            return field.kind.write(value)
    return None


def _read(field: Field, cell: Any) -> Any:
    """Return a field's value, or raise ValueError. An optional field keeps a written null."""
    if cell is not None and cell is not UNSET:
        return field.kind.read(cell)
    if field.optional and (cell is None or field.default is None):
        return None
    if field.default is not None:
        return field.default()
    raise MissingValueError(
        f"the value is {'null' if cell is None else 'unset'}; give the field a default or make it optional"
    )
