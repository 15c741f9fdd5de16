"""Capture plain SQL writes to adopted tables with triggers that run in any program's SQLite (profile §5).

A trigger records only the table, the key and whether the row still exists, in the same transaction as the write. Values
are read later, when the change is signed. Each write therefore costs the application one short row, and repeated writes
to a row collapse into one event.

The triggers use nothing that depends on the SQLite version, language binding or connection settings. REPLACE fires no
DELETE trigger unless recursive triggers are on, but the INSERT of the same key is enough.

The triggers do not check who is writing, which would cost another table lookup per row. Instead, the node deletes the
entries for its own writes before it commits.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.limits import KEY_COLUMNS
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import Column, ReplicatedTable, quote

PREFIX: Final = "meshnode_capture_"
_TRIGGER: Final = re.compile(f"{PREFIX}[0-9]+_(insert|update|move|delete)")
BEGINNING: Final = b""
"""The scan cursor before any row has been compared."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[tuple[bool, Any]]).decode


class CapturedWrite(NamedTuple):
    """A captured write to one row."""

    seq: int
    table_no: int
    gone: bool
    key: tuple[Any, ...]  # in primary key order, padded with nulls


# --- triggers


def triggers(destination: ReplicatedTable) -> dict[str, str]:
    """Return a table's trigger SQL by name. It mentions only key columns, so other columns can change freely."""
    moved = " OR ".join(_differs(column) for column in destination.key)
    parts = {
        "insert": ("INSERT", "", _capture_sql(destination, "NEW", gone=False)),
        "update": ("UPDATE", "", _capture_sql(destination, "NEW", gone=False)),
        # An UPDATE can also change a rowid alias through any of the rowid's names.
        "move": (_moves(destination), f"WHEN ({moved}) ", _capture_sql(destination, "OLD", gone=True)),
        "delete": ("DELETE", "", _capture_sql(destination, "OLD", gone=True)),
    }
    return {
        f"{PREFIX}{destination.no}_{name}": (
            f"CREATE TRIGGER {PREFIX}{destination.no}_{name} AFTER {event} ON {quote(destination.text)} "
            f"{condition}BEGIN {note}; END"
        )
        for name, (event, condition, note) in parts.items()
    }


def _capture_sql(destination: ReplicatedTable, row: str, *, gone: bool) -> str:
    places = ", ".join(f"k{at}" for at in range(len(destination.key)))
    values = ", ".join(f"{row}.{quote(column.name)}" for column in destination.key)
    return f"INSERT INTO meshnode_captured (table_no, gone, {places}) VALUES ({destination.no}, {int(gone)}, {values})"  # noqa: S608


def _moves(destination: ReplicatedTable) -> str:
    names = [quote(column.name) for column in destination.key]
    if destination.rowid_key:
        names += ["rowid", "oid", "_rowid_"]
    return f"UPDATE OF {', '.join(names)}"


def _differs(column: Column) -> str:
    """Build the test for a changed key. Without affinity, types must be compared too, since 1 IS 1.0."""
    name = quote(column.name)
    exact = f" OR typeof(OLD.{name}) <> typeof(NEW.{name})" if column.affinity is Affinity.BLOB else ""
    return f"OLD.{name} IS NOT NEW.{name}{exact}"


def is_trigger(name: str | UnreadableText) -> bool:
    """Return whether `name` is a capture trigger's. An application's trigger may share the prefix."""
    return isinstance(name, str) and _TRIGGER.fullmatch(name) is not None


def is_watched(tx: Tx, destination: ReplicatedTable) -> bool:
    """Return whether all of the table's capture triggers are installed and unmodified."""
    own = f"{PREFIX}{destination.no}_"
    found = tx.execute(
        "SELECT name, sql FROM main.sqlite_master WHERE type = 'trigger' AND tbl_name = ? AND substr(name, 1, ?) = ?",
        (destination.text, len(own), own),
    )
    return dict(found.fetchall()) == triggers(destination)


def watch(tx: Tx, destination: ReplicatedTable) -> None:
    """Install the table's capture triggers, replacing existing ones."""
    have = {row[1] for row in tx.execute("PRAGMA main.table_info(meshnode_captured)")}
    for at in range(1, min(len(destination.key), KEY_COLUMNS)):
        if f"k{at}" not in have:
            tx.execute(f"ALTER TABLE meshnode_captured ADD COLUMN k{at}")
    unwatch(tx, destination.no)
    for sql in triggers(destination).values():
        tx.execute(sql)


def unwatch(tx: Tx, table_no: int) -> None:
    """Drop the table's capture triggers, even if the table was renamed."""
    found = tx.execute(
        "SELECT name FROM main.sqlite_master WHERE type = 'trigger' AND substr(name, 1, ?) = ?",
        (len(f"{PREFIX}{table_no}_"), f"{PREFIX}{table_no}_"),
    ).fetchall()
    for (name,) in found:
        tx.execute(f"DROP TRIGGER main.{quote(name)}")


@contextmanager
def suppress_capture(tx: Tx) -> Iterator[None]:
    """Discard captures of the enclosed writes, including those made by the application's triggers."""
    if not tx.adopted:
        yield
        return
    (last,) = tx.execute("SELECT coalesce(max(seq), 0) FROM meshnode_captured").fetchone()
    yield
    tx.execute("DELETE FROM meshnode_captured WHERE seq > ?", (last,))


# --- adopted tables and their scan cursors


def adopted(tx: Tx) -> dict[int, bytes | None]:
    """Return the scan cursor of each adopted table. None means that all rows have been compared."""
    return dict(tx.execute("SELECT table_no, looked FROM meshnode_adopted").fetchall())


def adopt(tx: Tx, table_no: int, looked: bytes | None) -> None:
    """Mark a table as adopted, or update its scan cursor."""
    tx.execute("INSERT OR REPLACE INTO meshnode_adopted VALUES (?, ?)", (table_no, looked))


def release(tx: Tx, table_no: int) -> None:
    """Stop capturing a table's writes and discard the pending ones."""
    unwatch(tx, table_no)
    tx.execute("DELETE FROM meshnode_adopted WHERE table_no = ?", (table_no,))
    tx.execute("DELETE FROM meshnode_captured WHERE table_no = ?", (table_no,))


def pack_cursor(key: Sequence[Any]) -> bytes:
    """Encode a scan cursor that points just past the row with this key."""
    unreadable = [isinstance(value, UnreadableText) for value in key]
    return _encode([(text, bytes(value) if text else value) for text, value in zip(unreadable, key, strict=True)])


def unpack_cursor(place: bytes) -> list[Any]:
    """Decode a scan cursor into the key of the last row compared."""
    try:
        return [UnreadableText(value) if text else value for text, value in _decode(place)]
    except msgspec.DecodeError as error:
        raise CorruptStateError(
            f"the scan position of an adopted table cannot be read: {error}; {REPAIR_ADVICE}"
        ) from error


def has_keyless(tx: Tx, destination: ReplicatedTable) -> bool:
    """Return whether any row has NULL in its key, which SQLite allows in rowid tables."""
    null = " OR ".join(f"{quote(column.name)} IS NULL" for column in destination.key)
    found = tx.execute(f"SELECT 1 FROM {destination.quoted} WHERE {null} LIMIT 1")  # noqa: S608
    return found.fetchone() is not None


# --- captured writes


def pending(tx: Tx, table_nos: Collection[int], limit: int) -> list[CapturedWrite]:
    """Return the oldest unsigned writes to these tables."""
    places = ", ".join("?" * len(table_nos))
    found = tx.execute(
        f"SELECT * FROM meshnode_captured WHERE table_no IN ({places}) ORDER BY seq LIMIT ?",  # noqa: S608
        (*table_nos, limit),
    )
    return [CapturedWrite(row[0], row[1], bool(row[2]), tuple(row[3:])) for row in found]


def last_of(tx: Tx, table_no: int, key: Sequence[Any]) -> CapturedWrite | None:
    """Return the latest unsigned write to a row, or None. May scan all captured writes."""
    same = "".join(f" AND k{at} IS ?" for at in range(len(key)))
    row = tx.execute(
        f"SELECT * FROM meshnode_captured WHERE table_no = ?{same} ORDER BY seq DESC LIMIT 1",  # noqa: S608
        (table_no, *key),
    ).fetchone()
    return None if row is None else CapturedWrite(row[0], row[1], bool(row[2]), tuple(row[3:]))


def remove_row(tx: Tx, table_no: int, key: Sequence[Any]) -> None:
    """Discard a row's captured writes."""
    if any_pending(tx):
        same = "".join(f" AND k{at} IS ?" for at in range(len(key)))
        tx.execute(f"DELETE FROM meshnode_captured WHERE table_no = ?{same}", (table_no, *key))  # noqa: S608


def any_pending(tx: Tx) -> bool:
    """Return whether any captured write is unsigned."""
    return tx.execute("SELECT 1 FROM meshnode_captured LIMIT 1").fetchone() is not None


def is_unsigned(tx: Tx, table_no: int) -> bool:
    """Return whether the table may have changes that are not yet events."""
    scanning = tx.execute("SELECT 1 FROM meshnode_adopted WHERE table_no = ? AND looked IS NOT NULL", (table_no,))
    if scanning.fetchone() is not None:
        return True
    captured = tx.execute("SELECT 1 FROM meshnode_captured WHERE table_no = ? LIMIT 1", (table_no,))
    return captured.fetchone() is not None


def count_pending(tx: Tx, most: int) -> int:
    """Count the unsigned writes, up to `most`."""
    return int(tx.execute("SELECT count(*) FROM (SELECT 1 FROM meshnode_captured LIMIT ?)", (most,)).fetchone()[0])


def mark_signed(tx: Tx, seqs: Sequence[int]) -> None:
    """Delete captured writes that were signed or cannot be signed."""
    tx.executemany("DELETE FROM meshnode_captured WHERE seq = ?", [(seq,) for seq in seqs])
