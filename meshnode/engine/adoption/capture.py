"""Turning plain SQL writes to adopted tables into signed events (profile §5, SSP/1 §12).

Triggers record which rows were written (`store/tables/capture_triggers.py`). `drain` compares those rows with their
signed state and sends the differences through the ingest pipeline, without writing them back to SQL.

Three rules prevent lost writes:

- A capture record commits with the write, and is removed only in the transaction that logs its event.
- Before an event touches a row, `sign_pending_rows` signs the row's unsigned changes. They get their own clock, taken
  before that batch is observed.
- A table that had no triggers for a time is scanned by `look`, with a durable cursor. The same scan publishes the
  existing rows at adoption.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.engine.adoption.unsigned_changes import UnsignedChanges, key_of
from meshnode.engine.apply.local_writes import UNSIGNED, LocalChange, author_captured
from meshnode.engine.core.context import Context
from meshnode.engine.schema.existing_rows import read_page
from meshnode.store.log import held
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import capture_triggers, catalog, row_states
from meshnode.store.tables.capture_triggers import BEGINNING, CapturedWrite
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import table_exists

ROWS_A_STEP: Final = 128  # per transaction, during which the application cannot write
UNWATCHED: Final = "unwatched"
"""The notice kind for a table whose capture triggers were missing."""


def begin(context: Context, tx: Tx, destination: ReplicatedTable) -> None:
    """Adopt a table: install its triggers and schedule a scan of its rows."""
    if not capture_triggers.is_watched(tx, destination):
        capture_triggers.watch(tx, destination)
        catalog.write_seen(tx, catalog.read_now(tx))
    if destination.no not in context.adopted:
        tx.manifest_touched = True
        _set_scan_cursor(context, tx, destination.no)


def restore_triggers(context: Context, tx: Tx) -> None:
    """Reinstall triggers that a schema change dropped, and schedule a scan for missed writes."""
    for entry in context.tables.registered(tx):
        if entry.no in context.adopted and not table_exists(tx, entry.text):
            capture_triggers.unwatch(tx, entry.no)  # the triggers followed a renamed table
    for entry, destination in _usable(context, tx):
        if not capture_triggers.is_watched(tx, destination):
            capture_triggers.watch(tx, destination)
            _set_scan_cursor(context, tx, destination.no)
            sample = "the capture triggers were missing and have been restored; scanning the table for missed writes"
            context.record_notice(tx, UNWATCHED, None, sample, table=entry.text)


def step(context: Context, tx: Tx) -> bool:
    """Sign a bounded number of rows. Return whether there may be more."""
    if not context.adopted or context.env.writes_paused():
        return False
    return drain(context, tx) == ROWS_A_STEP or look(context, tx)


def _set_scan_cursor(context: Context, tx: Tx, table_no: int, place: bytes | None = BEGINNING) -> None:
    capture_triggers.adopt(tx, table_no, place)
    context.adopted[table_no] = place
    tx.adopted = True


def _usable(context: Context, tx: Tx) -> list[tuple[TableEntry, ReplicatedTable]]:
    """Return the usable adopted tables. Captured writes to the others stay queued."""
    found = [(entry, context.destination(tx, entry)) for entry in context.tables.registered(tx)]
    return [
        (entry, destination)
        for entry, destination in found
        if destination is not None and destination.no in context.adopted
    ]


def _may_write(context: Context) -> bool:
    if context.key is None:
        return False
    return context.membership.judge(context.site, context.next_hlc(context.env.wall_ms())) is None


# --- captured writes


def drain(context: Context, tx: Tx) -> int:
    """Sign the oldest captured writes and return their number."""
    usable = {destination.no: (entry, destination) for entry, destination in _usable(context, tx)}
    found = capture_triggers.pending(tx, usable, ROWS_A_STEP) if usable else []
    if not found:
        return 0
    if _may_write(context):
        changes: list[tuple[int, LocalChange]] = []
        for table_no in dict.fromkeys(each.table_no for each in found):
            notes = [each for each in found if each.table_no == table_no]
            changes.extend(_captured_changes(context, tx, *usable[table_no], notes))
        changes.sort(key=lambda change: change[0])
        author_captured(context, tx, [change for _, change in changes])
    else:
        _defer(context, tx, {usable[each.table_no][0].text: each.table_no for each in found})
    capture_triggers.mark_signed(tx, [each.seq for each in found])
    return len(found)


def _defer(context: Context, tx: Tx, tables: Mapping[str, int]) -> None:
    """Schedule these tables for a scan once this device is allowed to write."""
    for text, table_no in tables.items():
        _set_scan_cursor(context, tx, table_no)
        sample = "this device may not write to the mesh; local changes will not replicate until it is allowed to"
        context.record_notice(tx, UNSIGNED, None, sample, table=text)


def _captured_changes(
    context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, notes: Sequence[CapturedWrite]
) -> Iterator[tuple[int, LocalChange]]:
    unsigned = UnsignedChanges(context, tx, entry, destination)
    keyed = [
        (key, cbor.encode(dict(key)), gone, written)
        for values, gone, written in _coalesce(notes, len(destination.key))
        if (key := unsigned.key(values, surface=written is not None)) is not None
    ]
    states = row_states.load(tx, destination.no, [key_bytes for _, key_bytes, _, _ in keyed])
    for key, key_bytes, gone, written in keyed:
        state, reason = states.get(key_bytes, (None, None))
        if _is_forgotten(tx, entry, destination, key_bytes):
            unsigned.report_forgotten_row()
            continue
        if gone is not None and (written is not None or not unsigned.row_exists(key)):
            if state is not None and state.exists:
                yield gone, LocalChange(entry.schema, entry.name, key, None)
            state = reason = None
        if written is not None:
            for columns in unsigned.payloads(key, state, withheld=reason is not None) or ():
                yield written, LocalChange(entry.schema, entry.name, key, columns)


def _coalesce(notes: Iterable[CapturedWrite], width: int) -> list[tuple[tuple[Any, ...], int | None, int | None]]:
    """Return each row's key, its last delete, and its first write after that delete."""
    turns: dict[tuple[tuple[type, Any], ...], tuple[int | None, int | None]] = {}
    for note in notes:
        key = tuple((type(value), value) for value in note.key[:width])  # 1 == 1.0 in Python
        gone, written = turns.get(key, (None, None))
        if note.gone:
            turns[key] = (note.seq, None)
        elif written is None:
            turns[key] = (gone, note.seq)
    return [(tuple(value for _, value in key), *turn) for key, turn in turns.items()]


# --- before an event touches a row


def sign_pending_rows(context: Context, tx: Tx, keys: Mapping[int, Collection[bytes]]) -> None:
    """Sign the unsigned changes to these rows. `keys` is indexed by table number.

    This avoids searching the capture queue, which may be long: in a table with triggers, a row that differs from its
    signed state was written locally.
    """
    if not context.has_unsigned(tx) or context.env.writes_paused() or not _may_write(context):
        return
    pending = capture_triggers.any_pending(tx)
    changes: list[LocalChange] = []
    for entry, destination in _usable(context, tx):
        scanning = context.adopted[destination.no] is not None
        if destination.no in keys and (pending or scanning):
            rows_of = dict.fromkeys(keys[destination.no])
            changes.extend(_unsigned_changes(context, tx, entry, destination, list(rows_of), watched=not scanning))
    author_captured(context, tx, changes)


def _unsigned_changes(
    context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, keys: Sequence[bytes], *, watched: bool
) -> Iterator[LocalChange]:
    unsigned = UnsignedChanges(context, tx, entry, destination)
    states = row_states.load(tx, destination.no, keys)
    for key_bytes in keys:
        key = key_of(destination, key_bytes)
        state, reason = states.get(key_bytes, (None, None))
        if key is None or _is_forgotten(tx, entry, destination, key_bytes):
            continue
        present = unsigned.row_exists(key)
        certain = watched and not unsigned.follows and reason is None
        if not certain and present == (reason is not None):  # check that the application caused the difference
            last = capture_triggers.last_of(tx, destination.no, [key[column.name] for column in destination.key])
            if last is None or last.gone == present:
                continue
        if present:
            for columns in unsigned.payloads(key, state, withheld=reason is not None, sure=False) or ():
                yield LocalChange(entry.schema, entry.name, key, columns)
        elif state is not None and state.exists:
            yield LocalChange(entry.schema, entry.name, key, None)


# --- table scan


def look(context: Context, tx: Tx) -> bool:
    """Scan the next page of a table for unsigned changes. Return False if no scan can proceed."""
    if not any(place is not None for place in context.adopted.values()) or not _may_write(context):
        return False
    for entry, destination in _usable(context, tx):
        place = context.adopted[destination.no]
        if place is not None:
            _scan_page(context, tx, entry, destination, place)
            return True
    return False


def _scan_page(context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, place: bytes) -> None:
    after = None if place == BEGINNING else capture_triggers.unpack_cursor(place)
    page = read_page(tx, destination, after, ROWS_A_STEP)
    width = len(destination.key)
    unsigned = UnsignedChanges(context, tx, entry, destination)
    if after is None and capture_triggers.has_keyless(tx, destination):
        unsigned.report_unsignable_row({}, "a key column is null")
    keys = [key for row in page if (key := unsigned.key(row[:width])) is not None]
    states = row_states.load(tx, destination.no, [cbor.encode(dict(key)) for key in keys])
    changes = []
    for key in keys:
        key_bytes = cbor.encode(dict(key))
        state, reason = states.get(key_bytes, (None, None))
        if reason is None and not _is_forgotten(tx, entry, destination, key_bytes):
            payloads = unsigned.payloads(key, state, sure=False) or ()
            changes += [LocalChange(entry.schema, entry.name, key, columns) for columns in payloads]
    author_captured(context, tx, changes)
    behind = capture_triggers.pack_cursor(page[-1][:width]) if len(page) == ROWS_A_STEP else None
    _set_scan_cursor(context, tx, destination.no, behind)


def _is_forgotten(tx: Tx, entry: TableEntry, destination: ReplicatedTable, key_bytes: bytes) -> bool:
    return entry.forgotten and held.is_forgotten(tx, destination.no, key_bytes)
