"""The indexes that a typed table declares. They exist only on this device."""

from __future__ import annotations

from collections.abc import Sequence
from types import ModuleType
from typing import Any, Final, NamedTuple, TypeAlias

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.errors import RegistrationError, UsageError
from meshnode.features.tables.row_types import RowType
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states, search_index
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.table_writer import is_row_level

Names: TypeAlias = str | Sequence[str]

_PREFIX: Final = "meshnode_index_"


class Indexes(NamedTuple):
    """The columns of a table's indexes. None leaves the existing ones as they are."""

    ordinary: list[list[str]] | None
    search: list[str] | None


def parse_indexes(
    row_type: RowType[Any], key: Sequence[str], indexes: Sequence[Names] | None, search: Names | None
) -> Indexes:
    """Check the arguments of `Table.create`. Raises UsageError, or RowError for an unknown field."""
    ordinary = None if indexes is None else [_fields(row_type, "indexes", each) for each in _listed("indexes", indexes)]
    if ordinary and not all(ordinary):
        raise UsageError("each entry of `indexes` needs at least one field")
    texts = None if search is None else _fields(row_type, "search", search)
    if in_key := set(key).intersection(texts or ()):
        raise UsageError(f"`search` cannot include the key field {min(in_key)!r}; copy its text into another field")
    return Indexes(ordinary, texts)


def set_indexes(tx: Tx, sqlite: ModuleType, name: tuple[str, str], indexes: Indexes) -> None:
    """Create the missing indexes and drop those that are no longer declared. Raises RegistrationError."""
    table = queries.Table(tx, *name).destination
    if table.no in tx.adopted and any(indexes):
        raise RegistrationError(f"table {table.text!r} belongs to an adopted file: create its indexes there, with SQL")
    row_states.index_resurrected(tx)  # lets typed reads find partly deleted rows without a scan
    try:
        if indexes.ordinary is not None:
            _set_ordinary(tx, table, indexes.ordinary)
        if indexes.search is not None:
            search_index.declare(tx, table, indexes.search)
    except sqlite.Error as error:
        if not is_row_level(error):  # a failure of the database, not of the statement
            raise
        raise RegistrationError(f"SQLite cannot index table {table.text!r}: {error}") from error


def _set_ordinary(tx: Tx, table: ReplicatedTable, indexes: list[list[str]]) -> None:
    """Make the node's indexes on a table match the list. Each is named by a hash of its table and columns."""
    wanted = {_PREFIX + blake3_256(cbor.encode([table.text, *names])).hex()[:16]: names for names in indexes}
    for (name,) in tx.execute("SELECT name FROM pragma_index_list(?, 'main')", (table.text,)).fetchall():
        if name.startswith(_PREFIX) and name not in wanted:
            tx.execute(f"DROP INDEX main.{quote(name)}")
    for name, names in wanted.items():
        columns = ", ".join(quote(table.current_name(each)) for each in names)
        tx.execute(f"CREATE INDEX IF NOT EXISTS main.{name} ON {quote(table.text)} ({columns})")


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
