"""Parses table names and `COLUMN=TEXT` arguments."""

from typing import Any

from msgspec.structs import replace

from meshnode.api.column_values import parse_column_value, split_key, suggestion
from meshnode.api.interface import Operations
from meshnode.api.json_values import parse_value
from meshnode.api.views.common import TableView, Values, parse_table, table_text
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.origin_keys import ORIGIN


def parse_fields(fields: list[str], table: TableView) -> Values:
    """Parse `column=text` and `column:=json`. Raises UsageError, or NotFoundError for an unknown column."""
    types = {column.name: column for column in (*table.key, *table.columns)}
    values: Values = {}
    for field in fields:
        name, equals, text = field.partition("=")
        if not equals or name in ("", ":"):
            raise UsageError(f"invalid field {field!r}: use COLUMN=TEXT or COLUMN:=JSON")
        is_json = name.endswith(":") and name not in types  # a column's own name may end with a colon
        name = name[:-1] if is_json else name
        if name in values:
            raise UsageError(f"the column {name!r} is given twice")
        if name not in types:
            raise NotFoundError(f"table {table.table} has no column {name!r}{suggestion(name, types)}")
        values[name] = _json_field(name, text) if is_json else parse_column_value(text, types[name])
    return values


async def find_table(operations: Operations, text: str) -> TableView:
    """Return the registered table. Raises NotFoundError, suggesting the closest name."""
    wanted = table_text(*parse_table(text))
    tables = {table.table: table for table in await operations.tables()}
    if wanted not in tables:
        hint = suggestion(wanted, tables) or "; see `meshnode table list`"
        raise NotFoundError(f"no table {wanted!r} syncs on this device{hint}")
    if tables[wanted].unusable:
        raise NotFoundError(f"table {wanted!r} cannot be used: {tables[wanted].unusable}")
    return tables[wanted]


async def find_optional_table(operations: Operations, text: str | None) -> str | None:
    return None if text is None else (await find_table(operations, text)).table


async def find_key(
    operations: Operations, text: str, fields: list[str], command: str, *, any_origin: bool = False
) -> tuple[str, Values]:
    """Return the name of the table `text` and the row key in `fields`. Raises UsageError for a non-key column.

    With `any_origin`, the key may leave out the origin column, which says which device's version of a row is meant.
    """
    table = await find_table(operations, text)
    values = parse_fields(fields, table)
    if any_origin and ORIGIN not in values:
        table = replace(table, key=[column for column in table.key if column.name != ORIGIN])
    key, others = split_key(table, values)
    if others:
        raise UsageError(f"{command} takes key columns only; not part of the key: {', '.join(others)}")
    return table.table, key


def _json_field(name: str, text: str) -> Any:
    try:
        return parse_value(text)
    except UsageError as error:
        raise UsageError(f"column {name!r}: {error}") from error
