"""Select the events of a row that compaction and eviction keep (protocol §5.6)."""

from collections.abc import Callable, Collection, Sequence
from functools import cached_property

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.errors import CorruptStateError
from meshnode.merge.covering_set import CoveringSet
from meshnode.merge.rows import RowState, merge_events
from meshnode.mesh.progress import report_store
from meshnode.mesh.progress.report_store import StoredReport
from meshnode.model.blobs import Blob, blob_of
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import ZERO, Hlc, Rank, hlc_of_rank
from meshnode.model.progress_report import table_tag
from meshnode.model.scope import Scope
from meshnode.store.blobs import holders, references
from meshnode.store.delivery import peers, resend_queue
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log import event_log, pauses, relay_positions
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import deleted_values
from meshnode.store.tables.affinity import acceptance
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.whole_rows import WholeRows, is_whole
from meshnode.wire.stream_state import BUNDLE_PATH, PATH


class NeededEvents:
    """Filters one row's events, which must be given from the highest rank down. By default it keeps the covering set.

    `restorable` also keeps the values that the row had before each delete. `ranks` selects more events to keep.
    """

    def __init__(self, *, restorable: bool = False, ranks: Collection[Rank | None] = ()) -> None:
        self._covering = CoveringSet(acceptance)
        self._restorable = restorable
        self._ranks = ranks

    def unneeded_blobs(self, event: Event) -> set[Blob]:
        """Return the blobs that only superseded cells of the next lower event refer to. Call this before `needs`."""
        cells, blob_cells = event.columns or {}, event.references()
        needed = {
            blob_of(each) for name, each in blob_cells.items() if not self._covering.supersedes(name, cells[name])
        }
        return {blob_of(each) for each in blob_cells.values()} - needed

    def needs(self, event: Event) -> bool:
        """Return whether the next lower event must be kept."""
        needed = self._covering.needs(event.columns) or event.rank in self._ranks
        if event.columns is None and self._restorable:
            self._covering = CoveringSet(acceptance)  # start over below a delete, as if it had not happened
        return needed


class NeededByRow:
    """Chooses the filter for each row of a table, within one transaction.

    `unconfirmed` is the clock of this site's first event that a member has not confirmed. That member may be editing a
    row that this site has deleted since. `keeps_values` selects further deleted rows to keep restorable.
    """

    def __init__(
        self,
        tx: Tx,
        entry: TableEntry,
        site: bytes,
        conflicts: ConflictNeeds,
        unconfirmed: Hlc | None,
        keeps_values: Callable[[bytes], bool],
    ) -> None:
        assert entry.no is not None
        self._tx = tx
        self._entry = entry
        self._table_no = entry.no
        self._site = site
        self._conflicts = conflicts
        self._unconfirmed = unconfirmed
        self._keeps_values = keeps_values
        self._table = open_replicated_table(tx, entry)

    def for_row(self, key: bytes, state: RowState) -> NeededEvents:
        """Return a row's filter. It keeps the values from before a delete only if they may have to be restored."""
        if state.tombstone is None:
            return NeededEvents()
        restorable = self._conflicts.restores(RowId(self._table_no, key))
        insert = None
        if not state.exists:
            restorable = restorable or self._is_unconfirmed(state.tombstone) or self._keeps_values(key)
        elif not (isinstance(self._table, str) or is_whole(state, self._table.columns)):
            # The row was written after its delete, but not in every column. Only its history tells a new insert from an
            # edit that needs the older values (protocol §5.10).
            rows = WholeRows(self._tx, self._entry, self._table)
            restorable = restorable or rows.is_incomplete(key, state)
            insert = rows.first_insert(key, state)
        # This write's presence in the log proves that the deleted row's last values are all there.
        witness = deleted_values.witness(self._tx, self._table_no, key) if restorable else None
        return NeededEvents(restorable=restorable, ranks=(insert, witness))

    def _is_unconfirmed(self, delete: Rank) -> bool:
        """Return whether this is one of our own deletes that some member may not have received."""
        is_own = delete[SITE_OF_RANK] == self._site
        return is_own and self._unconfirmed is not None and hlc_of_rank(delete) >= self._unconfirmed


class RowFilter:
    """Filters one row's events, from the highest rank down.

    Events that wait for content supersede only each other, because the row still shows the merged ones.
    """

    def __init__(self, filters: NeededByRow, key: bytes, state: RowState, waiting: Sequence[Event]) -> None:
        self._waiting_ranks = {event.rank for event in waiting}
        # Heads are derived only as events are merged, so until then any waiting event that may conflict counts as one.
        self._may_conflict = len({event.site for event in waiting}) > 1 or any(event.ancestry for event in waiting)
        self._merged = self._waiting = filters.for_row(key, state), state
        if waiting:
            final = merge_events(state.copy(), ((event.rank, event.columns) for event in waiting)).state
            self._waiting = filters.for_row(key, final), final

    def examine(self, event: Event, heads: Collection[Rank]) -> tuple[bool, set[Blob], RowState]:
        """Return whether the next lower event is needed, its unneeded blobs, and the state that it was judged by."""
        is_waiting = event.rank in self._waiting_ranks
        event_filter, state = self._waiting if is_waiting else self._merged
        is_head = event.rank in heads or (self._may_conflict and is_waiting)
        if event.is_annotation:  # it writes no values, so it supersedes nothing
            return is_head or event.rank == state.upsert, set(), state  # the latest upsert makes the row exist
        # A head keeps all its blobs, because a conflict may need its values.
        unneeded = event_filter.unneeded_blobs(event) if event.referring and not is_head else set()
        return event_filter.needs(event) or is_head, unneeded, state


class UnconfirmedContent:
    """Selects the events whose blobs a conflict on another member may need (protocol §24.2).

    A blob is stored, served and downloaded only while a logged event refers to it. A member that writes to a row before
    its content has arrived records the conflict alone, and may be offline meanwhile. Only its confirmation or its
    progress report shows that it does not need the content.
    """

    def __init__(self, context: Context, tx: Tx, entry: TableEntry) -> None:
        assert entry.no is not None
        self._context = context
        self._tx = tx
        self._entry = entry
        self._table_no = entry.no
        self._has_blobs = references.exist(tx)
        self._deliveries: dict[bytes, PeerDelivery] = {}

    def events(self, key: bytes) -> set[Rank]:
        """Return the ranks of a row's events with a blob that a member knows of and has not confirmed.

        That member's later write stays too, because it may be the only sign that the member knows of the blob.
        A member is skipped if its scope or the policy excludes the event, or if its progress report shows that it has
        the events and waits for no blob.
        """
        if not (self._has_blobs and references.of_row_exist(self._tx, self._table_no, key)):
            return set()
        events = event_log.of_row(self._tx, self._table_no, key, annotations=True)
        last_writes = {event.site: event for _, event in events}
        kept: set[Rank] = set()
        for site, (site_no, may_send) in self._members.items():
            write = last_writes.get(site)
            for position, event in events:
                # Only an event that refers to a blob matters, and only if the member may lack that blob.
                if not event.referring or event.site == site or not holders.lacks_any(self._tx, site_no, position):
                    continue
                later = [write] if write is not None and write.rank > event.rank else []
                knows_of_blob = later or self._was_sent(site, position, event)
                may_fetch_it = knows_of_blob and may_send.allows_content(self._table_no, event.hlc, position)
                if may_fetch_it and not self._reports_no_need(site, event, *later):
                    kept.update(each.rank for each in (event, *later))
        return kept

    @cached_property
    def _members(self) -> dict[bytes, tuple[int, TableFilter]]:
        """The site number and table filter of each other active member."""
        context, tx = self._context, self._tx
        active = (each.site for each in context.membership.members() if each.cutoff is None)
        numbers = {site: context.sites.find(tx, site) for site in active if site != context.site}
        return {
            site: (number, TableFilter.now(context, tx, PeerFilter(self._scope_of(site), sites=(site,))))
            for site, number in numbers.items()
            if number is not None
        }

    def _was_sent(self, site: bytes, position: int, event: Event) -> bool:
        """Return whether the event at this log position may have reached the member `site`."""
        try:
            if site not in self._deliveries:
                self._deliveries[site] = PeerDelivery(self._tx, site)
            return self._deliveries[site].may_have(position, self._context.sites.number(self._tx, event.site))
        except CorruptStateError:
            return True  # in doubt, keep the content

    def _scope_of(self, site: bytes) -> Scope:
        try:
            return peers.scope_of(self._tx, site)
        except CorruptStateError:  # the scope is stored again at the next connection
            return Scope()

    def _reports_no_need(self, site: bytes, *events: Event) -> bool:
        """Return whether a member's progress report shows that it has these events and is waiting for no blob."""
        stored = self._reports.get(site)
        if stored is None or stored.signed.content.blobs:
            return False
        tag = table_tag(self._context.mesh_id, self._entry.schema, self._entry.name)
        # A `held` group is not applied there yet, and proves nothing.
        groups = (group for group in stored.signed.content.groups if group.table == tag and not group.held)
        reached = {group.site: max(group.newest, group.watermark) for group in groups}
        return all(event.hlc <= reached.get(event.site, ZERO) for event in events)

    @cached_property
    def _reports(self) -> dict[bytes, StoredReport]:
        return report_store.read_all(self._tx)


class AwaitedAuthors:
    """The other active members that may lack events of their own, as of one transaction (protocol §27.8).

    An author whose store was set back may overwrite its own lost write without having seen it. Only the author can
    tell, once it has that write again, so nobody may drop the write before then.
    """

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context, self._tx = context, tx
        self._active = {each.site for each in context.membership.members() if each.cutoff is None} - {context.site}
        self._reports = report_store.read_all(tx)
        self._confirmed_to = {site: to for site in self._active if (to := self._confirmed_position(site)) is not None}
        lost = {site: [each for each, _ in pauses.with_lost_events(tx, context.sites, site)] for site in self._active}
        self._lost_in = {site: found for site, found in lost.items() if found}

    def of_row(self, table_no: int, key: bytes) -> set[bytes]:
        """Return the authors that have an earlier write in a row, and have yet to confirm one of their writes to it."""
        if not (self._confirmed_to or self._lost_in):
            return set()
        events = event_log.of_row(self._tx, table_no, key, annotations=True)
        unconfirmed = {event.site for position, event in events if self._is_unconfirmed(position, event)}
        return unconfirmed.intersection(event.site for _, event in events[:-1])

    def _is_unconfirmed(self, position: int, event: Event) -> bool:
        is_lost = pauses.containing(self._lost_in.get(event.site, ()), event.hlc) is not None
        return is_lost or position > self._confirmed_to.get(event.site, position)

    def _confirmed_position(self, author: bytes) -> int | None:
        """Return the log position up to which an author has confirmed its events, or None if it has confirmed all.

        Those that it sent over a connection need nothing more, because the hello would have shown it any loss.
        """
        tx, paths = self._tx, (PATH, BUNDLE_PATH)
        if (number := self._context.sites.find(tx, author)) is None:
            return None
        # The two devices may never meet. A relay that has the events then waits for the author instead.
        report = self._reports.get(author)
        relays = [report.via] if report is not None and report.via in self._active else []
        try:
            if any(resend_queue.answers(tx, Stream(author, number, path), 1) for path in paths):
                return 0  # its open request may be for its own events
            streams = (PeerDelivery(tx, site, path) for site in (author, *relays) if site for path in paths)
            confirmed = max(each.acknowledged.others for each in streams)
            return confirmed if confirmed < relay_positions.up_to(tx, number) else None
        except CorruptStateError:
            return 0
