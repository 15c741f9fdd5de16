"""Mark the rows of an adopted file in which a user may have undone a migration's write before capture read it."""

from typing import Final, NamedTuple

from meshnode.codec.digest import blake3_256
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId

_PREFIX: Final = "skipped_in_migration_"  # in `meshnode_meta`
_POSITION_BYTES: Final = 8


class Mark(NamedTuple):
    """Identifies a captured migration."""

    position: int  # the next one in the log, so the file had shown no event from here on
    version: bytes  # the id of the file's new version


def mark_row(tx: Tx, row: RowId, mark: Mark) -> None:
    meta.write(tx, _row_name(row), _pack(mark))


def mark_table(tx: Tx, table_no: int, mark: Mark) -> None:
    meta.write(tx, _table_name(table_no), _pack(mark))


def latest(tx: Tx, row: RowId) -> list[Mark]:
    """Return the latest mark of a row and that of its table, as far as they exist."""
    stored = meta.read(tx, _row_name(row)), meta.read(tx, _table_name(row.table_no))
    return [_unpack(each) for each in stored if isinstance(each, bytes)]


def exist(tx: Tx, table_no: int) -> bool:
    return meta.has_prefix(tx, f"{_PREFIX}{table_no}_")


def remove(tx: Tx, row: RowId) -> None:
    if meta.read(tx, _row_name(row)) is not None:
        meta.remove(tx, _row_name(row))


def _pack(mark: Mark) -> bytes:
    return mark.position.to_bytes(_POSITION_BYTES) + mark.version


def _unpack(data: bytes) -> Mark:
    return Mark(int.from_bytes(data[:_POSITION_BYTES]), data[_POSITION_BYTES:])


def _row_name(row: RowId) -> str:
    return f"{_PREFIX}{row.table_no}_{blake3_256(row.key)[:8].hex()}"


def _table_name(table_no: int) -> str:
    return f"{_PREFIX}{table_no}_all"
