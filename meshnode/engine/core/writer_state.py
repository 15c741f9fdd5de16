"""The parts of the writer's in-memory state. `Context` keeps them consistent across commits and rollbacks."""

from collections import Counter, deque
from collections.abc import Callable

import msgspec

from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership
from meshnode.model.verdict import ValidationResult
from meshnode.store.log import clock_bounds, event_log
from meshnode.store.log.notices import StoredNotice
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.table_writer import TransactionLostError

LoadMembership = Callable[[Tx, bytes], Membership]
"""Evaluates the stored records, given the founder's public key (protocol §9)."""

_NOTICES_BUFFERED = 1024  # older undelivered notices remain in the database only
_ROLLBACKS_PER_JOB = 8  # after this many, a job skips the whole table instead of single rows


class Counters:
    """The HLC and the sequence numbers, which are saved with the transaction that advances them."""

    def load_sequences(self, tx: Tx) -> None:
        """Read the sequence numbers and the stride by which a restored device avoids reusing an HLC."""
        self.next_position = meta.read_counter(tx, meta.NEXT_POSITION)
        self.next_change = meta.read_counter(tx, meta.NEXT_CHANGE)
        self.stride = meta.read_stride(tx)
        self._saved = {meta.NEXT_POSITION: self.next_position, meta.NEXT_CHANGE: self.next_change}

    def load_clock(self, tx: Tx) -> None:
        """Resume from the later of the stored clock and the log, since the former may lag (SSP/1 §13.5)."""
        self._saved_clock = meta.read_clock(tx)
        # Events before this log position predate a clock repair, and could put the clock ahead again.
        rewound_at = meta.read_counter(tx, meta.REWOUND_AT)
        self.clock = event_log.newest_of_all(tx, above=self._saved_clock, from_position=rewound_at)

    def save(self, tx: Tx, now_ms: int, newest_known: Callable[[Hlc], Hlc]) -> None:
        """Store the values that changed. `newest_known` returns the newest event's or record's clock up to a limit."""
        sequences = {meta.NEXT_POSITION: self.next_position, meta.NEXT_CHANGE: self.next_change}
        changed: dict[str, int | bytes] = {name: no for name, no in sequences.items() if no != self._saved[name]}
        if self._saved_clock != self.clock:
            changed[meta.CLOCK] = meta.pack_hlc(self.clock)
        if changed:
            meta.write_all(tx, changed)
        if self._saved_clock < self.clock:
            # If the clock has leapt, note the earliest real time, so that a repair can date these writes again.
            clock_bounds.note_advance(tx, self._saved_clock, self.clock, now_ms, newest_known)
        self._saved_clock, self._saved = self.clock, sequences

    def allocate_position(self) -> int:
        """Return the next log position. Positions are never reused (protocol §1)."""
        position = self.next_position
        self.next_position = position + 1
        return position

    def allocate_change(self) -> int:
        change = self.next_change
        self.next_change = change + 1
        return change


class NewestClocks:
    """Each site's highest clock in the log. An event above it is new and needs no duplicate check."""

    def __init__(self) -> None:
        self._newest: dict[int, Hlc] = {}

    def get(self, tx: Tx, site_no: int) -> Hlc | None:
        if site_no not in self._newest:
            found = event_log.newest(tx, site_no)
            if found is None:
                return None
            self._newest[site_no] = found
        return self._newest[site_no]

    def observe(self, site_no: int, hlc: Hlc) -> None:
        """Record an event that this transaction appends to the log. `get` must have loaded the site's clock first."""
        before = self._newest.get(site_no)
        if before is None or hlc > before:
            self._newest[site_no] = hlc

    def clear(self) -> None:
        """Drop the cached clocks after events were removed."""
        self._newest.clear()


class Snapshot(msgspec.Struct, frozen=True):
    """A membership and its generation, which any thread can read atomically."""

    mesh_id: bytes
    membership: Membership
    generation: int


class MembershipState(msgspec.Struct):
    """The current membership, and the last committed one to fall back to."""

    load: LoadMembership
    current: Snapshot | None = None
    dirty: bool = True  # whether `current` may differ from the database
    _committed: Snapshot | None = None

    def set(self, mesh_id: bytes, membership: Membership) -> None:
        """Make a membership current before it is committed. Its generation number tells other threads of the change."""
        self.dirty = True
        self.current = Snapshot(mesh_id, membership, 1 if self.current is None else self.current.generation + 1)

    def commit(self) -> None:
        self.dirty = False
        self._committed = self.current

    def rollback(self) -> None:
        """Revert at once, so that other threads do not keep trusting an uncommitted member."""
        if self.dirty and self._committed is not None:
            self.set(self._committed.mesh_id, self._committed.membership)


class SchemaState(msgspec.Struct):
    """Detects SQLite schema changes, and caches table definitions between them (protocol §5)."""

    version: int = -1
    changed: bool = True  # whether a change has yet to be handled
    definitions: dict[int, ReplicatedTable | None] = {}
    _handled_version: int = -1

    def check(self, tx: Tx) -> None:
        """Drop the definitions if the schema version has changed."""
        version = fetch_cached(tx, "PRAGMA schema_version")[0][0]
        if version != self.version:
            self.version = version
            self.changed = True
            self.definitions.clear()

    def commit(self) -> None:
        """Record the version whose handling is now durable."""
        if not self.changed:
            self._handled_version = self.version

    def reset(self) -> None:
        """Revert to the last durable schema version, so that a change whose handling failed is detected again."""
        self.version = self._handled_version
        self.definitions.clear()


class PendingWork:
    """Row updates that span several transactions."""

    def __init__(self) -> None:
        self.purge = False  # revoked events remain to be purged
        self.schema_update = False  # rows remain to be updated for a schema change
        self.untried_rows = False  # rows were skipped because their table caused too many rollbacks
        self.waiting_rows = False  # rows that waited for a large value or the rest of a changeset may be ready
        self.has_waiting_rows = False  # events waited when last looked at, so a timer must review them
        self.merges = 0  # counts the changes to the merge queue
        self.table_requests = 0  # counts the requests for a table's history
        self.stale_edits = 0  # counts the API writes that were based on an outdated value of a merged column
        self.jobs: dict[str, object] = {}  # in-memory progress, discarded on a rollback
        self.barred: Counter[tuple[int, bytes | None]] = Counter()  # rollbacks by table and row (None: all rows)

    @property
    def is_rewriting(self) -> bool:
        return self.schema_update or self.purge

    @property
    def any(self) -> bool:
        """Whether any rows need further transactions."""
        return self.is_rewriting or self.untried_rows or self.waiting_rows

    def bar(self, lost: TransactionLostError) -> None:
        """Exclude the row whose trigger rolled back a job, or its whole table after too many rollbacks."""
        too_many = self.barred.total() >= _ROLLBACKS_PER_JOB
        self.untried_rows = self.untried_rows or too_many  # a later job retries the table's other rows
        self.barred[(lost.table_no, None if too_many else lost.row)] += 1


class Outcomes:
    """Committed notices and verdict counts, buffered for the log, the application and the metrics."""

    def __init__(self) -> None:
        self.uncommitted_verdicts: Counter[ValidationResult] = Counter()
        self._verdicts: Counter[ValidationResult] = Counter()
        self._notices: deque[StoredNotice] = deque(maxlen=_NOTICES_BUFFERED)

    def commit(self, stored: list[StoredNotice]) -> None:
        self._notices.extend(stored)
        self._verdicts.update(self.uncommitted_verdicts)
        self.uncommitted_verdicts.clear()

    def drain_notices(self) -> list[StoredNotice]:
        drained = list(self._notices)
        self._notices.clear()
        return drained

    def drain_verdict_counts(self) -> Counter[ValidationResult]:
        """Return the number of events per verdict since the last call."""
        drained, self._verdicts = self._verdicts, Counter()
        return drained


class Cache:
    """Derived state that a higher layer keeps between transactions; see `Context.cache`."""

    def log_changed(self) -> None:
        """Handle a transaction that modified existing log rows."""

    def discard(self, tx: Tx) -> None:
        """Release database resources before the cache is dropped after a rollback."""
