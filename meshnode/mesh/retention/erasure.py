"""Erasing a row and all traces of it from this device (the `forget` command, protocol §5.7).

One transaction removes the row, its events, changes and blobs and the frames in flight that carry it, and blanks
notices that may mention it. Only the event ids (receipts) and a hash of the key remain, so that later events
for the row can be acknowledged and discarded.

SQLite leaves deleted data in free space, so the transaction also marks an erasure as due. `erase` rewrites the file,
empties the WAL and clears the mark. If a crash or a reader prevents that, an `erasure-due` notice is recorded and the
maintenance task retries. Other devices, and copies that the application has made itself, are not affected.
"""

from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.engine.apply.local_writes import require_table
from meshnode.engine.apply.rebuild import abandon
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_table_history
from meshnode.engine.delivery.outbox import reopen
from meshnode.errors import NotFoundError, ProtocolError, StoreError, UsageError
from meshnode.merge.rows import RowMerge, RowState
from meshnode.mesh.blobs import garbage
from meshnode.mesh.retention.space_queries import vacuum
from meshnode.model.blobs import Blob
from meshnode.model.event import KeyValue
from meshnode.model.formatting import value_text
from meshnode.model.hlc import ZERO
from meshnode.model.origin_keys import ORIGIN, without_origin
from meshnode.model.tokens import is_internal, without_internal
from meshnode.model.unsynced import Cause
from meshnode.store.blobs import waiting_rows
from meshnode.store.delivery.outbound_stream import Stream, unpack_items
from meshnode.store.delivery.resend_queue import EVENT, kind_of
from meshnode.store.log import changes, event_log, held, notices, own_events, removed_ranges
from meshnode.store.log.changes import RowEffect
from meshnode.store.log.notices import OTHER_TABLES
from meshnode.store.sqlite import meta, stored_events, stored_keys
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, known_sites
from meshnode.store.tables import (
    adopted_files,
    file_rows,
    merge_queue,
    migration_marks,
    row_heads,
    row_states,
    search_index,
    skipped_versions,
    whole_files,
    withholding,
)
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.table_writer import MergedRow, TableWriter
from meshnode.store.tables.token_keys import complete_key
from meshnode.wire.frame_decoder import decode_events_untrusted
from meshnode.wire.frames import BatchFrame

ERASURE_DUE: Final = "erasure-due"  # this notice stays active until the files are clean
_DEFLATED: Final = cbor.encode("deflated")
BLANKED = "(removed: a row was forgotten)"

REWRITE: Final = "rewrite"  # rewrite the file, then empty the WAL
EMPTY_WAL: Final = "empty the WAL"  # deleted data remains only in pages that a checkpoint will overwrite

_ERASURE: Final = "erasure"
_ERASURES: Final = "erasures.{}"  # by schema


def forget(
    context: Context,
    schema: str,
    name: str,
    key: Mapping[str, KeyValue],
    erase_derived: Callable[[Tx, ReplicatedTable], None] | None = None,
    kept: Container[Blob] = (),
) -> int:
    """Erase a row and discard its events until `unforget`. Return the number of events removed.

    `erase_derived` runs in the same transaction, once the row has left its table. The attachments in `kept` stay.

    Raises UsageError if the key is invalid or a trigger blocks the delete. Raises StoreError if traces remain on disk;
    the row is still forgotten, and a later `erase` removes them.
    """

    def job(tx: Tx) -> int:
        count = _forget(context, tx, schema, name, key, kept)
        if erase_derived is not None:
            erase_derived(tx, _table(context, tx, schema, name)[1])
        return count

    count = context.transact(job)
    erase(context)
    return count


def erase(context: Context, wait_ms: int | None = None) -> None:
    """Remove the traces of forgotten rows from the database files, if an erasure is due.

    On failure, such as a reader that stays for `wait_ms`, records a notice and raises StoreError.
    """
    with context.transaction() as tx:
        due = erasure_due(tx)
    if due is None:
        return
    try:
        if due == REWRITE:  # otherwise an earlier attempt has left only the WAL to empty
            vacuum(context.db, context.transact)
            context.transact(lambda tx: record_erasure(tx, EMPTY_WAL))
        context.db.empty_wal(wait_ms)
    except StoreError as error:
        with suppress(StoreError):  # a full disk may have no room for the notice
            _record_due_notice(context, str(error))
        raise
    with context.transaction() as tx:
        end_erasure(tx)
        notices.end(tx, ERASURE_DUE)


def resume_erasure(context: Context, wait_ms: int) -> None:
    """Retry an unfinished erasure, keeping a notice active until it succeeds."""
    with context.transaction() as tx:
        due = erasure_due(tx)
    if due is not None:
        _record_due_notice(context, "a row was forgotten, but the database files may still contain traces of it")
        erase(context, wait_ms)


def _record_due_notice(context: Context, why: str) -> None:
    with context.transaction() as tx:
        if not notices.is_active(tx, ERASURE_DUE):
            context.record_notice(tx, ERASURE_DUE, None, why)


def unforget(context: Context, schema: str, name: str, key: Mapping[str, KeyValue]) -> int:
    """Accept the row's events again and request the discarded ones. Return the number of peers asked."""
    with context.transaction() as tx:
        entry, destination = _table(context, tx, schema, name)
        keys = _keys_to_unforget(tx, destination, key)
        if not sum(held.unforget(tx, destination.no, each) for each in keys):
            raise NotFoundError(f"row {str(dict(key))[:100]} of table {entry.text!r} is not forgotten here")
        # Only while this flag is set are the table's events checked against the forgotten keys.
        entry.forgotten = held.any_forgotten(tx, destination.no)
        for file in adopted_files.read_all(tx):  # a row that was inserted again meanwhile has no base
            if any((each.table_no, each.cause) == (destination.no, Cause.FORGOTTEN) for each in file.state.unsynced):
                adopted_files.request_reconciliation(tx, file.no)
        return request_table_history(context, tx, entry)


def stored_keys_of(
    context: Context, tx: Tx, schema: str, name: str, key: Mapping[str, KeyValue]
) -> tuple[ReplicatedTable, Sequence[Mapping[str, KeyValue]]]:
    """Return a table, and the keys that `forget` erases for a user's key. Raises UsageError if that is invalid."""
    _, table = _table(context, tx, schema, name)
    if _means_every_origin(table, key):
        return table, _of_every_origin(tx, key)
    complete = complete_key(tx, table, key)
    _key_bytes(table, complete)
    return table, [complete]


def _table(context: Context, tx: Tx, schema: str, name: str) -> tuple[TableEntry, ReplicatedTable]:
    """Return a table that is registered, or that was once and still has its rows, as a released file's tables do."""
    entry = context.tables.named(tx, schema, name)
    opened = None if entry.no is None or entry.registered else open_replicated_table(tx, entry)
    return (entry, opened) if isinstance(opened, ReplicatedTable) else require_table(context, tx, schema, name)


def _keys_to_unforget(tx: Tx, destination: ReplicatedTable, key: Mapping[str, KeyValue]) -> list[bytes]:
    """Return the stored keys that a user's key stands for, by adding the hidden key columns that it may omit."""
    keys = [key]
    if destination.has_token:
        tokens = held.take_tokens(tx, destination.no, cbor.encode(dict(key)))
        keys = [{**key, destination.key[-1].name: token} for token in tokens]
    if _means_every_origin(destination, key):
        return [cbor.encode(dict(each)) for each in (key, *_of_every_origin(tx, key))]
    if ORIGIN in key and held.is_forgotten(tx, destination.no, cbor.encode(without_origin(key))):
        raise UsageError(f"this row is forgotten for every origin: undo that with a key without {ORIGIN}")
    return [_key_bytes(destination, each) for each in keys]


def _forget(
    context: Context, tx: Tx, schema: str, name: str, key: Mapping[str, KeyValue], kept: Container[Blob]
) -> int:
    """Forget one row, or every device's version of it if the key omits the origin. Return the events removed."""
    entry, destination = _table(context, tx, schema, name)
    if not _means_every_origin(destination, key):
        return _forget_row(context, tx, entry, destination, complete_key(tx, destination, key), kept)
    held.forget(tx, destination.no, cbor.encode(dict(key)))  # also covers origins that write it later
    entry.forgotten = True
    keys = {cbor.encode(each): each for each in _of_every_origin(tx, key)}
    known = {*row_states.load(tx, destination.no, list(keys)), *(waiting_rows.keys(tx, destination.no) & keys.keys())}
    for key_bytes in keys:  # a conflict can hold values of a row that no longer has a state
        conflict_store.remove_row(tx, destination.no, key_bytes)
    record_erasure(tx, REWRITE)
    return sum(_forget_row(context, tx, entry, destination, keys[each], kept) for each in sorted(known))


def _means_every_origin(destination: ReplicatedTable, key: Mapping[str, KeyValue]) -> bool:
    """Return whether the table's key includes the authoring device (protocol §5.11), and `key` omits only that."""
    return ORIGIN not in key and destination.resolves({**key, ORIGIN: ""})


def _of_every_origin(tx: Tx, key: Mapping[str, KeyValue]) -> list[dict[str, KeyValue]]:
    return [{**key, ORIGIN: site.hex()} for site in known_sites(tx)]


def _forget_row(
    context: Context,
    tx: Tx,
    entry: TableEntry,
    destination: ReplicatedTable,
    key: Mapping[str, KeyValue],
    kept: Container[Blob],
) -> int:
    """Remove a row from every table that may hold its key or values. Return the number of events removed."""
    key_bytes = _key_bytes(destination, key)
    garbage.release_row(tx, destination.no, key_bytes, kept)  # lets `collect` below remove even attachments
    if entry.name == whole_files.TABLE:
        meta.remove(tx, whole_files.pin_key(entry.schema, str(key.get("id"))))
    events = _remove_events(context, tx, destination.no, key_bytes)
    held.forget(tx, destination.no, key_bytes)
    if destination.has_token:
        # `unforget` is given the key without this hidden last column, and can no longer look it up in the row.
        held.remember_token(tx, destination.no, cbor.encode(without_internal(key)), int(key[destination.key[-1].name]))
    entry.forgotten = True
    was_visible = remove_row(context, tx, entry, destination, key_bytes, key)
    search_index.erase_deleted(tx, destination)
    adopted_files.request_erasure(tx, destination.no)  # an adopted file must be vacuumed too
    if destination.no not in context.adopted and meta.read(tx, file_rows.KEPT_BINDING.format(destination.no)):
        file_rows.clear_base(tx, destination.no)  # the base that a released file left has the row's values too
    remove_changes(tx, destination.no, key_bytes)
    conflict_store.remove_row(tx, destination.no, key_bytes)
    merge_queue.remove(tx, destination.no, key_bytes)
    row_heads.remove(tx, destination.no, key_bytes)
    waiting_rows.remove(tx, destination.no, key_bytes)
    skipped_versions.remove(tx, RowId(destination.no, key_bytes))
    migration_marks.remove(tx, RowId(destination.no, key_bytes))
    while garbage.collect(tx, context.env.wall_ms()):
        pass
    if was_visible:
        # Subscribers learn that a row is gone, but not its key.
        gone = RowEffect(changes.FORGET, cbor.encode({}), {}, [], context.site, *context.clock)
        changes.append(tx, [changes.row(context.counters.allocate_change(), destination.no, gone)])
    meta.write(tx, _ERASURES.format(entry.schema), count_erasures(tx, entry.schema) + 1)
    blank_notices(tx, entry.text, _key_texts(without_internal(key)))
    record_erasure(tx, REWRITE)
    return events


def _key_bytes(destination: ReplicatedTable, key: Mapping[str, KeyValue]) -> bytes:
    """Encode a key. Raises UsageError if it does not fit the table's primary key."""
    if not destination.resolves(key):
        named = ", ".join(column.name for column in destination.key if not is_internal(column.name))
        raise UsageError(f"a key of table {destination.text!r} must have exactly the columns {named}")
    return cbor.encode(dict(key))


def _remove_events(context: Context, tx: Tx, table_no: int, key_bytes: bytes) -> int:
    """Remove the row's applied, held and unresolved events, and the frames in flight that carry them."""
    receipts: dict[int, bytes] = {}
    own_newest = ZERO
    sql = "SELECT position, site_no, state, event FROM meshnode_log WHERE table_no = ? AND instr(event, ?) > 0"
    for position, site_no, state, stored in tx.execute(sql, (table_no, key_bytes)):
        data = stored_events.load(tx, stored)
        event = event_log.parse(data)
        if event.key_bytes == key_bytes:  # the search also finds events that merely contain these bytes
            receipts[position] = event.event_id
            if event.site == context.site:
                own_newest = max(own_newest, event.hlc)
            if state == event_log.HELD:
                held.remove_held(tx, site_no, table_no, 1, len(data))  # updates the count and size of held events
    event_log.remove(tx, receipts)
    # An unexplained gap in the log would count as damage, and stop sync.
    removed_ranges.record(tx, receipts, removed_ranges.FORGOTTEN)
    own_events.note_removed(tx, own_newest)
    abandon(context, tx)  # rebuilds in progress may have read these events
    held.save_receipts(tx, receipts.values())
    for stream in streams_in_flight(tx, receipts, key_bytes):
        reopen(context, tx, stream)  # discards its stored frames, which contain copies of the events
    return len(receipts)


def remove_row(
    context: Context,
    tx: Tx,
    entry: TableEntry,
    destination: ReplicatedTable,
    key_bytes: bytes,
    key: Mapping[str, KeyValue],
) -> bool:
    """Remove the SQL row and its state. Return whether the row was visible."""
    state, withheld_reason = row_states.load(tx, destination.no, [key_bytes]).get(key_bytes, (RowState(), None))
    # An empty state with a new tombstone makes the writer delete the SQL row.
    deletion = RowMerge(RowState())
    deletion.tombstone_moved = True
    write = MergedRow(key_bytes, tuple([key[column.name] for column in destination.key]), deletion)
    TableWriter(tx, context.env.sqlite, destination, context.sites, context.pending.barred).write([write])
    if write.reason is not None:  # the writer sets it if SQLite refused the delete
        raise UsageError(f"cannot delete the row from table {entry.text!r}: {withholding.describe(write.reason)}")
    row_states.remove(tx, destination.no, [key_bytes])
    return state.exists and withheld_reason is None


def _key_texts(key: Mapping[str, Any]) -> list[str]:
    """Return the strings to search notices for: the start of each key value, since a notice may cut a long one off."""
    forms = (value_text, repr)  # older notices used repr
    texts = [form(value)[:60].rstrip("'\"") for value in key.values() for form in forms]
    return list(dict.fromkeys(texts))


def erasure_due(tx: Tx) -> str | None:
    """Return the next erasure step: `REWRITE`, `EMPTY_WAL` or None."""
    due: str | None = meta.read(tx, _ERASURE)
    return due


def record_erasure(tx: Tx, due: str) -> None:
    meta.write(tx, _ERASURE, due)


def end_erasure(tx: Tx) -> None:
    meta.remove(tx, _ERASURE)


def count_erasures(tx: Tx, schema: str) -> int:
    """Return how often a row of the schema was forgotten. An attached app's copy is erased whenever this changes."""
    return int(meta.read(tx, _ERASURES.format(schema)) or 0)


def streams_in_flight(tx: Tx, positions: Container[int], key_bytes: bytes) -> list[Stream]:
    """Return the streams with a frame in flight that carries one of these positions or contains the key bytes."""
    found = tx.execute(
        "SELECT s.site, f.site_no, f.path, f.items, instr(f.frame, ?) > 0,"
        " CASE WHEN instr(f.frame, ?) > 0 THEN f.frame END"
        " FROM meshnode_staged AS f JOIN meshnode_sites AS s ON s.no = f.site_no",
        (key_bytes, _DEFLATED),
    )
    streams = {}  # SQL cannot search a compressed frame, so the query returns those whole
    for site, site_no, path, packed, has_key, deflated in found:
        stream = Stream(site, site_no, path)
        items = unpack_items(stream, packed)
        has_position = kind_of(items) == EVENT and any(each in positions for each in items.positions)
        if has_key or has_position or (deflated is not None and _deflated_contains(deflated, key_bytes)):
            streams[stream.key] = stream
    return list(streams.values())


def _deflated_contains(frame: bytes, key_bytes: bytes) -> bool:
    try:
        batch = decode_events_untrusted(frame)
    except ProtocolError:
        return True  # an unreadable frame may contain the key
    return isinstance(batch, BatchFrame) and any(key_bytes in event for event in batch.events)


def remove_changes(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    candidates = tx.execute(
        "SELECT seq, change FROM meshnode_changes WHERE table_no = ? AND (instr(change, ?) > 0 OR change = ?)",
        (table_no, key_bytes, stored_keys.shorten(key_bytes)),
    )
    # `instr` also matches entries that merely contain the key's bytes.
    of_row = [(seq,) for seq, change in candidates if changes.unpack(change).key_bytes == key_bytes]
    tx.executemany("DELETE FROM meshnode_changes WHERE seq = ?", of_row)


def blank_notices(tx: Tx, table: str, words: Sequence[str]) -> None:
    """Blank the text of the table's notices, and of notices about no single table that contain any of `words`."""
    candidates = tx.execute(
        "SELECT no, kind, table_name, sample FROM meshnode_notices WHERE table_name IN (?, ?, '')",
        (table, OTHER_TABLES),
    )
    updates = [
        (BLANKED, no)
        for no, kind, name, sample in candidates
        # A notice about the table itself does not normally mention a row.
        if (name == table and kind != "table-unusable") or any(word in sample for word in words)
    ]
    tx.executemany("UPDATE meshnode_notices SET sample = ? WHERE no = ?", updates)
