"""A SELECT that shows a table as its row type reads it, so that conditions and ordering agree with reads.

It fills in defaults, compares Decimals as numbers, and leaves out incomplete rows and those that an adopted file hides.
A column is replaced only if it needs to be, because an expression cannot use the column's indexes.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from decimal import Decimal
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final, NamedTuple

from meshnode.features.tables.field_types import FIELD_CODECS
from meshnode.features.tables.read_cache import CachedTable
from meshnode.features.tables.row_fields import Field
from meshnode.features.tables.row_types import RowType
from meshnode.model.event import Scalar
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import file_rows, queries
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import Column, quote
from meshnode.store.tables.row_states import unpack_state

STATES_TABLE: Final = "meshnode_rows"  # the SELECT may read it besides the table itself
_DECIMAL: Final = FIELD_CODECS[Decimal]
_ROWID: Final = re.compile(r"\b(?:rowid|oid|_rowid_)\b")


class _Replacement(NamedTuple):
    """The SQL that stands for a column, depending on whether any of its cells may be unwritten."""

    plain: str
    is_unwritten: str = ""  # a condition; empty if such a cell reads as SQL shows it
    with_default: str = ""


class TypedView:
    """The SELECT that the statement `sql` should read in place of a table. It is valid until the schema changes.

    A row type that does not describe the table, as for a joined one, only leaves out incomplete rows. With `hidden`,
    the rows that an adopted file hides stay.
    """

    def __init__(self, tx: Tx, table: CachedTable, row_type: RowType[Any], sql: str, *, hidden: bool = False) -> None:
        tx.define({"meshnode_decimal": _compare_decimals}, {"meshnode_has": _has_column})
        definition = table.definition
        describes = row_type.describes(definition)
        fields = row_type.fields if describes else ()
        self._table = table
        self._is_typed = bool(row_type.fields)  # plain dicts show incomplete rows
        self._hides = row_type.for_table(definition).hides if describes else attrgetter("incomplete")
        required = (definition.current_name(field.column) for field in fields if field.required)
        self._required = frozenset(required) - definition.key_names
        self._follows_file = table.is_adopted and not hidden
        self._names = _column_names(tx, definition.text, sql)
        self.replacements = dict(self._replacements(tx, fields, sql))
        self._commit: int | None = None
        self._expressions: dict[str, str] = {}
        self._where = ""

    def select(self, tx: Tx, aliases: Collection[str], extra: Sequence[str] = ()) -> str:
        """Return the SELECT for this snapshot, or an empty string if it would not differ from the table.

        Renamed columns also appear under those of their other names that are in `aliases`. `extra` has further terms.
        """
        definition = self._table.definition
        if self._commit != self._table.cache.commit:
            self._update(tx)
        expressions = self._expressions
        # SQL ignores case, so an alias that differs only in that would be a duplicate.
        renamed = [
            each for each in definition.aliases.items() if each[0] in aliases and each[0].lower() != each[1].lower()
        ]
        if not (expressions or self._where or renamed or extra):
            return ""
        named = (*zip(self._names, self._names, strict=True), *renamed)
        shown = [f"{expressions.get(name, quote(name))} AS {quote(alias)}" for alias, name in named]
        return f"SELECT {', '.join((*shown, *extra))} FROM {definition.quoted} WHERE {self._where or 1}"  # noqa: S608

    def _update(self, tx: Tx) -> None:
        """Work out the parts of the SELECT that depend on the rows."""
        table, self._expressions = self._table, {}
        for name, each in self.replacements.items():
            if each.is_unwritten and table.any_row(tx, each.is_unwritten):
                self._expressions[name] = each.with_default
            elif each.plain != quote(name):
                self._expressions[name] = each.plain
        terms = [self._complete_rows(tx)] if self._is_typed else []
        if self._follows_file:
            terms.append(file_rows.shown_condition(tx, table.definition.no, table.keys.encoded()))
        self._where = " AND ".join(filter(None, terms))
        self._commit = table.cache.commit

    def _complete_rows(self, tx: Tx) -> str:
        """Return a condition that leaves out the rows that the row type hides, or an empty string if there are none."""
        if not (candidates := self._table.partial_rows(tx, self._required)):
            return ""
        table, names = self._table.rows(tx), self._table.keys.names
        rows = (row for key in sorted(candidates) for row in table.get_all(queries.key_of(key)))
        hidden = [", ".join(_literal(tx, row.key[name]) for name in names) for row in rows if self._hides(row)]
        return f"({', '.join(map(quote, names))}) NOT IN (VALUES ({'), ('.join(hidden)}))" if hidden else ""

    def _replacements(self, tx: Tx, fields: Sequence[Field], sql: str) -> Iterator[tuple[str, _Replacement]]:
        """Yield each column that `sql` mentions and whose stored values can differ from its field's."""
        definition = self._table.definition
        columns = {**{column.name: column for column in definition.key}, **definition.columns}
        for field in fields:
            column = columns[definition.current_name(field.column)]
            # `*` counts for an optional field: in the result, an unwritten cell would pass for a written null.
            if mentions(sql, column.name) or mentions(sql, field.column) or (field.optional and "*" in sql):
                is_unwritten, with_default = self._with_default(tx, column, field)
                values = [quote(column.name), with_default]
                if field.kind is _DECIMAL:
                    texts = values if column.affinity is Affinity.TEXT else (f"CAST({each} AS TEXT)" for each in values)
                    values = [f"{each} COLLATE meshnode_decimal" for each in texts]
                if is_unwritten or field.kind is _DECIMAL:
                    yield column.name, _Replacement(values[0], is_unwritten, values[1])

    def _with_default(self, tx: Tx, column: Column, field: Field) -> tuple[str, str]:
        """Return a condition for a cell that may be unwritten, and SQL that reads one as the field's default."""
        definition, default = self._table.definition, field.stored_default()
        name = f"{definition.quoted}.{quote(column.name)}"
        # With `shows_default`, an unwritten cell holds the column's SQL default instead of null.
        if column.name in definition.key_names or (default is None and not (column.shows_default and field.optional)):
            return "", ""  # no default to fill in, and no SQL default to turn back into None
        literal = _literal(tx, default)
        may_be_unwritten = is_unwritten = (
            f"{name} IS ({column.default}) AND {name} IS NOT {literal}" if column.shows_default else f"{name} IS NULL"
        )
        if field.optional or column.shows_default:  # the same SQL value may also have been written
            row = f"s.table_no = {definition.no} AND s.key = {self._table.keys.encoded()}"
            state = f"SELECT s.state FROM main.{STATES_TABLE} AS s WHERE {row}"  # noqa: S608
            is_unwritten += f" AND NOT meshnode_has(({state}), {_literal(tx, column.name)})"
        value = f"CASE WHEN {is_unwritten} THEN {literal} ELSE {name} END"
        # An expression has no affinity unless it is a CAST.
        if column.affinity is not Affinity.BLOB and column.affinity.value == field.kind.sql:
            value = f"CAST({value} AS {'TEXT' if column.affinity is Affinity.TEXT else 'NUMERIC'})"
        return may_be_unwritten, value


def mentions(sql: str, name: str) -> bool:
    """Return whether the SQL may refer to this name."""
    is_plain = re.fullmatch(r"\w+", name) is not None  # other names can be quoted in several ways
    return not is_plain or re.search(rf"\b{name}\b", sql, re.IGNORECASE) is not None


def _column_names(tx: Tx, table: str, sql: str) -> list[str]:
    """Return the names of a table's columns, and of any row id that `sql` uses."""
    names = [row[1] for row in tx.execute(f"PRAGMA main.table_xinfo({quote(table)})").fetchall()]
    row_ids = set(_ROWID.findall(sql.lower())) - {name.lower() for name in names}
    if row_ids and not tx.execute(f"PRAGMA main.index_info({quote(table)})").fetchall():  # not WITHOUT ROWID
        names += sorted(row_ids)
    return names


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


def _has_column(state: bytes | None, name: str) -> bool:
    """Implement the SQL function `meshnode_has`: whether an event wrote this column, or the row has no state."""
    return state is None or name in unpack_state(state).columns
