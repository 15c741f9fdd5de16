"""Epochs of the change feed: a new one starts each time the database is opened for writing.

A database restored from a backup reuses sequence numbers. A subscriber that stores its position elsewhere therefore
stores the epoch too, and the pair shows whether that position is part of this database's history.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

EPOCH_BYTES: Final = 8
EPOCHS_KEPT: Final = 256  # bounds the stored list; a subscriber with an older epoch starts over

_NAME: Final = "change_epochs"


class Epoch(NamedTuple):
    id: bytes
    seq: int  # the last change before this epoch


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[Epoch]).decode


def begin(tx: Tx, epoch: bytes) -> None:
    """Start a new epoch after the latest change."""
    newest = meta.read_counter(tx, meta.NEXT_CHANGE) - 1
    meta.write(tx, _NAME, _encode([*_read(tx), Epoch(epoch, newest)][-EPOCHS_KEPT:]))


def current(tx: Tx) -> bytes:
    """Return the current epoch's id, or empty bytes if none has been recorded."""
    known = _read(tx)
    return known[-1].id if known else b""


def has_passed(tx: Tx, epoch: bytes, seq: int) -> bool:
    """Return whether the position `(epoch, seq)` is part of this database's history."""
    known = _read(tx)
    if not known:
        return False
    # Each epoch ends where the next begins, and the current one at the last change.
    ends = [*(each.seq for each in known[1:]), meta.read_counter(tx, meta.NEXT_CHANGE) - 1]
    return any(each.id == epoch and seq <= end for each, end in zip(known, ends, strict=True))


def _read(tx: Tx) -> list[Epoch]:
    stored = meta.read(tx, _NAME)
    try:
        return [] if stored is None else _decode(stored)
    except msgspec.DecodeError as error:
        raise CorruptStateError(
            f"the change feed's epochs cannot be read from the database: {error}; {REPAIR_ADVICE}"
        ) from error
