"""Buffer partially rebuilt rows in a temporary table, to bound memory use.

The table lives on the write connection, outside the database file. After a restart it is rebuilt from the log.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from meshnode.codec.encoders import msgpack_encoder
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.blobs import from_extension, to_extension
from meshnode.store.sqlite.database import Tx

_encode = msgpack_encoder(enc_hook=to_extension)
_decode = msgspec.msgpack.Decoder(tuple[bytes, dict[str, Any]], ext_hook=from_extension).decode


class RebuildBuffer:
    """A temporary table of row states with their winning values, by encoded key."""

    def __init__(self, name: str) -> None:
        self._table = f'temp."meshnode_rebuild_{name}"'

    def create(self, tx: Tx) -> None:
        self.drop(tx)
        tx.execute(f"CREATE TABLE {self._table} (key BLOB PRIMARY KEY, merge BLOB) WITHOUT ROWID")

    def drop(self, tx: Tx) -> None:
        tx.execute(f"DROP TABLE IF EXISTS {self._table}")

    def expect(self, tx: Tx, keys: Iterable[bytes]) -> None:
        """Add empty entries for the rows to rebuild."""
        tx.executemany(f"INSERT OR IGNORE INTO {self._table} (key) VALUES (?)", [(key,) for key in keys])  # noqa: S608

    def find(self, tx: Tx, key: bytes) -> RowMerge | None:
        found = tx.execute(f"SELECT merge FROM {self._table} WHERE key = ?", (key,)).fetchone()  # noqa: S608
        return None if found is None else _unpacked(found[0])

    def save(self, tx: Tx, key: bytes, merge: RowMerge) -> None:
        stored = _encode((merge.state.pack(), merge.values))
        tx.execute(f"INSERT OR REPLACE INTO {self._table} VALUES (?, ?)", (key, stored))  # noqa: S608

    def page(self, tx: Tx, after: bytes, rows: int, size: int) -> list[tuple[bytes, RowMerge]]:
        """Return the rows after the key `after`, stopping once `rows` rows or `size` bytes are reached."""
        found = tx.execute(
            f"SELECT key, merge FROM {self._table} WHERE key > ? ORDER BY key LIMIT ?",  # noqa: S608
            (after, rows),
        )
        page: list[tuple[bytes, RowMerge]] = []
        for key, merge in found:
            page.append((key, _unpacked(merge)))
            size -= 0 if merge is None else len(merge)  # NULL until an event is merged into the row
            if size <= 0:
                found.close()
                break
        return page


def _unpacked(stored: bytes | None) -> RowMerge:
    if stored is None:
        return RowMerge(None)
    state, values = _decode(stored)
    merge = RowMerge(RowState.unpack(state))
    merge.values = values
    return merge
