"""A SELECT that shows a table as its row type reads it, so that conditions and ordering agree with reads.

It fills in defaults, compares Decimals as numbers, leaves out incomplete rows, and agrees with an adopted file.
A column is replaced only if it needs to be, because an expression cannot use the column's indexes.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from operator import attrgetter
from typing import Any, Final, NamedTuple

from meshnode.model.event import Scalar
from meshnode.store.sqlite import layouts, stored_states
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import file_rows, queries
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import Column, ReplicatedTable, quote
from meshnode.store.tables.row_states import unpack_state
from meshnode.tables.typed.decimal_sql import COLLATION
from meshnode.tables.typed.field_types import FIELD_CODECS
from meshnode.tables.typed.indexes import decimal_columns
from meshnode.tables.typed.read_cache import CachedTable
from meshnode.tables.typed.row_fields import Field
from meshnode.tables.typed.row_types import RowType

STATES_TABLE: Final = "meshnode_rows"  # the SELECT may read it besides the table itself
_DECIMAL: Final = FIELD_CODECS[Decimal]
_WORD: Final = re.compile(r"\w+")
_ROWID: Final = re.compile(r"\b(?:rowid|oid|_rowid_)\b")
# A SELECT whose result columns have no subquery, and are neither compared as a whole nor referred to by number.
_SIMPLE_SELECT: Final = re.compile(
    r"\s*select\s(?!\s*distinct\b)([^()']*?)(\bfrom\b(?!.*(?:\b(?:union|except|intersect)\b|(?:\bby|,)\s*\d)).*)",
    re.IGNORECASE | re.DOTALL,
)
_UNNAMED_COLUMNS: Final = re.compile(r"\*\s*(?:,|from\b)|\bnatural\b", re.IGNORECASE)
_BARE_COLUMN: Final = re.compile(r'\s*[\w."*]+\s*')


class _Replaced(NamedTuple):
    """A column whose stored values can differ from its field's."""

    column: Column
    field: Field
    is_compared: bool  # the statement may do more than return it
    may_be_unwritten: str  # a condition; empty if such a cell reads as SQL shows it


class TypedView:
    """The SELECT that the statement `sql` should read in place of a table. It is valid until the schema changes.

    A row type that does not describe the table, as for a joined one, fills in no defaults. With `hidden`,
    it shows the store's rows even where an adopted file differs.
    """

    def __init__(self, tx: Tx, table: CachedTable, row_type: RowType[Any], sql: str, *, hidden: bool = False) -> None:
        define_functions(tx)
        definition = table.definition
        describes = row_type.describes(definition)
        fields = row_type.fields if describes else ()
        self._table = table
        self._is_typed = bool(row_type.fields)  # plain dicts show incomplete rows
        self._hides = row_type.for_table(definition).hides if describes else attrgetter("incomplete")
        required = (definition.current_name(field.column) for field in fields if field.required)
        self._required = frozenset(required) - definition.key_names
        self._follows_file = table.is_adopted and not hidden
        self._names = column_names(tx, definition.text, sql)
        compared = _without_returned_columns(sql)
        columns = {**{column.name: column for column in definition.key}, **definition.columns}
        self.fields: dict[str, _Replaced] = {}  # by column
        for field in fields:
            column = columns[definition.current_name(field.column)]
            # Python gives a returned null its default, unless it could pass for a written one.
            text = sql if field.optional or column.shows_default else compared
            if _uses(text, column, field) or (field.optional and "*" in sql):
                condition = "" if column.name in definition.key_names else self._may_be_unwritten(tx, column, field)
                if condition:
                    self.fields[column.name] = _Replaced(column, field, _uses(compared, column, field), condition)
        decimals = _decimals(tx, definition, row_type)
        self.decimals = {name for name in (*columns, *definition.aliases) if definition.current_name(name) in decimals}
        for name in sorted(self.decimals):
            if mentions(compared, name) or _UNNAMED_COLUMNS.search(compared):
                column, field = columns[definition.current_name(name)], Field(name, name, _DECIMAL, True, None)
                self.fields.setdefault(column.name, _Replaced(column, field, True, ""))
        self._commit: int | None = None
        self._expressions: dict[str, str] = {}
        self._where = ""
        self._version = 0

    def update(self, tx: Tx) -> int:
        """Follow the rows. Return a number that changes if the SELECT may have."""
        table = self._table
        if self._commit == table.cache.commit:
            return self._version
        self._commit = None
        versions = table.last_valid_versions(tx) if self._follows_file else {}
        self._expressions = self._cells_in_file(tx, versions) if versions else {}
        for name, replaced in self.fields.items():
            if value := self._field_value(tx, replaced, self._expressions.get(name)):
                self._expressions[name] = value
        terms = [self._complete_rows(tx, versions)] if self._is_typed else []
        if self._follows_file:
            terms.append(file_rows.shown_condition(tx, table.definition.no, table.keys.encoded()))
        self._where = " AND ".join(filter(None, terms))
        self._commit, self._version = table.cache.commit, self._version + 1
        return self._version

    def select(self, tx: Tx, aliases: Collection[str], extra: Sequence[str] = ()) -> str:
        """Return the SELECT for this snapshot, or an empty string if it would not differ from the table.

        Renamed columns also appear under those of their other names that are in `aliases`. `extra` has further terms.
        """
        definition = self._table.definition
        self.update(tx)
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

    def _cells_in_file(self, tx: Tx, versions: Mapping[bytes, Any]) -> dict[str, str]:
        """Return the SQL of each column in which the last valid version of a row differs from the store's."""
        table, rows = self._table.definition, self._table.rows(tx)
        stored = [row for key in versions for row in rows.get_all(queries.key_of(key))]
        pairs = [(row.columns, row.as_in_file(versions).columns) for row in stored]
        key = self._table.keys.encoded()
        return {
            name: file_rows.last_valid_cell(tx, table.no, key, _literal(tx, name), self._cell(name))
            for name in table.columns
            if any(one.get(name) != other.get(name) for one, other in pairs)
        }

    def _complete_rows(self, tx: Tx, versions: Mapping[bytes, Any]) -> str:
        """Return a condition that leaves out the rows that the row type hides, or an empty string if there are none."""
        if not (candidates := self._table.partial_rows(tx, self._required)):
            return ""
        table, names = self._table.rows(tx), self._table.keys.names
        rows = (row.as_in_file(versions) for key in sorted(candidates) for row in table.get_all(queries.key_of(key)))
        hidden = [", ".join(_literal(tx, row.key[name]) for name in names) for row in rows if self._hides(row)]
        return f"({', '.join(map(quote, names))}) NOT IN (VALUES ({'), ('.join(hidden)}))" if hidden else ""

    def _cell(self, name: str) -> str:
        return f"{self._table.definition.quoted}.{quote(name)}"

    def _may_be_unwritten(self, tx: Tx, column: Column, field: Field) -> str:
        """Return a condition for a cell that may be unwritten, or an empty string if one reads as SQL shows it."""
        cell, default = self._cell(column.name), field.stored_default()
        # With `shows_default`, an unwritten cell holds the column's SQL default instead of null.
        if column.shows_default and (default is not None or field.optional):
            return f"{cell} IS ({column.default}) AND {cell} IS NOT {_literal(tx, default)}"
        return "" if default is None else f"{cell} IS NULL"

    def _field_value(self, tx: Tx, replaced: _Replaced, value: str | None) -> str | None:
        """Return the SQL of a field, given that of its column. None stands for the column itself."""
        column, field, is_compared, condition = replaced
        # Finding out that no cell is unwritten takes a scan, which pays off only if an index could then be used.
        if condition and (value or not is_compared or self._table.any_row(tx, condition)):
            value = self._with_default(tx, column, field, value or self._cell(column.name))
            # An expression has no affinity unless it is a CAST.
            if is_compared and column.affinity is not Affinity.BLOB and column.affinity.value == field.kind.sql:
                value = f"CAST({value} AS {'TEXT' if column.affinity is Affinity.TEXT else 'NUMERIC'})"
        if column.name not in self.decimals:
            return value
        value = value or quote(column.name)
        return f"{value if column.affinity is Affinity.TEXT else f'CAST({value} AS TEXT)'} COLLATE {COLLATION}"

    def _with_default(self, tx: Tx, column: Column, field: Field, cell: str) -> str:
        """Return SQL that reads an unwritten cell as the field's default."""
        is_unwritten = f"{cell} IS ({column.default if column.shows_default else 'NULL'})"
        if field.optional or column.shows_default:  # the same SQL value may also have been written
            layouts.read_all(tx)  # for `meshnode_has`, which cannot read them itself
            row = f"s.table_no = {self._table.definition.no} AND s.key = {self._table.keys.encoded()}"
            state = f"SELECT s.state FROM main.{STATES_TABLE} AS s WHERE {row}"  # noqa: S608
            is_unwritten += f" AND NOT meshnode_has(({state}), {_literal(tx, column.name)})"
        return f"CASE WHEN {is_unwritten} THEN {_literal(tx, field.stored_default())} ELSE {cell} END"


def define_functions(tx: Tx) -> None:
    tx.define({COLLATION: _compare_decimals}, {"meshnode_has": partial(_has_column, layouts.cached(tx))})


def _decimals(tx: Tx, table: ReplicatedTable, row_type: RowType[Any]) -> set[str]:
    """Return the columns that are declared as Decimals, and the text columns that the row type reads as such."""
    read = {table.current_name(field.column) for field in row_type.fields if field.kind is _DECIMAL}
    texts = {each.name for each in (*table.key, *table.columns.values()) if each.affinity is Affinity.TEXT}
    return decimal_columns(tx, table.text) | (read if row_type.describes(table) else read & texts)


def _without_returned_columns(sql: str) -> str:
    """Return a query without the result columns that it returns as they are."""
    if not (found := _SIMPLE_SELECT.fullmatch(sql)):
        return sql
    return " ".join((*(each for each in found[1].split(",") if not _BARE_COLUMN.fullmatch(each)), found[2]))


def _uses(sql: str, column: Column, field: Field) -> bool:
    return mentions(sql, column.name) or mentions(sql, field.column)


def mentions(sql: str, name: str) -> bool:
    """Return whether the SQL may refer to this name."""
    # Quoting can change how the other characters of a name are written, but not its words.
    return _words(name) <= _words(sql)


@lru_cache(maxsize=16)  # one statement is compared with many names
def _words(text: str) -> frozenset[str]:
    return frozenset(_WORD.findall(text.lower()))


def mentioned_tables(tx: Tx, sql: str) -> set[str]:
    """Return the tables and views that the SQL may name."""
    names = tx.execute("SELECT name FROM sqlite_master WHERE type IN ('table', 'view')").fetchall()
    return {name for (name,) in names if mentions(sql, name)}


def column_names(tx: Tx, table: str, sql: str) -> list[str]:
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


def _has_column(known: Mapping[bytes, bytes], state: bytes | None, name: str) -> bool:
    """Implement the SQL function `meshnode_has`: whether an event wrote this column, or the row has no state."""
    return state is None or name in unpack_state(stored_states.expand_with(known, state)).columns
