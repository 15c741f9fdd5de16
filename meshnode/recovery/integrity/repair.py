"""Repair a database in place, from its log and from peers, in bounded transactions.

The log is the source of truth (protocol §5). Rows that disagree with it are rewritten, except that a cell whose event
was lost keeps its clock and value until the event returns. Lost positions are skipped from then on, since the user
asked for the repair (protocol §8), and each peer is asked for its full history. Unsupported watermarks are reset (SSP/1
§14.2).
"""

from collections import defaultdict
from typing import Final

from meshnode.engine.apply.rebuild import Rebuild, abandon, partial_state
from meshnode.engine.apply.rematerialize import Rematerializer
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_history
from meshnode.errors import BusyError, CorruptStateError
from meshnode.merge.rows import RowState
from meshnode.mesh.blobs.damage import discard_damaged
from meshnode.model.hlc import ZERO, Rank, hlc_of_rank
from meshnode.recovery.integrity.check_streams import reset_streams
from meshnode.recovery.integrity.findings import Repairable
from meshnode.store.delivery import inbound
from meshnode.store.log import event_counts, event_log, held, history_gaps, own_events, removed_ranges, watermarks
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states

MENDED: Final = "mended"  # notice kind
_WORK: Final = "mend"


class RepairJob:
    """Call `step` until it returns False, each time on the writer thread."""

    def __init__(self, context: Context, damage: Repairable) -> None:
        self._context = context
        self._damage = damage
        self._log_done = False
        by_table: defaultdict[int, set[bytes]] = defaultdict(set)
        for table_no, key_bytes in damage.rows:
            by_table[table_no].add(key_bytes)
        self._remaining = sorted(by_table.items())  # the tables still to repair, each with its row keys

    def step(self) -> bool:
        """Run one transaction and return whether work remains. Raises BusyError while rows are being rewritten."""
        if self._context.pending.is_rewriting:
            raise BusyError("a schema or membership change is still being applied: check again when it is done")
        if not self._log_done:
            self._context.transact(self._repair_log)
            self._log_done = True
        elif self._remaining:
            table_has_more = self._context.transact(self._repair_rows)
            if not table_has_more:
                del self._remaining[0]
        return bool(self._remaining)

    # --- the log and its counters

    def _repair_log(self, tx: Tx) -> None:
        """Remove what is damaged, ask peers for the history again, and correct the counters that depend on the log."""
        context, damage = self._context, self._damage
        for position in damage.mislabelled:
            _restore_log_columns(context, tx, position)
        if damage.damaged or damage.gaps:
            abandon(context, tx)  # rebuilds in progress may have read the events that are removed here
            event_log.remove(tx, damage.damaged)
            removed_ranges.record(tx, damage.damaged, removed_ranges.LOST)
            for first, last in damage.gaps:
                removed_ranges.record_lost(tx, first, last)
            history_gaps.record_loss(tx, context.clock.physical)
            # If a peer returns one of our lost events, it must not be taken for a write by a copy of this device.
            own_events.note_removed(tx, context.clock)
        for group in damage.watermarks:
            watermarks.forget_group(tx, *group)
        if damage.damaged or damage.gaps or damage.watermarks:
            for peer_no in inbound.peers_that_sent(tx):
                request_history(context, tx, peer_no)
        if damage.log_counts_wrong or damage.mislabelled:
            event_counts.recount(tx)
        if damage.held_counts_wrong or damage.damaged or damage.mislabelled:
            held.recount(tx)
        context.counters.next_position = max(context.next_position, damage.last_position + 1)
        meta.write(tx, meta.NEXT_POSITION, context.next_position)
        meta.write_clock(tx, context.clock)
        for blob in damage.blobs:
            discard_damaged(context, tx, blob)
        if damage.streams:
            reset_streams(context, tx)
        if damage:
            context.record_notice(tx, MENDED, None, f"`check --repair` repaired {damage.text()}")

    # --- rows

    def _repair_rows(self, tx: Tx) -> bool:
        """Repair one batch of the current table, and return whether it has more."""
        context = self._context
        table_no, keys = self._remaining[0]
        entry = context.tables.numbered(tx, table_no)
        destination = context.destination(tx, entry)
        if destination is None:
            return False  # the check reports why the table is unusable
        # The job spans transactions. Start it again if it is gone, or if the table has changed in between.
        work = context.pending.jobs.get(_WORK)
        if not (isinstance(work, _RowRepair) and work.fits(entry, destination)):
            readable = [key for key in sorted(keys) if _prepare_to_recompute(tx, entry, table_no, key)]
            work = context.pending.jobs[_WORK] = _RowRepair(context, tx, entry, destination, keys=readable)
        more = work.step(tx)
        if not more:
            del context.pending.jobs[_WORK]
        return more


class _RowRepair(Rebuild):
    """Rewrites rows whose clocks or values do not match their events."""

    def _rematerializer(self, tx: Tx) -> Rematerializer:
        """Return a writer that rewrites every row in full, without comparing it first."""
        return Rematerializer(self._context, tx, self._entry, self._destination, anew=True)

    def _kept_state(self, tx: Tx, state: RowState) -> RowState:
        """Return the state to keep: clocks below the horizon, and those whose event is missing from the log."""
        context, horizon = self._context, self._entry.horizon

        def stays(rank: Rank) -> bool:
            hlc, site, event_id = hlc_of_rank(rank), rank[16:32], rank[32:]
            site_no = context.sites.find(tx, site)
            # The author is unknown, the time is in the future, or the author was not allowed to write then.
            if site_no is None or hlc > context.clock or not context.keeps(site, hlc):
                return False  # no such event can have been applied here
            # Keep only the clocks that replaying the log would not restore.
            return hlc < horizon or not event_log.contains(tx, site_no, hlc, event_id)

        return partial_state(state, stays)


def _restore_log_columns(context: Context, tx: Tx, position: int) -> None:
    data = event_log.read_at(tx, position)
    if data is None:
        return
    event = event_log.parse(data)
    table_no = context.tables.number(tx, context.tables.entry(tx, event.schema, event.table))
    event_log.restore_columns(tx, position, context.sites.number(tx, event.site), table_no, event)


def _prepare_to_recompute(tx: Tx, entry: TableEntry, table_no: int, key_bytes: bytes) -> bool:
    """Return whether a row can be recomputed, deleting its stored state if that is unreadable.

    If events may have been evicted, the log cannot replace that state. It is then kept, and the result is False.
    """
    try:
        row_states.load(tx, table_no, [key_bytes])
    except CorruptStateError:
        if entry.horizon != ZERO or removed_ranges.any_of(tx, [removed_ranges.EVICTED]):
            return False
        row_states.remove(tx, table_no, [key_bytes])
    return True
