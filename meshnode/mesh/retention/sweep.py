"""A pass over a table's log that removes events in small transactions (protocol §5, §8).

It first groups the events by row. It then visits each row's events from the highest rank down, removes those that
`Choice` selects, and records their positions. Other work may run between steps; events added or removed meanwhile are
skipped. An interrupted sweep leaves the log consistent.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.offer_planner import PeerCaches
from meshnode.engine.members.history_cuts import announce_cut
from meshnode.limits import BATCH_EVENTS
from meshnode.merge.rows import RowState
from meshnode.mesh.clock.recovery import doubtful_above
from meshnode.mesh.retention.needed_events import AwaitedAuthors, NeededByRow, RowFilter, UnconfirmedContent
from meshnode.model.ancestry import decode_untrusted
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, ZERO, Hlc, Rank, hlc_of_rank
from meshnode.model.origin_keys import is_forged
from meshnode.model.schema_records import AuthorSum
from meshnode.store.blobs import references, waiting_rows
from meshnode.store.delivery import outbound_stream, resend_queue
from meshnode.store.log import clock_bounds, event_log, history_gaps, own_events, removed_ranges
from meshnode.store.log.history_gaps import Gap
from meshnode.store.log.row_index import FIRST, RowIndex, RowIndexEntry
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import deleted_values, row_heads, row_states
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import waiting_events

SCAN_ROWS: Final = 4096  # log rows per transaction
_NAME_BYTES: Final = 8


class RowFacts(msgspec.Struct, frozen=True):
    needed: bool  # a future state of the row, or restoring it after a delete, may depend on this event
    only_in_log: bool  # the row is withheld, waits for content, or is deleted and a conflict may bring it back


Choice = Callable[[Event, RowFacts], bool]
"""Decides whether to remove an event."""


class _Removal(NamedTuple):
    site: bytes
    hlc: Hlc
    size: int
    gap: Gap
    fingerprint: bytes | None  # None unless its row still needs the event


class Sweep:
    """One pass over a table. Call `step` until it returns False, and always call `finish`.

    Events dated from `before_ms` on stay and supersede nothing, so the rows of any later time can still be rebuilt.
    """

    def __init__(
        self,
        context: Context,
        table_no: int,
        should_remove: Choice,
        why: str,
        unconfirmed: Hlc | None = None,
        *,
        until_ms: int = history_gaps.NEVER,
        erased_ms: int = 0,
        before_ms: int = history_gaps.NEVER,
    ) -> None:
        self.events = 0  # removed so far, like `bytes`
        self.bytes = 0
        self.awaited: set[bytes] = set()  # the authors for whose confirmation events were kept
        self._context = context
        self._table_no = table_no
        self._should_remove = should_remove
        self._why = why  # the reason to record: compacted or evicted
        self._unconfirmed = unconfirmed  # see `NeededByRow`
        self._announce = partial(announce_cut, until_ms=min(until_ms, before_ms), erased_ms=erased_ms)
        self._expected: tuple[AuthorSum, ...] | None = None  # the table's events before the first removal
        self._until_ms = until_ms  # the horizon of an eviction
        self._before_ms = before_ms
        self._conflicts: ConflictNeeds | None = None
        self._row_index = RowIndex(context.env.random_bytes(_NAME_BYTES).hex())
        self._has_index = False
        self._indexed_to: int | None = 0  # None once grouping is complete
        self._place = FIRST  # the entry of the row index that was examined last
        self._row_filters: dict[bytes, tuple[RowFilter, set[Rank], set[bytes]]] = {}  # by key, for the rows at `_place`
        self._in_deleted_row = False  # whether the row at `_place` has a tombstone
        self._future_dated_key: bytes | None = None  # the key of the last row that had a future-dated event
        self._generation = context.generation  # changes with the membership

    def step(self) -> bool:
        """Run one small transaction. Return whether there is more to do."""
        if self._indexed_to is not None:  # still grouping the events by row
            with self._context.transaction() as tx:
                scanned = self._index_page(tx, self._indexed_to)
            self._has_index, self._indexed_to = True, scanned
            return True
        with self._context.transaction() as tx:
            more, events, size = self._sweep_batch(tx)
        self.events += events
        self.bytes += size
        return more

    def finish(self) -> None:
        if self._has_index:
            with self._context.transaction() as tx:
                self._row_index.drop(tx)
            self._has_index = False

    def _index_page(self, tx: Tx, after: int) -> int | None:
        """Index a page of the table's events by row. Return the position to continue after, or None at the end."""
        if not self._has_index:
            self._row_index.create(tx)
        batch, scanned = [], 0
        for position, data in event_log.scan(tx, self._table_no, event_log.APPLIED, after, SCAN_ROWS):
            after, scanned = position, scanned + 1
            if data is not None:  # None for another table's event, or one that is not applied
                batch.append((position, self._table_no, event_log.parse(data)))
                if len(batch) == BATCH_EVENTS:
                    self._row_index.add(tx, batch)
                    batch = []
        self._row_index.add(tx, batch)
        return after if scanned == SCAN_ROWS else None

    def _sweep_batch(self, tx: Tx) -> tuple[bool, int, int]:
        """Examine the next batch. Return whether more follow, and the number and bytes of the events removed."""
        # After a membership change, the events that the filters have seen may be revoked.
        if self._generation != self._context.generation:
            self._generation = self._context.generation
            self._row_filters.clear()
        places = self._row_index.after(tx, self._place, BATCH_EVENTS)
        loaded_key = None
        removals: dict[int, _Removal] = {}  # by position
        future_limit = doubtful_above(tx, self._context.env.wall_ms())
        entry = self._context.tables.numbered(tx, self._table_no)
        conflicts = self._conflicts = self._conflicts.in_transaction(tx) if self._conflicts else ConflictNeeds(tx)
        content = UnconfirmedContent(self._context, tx, entry)
        authors = AwaitedAuthors(self._context, tx)
        waiting = waiting_rows.keys(tx, self._table_no)
        keeps_values = partial(self._keeps_values, tx, conflicts, content)
        filters = NeededByRow(tx, entry, self._context.site, conflicts, self._unconfirmed, keeps_values)
        for place in self._to_end_of_deleted_row(tx, places):
            data = event_log.read_at(tx, place.position)
            if data is None:  # removed since it was indexed
                continue
            event = event_log.parse(data)
            self._record_if_future_dated(event, future_limit)
            if not self._is_eligible(event):
                continue
            key = event.key_bytes
            if key != loaded_key:  # read again in each transaction, because the row may have changed in between
                loaded_key = key
                state, withheld_reason = row_states.load(tx, self._table_no, [key]).get(key, (RowState(), None))
                self._in_deleted_row = state.tombstone is not None
                restorable = self._in_deleted_row and conflicts.restores(RowId(self._table_no, key))
                heads = row_heads.get(tx, self._table_no, key)  # writes that may yet be one side of a conflict
                # The table lacks the values if a constraint refuses the row, it waits for a blob, or it is deleted.
                only_in_log = withheld_reason is not None or key in waiting or restorable
                in_conflict = conflicts.events(RowId(self._table_no, key))
            if key not in self._row_filters:  # kept across transactions, because it remembers the higher events
                unmerged = self._waiting_events(tx, key) if key in waiting else []
                self._row_filters[key] = (
                    RowFilter(filters, key, state, unmerged),
                    content.events(key) | self._unmerged_edits(tx, entry, key),
                    authors.of_row(self._table_no, key),
                )
            row_filter, needed_by_members, awaited = self._row_filters[key]
            needed, unneeded_blobs, final_state = row_filter.examine(event, heads)
            if event.rank in in_conflict or event.rank in needed_by_members:
                continue
            if awaited:
                if self._should_remove(event, RowFacts(needed, only_in_log)):
                    self.awaited |= awaited
                continue
            # An event that stays for one of its cells can still give up the blobs of its overwritten cells.
            if unneeded_blobs and self._should_remove(event, RowFacts(needed=False, only_in_log=only_in_log)):
                references.release(tx, place.position, unneeded_blobs)
            if self._should_remove(event, RowFacts(needed, only_in_log)):
                gap = self._gap(event, final_state, needed=needed)
                fingerprint = deleted_values.fingerprint(event) if deleted_values.is_own_eviction(gap) else None
                removals[place.position] = _Removal(event.site, event.hlc, len(data), gap, fingerprint)
        removed = self._remove_events(tx, entry, removals)
        return len(places) == BATCH_EVENTS, len(removed), sum(each.size for each in removed)

    def _to_end_of_deleted_row(self, tx: Tx, places: Sequence[RowIndexEntry]) -> Iterator[RowIndexEntry]:
        """Yield these index entries, and if the last belongs to a deleted row, also the rest of that row's entries.

        A deleted row is swept in one transaction, because a part of its events could be mistaken for the whole row. The
        caller sets `_in_deleted_row` as it examines each entry.
        """
        while places:
            for place in places:
                if place.row != self._place.row:
                    self._row_filters.clear()
                    self._in_deleted_row = False
                self._place = place
                yield place
            following = self._row_index.after(tx, self._place, BATCH_EVENTS) if self._in_deleted_row else []
            places = [place for place in following if place.row == self._place.row]

    def _keeps_values(self, tx: Tx, conflicts: ConflictNeeds, content: UnconfirmedContent, key: bytes) -> bool:
        """Return whether a deleted row must keep all its last values, because one of its writes cannot be removed.

        That write alone would be mistaken for the whole row. A write stays if it is above the horizon, if a conflict or
        a member needs it, or if it is queued for resending.
        """
        writes = {at: each for at, each in event_log.of_row(tx, self._table_no, key) if each.columns is not None}
        return bool(writes) and (
            any(each.hlc.physical >= self._until_ms for each in writes.values())
            or bool(conflicts.events(RowId(self._table_no, key)) or content.events(key))
            or bool(resend_queue.pending_among(tx, list(writes)))
        )

    def _unmerged_edits(self, tx: Tx, entry: TableEntry, key: bytes) -> set[Rank]:
        """Return the events of a row that a merge rule may still need: edits, and the values that they started from.

        A three-way merge needs both. That applies to every edit while the row has a conflict in such a column or waits
        for content, and otherwise to the edits that some member has not confirmed.
        """
        table = self._context.destination(tx, entry)
        if table is None or not table.merged_columns:
            return set()
        merged = table.merged_columns
        has_conflict = any(each.column in merged for each in conflict_store.derived(tx, table.no, key))
        since = ZERO if has_conflict or waiting_rows.ranks(tx, table.no, key) else self._unconfirmed
        if since is None:
            return set()
        events = [each for _, each in event_log.of_row(tx, table.no, key) if each.columns]
        edits = [each for each in events if each.hlc >= since and merged & table.accepted(each.columns or {}).keys()]
        claims = (claim for each in edits if each.ancestry for claim in decode_untrusted(each.ancestry).values())
        parents = {clock for claim in claims for clock in claim.parents or ()}
        return {each.rank for each in edits} | {each.rank for each in events if each.rank[:CLOCK_BYTES] in parents}

    def _record_if_future_dated(self, event: Event, limit: Hlc) -> None:
        """Remember the row of an event above `limit`, so that it and the row's earlier events stay."""
        if event.hlc > limit and self._is_valid(event):
            self._future_dated_key = event.key_bytes

    def _is_eligible(self, event: Event) -> bool:
        """Return whether an event may be removed, or supersede others."""
        if not self._is_valid(event):
            return False  # revoked or forged, so the events that it overwrote are needed (protocol §9.4, §5.11)
        if event.key_bytes == self._future_dated_key:
            return False  # it may be reissued, with a date that depends on the events it replaced (protocol §16)
        return event.hlc.physical < self._before_ms

    def _is_valid(self, event: Event) -> bool:
        return self._context.membership.judge(event.site, event.hlc) is None and not is_forged(event)

    def _waiting_events(self, tx: Tx, key: bytes) -> list[Event]:
        """Return a row's valid events that are logged, but wait for a large value before they are merged."""
        return list(filter(self._is_valid, waiting_events(tx, self._context.sites, self._table_no, key)))

    def _remove_events(self, tx: Tx, entry: TableEntry, chosen: Mapping[int, _Removal]) -> list[_Removal]:
        """Remove the events at these positions, and return those that were removed."""
        # Keep events that a peer rejected: its watermark for the author cannot advance until they are resent.
        positions = sorted(chosen.keys() - resend_queue.pending_among(tx, list(chosen)))
        if positions:
            self._record_gaps(tx, entry, {position: chosen[position] for position in positions})
        own_clocks = [chosen[position].hlc for position in positions if chosen[position].site == self._context.site]
        event_log.remove(tx, positions)
        removed_ranges.record(tx, positions, self._why)
        own_events.note_removed(tx, max(own_clocks, default=ZERO))
        # A later clock repair must also cancel the peers' copies of our removed events.
        clock_bounds.note_removed(tx, own_clocks)
        for stream in outbound_stream.streams(tx) if positions else ():
            # Forget which events each peer is known to have. It may drop these too, so they must be offered to it
            # if this node fetches them again.
            self._context.cache(PeerCaches).forget(stream.key)
        return [chosen[position] for position in positions]

    def _record_gaps(self, tx: Tx, entry: TableEntry, removals: Mapping[int, _Removal]) -> None:
        """Record the periods of history that a batch of removals makes incomplete, merged into one for each reason.

        Before the sweep's first removal, also announce to the members that this device is dropping history.
        """
        if self._expected is None:
            self._expected = self._announce(self._context, tx, entry)
        # List the writes that `evict --all` erases, so that the table's other rows are still known to be complete.
        if erased := {at: each.fingerprint for at, each in removals.items() if each.fingerprint is not None}:
            deleted_values.record_erased(tx, entry, erased)
        gaps = [each.gap for each in removals.values()]
        for reason in {gap.reason for gap in gaps}:
            alike = [gap for gap in gaps if gap.reason == reason]
            until_ms = max(gap.until_ms for gap in alike)
            exact_from_ms = max(gap.exact_from_ms for gap in alike)
            history_gaps.record(tx, entry, Gap(reason, until_ms, exact_from_ms, expected=self._expected))

    def _gap(self, event: Event, state: RowState, *, needed: bool) -> Gap:
        """Return the period of history that removing an event makes unreliable, for `history` to warn about.

        Without a superseded event, the row is still right from its last write on. Without a `needed` one, it may never
        be.
        """
        latest = state.upsert or state.tombstone
        if needed or latest is None:
            return Gap(history_gaps.EVICTED_ALL, event.hlc.physical)
        return Gap(self._why, event.hlc.physical, min(hlc_of_rank(latest).physical, self._before_ms))
