"""The cell in which a parent lists its parts, so that concurrent changes to them conflict (protocol §5.12).

Whoever changes a part signs all its siblings again, and their *list*, in one changeset. A list's rank therefore leads
to a whole *version* of the parts.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.errors import CodecError
from meshnode.model.changeset import mark_of_rank
from meshnode.model.hlc import Rank
from meshnode.store.blobs import large_values
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_values

_DIGEST_BYTES = 8


class PartList(msgspec.Struct, frozen=True, array_like=True):
    schema: str
    table: str
    keys: list[bytes]
    digest: bytes  # of their values, so that only equal versions have equal lists

    def rows(self, tx: Tx) -> list[RowId]:
        table_no = TableNumbers().entry(tx, self.schema, self.table).no
        return [] if table_no is None else [RowId(table_no, key) for key in self.keys]


def encode(schema: str, table: str, parts: Mapping[bytes, Mapping[str, Any]]) -> bytes:
    """Return the list of some rows, which are given by their encoded keys."""
    keys = sorted(parts)
    digest = blake3_256(ascii([sorted(parts[key].items()) for key in keys]).encode())
    return cbor.encode([schema, table, keys, digest[:_DIGEST_BYTES]])


def decode_untrusted(cell: object) -> PartList | None:
    try:
        return msgspec.convert(cbor.decode_untrusted(cell), PartList) if isinstance(cell, bytes) else None
    except CodecError, msgspec.ValidationError:
        return None


def read(tx: Tx, column: str, rank: Rank) -> PartList | None:
    """Return the list that an event has written, or None if that is not available."""
    cell = lookup_values(tx, SiteNumbers(), {column: rank}).get(column)
    return decode_untrusted(large_values.load(tx, cell))


def rows_in(tx: Tx, column: str, rank: Rank) -> list[RowId]:
    found = read(tx, column, rank)
    return found.rows(tx) if found else []


def is_in_version(write: Rank, list_rank: Rank) -> bool:
    """Return whether a write was signed together with a list."""
    one, other = mark_of_rank(write), mark_of_rank(list_rank)
    return one is not None and other is not None and one.changeset == other.changeset


def cells_in_version(tx: Tx, row: RowId, list_rank: Rank) -> dict[str, Any] | None:
    """Return the cells of a part that were signed together with a list, or None if the log has none."""
    writes = [each for each in whole_rows.history(tx, *row) if is_in_version(each.rank, list_rank)]
    return whole_rows.undeleted(writes) if writes else None
