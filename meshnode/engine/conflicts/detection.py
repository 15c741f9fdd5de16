"""Infer conflicts between this node's writes and the events of a batch, where either lacks ancestry (protocol §5.9).

Ranks alone decide which value wins (SSP/1 §13); a conflict only records that a write lost to a concurrent one. Only
rows with a local write or a watched conflict are examined. `row_detection` has the rules.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import cached_property

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.causality import Concurrency
from meshnode.engine.conflicts.records import EventConflict
from meshnode.engine.conflicts.row_detection import Applied, DetectedConflict, RowConflicts
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.engine.core.writer_state import Cache
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.limits import AGREED_PER_BATCH, CONFLICTS_PER_SITE
from meshnode.merge.rows import RowState
from meshnode.model.ancestry import Periods
from meshnode.model.conflict import SITE_OF_RANK, Relation, Side, Status, conflict_id, same_value
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.model.policy import TableClass
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry


class WatchedRows(Cache):
    """Saves a conflict store query for most rows. A stale entry or a hash collision only causes a needless check."""

    def __init__(self) -> None:
        self._rows: set[tuple[int, int]] | None = None

    def rows(self, tx: Tx) -> set[tuple[int, int]]:
        """Return the table number and key hash of each row that may have a watched conflict."""
        if self._rows is None:
            self._rows = {(table_no, hash(key)) for table_no, key in conflict_store.watched_rows(tx)}
        return self._rows


class ConflictDetector:
    """Collects a batch's candidate rows. `finish` examines them once the batch is in the log."""

    def __init__(self, context: Context, tx: Tx, *, local: bool, captured: bool = False) -> None:
        """Start a batch. It is `captured` if it comes from an application's writes to an adopted file."""
        self._context = context
        self._tx = tx
        self._local = local  # whether the batch was written on this device
        self._from_api = local and not captured
        self._own = context.site
        self._watched = context.cache(WatchedRows)
        self._rows: list[tuple[TableEntry, bytes, RowState, Applied]] = []
        self._recorded: dict[int, int] = {}  # conflicts stored, by the number of the other site
        self._dropped: dict[int, int] = {}  # open conflicts left out because of a limit, likewise
        self._agreed = 0  # stored pairs in which both sides wrote the same value

    def may_conflict(
        self, table_no: int, key_bytes: bytes, before: RowState, ranked: Iterable[tuple[Rank, Event]]
    ) -> bool:
        """Return whether a row needs examining, given its state before the batch and its new events."""
        if (table_no, hash(key_bytes)) in self._watched.rows(self._tx):
            return True
        if self._local or not _has_rank_of(before, self._own):
            return False  # a new conflict needs a remote event, and a write of ours in the row
        ranks = before.ranks().union(dict(ranked))
        return None in map(self._periods.start, ranks)

    @cached_property
    def _periods(self) -> Periods:
        return periods(self._context, self._tx)

    def add(self, entry: TableEntry, key_bytes: bytes, before: RowState, applied: Applied) -> None:
        """Queue a row with its previous state and its events in arrival order, unless its table is not replicated."""
        if entry.table_class is not TableClass.PRIVATE:
            self._rows.append((entry, key_bytes, before, applied))

    def add_known(self, entry: TableEntry, key_bytes: bytes, column: str | None, ours: Side, theirs: Side) -> None:
        """Record a conflict that needs no inference: the local writer says that it had not seen `theirs`."""
        position = Concurrency(self._context, self._tx).position(ours.rank)
        assert position is not None
        agreed = column is not None and same_value(ours.value, theirs.value)
        self._store(entry, key_bytes, DetectedConflict(column, ours, position, theirs, Relation.CONCURRENT, agreed))

    def finish(self) -> None:
        """Record new conflicts, close superseded ones and enforce the size limits."""
        evidence = Concurrency(self._context, self._tx)
        for entry, key_bytes, before, applied in self._rows:
            try:
                self._examine(evidence, entry, key_bytes, before, applied)
            except (CorruptStateError, EnvelopeError) as error:  # must not block the events
                self._context.record_notice(self._tx, "unreadable-state", None, str(error), table=entry.text)
        if self._recorded:
            trim_conflicts(self._context, self._tx, self._recorded, self._dropped)

    def _examine(
        self, evidence: Concurrency, entry: TableEntry, key_bytes: bytes, before: RowState, applied: Applied
    ) -> None:
        """Run a row's new events against its state and its inferred conflicts, and store the result."""
        assert entry.no is not None
        is_watched = (entry.no, hash(key_bytes)) in self._watched.rows(self._tx)
        watched = conflict_store.watched(self._tx, entry.no, key_bytes) if is_watched else []
        inferred = [each for each in watched if not each.derived]
        # An application that writes SQL to an adopted file sees only a conflict's winner.
        may_be_sql = entry.no in self._context.adopted and not self._from_api
        row = RowConflicts(
            self._context,
            self._tx,
            entry,
            key_bytes,
            before,
            inferred,
            evidence,
            local=self._local,
            may_be_sql=may_be_sql,
        )
        for rank, columns in applied:
            row.add_event(rank, columns)
        self._store_results(entry, key_bytes, row)

    def _store_results(self, entry: TableEntry, key_bytes: bytes, row: RowConflicts) -> None:
        """Store what was found in one row: new conflicts, those over the limit, and closed ones."""
        for found in row.found:
            self._store(entry, key_bytes, found)
        for site in row.overflow:
            self._count_dropped(self._context.sites.number(self._tx, site))
        # A write has replaced the winner of these, which subscribers must be told.
        for conflict in row.still_open:
            conflict_store.mark_changed(self._tx, conflict.id)
        for conflict, reason in row.ended:
            conflict_store.end(self._tx, conflict, Status.RESOLVED, reason)

    def _store(self, entry: TableEntry, key_bytes: bytes, found: DetectedConflict) -> None:
        """Add a conflict to the conflict store and watch its row, unless it is known or over the batch's limit."""
        assert entry.no is not None
        their_no = self._context.sites.number(self._tx, found.theirs.site)
        if self._is_over_limit(their_no, found):
            return
        if conflict_store.add(self._tx, self._conflict(entry, entry.no, key_bytes, their_no, found)):
            self._agreed += found.agreed
            self._recorded[their_no] = self._recorded.get(their_no, 0) + 1
            self._watched.rows(self._tx).add((entry.no, hash(key_bytes)))

    def _is_over_limit(self, number: int, found: DetectedConflict) -> bool:
        """Return whether the batch has reached its limit for site `number`. If so, count an open conflict as dropped.

        A member could otherwise create unlimited conflicts.
        """
        if found.agreed:  # pairs with equal values are never listed, and have their own limit
            return self._agreed >= AGREED_PER_BATCH
        if self._recorded.get(number, 0) < CONFLICTS_PER_SITE:
            return False
        if found.closed_reason is None:
            self._count_dropped(number)
        return True

    def _count_dropped(self, number: int) -> None:
        self._dropped[number] = self._dropped.get(number, 0) + 1

    def _conflict(
        self, entry: TableEntry, table_no: int, key_bytes: bytes, number: int, found: DetectedConflict
    ) -> EventConflict:
        """Build the conflict store's record of a detected conflict. `number` is the other author's site number."""
        pair: tuple[Rank, Rank] = found.ours.rank, found.theirs.rank
        if found.agreed:  # equal values are only watched, in case the other author's next write differs
            status = Status.UNLISTED
        elif found.closed_reason is None:
            status = Status.OPEN
        else:
            status = Status.RESOLVED  # a later event of the same batch has closed it
        return EventConflict(
            conflict_id(entry.schema, entry.name, key_bytes, found.column, *pair),
            table_no,
            key_bytes,
            found.column,
            found.ours,
            found.theirs,
            position=found.position,
            their_no=number,
            certain=found.relation is Relation.CONCURRENT,
            status=status,
            reason=found.closed_reason or "",
            watched=found.closed_reason is None,
            recorded_ms=self._context.env.wall_ms(),
        )


def trim_conflicts(context: Context, tx: Tx, sites: Iterable[int], dropped: Mapping[int, int]) -> None:
    """Enforce the conflict limits for these site numbers. Report the open conflicts dropped now, or before storing."""
    for number, count in (Counter(conflict_store.trim(tx, sites)) + Counter(dropped)).items():
        sample = f"too many conflicts with this device: dropped {count} unresolved from the list"
        context.record_notice(tx, "conflicts-dropped", context.sites.site_of(tx, number), sample)


def _has_rank_of(state: RowState, site: bytes) -> bool:
    """Return whether any rank in the row state belongs to this site."""
    for rank in (state.tombstone, state.upsert):
        if rank is not None and rank[SITE_OF_RANK] == site:
            return True
    before: Rank = b""  # neighboring cells often share one rank, which need not be sliced again
    for rank in state.columns.values():
        if rank is not before and rank[SITE_OF_RANK] == site:
            return True
        before = rank
    return False
