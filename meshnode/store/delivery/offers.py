"""Read the events and records to send to a peer, in position order (SSP/1 §14.1, protocol §8).

Each read is bounded in rows and bytes, even if the peer's filter lets nothing through, and says how far it got. An
event that the cursor passes is not looked at again. So a damaged event, or a missing position that `removed_ranges`
does not explain, raises CorruptStateError instead of being skipped.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice, takewhile
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.limits import BATCH_BYTES, BATCH_EVENTS, MIB
from meshnode.model.hlc import Hlc
from meshnode.store.delivery.schema_filter import SchemaFilter
from meshnode.store.log import event_log, removed_ranges
from meshnode.store.sqlite.bulk import values_lists
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.sqlite.u64 import from_sql

SCAN_ROWS: Final = 8_192  # log rows scanned per frame; the rest wait for the next transaction
SCAN_BYTES: Final = 16 * MIB  # the same limit for the bytes of filtered-out events
SKIP_ROWS: Final = 2_048  # the same limit for events that a catch-up examines one by one
_POSITIONS_PER_QUERY: Final = 16


class Allowed(Protocol):
    """Selects the events that a peer may receive."""

    def __call__(self, table_no: int, physical: int | bytes, /) -> bool:
        """Return whether any event with this table number and stored physical time may be sent."""

    def allows_event(self, table_no: int, physical: int | bytes, position: int, /) -> bool:
        """Return whether the event at this log position may be sent, which also depends on its row."""


Wanted = Callable[[int, int, int, Hlc], bool]
"""Returns whether to send an event now, given its position, site number, table number and clock."""


_RECORDS: Final = (
    "SELECT position, record, record_id, NULL, NULL, NULL, NULL FROM meshnode_records WHERE position {0} ? UNION ALL"
    " SELECT position, record, record_id, signer, schema, name, raw FROM meshnode_schema_records WHERE position {0} ?"
    " ORDER BY position"
)
_LAST: Final = "SELECT max(position) FROM meshnode_records UNION SELECT max(position) FROM meshnode_schema_records"


class RecordFilter(NamedTuple):
    """Selects the records that a peer may receive."""

    skip: Container[bytes] = ()  # ids of membership records
    schema: SchemaFilter | None = None  # None allows no schema record

    def allows(self, row: Sequence[Any]) -> bool:
        _, _, record_id, signer, schema, table, raw = row
        if signer is None:  # a membership record
            return record_id not in self.skip
        return self.schema is not None and self.schema(signer, schema, table, raw)


MEMBERSHIP_RECORDS: Final = RecordFilter()


class FrameContent(msgspec.Struct):
    """The content of a frame being filled up to the batch limits. The first entry always fits."""

    positions: list[int]
    data: list[bytes]
    scanned_to: int  # the last position that was included or skipped
    exhausted: bool = False  # nothing is left to read
    most: int = BATCH_EVENTS
    _bytes: int = 0

    @classmethod
    def after(cls, position: int, most: int = BATCH_EVENTS) -> FrameContent:
        return cls([], [], position, most=most)

    def add(self, position: int, data: bytes) -> bool:
        """Add an entry, or return False if it does not fit."""
        total = self._bytes + len(data)
        # The first entry always fits. The limit on bytes shrinks in proportion to that on entries.
        if self.positions and (len(self.positions) >= self.most or total * BATCH_EVENTS > BATCH_BYTES * self.most):
            return False
        self.positions.append(position)
        self.data.append(data)
        self._bytes = total
        return True


def events_after(
    tx: Tx,
    position: int,
    peer_no: int,
    allowed: Allowed,
    last: int,
    most: int = BATCH_EVENTS,
    *,
    author_no: int | None = None,
    skip: Callable[[int], bool] | None = None,
    up_to: int | None = None,
) -> FrameContent:
    """Return the next events for the peer, skipping its own, unresolved and filtered-out events.

    `author_no` restricts the result to one author, `skip` excludes positions, and `up_to` ends it early. `last` is the
    highest assigned log position. Raises CorruptStateError if a position is missing and was not recorded as removed.
    """
    content = FrameContent.after(position, most)
    # A skipped row is still read, without its event, so that gaps are noticed.
    skipped = "site_no = ?" if author_no is None else "site_no <> ?"
    rows = tx.execute(
        "SELECT position, table_no, physical, id_prefix,"  # noqa: S608  # constant SQL
        f" CASE WHEN {skipped} OR state = 2 THEN NULL ELSE event END"
        " FROM meshnode_log WHERE position > ? ORDER BY position LIMIT ?",
        (peer_no if author_no is None else author_no, position, SCAN_ROWS),
    )
    scanned = skipped_bytes = 0
    expected = position + 1
    for row_position, table_no, physical, prefix, event in rows:
        if row_position != expected:
            check_removed(tx, expected, row_position - 1)
        if up_to is not None and row_position > up_to:
            content.exhausted = True
            return content
        expected = row_position + 1
        if event is not None:
            if not allowed.allows_event(table_no, physical, row_position) or (skip is not None and skip(row_position)):
                skipped_bytes += len(event) if type(event) is bytes else 0
            elif not content.add(row_position, event_log.checked_bytes(tx, row_position, event, prefix)):
                return content
        content.scanned_to = row_position
        scanned += 1
        # `skip` examines events one by one, so such a scan has a lower limit.
        if skipped_bytes > SCAN_BYTES or (skip is not None and scanned >= SKIP_ROWS):
            return content
    content.exhausted = scanned < SCAN_ROWS
    if content.exhausted:
        check_removed(tx, expected, last)
    return content


class RelayedEvent(NamedTuple):
    """An event authored by neither this node nor the peer."""

    position: int
    site_no: int
    hlc: Hlc
    data: bytes


def relayed_after(
    tx: Tx, position: int, up_to: int, excluded: tuple[int, int], allowed: Allowed
) -> Iterator[tuple[int, RelayedEvent | None]]:
    """Yield up to SCAN_ROWS log positions after `position`, each with its event if that may be offered.

    `excluded` holds the numbers of the two sites to skip. Events are read lazily.
    """
    rows = tx.execute(
        "SELECT position, site_no, table_no, physical, logical, id_prefix,"
        " CASE WHEN site_no IN (?, ?) OR state = 2 THEN NULL ELSE event END"
        " FROM meshnode_log WHERE position > ? AND position <= ? ORDER BY position LIMIT ?",
        (*excluded, position, up_to, SCAN_ROWS),
    )
    for row_position, site_no, table_no, physical, logical, prefix, event in rows:
        if event is None or not allowed.allows_event(table_no, physical, row_position):
            yield row_position, None
            continue
        data = event_log.checked_bytes(tx, row_position, event, prefix)
        yield row_position, RelayedEvent(row_position, site_no, Hlc(from_sql(physical), from_sql(logical)), data)


def authors_after(
    tx: Tx, position: int, excluded: tuple[int, int], allowed: Allowed
) -> Iterator[tuple[int, int | None]]:
    """Yield up to SCAN_ROWS log positions after `position`, each with its author's number, without reading events.

    The author is None if the event is by one of the two `excluded` sites, is unresolved, or is not `allowed`.
    """
    rows = tx.execute(
        "SELECT position, table_no, physical, CASE WHEN site_no IN (?, ?) OR state = 2 THEN NULL ELSE site_no END"
        " FROM meshnode_log WHERE position > ? ORDER BY position LIMIT ?",
        (*excluded, position, SCAN_ROWS),
    )
    for row_position, table_no, physical, site_no in rows:
        yield row_position, site_no if site_no is not None and allowed(table_no, physical) else None


def skippable_after(tx: Tx, position: int, excluded: tuple[int, int]) -> int | None:
    """Count the rows of the log's next page, or return None if it has a sendable event by a site not `excluded`.

    This takes one aggregate query. A page with gaps in its positions gives None too: it must be checked row by row.
    """
    rows, last, others = tx.execute(
        "SELECT count(*), max(position), total(site_no NOT IN (?, ?) AND state <> 2) FROM"
        " (SELECT position, site_no, state FROM meshnode_log WHERE position > ? ORDER BY position LIMIT ?)",
        (*excluded, position, SCAN_ROWS),
    ).fetchone()
    return None if others or (rows and last != position + rows) else int(rows)


def events_at(
    tx: Tx, positions: Iterable[int], allowed: Allowed, most: int = BATCH_EVENTS, wanted: Wanted | None = None
) -> tuple[FrameContent, list[int]]:
    """Return the events at `positions`, and the positions handled: included, removed, or not allowed or wanted.

    `allowed` applies the peer's filter, and `wanted` can leave out further events. The result is not
    `exhausted` if the frame filled up, or too many unwanted bytes were read.
    """
    content = FrameContent.after(0, most)
    handled: list[int] = []
    unwanted_bytes = 0
    for position, is_logged, *origin, state, prefix, event in _rows_at(tx, positions):
        if unwanted_bytes > SCAN_BYTES:
            return content, handled
        _, table_no, physical, _ = origin
        if not is_logged:
            check_removed(tx, position, position)
        elif wanted is not None and not wanted(position, *_origin(position, origin)):
            unwanted_bytes += len(event) if type(event) is bytes else 0
        elif state != event_log.UNRESOLVED and allowed.allows_event(table_no, physical, position):
            data = event_log.checked_bytes(tx, position, event, prefix)
            if not content.add(position, data):
                return content, handled  # the frame is full
        handled.append(position)
    content.exhausted = True
    return content, handled


def _rows_at(tx: Tx, positions: Iterable[int]) -> Iterator[Any]:
    """Yield each position, whether it is in the log, and its row. Events are read lazily."""
    remaining = iter(positions)
    while page := [(each,) for each in islice(remaining, _POSITIONS_PER_QUERY)]:
        for values, parameters in values_lists(page):
            yield from tx.execute(
                "SELECT column1, position NOT NULL, site_no, table_no, physical, logical, state, id_prefix, event"  # noqa: S608
                f" FROM ({values}) LEFT JOIN meshnode_log ON position = column1",
                parameters,
            )


def _origin(position: int, stored: Sequence[Any]) -> tuple[int, int, Hlc]:
    """Return a log row's site number, table number and clock. Raises CorruptStateError if they are damaged."""
    if not {int, bytes}.issuperset(map(type, stored)):
        event_log.unreadable(position)
    site_no, table_no, physical, logical = stored
    return site_no, table_no, Hlc(from_sql(physical), from_sql(logical))


def newest_of(tx: Tx, site_no: int, after: int, limit: int, *, after_ms: int = -1) -> list[int]:
    """Return up to `limit` positions of a site's latest events, newest first, stopping at `after` or `after_ms`."""
    rows = tx.execute(
        "SELECT position FROM meshnode_log WHERE site_no = ? AND physical > ?"
        " ORDER BY physical DESC, logical DESC, id_prefix DESC LIMIT ?",
        (site_no, after_ms, limit),
    )
    return [row[0] for row in takewhile(lambda row: row[0] > after, rows)]


def records_after(tx: Tx, position: int, allowed: RecordFilter = MEMBERSHIP_RECORDS) -> FrameContent:
    """Return the next records that the filter allows (protocol §9)."""
    if all((last or 0) <= position for (last,) in fetch_cached(tx, _LAST)):
        return FrameContent([], [], position, exhausted=True)
    content = FrameContent.after(position)
    with closing(tx.execute(_RECORDS.format(">"), (position, position))) as rows:
        # Each row starts with the position, the record and its id.
        for row in rows:
            if allowed.allows(row) and not content.add(row[0], _checked_record(*row[:3])):
                return content
            content.scanned_to = row[0]
    content.exhausted = True
    return content


def records_at(
    tx: Tx, positions: Iterable[int], allowed: RecordFilter = MEMBERSHIP_RECORDS
) -> tuple[FrameContent, list[int]]:
    """Return the allowed records at `positions`, and the positions included or skipped before the frame filled up."""
    content = FrameContent.after(0)
    handled = []
    for position in positions:
        # There is at most one row, which starts with the position, the record and its id.
        rows = tx.execute(_RECORDS.format("="), (position, position)).fetchall()
        if rows and allowed.allows(rows[0]) and not content.add(position, _checked_record(*rows[0][:3])):
            break
        handled.append(position)
    return content, handled


def _checked_record(position: int, record: object, record_id: object) -> bytes:
    if type(record) is not bytes or blake3_256(record) != record_id:
        raise CorruptStateError(
            f"the record at position {position} cannot be read, so sync stops there. To continue, {REPAIR_ADVICE}"
        )
    return record


def check_removed(tx: Tx, first: int, last: int) -> None:
    """Raise CorruptStateError unless all of these missing positions were recorded as removed (protocol §8)."""
    lost = removed_ranges.first_unrecorded(tx, first, last)
    if lost is not None:
        raise CorruptStateError(
            f"the event at log position {lost} is missing with no record of its removal, so sync stops there. "
            f"{event_log.RECOVERY_HINT}"
        )
