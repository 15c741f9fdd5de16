"""Purge revoked events from the log and rebuild the rows that they affected (protocol §9).

The pending purge commits with the records that cause it, and no revoked event is accepted afterwards. A short purge
finishes in that transaction. A longer one continues in small transactions, also after a restart, with a notice active
meanwhile. It first removes the events, then rebuilds each affected row atomically, then looks for revoked edits that
were merged into valid writes, and then reports once per site.

Affected rows are found by the ranks in their states, which works even if the event was evicted. Cells below the horizon
are kept unless they are revoked, and a row that may lack older values is reported as partial. `refetch` then recovers
the superseded events that this node lacks after a compaction, an eviction or a covering backfill.

Each node undoes its own omissions: it requests what it may lack, and resends what it left out of a backfill. A
recovered event takes a new log position, so replication carries it on. A node with complete history requests nothing.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from meshnode.engine.apply.rebuild import ROWS_LOOKED_AT, Rebuild, abandon, drop_horizon
from meshnode.engine.conflicts import revoked_shares
from meshnode.engine.conflicts.stored_conflicts import withdraw_purged
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_table_history, resend_table
from meshnode.limits import BATCH_EVENTS
from meshnode.merge.rows import RowState
from meshnode.model.conflict import EVENT_ID_OF_RANK, SITE_OF_RANK
from meshnode.model.formatting import clock_text, pluralize
from meshnode.model.hlc import LAST, U64_MAX, ZERO, Hlc, Rank, hlc_of_rank
from meshnode.model.membership import Span
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import clock_ranges, event_log, gaps, held, notices, own_events, removed_ranges, watermarks
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_heads, row_states, shapes
from meshnode.store.tables.row_heads import HeadReader

STEPS_AT_ONCE: Final = 12  # steps run in the transaction that starts the purge
EVENTS_PER_STEP: Final = BATCH_EVENTS  # events removed per step
TAKING_BACK: Final = "taking-back"  # the notice kind that is active during a purge
_JOB: Final = "take back"

HISTORY_INCOMPLETE: Final = "history-incomplete"  # a notice kind


def begin(context: Context, tx: Tx, sites: Sequence[bytes]) -> None:
    """Start purging these sites' revoked events. A short purge finishes in this transaction."""
    abandon(context, tx)  # rebuilds in progress may have read these events, so they start over
    gaps.start_purges(tx, sites)
    context.pending.purge = True
    for _ in range(STEPS_AT_ONCE):
        if not step(context, tx):
            return
    for site in sites:
        if not notices.is_active(tx, TAKING_BACK, site):
            sample = "reverting revoked writes; rows may still show them until this finishes"
            context.record_notice(tx, TAKING_BACK, site, sample)


def step(context: Context, tx: Tx) -> bool:
    """Run one bounded step of the pending purge. Return whether more may remain."""
    if not context.pending.purge:
        return False
    work = context.pending.jobs.get(_JOB)
    if not isinstance(work, _Purge):
        work = context.pending.jobs[_JOB] = _Purge(context)
    if work.step(tx):
        return True
    del context.pending.jobs[_JOB]
    context.pending.purge = False
    return False


class _Purge:
    """The progress of a purge. It is derived again from the store after a restart or a rollback."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._sites: frozenset[bytes] = frozenset()
        self._tables_left: list[TableEntry] | None = None  # tables still to rebuild; None until the log is purged
        self._rebuild: Rebuild | None = None
        self._searched_to: bytes | None = None  # the last key searched for revoked shares; None during a rebuild
        self._reverted_ms: list[int] = []  # times of the revoked writes that the current step found in rows

    def step(self, tx: Tx) -> bool:
        """Run one bounded step. Return whether more remains."""
        if self._tables_left is None:  # still removing events
            if self._remove_some(tx):
                return True
            self._sites = frozenset(gaps.pending_purges(tx))
            self._tables_left = [entry for entry in self._context.tables.registered(tx) if entry.no is not None]
        if self._tables_left:
            if self._searched_to is None and not self._rebuild_some(tx, self._tables_left[0]):
                self._searched_to = b""
            if self._searched_to is not None and not self._search_some(tx, self._tables_left[0], self._searched_to):
                self._rebuild = self._searched_to = None
                del self._tables_left[0]
            return True
        self._finish(tx)
        return False

    def _remove_some(self, tx: Tx) -> bool:
        """Remove the next revoked events from the log. Return whether there were any.

        These are the events that their author has voided, and those outside the time spans in which it was allowed to
        write.
        """
        for site in gaps.pending_purges(tx):
            number = self._context.sites.find(tx, site)
            if number is None:
                continue  # nothing is stored about it
            for void in self._context.membership.voids.get(site, ()):
                # A span excludes its lower bound, so this covers the milliseconds `first` to `last`.
                span = (void.first - 1, U64_MAX), (void.last, U64_MAX)
                if found := clock_ranges.events_within(tx, number, span, EVENTS_PER_STEP, max_logical=void.logical):
                    _remove(tx, number, found)  # not counted: their author reissued them
                    self._context.newest.clear()  # the cached newest clock may be that of a removed event
                    return True
            for revoked_span in clock_ranges.complement(self._kept_spans(site)):
                found = clock_ranges.events_within(tx, number, revoked_span, EVENTS_PER_STEP)
                if found:
                    if site == self._context.site:
                        own_events.note_removed(tx, clock_ranges.clock_at(tx, found[-1][0]))
                    _remove(tx, number, found)
                    gaps.count_purged(tx, site, len(found))
                    return True
        return False

    def _kept_spans(self, site: bytes) -> list[Span]:
        """Return the spans of a site's clock whose events `Context.keeps`."""
        member = self._context.membership.by_site.get(site)
        spans = member.spans() if member else []
        if site == self._context.site and self._context.membership.is_kept_by_author(site, LAST):
            spans.append((member.retired_at if member else None, None))
        return spans

    def _rebuild_some(self, tx: Tx, entry: TableEntry) -> bool:
        """Run one step of a table's rebuild. Return whether more remains."""
        destination = self._context.destination(tx, entry)
        if destination is None:  # rebuild it in full once it is usable again
            assert entry.no is not None
            shapes.recompute_later(tx, entry.no, self._context.next_position)
            return False
        # Start over if the table, its horizon or the membership has changed since the last step.
        if self._rebuild is None or not self._rebuild.fits(entry, destination):
            evicted_below = max(entry.horizon, gaps.former_horizon(tx, destination.no))

            def depends_on_purged(key_bytes: bytes, state: RowState) -> bool:
                """Select a row that depends on a purged event, and note the times of those events."""
                purged = [
                    rank
                    for rank in state.ranks() | row_heads.get(tx, destination.no, key_bytes)
                    if rank[SITE_OF_RANK] in self._sites and self._is_purged(tx, evicted_below, rank)
                ]
                self._reverted_ms.extend(hlc_of_rank(rank).physical for rank in purged)
                return bool(purged)

            self._rebuild = Rebuild(
                self._context, tx, entry, destination, depends_on_purged, former_horizon=evicted_below
            )
        more = self._rebuild.step(tx)
        if self._reverted_ms:
            # `refetch` decides from the earliest time whether this device may lack the replaced values.
            gaps.note_purged(tx, destination.no, min(self._reverted_ms))
            if entry.horizon != ZERO:  # the values to revert to may have been evicted, so fetch them from peers
                gaps.note_rehydration_due(tx, destination.no)
            self._reverted_ms.clear()
        return more

    def _search_some(self, tx: Tx, entry: TableEntry, after: bytes) -> bool:
        """Report the next rows' merged values that include a revoked write. Return whether more remain."""
        context, table = self._context, self._context.destination(tx, entry)
        if table is None:
            return False
        reader, columns = HeadReader(tx, context.sites, table, periods(context, tx)), table.merged_columns
        page = row_states.page(tx, table.no, after, ROWS_LOOKED_AT)
        winners = [(key, name, rank) for key, state, _ in page for name, rank in state.columns.items()]
        cells = event_log.ancestry_cells(tx, {rank for _, _, rank in winners})
        suspects: list[revoked_shares.Share] = []
        for key, name, rank in winners:
            is_merged = name in columns
            if not (is_merged or cells.get(rank)):
                continue
            is_only_here = context.membership.is_revoked(rank)  # this device wrote it after its retirement
            if not is_only_here and (claims := reader.claims(rank, cells.get(rank))):
                claim = claims.get(name, claims[None])
                sources = claim.of(rank).last_clocks(self._sites) if is_merged else revoked_shares.repeated(claim)
                suspects += [(key, name, clock) for clock in sources if context.membership.is_revoked(clock)]
        revoked_shares.update(context, tx, table, reader, suspects)
        self._searched_to = page[-1][0] if page else after
        return len(page) == ROWS_LOOKED_AT

    def _is_purged(self, tx: Tx, evicted_below: Hlc, rank: Rank) -> bool:
        """Return whether an event is revoked, or was removed before it became acceptable again (protocol §9)."""
        site, hlc = rank[SITE_OF_RANK], hlc_of_rank(rank)
        if not self._context.keeps(site, hlc):
            return True
        if hlc < evicted_below:
            return False  # evicted, so its value is kept
        number = self._context.sites.find(tx, site)
        return number is None or not event_log.contains(tx, number, hlc, rank[EVENT_ID_OF_RANK])

    def _finish(self, tx: Tx) -> None:
        """Unblock the sites' watermarks, report the counts, and withdraw conflicts with purged events."""
        for site, removed in gaps.pending_purges(tx).items():
            number = self._context.sites.find(tx, site)
            if number is not None:
                self._unblock_watermarks(tx, site, number)
            if removed:
                sample = f"reverted revoked writes: {pluralize(removed, 'change')}"
                self._context.record_notice(tx, "taken-back", site, sample)
            notices.end(tx, TAKING_BACK, site)
        withdraw_purged(self._context, tx, list(gaps.pending_purges(tx)))
        gaps.finish_purges(tx)
        # A row may have been waiting for the blob of a purged event.
        self._context.pending.waiting_rows |= waiting_rows.make_due(tx)
        refetch(self._context, tx)

    def _unblock_watermarks(self, tx: Tx, site: bytes, site_no: int) -> None:
        """Stop waiting for rejected events that are now revoked (protocol §6)."""
        judge = self._context.membership.judge
        groups = watermarks.of_site(tx, site_no)
        for group in groups:
            group.clear_rejected(lambda hlc: judge(site, hlc) is not None)
        watermarks.save(tx, [each for each in groups if each.changed])
        watermarks.advance_site(tx, site_no)


def _remove(tx: Tx, site_no: int, found: Sequence[clock_ranges.FoundEvent]) -> None:
    """Delete a site's events from the log, give back the quota of the held ones, and record the gap."""
    held_sizes: defaultdict[int, list[int]] = defaultdict(list)
    for _, table_no, state, size in found:
        if state == event_log.HELD:
            held_sizes[table_no].append(size)
    for table_no, sizes in held_sizes.items():
        held.remove_held(tx, site_no, table_no, len(sizes), sum(sizes))
    positions = [position for position, _, _, _ in found]
    earliest_by_table = {table_no: position for position, table_no, _, _ in reversed(found)}
    for table_no, position in earliest_by_table.items():
        gaps.note_purged(tx, table_no, clock_ranges.clock_at(tx, position).physical)
    event_log.remove(tx, positions)
    removed_ranges.record(tx, positions, removed_ranges.PURGED)


def refetch(context: Context, tx: Tx) -> None:
    """Request and resend the history of the purged tables, in the transaction that ends the purge."""
    purged = gaps.pop_purged(tx)  # the time of the earliest purged event, by table number
    incomplete: list[tuple[TableEntry, str]] = []
    for entry in context.tables.known(tx):
        if entry.no is None or entry.no not in purged:
            continue
        # A backfill, or the filter for a reader, has left out superseded events that may now be current.
        was_withheld = purged[entry.no] <= context.membership.last_reader_admission().physical
        if was_withheld or gaps.has_sent_covering(tx, entry.no):
            resend_table(context, tx, entry.schema, entry.name)
        # Why this device may lack the replaced values.
        if cause := gaps.cause(tx, context.membership, context.site, [entry], purged[entry.no]):
            incomplete.append((entry, cause))
    _request_history(context, tx, incomplete)


def rehydrate_partial_tables(context: Context) -> bool:
    """Fetch the evicted history of the tables in which a purge needed it. Return False if a purge is still running.

    This drops their eviction horizons, since no event below a horizon may feed a row (SSP/1 §13.4).
    """
    with context.transaction() as tx:
        if context.pending.purge:
            return False
        due = gaps.pop_rehydrations_due(tx)
        partial = []
        for entry in context.tables.registered(tx):
            if entry.no in due and entry.horizon != ZERO:
                cause = f"changes before {clock_text(entry.horizon)} were evicted; that history cutoff is now dropped"
                partial.append((entry, cause))
                drop_horizon(context, tx, entry)
        _request_history(context, tx, partial)
        return True


def _request_history(context: Context, tx: Tx, tables: list[tuple[TableEntry, str]]) -> None:
    """Request the history of these tables from peers, and record a notice with the cause given for each."""
    asked = request_table_history(context, tx, *(entry for entry, _ in tables))
    action = f"Requested the history from {pluralize(asked, 'device')}" if asked else "There is no other device to ask"
    for entry, cause in tables:
        text = (
            f"revoked writes were reverted, and this device may lack the values they replaced ({cause}). "
            f"{action}; values that no device has kept stay missing"
        )
        context.record_notice(tx, HISTORY_INCOMPLETE, None, text, table=entry.text)
