"""The names under which birth tokens replicate (protocol §5.10).

SQLite numbers rows on each device, so two devices can give different rows one id. The replicated key of such a table
therefore has a token, chosen when the row is created. Users see neither the token nor these names.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Final, TypeGuard
from zlib import crc32

_TOKEN: Final = ":meshnode-token"  # noqa: S105  # a name, not a secret
_PARENT: Final = ":meshnode-parent"
_LOST: Final = ":meshnode-lost"
PART_LIST: Final = ":parts-"  # the start of a name
_INTERNAL: Final = (_TOKEN, _PARENT, _LOST)


def token_name(name: str) -> str:
    return name + _TOKEN


def token_column(key: Iterable[str]) -> str:
    """Return the name of the token that goes with some key columns.

    It is longer than any of theirs, so it comes last in an encoded key, and rows with one plain key sort together.
    """
    return max(key, key=lambda name: (len(name.encode()), name)) + _TOKEN


def parent_name(columns: Sequence[str]) -> str:
    """Return the name of the cell that says which row a foreign key refers to."""
    return ",".join(columns) + _PARENT


def part_list_name(table: str) -> str:
    """Return the name of the cell in which a row lists its parts in a table (protocol §5.12)."""
    return parent_name([f"{PART_LIST}{crc32(table.encode()):08x}"])


def is_part_list(column: str | None) -> TypeGuard[str]:
    return column is not None and column.startswith(PART_LIST) and column.endswith(_PARENT)


def can_conflict(column: str) -> bool:
    """Return whether concurrent writes to a cell conflict. One that names a parent goes with its foreign key."""
    return not column.endswith(_INTERNAL) or is_part_list(column)


def is_reference_of(cell: str, columns: Container[str]) -> bool:
    """Return whether a cell says which row a foreign key refers to, and that key is within these columns."""
    listed = cell.removesuffix(_PARENT)
    names = [name for name in listed.split(",") if not name.startswith(":")]  # a profile's additions start so
    return listed != cell and (listed in columns or (bool(names) and all(name in columns for name in names)))


def before_token(key_bytes: bytes) -> bytes:
    """Return the start of an encoded key that is equal for the rows with one plain key. The token is encoded last."""
    return key_bytes.rsplit(_TOKEN.encode(), 1)[0]


def lost_name(column: str) -> str:
    """Return the name of the cell that carries a column's lost value, such as an edit that a later one has beaten.

    Such a cell does not set the column. It only lets a conflict list the value (protocol §27.1).
    """
    return column + _LOST


def is_lost_value(column: str) -> bool:
    return column.endswith(_LOST)


def with_lost_values[V](values: Mapping[str, V]) -> dict[str, V]:
    """Return the cells with the suffix of `lost_name` removed, so that each has its column's name."""
    return {name.removesuffix(_LOST): value for name, value in values.items()}


def plain_name(table: str) -> str:
    """Return the name by which users know a replicated table."""
    return table.removesuffix(_TOKEN)


def plain_column(column: str) -> str:
    """Return the application's column that an internal one belongs to, or any other name as it is."""
    return column.rpartition(":")[0] if is_internal(column) else column


def is_internal(column: str) -> bool:
    """Return whether a column is the protocol's rather than the application's."""
    return column.endswith(_INTERNAL)


def without_internal[V](values: Mapping[str, V]) -> dict[str, V]:
    return {name: value for name, value in values.items() if not name.endswith(_INTERNAL)}


def contestable[V](values: Mapping[str, V]) -> dict[str, V]:
    return {name: value for name, value in values.items() if can_conflict(name)}
