"""A SELECT that shows a table as its row type reads it, so that conditions and ordering agree with reads.

It fills in defaults, compares Decimals as numbers, and leaves out incomplete rows. A column is replaced only if it
needs to be, because an expression cannot use the column's indexes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from decimal import Decimal
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.features.tables.field_types import FIELD_CODECS
from meshnode.features.tables.row_fields import Field
from meshnode.features.tables.row_types import RowType
from meshnode.model.event import Scalar
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import Column, ReplicatedTable, quote
from meshnode.store.tables.row_states import unpack_state

STATES_TABLE: Final = "meshnode_rows"  # the SELECT may read it besides the table itself
_DECIMAL: Final = FIELD_CODECS[Decimal]
_ROWID: Final = re.compile(r"\b(?:rowid|oid|_rowid_)\b")


def prepare(tx: Tx) -> None:
    """Define the collation and functions that the SELECT uses."""
    tx.define({"meshnode_decimal": _compare_decimals}, {"meshnode_key": _encode_key, "meshnode_has": _has_column})


def view_for_query(tx: Tx, table: queries.Table, row_type: RowType[Any], sql: str, aliases: Collection[str]) -> str:
    """Return the SELECT that `sql` should read in place of the table, or an empty string if they would not differ.

    Renamed columns also appear under those of their other names that are in `aliases`.
    """
    destination = table.destination
    describes = row_type.describes(destination)  # if not, as for a joined table, its fields do not apply
    expressions = column_expressions(tx, destination, row_type.fields if describes else (), sql)
    # Typed reads skip a row that a delete has left incomplete. Plain dicts, which have no fields, skip none.
    hides = row_type.for_table(destination).hides if describes else attrgetter("incomplete")
    where = complete_rows(tx, table, hides) if row_type.fields else ""
    extra = alias_columns(destination, expressions, aliases)
    if not (expressions or where or extra):
        return ""
    prepare(tx)
    return select(tx, destination, expressions, sql, where=where, extra=extra)


def alias_columns(table: ReplicatedTable, expressions: dict[str, str], wanted: Collection[str]) -> list[str]:
    """Return a `column AS alias` term for each name in `wanted` that is another name of a renamed column."""
    return [
        f"{expressions.get(name, quote(name))} AS {quote(alias)}"
        for alias, name in table.aliases.items()
        if alias in wanted and alias.lower() != name.lower()  # SQL ignores case, so that would be a duplicate
    ]


def column_expressions(tx: Tx, table: ReplicatedTable, fields: Sequence[Field], sql: str) -> dict[str, str]:
    """Return an expression for each column that `sql` mentions and whose stored values differ from its field's."""
    columns = {**{column.name: column for column in table.key}, **table.columns}
    expressions = {}
    for field in fields:
        column = columns[table.current_name(field.column)]
        # `*` counts for an optional field: in the result, an unwritten cell would pass for a written null.
        if mentions(sql, column.name) or mentions(sql, field.column) or (field.optional and "*" in sql):
            value = quote(column.name)
            if column.name in table.columns:  # not a key column, so it may be unwritten
                value = _with_default(tx, table, column, field)
            if field.kind is _DECIMAL:
                value = value if column.affinity is Affinity.TEXT else f"CAST({value} AS TEXT)"
                value += " COLLATE meshnode_decimal"
            if value != quote(column.name):
                expressions[column.name] = value
    return expressions


def complete_rows(tx: Tx, table: queries.Table, hides: Callable[[queries.Row], bool]) -> str:
    """Return a condition that leaves out hidden rows, or an empty string if there are none."""
    names = [column.name for column in table.destination.key]
    hidden = [row.key for row in table.with_cleared_columns() if hides(row)]
    keys = ", ".join(f"({', '.join(_literal(tx, key[name]) for name in names)})" for key in hidden)
    return f"({', '.join(map(quote, names))}) NOT IN (VALUES {keys})" if hidden else ""


def select(
    tx: Tx, table: ReplicatedTable, expressions: dict[str, str], sql: str, *, where: str = "", extra: Sequence[str] = ()
) -> str:
    """Return a SELECT of the table's columns, with `expressions` in place of some, and any row id that `sql` uses."""
    names = [row[1] for row in tx.execute(f"PRAGMA main.table_xinfo({quote(table.text)})").fetchall()]
    row_ids = set(_ROWID.findall(sql.lower())) - {name.lower() for name in names}
    if row_ids and not tx.execute(f"PRAGMA main.index_info({quote(table.text)})").fetchall():  # not WITHOUT ROWID
        names += sorted(row_ids)
    shown = [f"{expressions.get(name, quote(name))} AS {quote(name)}" for name in names]
    return f"SELECT {', '.join((*shown, *extra))} FROM {table.quoted}" + (f" WHERE {where}" if where else "")  # noqa: S608


def mentions(sql: str, name: str) -> bool:
    """Return whether the SQL may refer to this name."""
    is_plain = re.fullmatch(r"\w+", name) is not None  # other names can be quoted in several ways
    return not is_plain or re.search(rf"\b{name}\b", sql, re.IGNORECASE) is not None


def _with_default(tx: Tx, table: ReplicatedTable, column: Column, field: Field) -> str:
    """Return SQL that reads a column's unwritten cells as the field's default.

    If no cell needs that, return the plain column, which can use an index.
    """
    name, default = quote(column.name), field.stored_default()
    # With `shows_default`, an unwritten cell holds the column's SQL default instead of null.
    if default is None and not (column.shows_default and field.optional):
        return name  # no default to fill in, and no SQL default to turn back into None
    literal = _literal(tx, default)
    is_unwritten = (
        f"{name} IS ({column.default}) AND {name} IS NOT {literal}" if column.shows_default else f"{name} IS NULL"
    )
    if tx.execute(f"SELECT 1 FROM {table.quoted} WHERE {is_unwritten} LIMIT 1").fetchone() is None:  # noqa: S608
        return name
    if field.optional or column.shows_default:  # the same SQL value may also have been written
        key = ", ".join(f"{_literal(tx, each.name)}, {table.quoted}.{quote(each.name)}" for each in table.key)
        row = f"s.table_no = {table.no} AND s.key = meshnode_key({key})"
        state = f"SELECT s.state FROM main.{STATES_TABLE} AS s WHERE {row}"  # noqa: S608
        is_unwritten += f" AND NOT meshnode_has(({state}), {_literal(tx, column.name)})"
    value = f"CASE WHEN {is_unwritten} THEN {literal} ELSE {name} END"
    # An expression has no affinity unless it is a CAST.
    keeps_affinity = column.affinity is not Affinity.BLOB and column.affinity.value == field.kind.sql
    return f"CAST({value} AS {'TEXT' if column.affinity is Affinity.TEXT else 'NUMERIC'})" if keeps_affinity else value


def _literal(tx: Tx, value: Scalar) -> str:
    """Quote a value, since a view cannot have parameters."""
    if isinstance(value, str) and "\0" in value:  # quote() would cut the text off there
        return f"({' || char(0) || '.join(_literal(tx, part) for part in value.split(chr(0)))})"
    return str(tx.execute("SELECT quote(?)", (value,)).fetchone()[0])


def _compare_decimals(one: str, other: str) -> int:
    first, second = _decimal_order(one), _decimal_order(other)
    return (first > second) - (first < second)


@lru_cache(maxsize=64)  # a sort compares one value with several others in a row
def _decimal_order(text: str) -> tuple[bool, Any]:
    """Sort text that is not a number after all numbers, as SQLite does."""
    try:
        return False, _DECIMAL.read(text)
    except ValueError:
        return True, text


def _encode_key(*names_and_values: Any) -> bytes:
    """Implement the SQL function `meshnode_key(name, value, ...)`, which gives a row's key in `meshnode_rows`."""
    return cbor.encode(dict(zip(names_and_values[::2], names_and_values[1::2], strict=True)))


def _has_column(state: bytes | None, name: str) -> bool:
    """Implement the SQL function `meshnode_has`: whether an event wrote this column, or the row has no state."""
    return state is None or name in unpack_state(state).columns
