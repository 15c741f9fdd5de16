"""The cell beside each foreign key, which says which row it refers to (protocol §5.10).

Two devices may give one id to different rows, so an id alone may not identify the parent. Its token does.

The cell repeats the foreign key's values, followed by the parent's token, or by null if the application itself left the
reference dangling. A cell with other values is ignored: the foreign key was written concurrently (see `store_rows`), or
by a node that does not know the cell.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from meshnode.app_files.sqlite.id_blocks import LAST_ID
from meshnode.app_files.sqlite.limits import value_problem
from meshnode.app_files.sqlite.tables import AppTable, Reference
from meshnode.codec import cbor
from meshnode.errors import CodecError

DANGLING: Final = "dangling"

_NULL: Final = cbor.encode(None)
_PARKED: Final = -(2**30)  # far from placeholders such as -1, and with room for small ids within 32 bits


def parked(row_id: int) -> int:
    """Return the value for a dangling reference whose id may be another row's. SQLite never gives it to a row."""
    return max(_PARKED - abs(row_id), -LAST_ID)


def is_parked(value: Any) -> bool:
    return type(value) is int and value < _PARKED


def encode(reference: Reference, row: Mapping[str, Any], parent: int | str | None) -> bytes | None:
    """Return the cell for a parent's token or for DANGLING. A parent without a token needs none."""
    wanted = reference.parent_values(row)
    if type(parent) is int and len(wanted) == 1 and type(wanted[0]) is int:  # the usual case, an id and a token
        return cbor.array((cbor.integer(wanted[0]), cbor.integer(parent)))
    if parent is None or any(value is None or value_problem(value) for value in wanted):
        return None
    return cbor.encode([*wanted, None if parent == DANGLING else parent])


def decode(reference: Reference, row: Mapping[str, Any]) -> int | str | None:
    """Return the parent's token, DANGLING, or None if any row with the right values is the parent."""
    cell = row.get(reference.cell)
    if type(cell) is bytes:
        with suppress(CodecError):
            items = cbor.decode_untrusted(cell)
            if isinstance(items, list) and items and items[:-1] == reference.parent_values(row):
                token = items[-1]
                if token is None:
                    return DANGLING
                return token if type(token) is int else None
    return None


def cells_in(table: AppTable, row: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of a row's cells that name its parents."""
    return {each.cell: row[each.cell] for each in table.references if each.cell in row}


def dangling_id(reference: Reference, row: Mapping[str, Any]) -> int | None:
    """Return the id in a reference to a key, if the application has left it dangling."""
    cell = row.get(reference.cell)
    if type(cell) is not bytes or not cell.endswith(_NULL) or not reference.target.is_key:  # quicker than decoding
        return None
    row_id = row.get(reference.columns[0])
    return row_id if type(row_id) is int and decode(reference, row) == DANGLING else None
