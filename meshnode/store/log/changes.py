"""The durable change feed: one entry per changed row, written in the transaction that changed it.

Entries are numbered without gaps, so subscribers can resume from a number. Old entries are trimmed.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

import msgspec

from meshnode.limits import CHANGES_KEPT
from meshnode.model.blobs import from_extension, to_extension
from meshnode.store.sqlite import bulk
from meshnode.store.sqlite.database import Tx

UPSERT: Final = "upsert"
DELETE: Final = "delete"
RESURRECT: Final = "resurrect"  # a row that had been deleted exists again (SSP/1 §13.2)
WITHHOLD: Final = "withhold"  # the row exists, but its table rejects it (profile §5)
SHOW: Final = "show"  # the table now accepts a withheld row
PURGED: Final = "taken-back"  # the row was rebuilt without revoked events (profile §9)
FORGET: Final = "forget"  # a row was forgotten; its key is not recorded

HIDES: Final = frozenset((DELETE, WITHHOLD, FORGET))
"""Operations after which the row is not visible."""

OLD_BYTES: Final = 4096  # larger previous values are omitted, to bound disk use
_TRIM_EVERY: Final = 1024  # changes between two trims

ChangeRow: TypeAlias = tuple[int, int, bytes]


class RowChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The effect of one batch on one row, with the site and clock of the newest event involved.

    A newly visible row carries all its values, so replaying the changes in order reproduces the table. Fields with
    defaults may be absent from entries written by older versions.
    """

    op: str
    key_bytes: bytes  # deterministic CBOR of the row key
    values: dict[str, Any]  # written columns, including nulls; large values are stored as references
    cleared: list[str]  # columns that a delete cleared
    site: bytes
    physical: int
    logical: int
    partial: bool = False  # possibly without values from below the horizon (SSP/1 §13.4)
    gone: bool = False  # a purge removed the row
    unmaterialized: tuple[str, ...] = ()  # columns reverted to never having been written
    old: dict[str, Any] = {}  # previous values, except those longer than `OLD_BYTES`

    @property
    def exists(self) -> bool:
        """Whether the row is visible after this change."""
        return self.op not in HIDES and not self.gone


_encode = msgspec.msgpack.Encoder(enc_hook=to_extension).encode
_decode = msgspec.msgpack.Decoder(RowChange, ext_hook=from_extension).decode


def row(seq: int, table_no: int, change: RowChange) -> ChangeRow:
    """Build the `meshnode_changes` row for a change."""
    return seq, table_no, _encode(change)


def append(tx: Tx, rows: list[ChangeRow]) -> None:
    """Append the changes of one batch, periodically trimming old entries."""
    if not rows:
        return
    bulk.insert(tx, "INSERT INTO meshnode_changes", rows)
    first, last = rows[0][0], rows[-1][0]
    if first // _TRIM_EVERY != (last + 1) // _TRIM_EVERY:
        tx.execute("DELETE FROM meshnode_changes WHERE seq <= ?", (last - CHANGES_KEPT,))


def unpack(data: bytes) -> RowChange:
    """Deserialize a stored change."""
    return _decode(data)
