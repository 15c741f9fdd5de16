"""The indexes that a typed table declares. They exist only on this device.

An empty partial index lists the table's Decimal columns, for queries that lack the row type. Being part of the schema,
the list follows renames, survives repairs and is seen by other processes.
"""

from collections.abc import Sequence
from decimal import Decimal
from types import ModuleType
from typing import Any, Final, NamedTuple

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.errors import RegistrationError, UsageError
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states, search_index
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.table_writer import is_row_level
from meshnode.tables.typed.field_types import FIELD_CODECS
from meshnode.tables.typed.row_types import RowType

type Names = str | Sequence[str]

_PREFIX: Final = "meshnode_index_"
_DECIMALS_PREFIX: Final = "meshnode_decimals_"


class Indexes(NamedTuple):
    """The columns of a table's indexes. None leaves the existing ones as they are."""

    ordinary: list[list[str]] | None
    search: list[str] | None
    substrings: bool  # `search` finds any part of a text, rather than its words
    is_decimal: dict[str, bool]  # for each column that the row type has


def parse_indexes(
    row_type: RowType[Any], key: Sequence[str], indexes: Sequence[Names] | None, search: Names | None, substrings: bool
) -> Indexes:
    """Check the arguments of `Table.create`. Raises UsageError, or RowError for an unknown field."""
    ordinary = None if indexes is None else [_fields(row_type, "indexes", each) for each in _listed("indexes", indexes)]
    if ordinary and not all(ordinary):
        raise UsageError("each entry of `indexes` needs at least one field")
    texts = None if search is None else _fields(row_type, "search", search)
    if in_key := set(key).intersection(texts or ()):
        raise UsageError(f"`search` cannot include the key field {min(in_key)!r}; copy its text into another field")
    if substrings and not texts:
        raise UsageError("`substrings` needs the fields in `search`")
    is_decimal = {field.column: field.kind is FIELD_CODECS[Decimal] for field in row_type.fields}
    return Indexes(ordinary, texts, substrings, is_decimal)


def set_indexes(tx: Tx, sqlite: ModuleType, name: tuple[str, str], indexes: Indexes) -> None:
    """Create the missing indexes and drop those that are no longer declared. Raises RegistrationError."""
    table = queries.Table(tx, *name).destination
    if table.no in tx.adopted and (indexes.ordinary or indexes.search):
        raise RegistrationError(f"table {table.text!r} belongs to an adopted file: create its indexes there, with SQL")
    row_states.index_resurrected(tx)  # lets typed reads find partly deleted rows without a scan
    try:
        if indexes.ordinary is not None:
            _set_listed(tx, table, _PREFIX, indexes.ordinary)
        if table.no not in tx.adopted:
            _set_decimals(tx, table, indexes.is_decimal)
        if indexes.search is not None:
            search_index.declare(tx, table, indexes.search, substrings=indexes.substrings)
    except sqlite.Error as error:
        if not is_row_level(error):  # a failure of the database, not of the statement
            raise
        raise RegistrationError(f"SQLite cannot index table {table.text!r}: {error}") from error


def decimal_columns(tx: Tx, table: str) -> set[str]:
    """Return the columns that `Table.create` has declared as Decimals on this device."""
    sql = "SELECT c.name FROM pragma_index_list(?, 'main') AS i, pragma_index_info(i.name) AS c WHERE i.name GLOB ?"
    return {name for (name,) in tx.execute(sql, (table, f"{_DECIMALS_PREFIX}*")).fetchall()}


def _set_decimals(tx: Tx, table: ReplicatedTable, is_decimal: dict[str, bool]) -> None:
    """Update the list of Decimal columns. A column that the row type lacks stays as it was declared."""
    declared = dict.fromkeys(decimal_columns(tx, table.text), True)
    declared.update((table.current_name(name), each) for name, each in is_decimal.items())
    names = sorted(name for name in declared if declared[name])
    _set_listed(tx, table, _DECIMALS_PREFIX, [names] if names else [], " WHERE 0")


def _set_listed(tx: Tx, table: ReplicatedTable, prefix: str, indexes: list[list[str]], where: str = "") -> None:
    """Make a table's indexes with this prefix match the list. Each is named by a hash of its table and columns."""
    wanted = {prefix + blake3_256(cbor.encode([table.text, *names])).hex()[:16]: names for names in indexes}
    for (name,) in tx.execute("SELECT name FROM pragma_index_list(?, 'main')", (table.text,)).fetchall():
        if name.startswith(prefix) and name not in wanted:
            tx.execute(f"DROP INDEX main.{quote(name)}")
    for name, names in wanted.items():
        columns = ", ".join(quote(table.current_name(each)) for each in names)
        tx.execute(f"CREATE INDEX IF NOT EXISTS main.{name} ON {quote(table.text)} ({columns}){where}")


def _listed(argument: str, value: object) -> list[Any]:
    if not isinstance(value, Sequence):
        raise UsageError(f"`{argument}` takes a field name or a list of them, not {value!r}")
    return [value] if isinstance(value, str) else list(value)


def _fields(row_type: RowType[Any], argument: str, value: object) -> list[str]:
    names = _listed(argument, value)
    for name in names:
        if not isinstance(name, str):
            raise UsageError(f"a field name in `{argument}` must be a string, not {name!r}")
        row_type.field(name)  # raises for an unknown field
    return list(dict.fromkeys(names))
