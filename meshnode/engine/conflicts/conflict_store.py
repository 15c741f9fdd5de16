"""The conflict store: every stored conflict, and its status.

| Conflict | Stays |
|---|---|
| Between events, derived | As long as it follows from ancestry |
| Between events, not derived | Within limits per remote site and in total; closed ones go first |
| With a `Detail`: of an adopted file, or between origins | Until long after it is resolved: it may have the only copy |

A conflict is *unlisted* (stored as 'agreed') while a merge has yet to be tried, or its hidden row waits for changes
that are still arriving. Each row has the sequence number of its last change, from which a subscriber can resume.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, cast

import msgspec

from meshnode.codec import cbor
from meshnode.codec.encoders import msgpack_encoder
from meshnode.engine.conflicts.records import Conflict, Effect, EventConflict, RowConflict
from meshnode.errors import REPAIR_ADVICE, CodecError, CorruptStateError
from meshnode.limits import CONFLICT_VALUE_BYTES, CONFLICTS, CONFLICTS_PER_SITE
from meshnode.model.conflict import Detail, Side, Status
from meshnode.model.conflict import conflict_id as derive_id
from meshnode.model.hlc import RANK_BYTES, Rank
from meshnode.model.tokens import PART_LIST
from meshnode.store.blobs import references
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Queryable, Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.sqlite.oversized import OVERSIZED
from meshnode.store.tables.adopted_files import Accident
from meshnode.store.tables.pending_rows import OF_FILE, RowId
from meshnode.store.tables.renames import with_current_names

OVERWRITTEN: Final = "a later write had seen both sides"
WRITTEN_HERE: Final = "written again on this device, which had both sides"
TAKEN_BACK: Final = "one of the two events was taken back"

_COLUMNS: Final = (
    "id, table_no, key, column_name, ours, our_value, position, theirs, their_value, their_no, certain, status, reason,"
    " watched, recorded_ms, change, derived, cells, detail, rival, active, joined"
)
_LISTED: Final = "status <> 'agreed' AND (joined IS NULL OR status = 'resolved')"  # subscribers must see a repeat end
_OPEN: Final = "status = 'open' AND joined IS NULL"
_TRIMMED: Final = "derived = 0 AND detail IS NULL"
# Of a rank: the millisecond, the changeset and the site, and whether it has an event ID
_SIDE: Final = "hex(substr({0}, 1, 13)), hex(substr({0}, 17, 16)), substr({0}, 33) = zeroblob(32)"
# A `Detail` starts with its kind. If it is about a cell, SQL cannot compare its values, so it shares no pattern.
_PATTERN: Final = f"""printf(
    '%Q %s %d %d %d %s %s %d %s %s %d %s %s', column_name, status, watched, active, joined IS NULL,
    {_SIDE.format("ours")}, {_SIDE.format("theirs")},
    iif(our_value = their_value, hex(substr(our_value, 1, 1)), NULL),
    iif(detail IS NULL, NULL, iif(column_name IS NULL, hex(substr(detail, 1, 14)), no)))"""
_RESOLVED_KEPT: Final = 10_000  # changes after which a resolved conflict with a `Detail` is deleted
encode_detail: Final = msgpack_encoder(enc_hook=lambda value: None if value is OVERSIZED else bytes(value))


def add(tx: Tx, conflict: Conflict) -> bool:
    """Insert a conflict. Return False, leaving it unchanged, if it already exists."""
    return _insert(tx, conflict, "IGNORE")


def put(tx: Tx, conflict: Conflict) -> None:
    """Store a conflict, replacing any with the same ID."""
    _insert(tx, conflict, "REPLACE")


def _insert(tx: Tx, conflict: Conflict, if_known: str) -> bool:
    own: dict[str, Any]  # the columns that depend on the kind
    if conflict.between_events:
        # None if the value is too large or unavailable; `cells` then says which events have the values.
        our_value, their_value = map(_packed, conflict.sides)
        own = {"our_value": our_value, "their_value": their_value}
        own |= {"position": conflict.position, "their_no": conflict.their_no, "cells": _packed_cells(conflict.cells)}
    else:  # its detail has the values whole
        own = {"detail": encode_detail(conflict.detail), "rival": conflict.detail.rival}
        own |= {"active": conflict.effect.value, "position": 0, "their_no": 0}
    row = own | {
        "id": conflict.id,
        "table_no": conflict.table_no,
        "key": conflict.key_bytes,
        "column_name": conflict.column,
        "ours": conflict.ours.rank,
        "theirs": conflict.theirs.rank,
        "certain": int(conflict.certain),
        "status": conflict.status.value,
        "reason": conflict.reason,
        "watched": int(conflict.watched),
        "derived": int(conflict.derived),
        "recorded_ms": conflict.recorded_ms,
        "change": _next_change(tx),
        "joined": conflict.joined,
    }
    sql = f"INSERT OR {if_known} INTO meshnode_conflicts ({', '.join(row)}) VALUES ({', '.join('?' * len(row))})"  # noqa: S608
    cursor = tx.execute(sql, tuple(row.values()))
    # An open conflict's attachments are downloaded even on demand, and undoing a delete may need any of the row's.
    tx.blobs_touched |= references.of_row_exist(tx, *conflict.row, missing=not conflict.between_events)
    return bool(cursor.rowcount > 0)


def open_unmerged(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    """Open the conflicts of a row that were hidden until a merge had been tried."""
    for each in derived(tx, table_no, key_bytes):
        if each.status is Status.UNLISTED:
            put(tx, replace(each, status=Status.OPEN))


def stop_deriving(tx: Tx, conflict_id: bytes) -> None:
    """Record that a conflict no longer follows from ancestry."""
    tx.execute("UPDATE meshnode_conflicts SET derived = 0 WHERE id = ?", (conflict_id,))


def derived(tx: Queryable, table_no: int, key_bytes: bytes) -> list[EventConflict]:
    """Return a row's derived conflicts, including those that are closed on this device only."""
    return event_conflicts(tx, "table_no = ? AND key = ? AND derived = 1", table_no, key_bytes)


def end(tx: Tx, conflict: Conflict, status: Status, reason: str) -> None:
    """Stop watching a conflict and give it `status`, unless the user has acknowledged it. Delete an unlisted one."""
    if conflict.status is Status.UNLISTED:
        remove(tx, conflict.id)
        return
    final_status = conflict.status if conflict.status is Status.ACKNOWLEDGED else status
    resolve(tx, conflict.id, reason, final_status)


def remove(tx: Tx, conflict_id: bytes) -> None:
    tx.execute("DELETE FROM meshnode_conflicts WHERE id = ?", (conflict_id,))


def resolve(tx: Tx, conflict_id: bytes, reason: str, status: Status = Status.RESOLVED) -> None:
    """Close a conflict between events."""
    _change(tx, conflict_id, "status = ?, reason = ?, watched = 0, joined = NULL", status.value, reason)
    release_repeats(tx, conflict_id)


def release_repeats(tx: Tx, conflict_id: bytes) -> None:
    """List the undecided conflicts that were joined with one that has ended."""
    for each in joined_with(tx, conflict_id):
        if each.is_undecided:
            join(tx, each.id, None)


def set_status(tx: Tx, conflict_id: bytes, status: Status) -> None:
    _change(tx, conflict_id, "status = ?", status.value)


def join(tx: Tx, conflict_id: bytes, listed_id: bytes | None) -> None:
    """List another conflict in place of this one, or with None list this one again."""
    _change(tx, conflict_id, "joined = ?", listed_id)


def joined_with(tx: Queryable, conflict_id: bytes) -> list[Conflict]:
    """Return the conflicts in whose place this one is listed."""
    return select(tx, "joined = ?", conflict_id)


def mark_changed(tx: Tx, conflict_id: bytes) -> None:
    """Tell subscribers that a conflict's row has changed."""
    tx.execute("UPDATE meshnode_conflicts SET change = ? WHERE id = ?", (_next_change(tx), conflict_id))


def watched(tx: Queryable, table_no: int, key_bytes: bytes) -> list[EventConflict]:
    return event_conflicts(tx, "table_no = ? AND key = ? AND watched = 1 ORDER BY no", table_no, key_bytes)


def of_row(tx: Queryable, row: RowId) -> list[Conflict]:
    """Return a row's listed, open conflicts."""
    return select(tx, f"table_no = ? AND key = ? AND {_OPEN}", *row)


def of_file_row(tx: Tx, row: RowId) -> list[RowConflict]:
    """Return the conflicts that an adopted file has recorded for a row, closed ones too."""
    return row_conflicts(tx, "table_no = ? AND key = ? AND detail NOT NULL ORDER BY +id", *row)


def hides_remainder(tx: Tx, row: RowId) -> bool:
    """Return whether a file hides a row because it is only what an edit left of a deleted one."""
    return any(each.is_incomplete_row for each in of_file_row(tx, row))


def about_rows(tx: Queryable) -> list[Conflict]:
    """Return the listed, open conflicts that are about a whole row."""
    return select(tx, f"{_OPEN} AND column_name IS NULL")


def about_part_lists(tx: Queryable, *, only_open: bool = True) -> list[Conflict]:
    """Return the conflicts between versions of a row's parts."""
    return select(tx, f"{_OPEN if only_open else 1} AND column_name GLOB ? ORDER BY recorded_ms, no", f"{PART_LIST}*")


def open_ranks(tx: Queryable) -> list[tuple[bytes, int, Rank, Rank]]:
    """Return the ID, table number and both ranks of each open conflict. A repeat has the ID of the listed one."""
    sql = """
        SELECT listed.id, own.table_no, own.ours, own.theirs FROM meshnode_conflicts AS own
        JOIN meshnode_conflicts AS listed ON listed.id = coalesce(own.joined, own.id)
        WHERE own.status = 'open' AND listed.status = 'open' AND listed.joined IS NULL"""
    return list(tx.execute(sql))


def of_accident(tx: Queryable, file_no: int, site: bytes, accident: Accident, limit: int = -1) -> list[bytes]:
    """Return the IDs of the open conflicts over a value or a delete that an accident has caused on this `site`."""
    sql = f"""
        SELECT id FROM meshnode_conflicts WHERE {_OPEN} AND {OF_FILE} AND NOT active
        AND ? IN (substr(ours, 17, 16), substr(theirs, 17, 16))
        AND recorded_ms >= ? AND recorded_ms <= coalesce(nullif(?, 0), recorded_ms) LIMIT ?"""  # noqa: S608
    return [each for (each,) in tx.execute(sql, (file_no, site, accident.since_ms, accident.until_ms, limit))]


def watched_rows(tx: Queryable) -> Iterator[tuple[int, bytes]]:
    """Yield the table number and key of each row with a watched conflict that is not derived."""
    yield from tx.execute("SELECT DISTINCT table_no, key FROM meshnode_conflicts WHERE watched = 1 AND NOT derived")


def get(tx: Queryable, conflict_id: bytes) -> Conflict | None:
    return next(iter(select(tx, "id = ? AND status <> 'agreed'", conflict_id)), None)


def find_by_prefix(tx: Queryable, text: str) -> list[Conflict]:
    """Return the conflicts whose hexadecimal IDs start with `text`; at most two, which shows an ambiguity."""
    lowest = bytes.fromhex(text if len(text) % 2 == 0 else text + "0")
    return [
        each
        for each in select(tx, "id >= ? AND status <> 'agreed' ORDER BY id LIMIT 2", lowest)
        if each.id.hex().startswith(text)
    ]


def page(tx: Queryable, *, table_no: int | None, everything: bool, limit: int) -> list[Conflict]:
    """Return the latest conflicts, newest first. Closed ones are included only with `everything`."""
    where = f"{_LISTED if everything else _OPEN} AND table_no = coalesce(?, table_no)"
    return select(tx, f"{where} ORDER BY recorded_ms DESC, no DESC LIMIT ?", table_no, limit)


def changed_after(tx: Queryable, change: int, limit: int, *, listed: bool = False) -> list[Conflict]:
    """Return the conflicts between events, or all `listed` ones, that changed after a sequence number, in order."""
    where = _LISTED if listed else "status <> 'agreed' AND detail IS NULL"
    return select(tx, f"change > ? AND {where} ORDER BY change LIMIT ?", change, limit)


def last_change(tx: Tx) -> int:
    """Return the latest sequence number. Numbers are never reused."""
    return meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE) - 1


def count_open(tx: Queryable) -> tuple[int, int]:
    """Return the numbers of certain and of possible open conflicts."""
    sql = f"SELECT coalesce(sum(certain), 0), count(*) FROM meshnode_conflicts WHERE {_OPEN}"  # noqa: S608
    certain, every = tx.execute(sql).fetchone()
    return int(certain), int(every - certain)


def row_patterns(tx: Queryable, change: int) -> Iterator[tuple[RowId, str | None]]:
    """Yield each row with a conflict that changed after a sequence number, and the pattern of its conflicts.

    The rows of a bulk write share a pattern: their conflicts differ in nothing but the key, the values and the place
    of each side in its transaction. It is None if the row has no listed, open conflict.
    """
    sql = f"""
        SELECT table_no, key, iif(max({_OPEN}), table_no || group_concat({_PATTERN}), NULL) FROM meshnode_conflicts
        WHERE (key, table_no) IN (SELECT key, table_no FROM meshnode_conflicts WHERE change > ?)
        GROUP BY key, table_no"""  # noqa: S608
    for table_no, key, pattern in tx.execute(sql, (change,)):
        yield RowId(table_no, key), pattern


def rows_changed_after(tx: Queryable, change: int) -> list[tuple[int, bytes]]:
    """Return the table number and key of each conflict that changed after a sequence number."""
    return list(tx.execute("SELECT table_no, key FROM meshnode_conflicts WHERE change > ?", (change,)))


def open_per_row(tx: Queryable) -> dict[RowId, int]:
    """Return the number of listed, open conflicts of each row that has any."""
    sql = f"SELECT table_no, key, count(*) FROM meshnode_conflicts WHERE {_OPEN} GROUP BY key, table_no"  # noqa: S608
    return {RowId(table_no, key): count for table_no, key, count in tx.execute(sql)}


def of_sites(tx: Queryable, sites: Iterable[bytes]) -> list[Conflict]:
    """Return the watched conflicts that are not derived and involve any of these sites."""
    wanted = frozenset(sites)
    found = select(tx, "watched = 1 AND NOT derived")
    return [each for each in found if each.ours.site in wanted or each.theirs.site in wanted]


def remove_row(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    """Delete the conflicts that have a row's values: its own, and those of the rows that it has displaced."""
    sql = "DELETE FROM meshnode_conflicts WHERE table_no = ? AND (key = ? OR instr(detail, ?))"
    tx.execute(sql, (table_no, key_bytes, key_bytes))


def rename_column(tx: Tx, entry: TableEntry, old: str, new: str) -> None:
    """Make a table's conflicts refer to a column by its new name. A conflict's ID depends on that name."""
    for conflict in event_conflicts(tx, "table_no = ? AND coalesce(column_name = ?, 1)", entry.no, old):
        ours, theirs = _with_column_renamed(conflict.ours, old, new), _with_column_renamed(conflict.theirs, old, new)
        if conflict.column is None and (ours, theirs) == (conflict.ours, conflict.theirs) and old not in conflict.cells:
            continue  # a conflict with a delete, in which this column plays no part
        column = None if conflict.column is None else new
        # Use the same ranks as the old ID did. They are unknown only if the record is damaged.
        ranks = conflict.identifying_ranks(entry) or (ours.rank, theirs.rank)
        new_id = derive_id(entry.schema, entry.name, conflict.key_bytes, column, *ranks)
        cells = _packed_cells(with_current_names(conflict.cells, {old: new}))
        tx.execute(
            "UPDATE OR REPLACE meshnode_conflicts SET id = ?, column_name = ?, our_value = ?, their_value = ?,"
            " cells = ?, change = ? WHERE id = ?",
            (new_id, column, _packed(ours), _packed(theirs), cells, _next_change(tx), conflict.id),
        )
        tx.execute("UPDATE meshnode_conflicts SET joined = ? WHERE joined = ?", (new_id, conflict.id))


def _with_column_renamed(side: Side, old: str, new: str) -> Side:
    """Rename a column in a side's value. Only a write that conflicts with a delete has a dict of columns."""
    if not isinstance(side.value, dict):
        return side
    return replace(side, value=dict(with_current_names(side.value, {old: new})))


def trim(tx: Tx, sites: Iterable[int]) -> dict[int, int]:
    """Enforce the size limits. Return the number of open conflicts dropped, by site number."""
    dropped_open: dict[int, int] = {}
    sql = f"SELECT their_no, count(*) FROM meshnode_conflicts WHERE {_TRIMMED} GROUP BY 1 ORDER BY 2 DESC"  # noqa: S608
    counts = dict[int, int](tx.execute(sql))
    for their_no in counts.keys() & set(sites):
        _drop(tx, dropped_open, their_no, counts[their_no] - CONFLICTS_PER_SITE)
        counts[their_no] = min(counts[their_no], CONFLICTS_PER_SITE)
    if (excess := sum(counts.values()) - CONFLICTS) > 0:  # drop from the site that has the most
        _drop(tx, dropped_open, max(counts, key=counts.__getitem__), excess)
    return dropped_open


def read_all(tx: Queryable) -> Iterator[Conflict]:
    """Yield all conflicts in the order they were recorded."""
    for row in tx.execute(f"SELECT {_COLUMNS} FROM meshnode_conflicts ORDER BY no"):  # noqa: S608
        yield _conflict(row)


def _drop(tx: Tx, dropped_open: dict[int, int], their_no: int, count: int) -> None:
    """Delete `count` of a site's oldest conflicts, closed and then possible ones first. Count the open ones."""
    if count <= 0:
        return
    rows = tx.execute(
        f"SELECT no, status FROM meshnode_conflicts WHERE their_no = ? AND {_TRIMMED}"  # noqa: S608
        " ORDER BY status = 'open', certain, no LIMIT ?",
        (their_no, count),
    ).fetchall()
    tx.executemany("DELETE FROM meshnode_conflicts WHERE no = ?", [(no,) for no, _ in rows])
    was_open = sum(status == Status.OPEN.value for _, status in rows)
    if was_open:
        dropped_open[their_no] = dropped_open.get(their_no, 0) + was_open


def _next_change(tx: Tx) -> int:
    """Return the next sequence number, and now and then delete old resolved conflicts."""
    change = meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE)
    meta.write(tx, meta.NEXT_CONFLICT_CHANGE, change + 1)
    tx.status_touched = True
    if change % _RESOLVED_KEPT == 0:
        sql = (
            "DELETE FROM meshnode_conflicts WHERE detail NOT NULL AND status = 'resolved' AND NOT active AND change < ?"
        )
        tx.execute(sql, (change - _RESOLVED_KEPT,))
    return change


def _change(tx: Tx, conflict_id: bytes, assignments: str, *values: Any) -> None:
    tx.execute(
        f"UPDATE meshnode_conflicts SET {assignments}, change = ? WHERE id = ?",  # noqa: S608
        (*values, _next_change(tx), conflict_id),
    )


def select(tx: Queryable, where: str, *values: Any) -> list[Conflict]:
    """Return the conflicts that meet an SQL condition."""
    rows = tx.execute(f"SELECT {_COLUMNS} FROM meshnode_conflicts WHERE {where}", values).fetchall()  # noqa: S608
    return [_conflict(row) for row in rows]


def event_conflicts(tx: Queryable, where: str, *values: Any) -> list[EventConflict]:
    return [each for each in select(tx, where, *values) if each.between_events]


def row_conflicts(tx: Queryable, where: str, *values: Any) -> list[RowConflict]:
    return [each for each in select(tx, where, *values) if not each.between_events]


def _conflict(row: Sequence[Any]) -> Conflict:
    """Decode a row of the conflict store. Raises CorruptStateError."""
    conflict_id, table_no, key, column, ours, our_value, position, theirs, their_value, their_no, *rest = row
    certain, status, reason, is_watched, recorded_ms, change, is_derived, cells, packed, _, active, joined = rest
    try:
        if packed is not None:
            detail = msgspec.msgpack.decode(packed, type=Detail)
            more = {"change": change, "joined": joined, "effect": Effect(active)}
            return RowConflict.of(conflict_id, RowId(table_no, key), detail, Status(status), recorded_ms, **more)
        ours, theirs = _side(ours, our_value, cells), _side(theirs, their_value, cells)
        of_events = position, their_no, bool(certain), reason, bool(is_watched), bool(is_derived)
        return EventConflict(
            conflict_id, table_no, key, column, ours, theirs, Status(status), recorded_ms, change, joined, *of_events
        )
    except (CodecError, msgspec.DecodeError, ValueError, TypeError) as error:
        raise CorruptStateError(f"a conflict in the database cannot be read: {error}; {REPAIR_ADVICE}") from error


def _side(rank: Rank, packed: bytes | None, packed_cells: bytes | None) -> Side:
    """Decode one side of a stored conflict. `packed` is None if its value was too large to keep.

    In a conflict between a write and a delete, `packed_cells` belongs to the write; the delete's value is None.
    """
    if type(rank) is not bytes or len(rank) != RANK_BYTES:
        raise ValueError("invalid event rank")
    cells: Any = None if packed_cells is None else cbor.decode_untrusted(packed_cells)
    if packed is None:
        return Side(rank, None, kept=False, cells=cells)
    value: Any = cbor.decode_untrusted(packed)
    return Side(rank, value, cells=None if value is None else cells)


def _packed_cells(cells: Mapping[str, Rank]) -> bytes | None:
    """Encode the event of each cell that conflicts with a delete, or return None if there is no such cell."""
    return cbor.encode(dict(cells)) if cells else None


def _packed(side: Side) -> bytes | None:
    """Encode a side's value. Return None if it is too large for the conflict store, or is already unavailable."""
    if side.has_large_value:
        return None
    packed = cbor.encode(cast("cbor.Value", side.value))
    return packed if side.kept and len(packed) <= CONFLICT_VALUE_BYTES else None
