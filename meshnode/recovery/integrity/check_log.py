"""Check the log's signatures, indexed columns, gaps and counters (protocol §1, §8).

A log row's *labels* are the columns that repeat parts of its event for indexing: site, clock, id prefix and table.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from hashlib import blake2b
from types import ModuleType
from typing import Any, Final, NamedTuple

from meshnode.codec.cose import check_signature
from meshnode.errors import EnvelopeError
from meshnode.limits import KIB
from meshnode.model.event import (
    Event,
    key_bytes_untrusted,
    open_events_untrusted,
    parse_event_untrusted,
    reparse_event,
    split_event_untrusted,
)
from meshnode.model.formatting import clock_text
from meshnode.model.hlc import Hlc
from meshnode.recovery.integrity.findings import Findings, append_bounded
from meshnode.store.log import event_counts, event_log, held, removed_ranges
from meshnode.store.sqlite import meta, row_hashes, stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.sqlite.u64 import from_sql
from meshnode.util import own_connections

type KeyLookup = Callable[[bytes], bytes | None]
type _Part = tuple[int, int, int]  # a range of log positions, a site and a table

_BATCH_BYTES: Final = 32 * KIB
_UNINDEXED: Final = "the index by row lacks the event"
_MISLABELLED: Final = "its columns do not match the event"
CACHE_KIB: Final = 48 * 1024  # over a million events; SQLite moves the rest to a temporary file
_BATCH: Final = 1000


class UncheckedLogRow(NamedTuple):
    """One row of the log, with its event unpacked but not validated."""

    site: bytes | None
    hlc: Hlc
    prefix: int  # the start of the event id
    table: tuple[str, str] | None
    data: bytes


def check_log(tx: Tx, findings: Findings, key_of: KeyLookup, on_applied: Callable[[int, Event, int], None]) -> None:
    """Check that each row matches its event, and that the clock and next position are ahead of the log.

    `on_applied` gets the table number, event and position of each readable event that was applied.
    """
    mesh_id, sites = meta.read_bytes(tx, meta.MESH_ID), SiteNumbers()
    table_names = {
        no: (schema, name) for no, schema, name in tx.execute("SELECT no, schema, name FROM meshnode_tables")
    }
    newest_hlc, last_position = Hlc(0, 0), 0
    rewound_at = meta.read_counter(tx, meta.REWOUND_AT)
    events, unresolved = Counter[_Part](), Counter[_Part]()
    for (position, site_no, physical, logical, prefix, table_no, state, data), opened in _verified_rows(
        tx, mesh_id, key_of
    ):
        findings.events += 1
        events[part := (position >> event_counts.CHUNK_BITS, site_no, table_no)] += 1
        unresolved[part] += state == event_log.UNRESOLVED
        if position > last_position + 1:
            _check_gap(tx, findings, last_position, position)
        last_position = position
        site = sites.site_of(tx, site_no)
        hlc = Hlc(from_sql(physical), from_sql(logical))
        row = UncheckedLogRow(site, hlc, prefix, table_names.get(table_no), data)
        # An event that failed may still be sound, if its signer is no longer known.
        event, fault = _check_labels(row, opened) if isinstance(opened, Event) else check_log_row(row, mesh_id, key_of)
        if state == event_log.APPLIED and (readable := event or _parse_unverified(row.data)):
            on_applied(table_no, readable, position)
        if event and not fault and not row_hashes.has(tx, row_hashes.entry(position, table_no, event.key_bytes, hlc)):
            fault = _UNINDEXED
        # Events from before a clock recovery may be ahead of the clock, which was set back on purpose.
        if event is not None and position >= rewound_at:
            newest_hlc = max(newest_hlc, hlc)
        if fault:
            findings.add_difference("", f"log position {position}", fault)
            # Labels and index entries can be rebuilt from the event. A damaged event must be fetched from a peer.
            is_intact = fault in (_MISLABELLED, _UNINDEXED)
            append_bounded(findings.repairable.mislabelled if is_intact else findings.repairable.damaged, position)
    _check_counts(tx, findings, events, unresolved)
    _check_log_end(tx, findings, newest_hlc, last_position)


def _check_log_end(tx: Tx, findings: Findings, newest: Hlc, last: int) -> None:
    """Check that the next event would follow the `newest` clock in the log, and directly follow its `last` position."""
    if meta.read_clock(tx) < newest:
        findings.add_difference(
            "", "clock", f"{clock_text(meta.read_clock(tx))} is behind the log's {clock_text(newest)}"
        )
        findings.repairable.clock_behind = True
    next_position = meta.read_counter(tx, meta.NEXT_POSITION)
    if next_position <= last:
        findings.add_difference("", "next position", f"{next_position} is already used: the log ends at {last}")
        findings.repairable.last_position = last
    _check_gap(tx, findings, last, next_position)


def check_log_row(row: UncheckedLogRow, mesh_id: bytes, key_of: KeyLookup) -> tuple[Event | None, str]:
    """Return a row's event (None if invalid) and a description of its fault (empty if there is none)."""
    try:
        envelope = split_event_untrusted(row.data)
        event = parse_event_untrusted(envelope, row.data)
        if (key := key_of(event.site)) is not None:  # its signer may no longer be known
            check_signature(envelope, mesh_id, key)
    except EnvelopeError as error:
        return None, f"{error.reason}: {error}"
    return _check_labels(row, event)


def _verified_rows(
    tx: Tx, mesh_id: bytes, key_of: KeyLookup
) -> Iterator[tuple[tuple[Any, ...], Event | EnvelopeError]]:
    """Yield each log row with its event. Verifying a batch at a time keeps libsodium in the CPU's caches."""
    for batch in _batches(tx):
        events = open_events_untrusted([row[-1] for row in batch], mesh_id=mesh_id, key_of=key_of)
        yield from zip(batch, events, strict=True)


def _batches(tx: Tx) -> Iterator[list[tuple[Any, ...]]]:
    batch, size = [], 0
    try:
        for *labels, stored in tx.execute(
            "SELECT position, site_no, physical, logical, id_prefix, table_no, state, CAST(event AS BLOB)"
            " FROM meshnode_log ORDER BY position"
        ):
            batch.append((*labels, stored_events.load(tx, bytes(stored))))
            size += len(batch[-1][-1])
            if size >= _BATCH_BYTES:
                yield batch
                batch, size = [], 0
    except Exception:
        yield batch  # the rows before a damaged page are still checked
        raise
    yield batch


def _check_labels(row: UncheckedLogRow, event: Event) -> tuple[Event, str]:
    """Return the event and a description of the fault, which is "" if the row's labels match the event."""
    stored = (row.site, row.hlc, row.prefix, row.table)
    if stored != (event.site, event.hlc, stored_events.id_prefix(event.event_id), (event.schema, event.table)):
        return event, _MISLABELLED
    return event, ""


def _check_gap(tx: Tx, findings: Findings, before: int, position: int) -> None:
    """Report the positions strictly between two log positions, unless their events were deliberately removed."""
    for first, last in removed_ranges.unrecorded(tx, before + 1, position - 1):
        where = f"log position {first}" if first == last else f"log positions {first} to {last}"
        subject = "the event is" if first == last else "the events are"
        findings.add_difference("", where, f"{subject} missing, and no removal was recorded")
        append_bounded(findings.repairable.gaps, (first, last))


def _check_counts(tx: Tx, findings: Findings, events: Counter[_Part], unresolved: Counter[_Part]) -> None:
    """Compare the counters of `store.log.event_counts` with the recounted ones."""
    stored = event_counts.read_all(tx)
    recounted = {part: (count, unresolved[part]) for part, count in events.items()}
    if wrong := [part for part in recounted.keys() | stored.keys() if recounted.get(part) != stored.get(part)]:
        findings.repairable.log_counts_wrong = True
        recorded = sum(count for count, _ in stored.values())
        what = f"{findings.events} events found, {recorded} recorded; wrong counters: {len(wrong)}"
        findings.add_difference("", "counters of the log", what)


def _parse_unverified(data: bytes) -> Event | None:
    """Parse an event whatever its signature, so that its row is still compared with it."""
    try:
        return event_log.parse(data)
    except EnvelopeError:
        return None


def check_held(tx: Tx, findings: Findings) -> None:
    """Recount the events that wait for a missing table. Their counters limit each site's disk usage (protocol §6)."""
    counters_sql = "SELECT site_no, table_no, events, bytes FROM meshnode_held WHERE events > 0"
    recounted = {(site, table): (events, size) for site, table, events, size in tx.execute(held.COUNT_SQL)}
    recorded = {(site, table): (events, size) for site, table, events, size in tx.execute(counters_sql)}
    for group in sorted(recounted.keys() | recorded.keys()):
        if recounted.get(group) != recorded.get(group):
            findings.repairable.held_counts_wrong = True
            findings.add_difference(
                "", f"held events of group {group}", f"{recounted.get(group)} held, {recorded.get(group)} recorded"
            )


class RowEvents:
    """Finds the applied events of a row within one snapshot. Keys are stored as salted digests, which reveal nothing.

    The store's own index by row cannot serve, because it is one of the things being checked.
    """

    def __init__(self, tx: Tx, sqlite: ModuleType) -> None:
        self._tx = tx
        self._added: list[tuple[int, bytes, int, bool]] = []
        self._index = own_connections.connect(":memory:", sqlite)
        self._index.execute("PRAGMA temp_store = FILE")
        self._index.execute(f"PRAGMA temp.cache_size = -{CACHE_KIB}")
        self._index.execute(
            "CREATE TEMP TABLE events (table_no, digest, position, matches_row,"
            " PRIMARY KEY (table_no, digest, position)) WITHOUT ROWID"
        )
        self._salt: bytes = self._index.execute("SELECT randomblob(16)").fetchone()[0]

    def add(self, table_no: int, key_bytes: bytes, position: int, *, matches_row: bool) -> None:
        """Index an event that was parsed without errors. Call `flush` after the last one."""
        self._added.append((table_no, self._digest(key_bytes), position, matches_row))
        if len(self._added) == _BATCH:
            self.flush()

    def flush(self) -> None:
        """Make the added events visible."""
        self._index.executemany("INSERT OR IGNORE INTO events VALUES (?, ?, ?, ?)", self._added)
        self._added.clear()

    def is_settled(self, table_no: int, key_bytes: bytes) -> bool:
        """Return whether a row has only one event, and was found to match it."""
        sql = "SELECT matches_row FROM events WHERE table_no = ? AND digest = ? LIMIT 2"
        return bool(self._index.execute(sql, (table_no, self._digest(key_bytes))).fetchall() == [(True,)])

    def of_row(self, table_no: int, key_bytes: bytes) -> Iterator[Event]:
        """Yield a row's events in log order."""
        sql = "SELECT position FROM events WHERE table_no = ? AND digest = ? ORDER BY position"
        for (position,) in self._index.execute(sql, (table_no, self._digest(key_bytes))):
            if data := self._read(position):
                yield reparse_event(data, key_bytes)

    def row_count(self, table_no: int) -> int:
        sql = "SELECT count(DISTINCT digest) FROM events WHERE table_no = ?"
        return int(self._index.execute(sql, (table_no,)).fetchone()[0])

    def row_keys(self, table_no: int) -> Iterator[bytes]:
        """Yield the keys of the rows that have events, in log order."""
        sql = "SELECT min(position) FROM events WHERE table_no = ? GROUP BY digest ORDER BY 1"
        for (position,) in self._index.execute(sql, (table_no,)):
            if data := self._read(position):
                yield key_bytes_untrusted(data)

    def close(self) -> None:
        self._index.close()

    def _digest(self, key_bytes: bytes) -> bytes:
        return blake2b(key_bytes, digest_size=16, salt=self._salt).digest()

    def _read(self, position: int) -> bytes | None:
        """Return an event's bytes. In a damaged file, a lookup can miss an event that a scan found."""
        sql = "SELECT CAST(event AS BLOB) FROM meshnode_log WHERE position = ?"
        found = self._tx.execute(sql, (position,)).fetchone()
        return None if found is None else stored_events.load(self._tx, bytes(found[0]))
