"""Remember what members have said about the last values of a deleted row (profile §28).

A record names the events that it is about, and counts only while the log has them all.
"""

from __future__ import annotations

from typing import Final

import msgspec

from meshnode.model.hlc import Rank
from meshnode.store.log import event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_PREFIX: Final = "fetched_row_"  # in `meshnode_meta`; the rank of the delete follows


class FetchedRow(msgspec.Struct, frozen=True, array_like=True):
    ranks: tuple[Rank, ...] = ()  # the events that the record is about
    whole: bool = False  # a member has supplied all of the row's last values
    sources: tuple[bytes, ...] = ()  # the members that have nothing to add
    doubtful: bool = False  # some events came from a member that may lack later ones


def read(tx: Tx, tombstone: Rank) -> FetchedRow | None:
    return _decode_if_current(tx, meta.read(tx, _PREFIX + tombstone.hex()))


def write(tx: Tx, tombstone: Rank, record: FetchedRow) -> None:
    meta.write(tx, _PREFIX + tombstone.hex(), msgspec.msgpack.encode(record))


def remove_outdated(tx: Tx) -> None:
    """Delete the records that are unreadable, name no event, or name one that has left the log."""
    sql = "SELECT name, value FROM meshnode_meta WHERE name GLOB ?"
    for name, stored in tx.execute(sql, (f"{_PREFIX}*",)).fetchall():
        if (record := _decode_if_current(tx, stored)) is None or not record.ranks:
            meta.remove(tx, name)


def _decode_if_current(tx: Tx, stored: object) -> FetchedRow | None:
    """Decode a record. Return None if it is unreadable, or one of its events has left the log."""
    try:
        record = msgspec.msgpack.decode(stored, type=FetchedRow) if isinstance(stored, bytes) else None
    except msgspec.DecodeError:
        return None  # the row is fetched again
    return record if record and all(list(event_log.positions_of(tx, [rank])) for rank in record.ranks) else None
