"""A temporary index that groups logged events by row, since the log itself is in arrival order.

It lives on the write connection, outside the database file, and holds only hashes, ranks and positions.
"""

from collections.abc import Iterable
from typing import NamedTuple

from meshnode.codec.digest import blake3_256
from meshnode.model.event import Event
from meshnode.store.sqlite.database import Tx

_ROW_BYTES = 16  # hash length; collisions are harmless because callers also compare keys


_INVERT = bytes(255 - each for each in range(256))  # translation table that inverts every bit


class RowIndexEntry(NamedTuple):
    """An event's entry in the index, ordered by row and then by descending rank."""

    row: bytes
    rank: bytes  # inverted, so that the highest sorts first
    position: int


FIRST = RowIndexEntry(b"", b"", 0)


class RowIndex:
    def __init__(self, name: str) -> None:
        self._table = f'temp."meshnode_gathered_{name}"'

    def create(self, tx: Tx) -> None:
        columns = "row BLOB, rank BLOB, position INTEGER, PRIMARY KEY (row, rank, position)"
        tx.execute(f"CREATE TABLE {self._table} ({columns}) WITHOUT ROWID")

    def drop(self, tx: Tx) -> None:
        tx.execute(f"DROP TABLE IF EXISTS {self._table}")

    def add(self, tx: Tx, events: Iterable[tuple[int, int, Event]]) -> None:
        """Index events, given as `(position, table number, event)`."""
        tx.executemany(
            f"INSERT OR IGNORE INTO {self._table} VALUES (?, ?, ?)",  # noqa: S608  # internal table name
            [
                (_row_of(table_no, event.key_bytes), event.rank.translate(_INVERT), position)
                for position, table_no, event in events
            ],
        )

    def after(self, tx: Tx, placed: RowIndexEntry, limit: int) -> list[RowIndexEntry]:
        found = tx.execute(
            f"SELECT row, rank, position FROM {self._table} WHERE (row, rank, position) > (?, ?, ?)"  # noqa: S608
            " ORDER BY row, rank, position LIMIT ?",
            (*placed, limit),
        )
        return [RowIndexEntry(*each) for each in found.fetchall()]


def _row_of(table_no: int, key_bytes: bytes) -> bytes:
    return blake3_256(table_no.to_bytes(8, "big") + key_bytes)[:_ROW_BYTES]
