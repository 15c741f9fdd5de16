"""Remember the new columns that an SQL migration has filled with values which no event has written."""

from collections.abc import Collection
from typing import Final

import msgspec

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_PREFIX: Final = "unsigned_columns_"  # in `meshnode_meta`; the table number follows


def read_all(tx: Tx) -> dict[int, set[str]]:
    """Return the columns by table number."""
    records = meta.read_records(tx, set[str], _PREFIX)
    return {int(name.removeprefix(_PREFIX)): columns for name, columns in records.items()}


def read(tx: Tx, table_no: int) -> set[str]:
    return read_all(tx).get(table_no, set())


def write(tx: Tx, table_no: int, columns: Collection[str]) -> None:
    if columns:
        meta.write(tx, f"{_PREFIX}{table_no}", msgspec.msgpack.encode(sorted(columns)))
    else:
        meta.remove(tx, f"{_PREFIX}{table_no}")
