"""The event log: the exact bytes of each event, at positions that are never reused (SSP/1 §2, protocol §1)."""

import struct
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, Final, NamedTuple, NoReturn

from meshnode.codec.digest import blake3_256
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.model.blobs import REFERENCE_SUFFIX
from meshnode.model.changeset import TAG_MASK
from meshnode.model.event import (
    ANCESTRY_CELL,
    Event,
    ancestry_untrusted,
    key_bytes_untrusted,
    parse_event_untrusted,
    reparse_event,
    split_event_untrusted,
)
from meshnode.model.hlc import LAST, RANK_BYTES, ZERO, Hlc, Rank
from meshnode.store.blobs import references
from meshnode.store.log import changes, event_counts, large_events
from meshnode.store.sqlite import bulk, row_hashes
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.stored_events import id_prefix, load, may_contain, pack, packed_key, verified
from meshnode.store.sqlite.u64 import from_sql, to_sql

_RANK: Final = struct.Struct(">QQ16sq")  # the clock, the site and the id prefix

APPLIED: Final = 0
HELD: Final = 1
UNRESOLVED: Final = 2
RECOVERY_HINT: Final = "`meshnode check --repair` skips the change and requests it from other devices"
_NEWEST_SCAN_ROWS: Final = 256  # events scanned by `newest_outside`

# Skips rows with damaged clocks, so that damage stops only the operations that need that row.
_CLOCKS: Final = (
    "SELECT physical, logical, table_no FROM meshnode_log WHERE site_no = ?"
    " AND typeof(physical) IN ('integer', 'blob') AND typeof(logical) IN ('integer', 'blob')"
)

type NewEvent = tuple[int, int, int, int, Event]
"""The position, site number, table number and state of an event to append, and the event."""


class Logged(NamedTuple):
    position: int
    site_no: int
    table_no: int
    event: bytes


def _logged(tx: Tx, position: int, site_no: int, table_no: int, stored: bytes) -> Logged:
    return Logged(position, site_no, table_no, load(tx, stored))


def append(tx: Tx, events: Sequence[NewEvent]) -> int:
    """Append a batch of applied or held events. Return the number of large ones."""
    rows, entries, large = [], [], []
    for position, site_no, table_no, state, event in events:
        entry = _, row_hash, physical, logical, _ = row_hashes.entry(position, table_no, event.key_bytes, event.hlc)
        entries.append(entry)
        rows.append(
            (position, site_no, physical, logical, id_prefix(event.event_id), table_no, state, pack(event.data))
        )
        if len(event.data) > large_events.LARGE_BYTES:
            large.append((position, row_hash, len(event.data)))
    bulk.insert(tx, "INSERT INTO meshnode_log", rows)
    event_counts.add(tx, [each[:3] for each in events])
    row_hashes.add(tx, entries)
    for position, site_no, table_no, _, event in events:
        if event.referring:
            references.add(tx, position, site_no, table_no, event)
    if large:
        large_events.add(tx, large)
    return len(large)


def with_references(tx: Tx) -> Iterator[NewEvent]:
    """Scan the log, and yield each readable event that refers to a blob."""
    sql = "SELECT position, site_no, table_no, state, CAST(event AS BLOB) FROM meshnode_log"
    for position, site_no, table_no, state, data in tx.execute(f"{sql} WHERE {may_contain(REFERENCE_SUFFIX.encode())}"):
        try:
            event = parse(load(tx, data))
        except EnvelopeError:
            continue  # `check` reports damaged events
        if event.referring:
            yield position, site_no, table_no, state, event


def of_row(tx: Tx, table_no: int, key_bytes: bytes, *, annotations: bool = False) -> list[tuple[int, Event]]:
    """Return the position and event of each logged write or delete of a row, in rank order.

    With `annotations`, include the events that write no cell and only carry ancestry or values that lost a conflict.
    """
    found = ((position, parse(data)) for position, data in row_hashes.candidates(tx, table_no, key_bytes))
    wanted = (
        (position, event)
        for position, event in found
        if event.key_bytes == key_bytes and (annotations or not event.is_annotation)  # the index has only hashes
    )
    return sorted(wanted, key=lambda each: each[1].rank)


def newest_of_row(
    tx: Tx, table_no: int, key_bytes: bytes, *, up_to: Hlc = LAST, annotations: bool = False
) -> Iterator[tuple[int, Event]]:
    """Yield the events of `of_row` up to a clock, highest rank first. Each is read only when it is reached."""
    for _, same_clock in groupby(row_hashes.newest_first(tx, table_no, key_bytes, up_to), itemgetter(0)):
        found = [(at, event) for _, at in same_clock if (event := _read_of_row(tx, table_no, key_bytes, at))]
        for position, event in sorted(found, key=lambda each: each[1].rank, reverse=True):
            if annotations or not event.is_annotation:
                yield position, event


def first_of_row(tx: Tx, table_no: int, key_bytes: bytes) -> Event | None:
    """Return a row's oldest logged event. Return None if it has none, or rarely if another row has the same hash."""
    position = row_hashes.oldest(tx, table_no, key_bytes)
    event = None if position is None else read_row(tx, position)
    return event if event and event.key_bytes == key_bytes else None


def _read_of_row(tx: Tx, table_no: int, key_bytes: bytes, position: int) -> Event | None:
    """Return the event at a position if it belongs to this row."""
    sql = "SELECT CAST(event AS BLOB), id_prefix FROM meshnode_log WHERE position = ? AND table_no = ?"
    if (row := tx.execute(sql, (position, table_no)).fetchone()) is None:
        return None
    stored, prefix = row
    if packed_key(stored) == key_bytes and (data := verified(tx, stored, prefix)):
        return reparse_event(data, key_bytes)  # it was validated before it was stored
    event = parse(load(tx, bytes(stored)))
    return event if event.key_bytes == key_bytes else None


def rows_written_after(tx: Tx, table_no: int, after_ms: int, most: int) -> set[bytes] | None:
    """Return the keys of a table's events that are dated after a time, or None if there are over `most` such events."""
    found = tx.execute(
        "SELECT position FROM meshnode_sites CROSS JOIN meshnode_log INDEXED BY meshnode_log_clock ON site_no = no"
        " WHERE physical > ? AND table_no = ? LIMIT ?",
        (to_sql(min(after_ms, LAST.physical)), table_no, most + 1),
    ).fetchall()
    if len(found) > most:
        return None
    return {key_bytes_untrusted(data) for (position,) in found if (data := read_at(tx, position))}


def of_site_from(tx: Tx, site_no: int, first: int) -> list[tuple[int, int, Event]]:
    """Return the position, table number and event of each of a site's events, from a position near the log's end on."""
    sql = "SELECT position, table_no, event FROM meshnode_log NOT INDEXED WHERE position >= ? AND site_no = ?"
    found = tx.execute(f"{sql} ORDER BY position", (first, site_no))
    return [(position, table_no, parse(load(tx, stored))) for position, table_no, stored in found]


def of_author_in_table(tx: Tx, site: bytes, table_no: int) -> Iterator[Event]:
    """Yield an author's events in one table, oldest first."""
    sql = (
        "SELECT position FROM meshnode_log WHERE site_no = (SELECT no FROM meshnode_sites WHERE site = ?)"
        " AND table_no = ? ORDER BY physical, logical"
    )
    for (position,) in tx.execute(sql, (site, table_no)):
        if event := read_row(tx, position):
            yield event


def find(tx: Tx, site_no: int, hlc: Hlc, event_id: bytes) -> list[tuple[int, bytes]]:
    """Return `(position, bytes)` of the events with this clock and id prefix. The caller must compare them.

    Damaged rows that hold no bytes are skipped, so that the event can be received again.
    """
    found = tx.execute(
        "SELECT position, event FROM meshnode_log WHERE site_no = ? AND physical = ? AND logical = ? AND id_prefix = ?",
        (site_no, to_sql(hlc.physical), to_sql(hlc.logical), id_prefix(event_id)),
    )
    return [(position, load(tx, event)) for position, event in found if type(event) is bytes]


def contains(tx: Tx, site_no: int, hlc: Hlc, event_id: bytes) -> bool:
    found = tx.execute(
        "SELECT 1 FROM meshnode_log WHERE site_no = ? AND physical = ? AND logical = ? AND id_prefix = ? LIMIT 1",
        (site_no, to_sql(hlc.physical), to_sql(hlc.logical), id_prefix(event_id)),
    )
    return found.fetchone() is not None


def position_of(tx: Tx, site_no: int, hlc: Hlc, short_id: bytes) -> int | None:
    for position, event in find(tx, site_no, hlc, short_id):
        if blake3_256(event)[: len(short_id)] == short_id:
            return position
    return None


def positions_of(tx: Tx, ranks: Iterable[Rank]) -> Iterator[int]:
    """Yield the positions of the events whose site, clock and id prefix match a rank, without reading the events."""
    return (position for (position,) in _select_by_rank(tx, ranks, "position"))


def read_known(tx: Tx, keys: Mapping[Rank, bytes]) -> dict[Rank, tuple[int, Event]]:
    """Return the position and event of those of these ranks that are logged, given the row key of each.

    A rank ends with its event's hash, so bytes that match it need not be validated again.
    """
    found = {}
    for rank, position, stored in _select_by_rank(tx, keys, "column5, position, CAST(event AS BLOB)"):
        if rank.endswith(blake3_256(data := load(tx, stored))):
            found[rank] = position, reparse_event(data, keys[rank])
    return found


def ancestry_cells(tx: Tx, ranks: Iterable[Rank]) -> dict[Rank, bytes | None]:
    """Return the ancestry cell of each of these events that is logged and readable, or None if it has none."""
    # Most events have no such cell, so load and parse only those that contain its name.
    rank_and_event = f"column5, iif({may_contain(ANCESTRY_CELL.encode())}, event, NULL)"
    cells = dict(_select_by_rank(tx, ranks, rank_and_event))
    for rank in [rank for rank, stored in cells.items() if stored is not None]:
        try:
            cells[rank] = ancestry_untrusted(load(tx, cells[rank]))
        except EnvelopeError:
            del cells[rank]  # `check` reports damaged events
    return cells


def _select_by_rank(tx: Tx, ranks: Iterable[Rank], result: str) -> Iterator[Any]:
    """Select the SQL expression `result` from the log rows with these ranks. In it, `column5` is the rank."""
    parts = ((rank, _RANK.unpack_from(rank)) for rank in ranks if len(rank) == RANK_BYTES)  # skip a damaged one
    wanted = [
        (site, to_sql(physical), to_sql(logical), prefix, rank) for rank, (physical, logical, site, prefix) in parts
    ]
    for values, parameters in bulk.values_lists(wanted):
        found = tx.execute(
            f"SELECT {result} FROM ({values}) CROSS JOIN meshnode_sites ON site = column1"  # noqa: S608  # placeholders
            " CROSS JOIN meshnode_log INDEXED BY meshnode_log_clock"
            " ON site_no = no AND physical = column2 AND logical = column3 AND id_prefix = column4",
            parameters,
        )
        yield from found.fetchall()


def has_clock(tx: Tx, site_no: int, hlc: Hlc) -> bool:
    found = tx.execute(
        "SELECT 1 FROM meshnode_log WHERE site_no = ? AND physical = ? AND logical = ? LIMIT 1",
        (site_no, to_sql(hlc.physical), to_sql(hlc.logical)),
    )
    return found.fetchone() is not None


def count_up_to(tx: Tx, site_no: int, hlc: Hlc) -> int:
    sql = "SELECT count(*) FROM meshnode_log WHERE site_no = ? AND (physical, logical) <= (?, ?)"
    return int(tx.execute(sql, (site_no, to_sql(hlc.physical), to_sql(hlc.logical))).fetchone()[0])


def position_up_to(tx: Tx, site_no: int, hlc: Hlc) -> int | None:
    """Return the position of the site's newest event at or below `hlc`, or None."""
    found = tx.execute(
        "SELECT position FROM meshnode_log WHERE site_no = ? AND (physical, logical) <= (?, ?)"
        " ORDER BY physical DESC, logical DESC LIMIT 1",
        (site_no, to_sql(hlc.physical), to_sql(hlc.logical)),
    ).fetchone()
    return None if found is None else int(found[0])


def latest_below(tx: Tx, site_no: int, hlc: Hlc, limit: int) -> list[Event]:
    """Return the site's newest events below `hlc`, newest first."""
    found = tx.execute(
        "SELECT position FROM meshnode_log WHERE site_no = ? AND (physical, logical) < (?, ?)"
        " ORDER BY physical DESC, logical DESC LIMIT ?",
        (site_no, to_sql(hlc.physical), to_sql(hlc.logical), limit),
    ).fetchall()
    return [event for (position,) in found if (event := read_row(tx, position)) is not None]


def written_between(tx: Tx, site_no: int, first_ms: int, last_ms: int, limit: int) -> list[tuple[int, int]]:
    """Return the position and table number of a site's events in a span of time. A limit of -1 means none."""
    sql = "SELECT position, table_no FROM meshnode_log WHERE site_no = ? AND physical BETWEEN ? AND ? LIMIT ?"
    return list(tx.execute(sql, (site_no, to_sql(first_ms), to_sql(last_ms), limit)))


def of_changeset_near(tx: Tx, site_no: int, hlc: Hlc, within_ms: int, limit: int) -> list[tuple[int, int]]:
    """Like `written_between`, for the events of one changeset that are close in time to the one with this clock."""
    sql = (
        "SELECT position, table_no FROM meshnode_log"
        " WHERE site_no = ? AND physical BETWEEN ? AND ? AND logical & ? = ? LIMIT ?"
    )
    span = to_sql(max(hlc.physical - within_ms, 0)), to_sql(hlc.physical + within_ms)
    return list(tx.execute(sql, (site_no, *span, TAG_MASK, hlc.logical & TAG_MASK, limit)))


def clock_from(tx: Tx, site_no: int, hlc: Hlc) -> Hlc | None:
    """Return the site's lowest clock at or above `hlc`, or None."""
    found = tx.execute(
        f"{_CLOCKS} AND (physical, logical) >= (?, ?) ORDER BY physical, logical LIMIT 1",
        (site_no, to_sql(hlc.physical), to_sql(hlc.logical)),
    ).fetchone()
    return None if found is None else Hlc(from_sql(found[0]), from_sql(found[1]))


def newest(tx: Tx, site_no: int) -> Hlc | None:
    found = tx.execute(f"{_CLOCKS} ORDER BY physical DESC, logical DESC LIMIT 1", (site_no,)).fetchone()
    return None if found is None else Hlc(from_sql(found[0]), from_sql(found[1]))


def newest_outside(tx: Tx, site_no: int, tables: Collection[int | None]) -> Hlc | None:
    """Return the site's highest clock outside `tables`. This is a hint: only its latest events are scanned."""
    found = tx.execute(f"{_CLOCKS} ORDER BY physical DESC, logical DESC LIMIT ?", (site_no, _NEWEST_SCAN_ROWS))
    clocks = (Hlc(from_sql(row[0]), from_sql(row[1])) for row in found if row[2] not in tables)
    return next(clocks, None)


def newest_of_all(tx: Tx, *, above: Hlc = ZERO, up_to: Hlc = LAST, from_position: int = 0) -> Hlc:
    """Return the highest clock of any site within these bounds, or `above` if there is none."""
    # One query per site uses the clock index. The unary plus keeps SQLite from scanning by position instead.
    query = (
        f"{_CLOCKS} AND (physical, logical) > (?, ?) AND (physical, logical) <= (?, ?) AND +position >= ?"
        " ORDER BY physical DESC, logical DESC LIMIT 1"
    )
    bounds = (*map(to_sql, (*above, *up_to)), from_position)
    numbers = tx.execute("SELECT no FROM meshnode_sites").fetchall()
    rows = (tx.execute(query, (number, *bounds)).fetchone() for (number,) in numbers)
    return max((Hlc(from_sql(row[0]), from_sql(row[1])) for row in rows if row), default=above)


def read_table_after(tx: Tx, table_no: int, state: int, position: int, limit: int) -> list[Logged]:
    index = "INDEXED BY meshnode_log_held" if state == HELD else ""
    found = tx.execute(
        f"SELECT position, site_no, table_no, event FROM meshnode_log {index} "  # noqa: S608
        f"WHERE table_no = ? AND state = {int(state)} AND position > ? ORDER BY position LIMIT ?",
        (table_no, position, limit),
    )
    return [_logged(tx, *each) for each in found]


def read_table_down(tx: Tx, table_no: int, above: int, from_: int, size: int) -> tuple[list[Logged], int]:
    """Read about `size` bytes of a table's events in `(above, from_]`, newest first, skipping held ones.

    Also return the position from which to continue.
    """
    events, cut = _read_up_to_size(tx, "position DESC", table_no, above, from_, size)
    return events, events[-1].position - 1 if cut else above


def read_table_up(tx: Tx, table_no: int, above: int, up_to: int, size: int) -> tuple[list[Logged], int]:
    """Read like `read_table_down`, but oldest first. Also return the last position covered."""
    events, cut = _read_up_to_size(tx, "position", table_no, above, up_to, size)
    return events, events[-1].position if cut else up_to


def _read_up_to_size(tx: Tx, order: str, table_no: int, above: int, up_to: int, size: int) -> tuple[list[Logged], bool]:
    """Read a table's events, except held ones, until they reach `size` bytes. Also return whether they did."""
    found = tx.execute(
        "SELECT position, site_no, table_no, event FROM meshnode_log WHERE position > ? AND position <= ? "  # noqa: S608
        f"AND table_no = ? AND state <> 1 ORDER BY {order}",
        (above, up_to, table_no),
    )
    events: list[Logged] = []
    for row in found:
        events.append(_logged(tx, *row))
        size -= len(events[-1].event)
        if size <= 0:
            found.close()
            return events, True
    return events, False


def read_at(tx: Tx, position: int) -> bytes | None:
    """Return the bytes of the event at `position`, or None if it is no longer in the log."""
    row = tx.execute("SELECT event FROM meshnode_log WHERE position = ?", (position,)).fetchone()
    return None if row is None else load(tx, bytes(row[0]))


def outline_after(tx: Tx, after: int, up_to: int, limit: int) -> list[tuple[int, int, int, int]]:
    """Return `(position, table, site, state)` of the first events in `(after, up_to]`."""
    return tx.execute(  # type: ignore[no-any-return]
        "SELECT position, table_no, site_no, state FROM meshnode_log WHERE position > ? AND position <= ?"
        " ORDER BY position LIMIT ?",
        (after, up_to, limit),
    ).fetchall()


def read_row(tx: Tx, position: int) -> Event | None:
    """Return the event at `position`, or None if it is gone. Raises CorruptStateError if it is damaged."""
    row = tx.execute("SELECT event, id_prefix FROM meshnode_log WHERE position = ?", (position,)).fetchone()
    if row is None:
        return None
    try:
        return parse(checked_bytes(tx, position, *row))
    except EnvelopeError:
        unreadable(position)


def written_keys(tx: Tx, positions: Sequence[int]) -> set[bytes]:
    """Return the keys of the rows that the events at these positions write or delete. Most need not be parsed."""
    keys, ancestry = set(), ANCESTRY_CELL.encode()
    for values, parameters in bulk.values_lists([(each,) for each in positions]):
        sql = f"SELECT position, event FROM meshnode_log WHERE position IN ({values})"  # noqa: S608  # placeholders
        for position, stored in tx.execute(sql, parameters):
            if (key := packed_key(stored)) and ancestry not in stored:  # only an event with that cell is an annotation
                keys.add(key)
            elif (event := read_row(tx, position)) and not event.is_annotation:
                keys.add(event.key_bytes)
    return keys


def checked_bytes(tx: Tx, position: int, stored: object, prefix: object) -> bytes:
    """Return an event's bytes from their stored form. Raises CorruptStateError if they do not match its id prefix."""
    data = verified(tx, stored, prefix)
    if data is None:
        unreadable(position)
    return data


def unreadable(position: int) -> NoReturn:
    """Raise CorruptStateError for a damaged event, which must not be skipped (protocol §8.9)."""
    raise CorruptStateError(
        f"the event at log position {position} cannot be read, so sync stops there. {RECOVERY_HINT}"
    )


def remove(tx: Tx, positions: Collection[int]) -> None:
    """Delete events. The caller must record their positions in `removed_ranges`."""
    tx.log_touched = True
    # The change feed, the row index and deltas all need the events' bytes, so they are updated first.
    changes.inline(tx, positions)
    row_hashes.remove(tx, positions)
    large_events.detach(tx, positions)
    tx.executemany("DELETE FROM meshnode_log WHERE position = ?", [(each,) for each in positions])


def restore_columns(tx: Tx, position: int, site_no: int, table_no: int, event: Event) -> None:
    """Repair a log row's metadata columns from its event."""
    tx.log_touched = True
    # The cached checksums of this part of the log were computed from the damaged columns.
    tx.execute("DELETE FROM meshnode_log_sums WHERE chunk = ?", (position >> event_counts.CHUNK_BITS,))
    tx.execute(
        "UPDATE meshnode_log SET site_no = ?, physical = ?, logical = ?, id_prefix = ?, table_no = ?"
        " WHERE position = ?",
        (site_no, *map(to_sql, event.hlc), id_prefix(event.event_id), table_no, position),
    )
    row_hashes.repair(tx, row_hashes.entry(position, table_no, event.key_bytes, event.hlc))


def scan(tx: Tx, table_no: int, state: int, after: int, limit: int) -> Iterator[tuple[int, bytes | None]]:
    """Yield the next `limit` log positions, each with its event if that matches the table and state."""
    found = tx.execute(
        "SELECT position, CASE WHEN table_no = ? AND state = ? THEN event END FROM meshnode_log "
        "WHERE position > ? ORDER BY position LIMIT ?",
        (table_no, state, after, limit),
    )
    for position, stored in found:
        yield position, load(tx, stored)


def set_states(tx: Tx, state: int, positions: Iterable[int]) -> int:
    """Update the state of held or unresolved events, and return how many changed."""
    tx.log_touched = True
    changed = "UPDATE meshnode_log SET state = ? WHERE position = ? AND state <> ?"
    return int(tx.executemany(changed, [(state, each, state) for each in positions]).rowcount)


def parse(data: bytes) -> Event:
    """Parse a logged event. Its signature was verified before it was stored."""
    return parse_event_untrusted(split_event_untrusted(data), data)
