"""The durable change feed: one entry per changed row, written in the transaction that changed it.

Entries are numbered without gaps, so subscribers can resume from a number. Old entries are trimmed.

Most changes consist of exactly the values of one event. Such an entry holds that event's log position instead of its
values, site and clock. They are copied into the entry before the event leaves the log. Once the event is an old version
(`large_events.py`), the entry's previous values are stored as a delta against it.

If such an entry only says that a row was written, and the row's key has a short form (`stored_keys.py`), the entry
consists of that alone.

A new *epoch* starts each time the database is opened for writing, because a restored one reuses sequence numbers. A
subscriber stores the epoch with its position, and the pair shows whether that is part of this database's history.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from operator import is_
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from meshnode.codec import deltas
from meshnode.codec.encoders import msgpack_encoder
from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.limits import CHANGES_KEPT, KIB, PAYLOAD_COLUMNS
from meshnode.model.blobs import from_extension, to_extension
from meshnode.model.event import Event, reparse_event
from meshnode.store.sqlite import bulk, meta, stored_events, stored_keys
from meshnode.store.sqlite.database import Tx

UPSERT: Final = "upsert"
DELETE: Final = "delete"
RESURRECT: Final = "resurrect"  # a row that had been deleted exists again (SSP/1 §13.2)
WITHHOLD: Final = "withhold"  # the row exists, but its table rejects it (protocol §5)
SHOW: Final = "show"  # the table now accepts a withheld row
PURGED: Final = "taken-back"  # the row was rebuilt without revoked events (protocol §9)
FORGET: Final = "forget"  # a row was forgotten; its key is not recorded

HIDES: Final = frozenset((DELETE, WITHHOLD, FORGET))
"""Operations after which the row is not visible."""

OLD_BYTES: Final = 4096  # larger previous values are omitted, to bound disk use
RECENT_BYTES: Final = 256 * KIB  # compaction spares this much of the newest changes, for connected subscribers
_MOST_OLD_BYTES: Final = 8 * OLD_BYTES * PAYLOAD_COLUMNS  # `OLD_BYTES` counts characters, and names take room too
_SHORT_ENTRY_BYTES: Final = 256  # not worth a delta
_TRIM_EVERY: Final = 1024  # changes between two trims

_WITH_SOURCE: Final = "meshnode_changes AS c LEFT JOIN meshnode_log AS log ON log.position = c.position"

type ChangeRow = tuple[int, int, int | None, bytes]

EPOCH_BYTES: Final = 8
EPOCHS_KEPT: Final = 256  # bounds the stored list; a subscriber with an older epoch starts over

_EPOCHS: Final = "change_epochs"


class RowEffect(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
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
    old_delta: bytes = b""  # in a stored entry, `old` as a delta against the entry's event

    @property
    def exists(self) -> bool:
        return self.op not in HIDES and not self.gone


_encode = msgpack_encoder(enc_hook=to_extension)
_decode = msgspec.msgpack.Decoder(RowEffect, ext_hook=from_extension).decode
_decode_values = msgspec.msgpack.Decoder(dict[str, Any], ext_hook=from_extension).decode


def row(seq: int, table_no: int, change: RowEffect, position: int | None = None) -> ChangeRow:
    """Build a `meshnode_changes` row. The event at a log `position` supplies the change's values, site and clock."""
    if (key := stored_keys.shorten(change.key_bytes)) != change.key_bytes and change == _written(change.key_bytes):
        return seq, table_no, position, key
    return seq, table_no, position, _encode(change)


def _written(key_bytes: bytes) -> RowEffect:
    return RowEffect(UPSERT, key_bytes, {}, [], b"", 0, 0)


def is_effect_of(values: dict[str, Any], event: Event) -> bool:
    """Return whether `values` are exactly the event's columns, in the same order."""
    columns = event.columns or {}
    # Compared by identity, because 1, 1.0 and True are equal.
    return list(values) == list(columns) and all(map(is_, values.values(), columns.values(), strict=False))


def append(tx: Tx, rows: list[ChangeRow]) -> None:
    """Append the changes of one batch, periodically trimming old entries."""
    if not rows:
        return
    bulk.insert(tx, "INSERT INTO meshnode_changes (seq, table_no, position, change)", rows)
    first, last = rows[0][0], rows[-1][0]
    if first // _TRIM_EVERY != (last + 1) // _TRIM_EVERY:  # true once in every _TRIM_EVERY entries
        tx.execute("DELETE FROM meshnode_changes WHERE seq <= ?", (last - CHANGES_KEPT,))


def unpack(data: bytes) -> RowEffect:
    """Deserialize an entry by itself. If it refers to an event, it lacks the values, site and clock."""
    return _written(stored_keys.expand(data)) if stored_keys.is_short(data) else _decode(data)


def read_after(tx: Tx, seq: int, limit: int) -> Iterator[tuple[int, str, str, RowEffect | None, int]]:
    """Yield the number, schema, table, change and stored size of the entries after `seq`.

    The change is None if the event that it refers to is damaged or lost.
    """
    found = tx.execute(
        f"SELECT c.seq, t.schema, t.name, c.change, c.position, log.event, log.id_prefix"  # noqa: S608  # constant SQL
        f" FROM {_WITH_SOURCE} JOIN meshnode_tables AS t ON t.no = c.table_no"
        " WHERE c.seq > ? ORDER BY c.seq LIMIT ?",
        (seq, limit),
    )
    for number, schema, name, data, position, stored, prefix in found:
        if position is None:  # the entry holds its own values
            yield number, schema, name, unpack(data), len(data)
        else:
            change = _completed(data, event := stored_events.verified(tx, stored, prefix))
            yield number, schema, name, change, len(data) + len(event or b"")


def rows_after(tx: Tx, seq: int) -> list[tuple[int, bytes]]:
    """Return the table number and key of each entry after `seq`."""
    found = tx.execute("SELECT table_no, change FROM meshnode_changes WHERE seq > ?", (seq,))
    return [(table_no, unpack(data).key_bytes) for table_no, data in found]


def inline(tx: Tx, positions: Iterable[int]) -> None:
    """Copy the values of the events at these positions into the entries that refer to them, before they are removed."""
    update = "UPDATE meshnode_changes SET change = ?, position = NULL WHERE seq = ?"
    sql = f"SELECT c.seq, c.change, log.event, log.id_prefix FROM {_WITH_SOURCE} WHERE c.position = ?"  # noqa: S608
    (last,) = tx.execute("SELECT max(seq) FROM meshnode_changes").fetchone()
    for position in positions:
        for seq, data, stored, prefix in tx.execute(sql, (position,)).fetchall():
            # An entry whose event is damaged keeps its position, so `read_after` still reports it as unreadable.
            if change := _completed(data, stored_events.verified(tx, stored, prefix)):
                copy = _encode(change)
                if stored_events.is_delta(stored) and (last - seq - 1) * len(copy) > RECENT_BYTES:
                    copy = _encode(_without_long_values(change))
                tx.execute(update, (copy, seq))


def _without_long_values(change: RowEffect) -> RowEffect:
    """Drop an old version's long values, which later entries replace, so that removing it does not take more space."""
    long = {name for name, each in change.values.items() if isinstance(each, str | bytes) and len(each) > OLD_BYTES}
    kept = {name: each for name, each in change.values.items() if name not in long}
    return replace(change, values=kept, partial=change.partial or bool(long))


def shrink(tx: Tx, position: int, event: bytes) -> None:
    """Store the previous values of the entry that refers to an event as a delta against it, if that saves space."""
    sql = "SELECT seq, change FROM meshnode_changes WHERE position = ? AND length(change) > ?"
    for seq, data in tx.execute(sql, (position, _SHORT_ENTRY_BYTES)).fetchall():
        with suppress(msgspec.DecodeError, TypeError):  # `check` reports a damaged entry
            change = unpack(data)
            shrunk = _encode(replace(change, old={}, old_delta=deltas.encode(_encode(change.old), event)))
            if change.old and len(shrunk) < len(data):
                # Assigning the rowid lets SQLite merge the pages that this leaves almost empty.
                tx.execute("UPDATE meshnode_changes SET seq = seq, change = ? WHERE seq = ?", (shrunk, seq))


def inline_all(tx: Tx) -> None:
    """Make every entry independent of the log."""
    rows = tx.execute("SELECT position FROM meshnode_changes WHERE position NOT NULL").fetchall()
    inline(tx, [position for (position,) in rows])


def _completed(data: bytes, event_bytes: bytes | None) -> RowEffect | None:
    """Return an encoded entry with the values, site and clock of its event, or None if they are unreadable."""
    if event_bytes is None:
        return None
    change = unpack(data)
    if change.old_delta:
        if (old := deltas.decode(change.old_delta, event_bytes, _MOST_OLD_BYTES)) is None:
            return None
        change = replace(change, old=_decode_values(old), old_delta=b"")
    event = reparse_event(event_bytes, change.key_bytes)  # validated before it was logged, and unchanged since
    physical, logical = event.hlc
    return replace(change, values=event.columns or {}, site=event.site, physical=physical, logical=logical)


class Epoch(NamedTuple):
    id: bytes
    seq: int  # the last change before this epoch


_decode_epochs = msgspec.msgpack.Decoder(list[Epoch]).decode


def begin_epoch(tx: Tx, epoch: bytes) -> None:
    newest = meta.read_counter(tx, meta.NEXT_CHANGE) - 1
    meta.write(tx, _EPOCHS, _encode([*_read_epochs(tx), Epoch(epoch, newest)][-EPOCHS_KEPT:]))


def current_epoch(tx: Tx) -> bytes:
    known = _read_epochs(tx)
    return known[-1].id if known else b""


def has_passed(tx: Tx, epoch: bytes, seq: int) -> bool:
    """Return whether the position `(epoch, seq)` is part of this database's history."""
    known = _read_epochs(tx)
    if not known:
        return False
    # Each epoch ends where the next begins, and the current one at the last change.
    ends = [*(each.seq for each in known[1:]), meta.read_counter(tx, meta.NEXT_CHANGE) - 1]
    return any(each.id == epoch and seq <= end for each, end in zip(known, ends, strict=True))


def _read_epochs(tx: Tx) -> list[Epoch]:
    stored = meta.read(tx, _EPOCHS)
    try:
        return [] if stored is None else _decode_epochs(stored)
    except msgspec.DecodeError as error:
        raise CorruptStateError(
            f"the change feed's epochs cannot be read from the database: {error}; {REPAIR_ADVICE}"
        ) from error
