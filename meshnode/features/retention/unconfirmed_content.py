"""Select the events whose blobs a conflict on another member may need (profile §24.2).

A blob is stored, served and downloaded only while a logged event refers to it. A member that writes to a row before its
content has arrived records the conflict alone, and may be offline meanwhile. Only its confirmation or its progress
report shows that it does not need the content.
"""

from __future__ import annotations

from functools import cached_property

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.errors import CorruptStateError
from meshnode.features.progress import report_store
from meshnode.features.progress.report_store import StoredReport
from meshnode.model.event import Event
from meshnode.model.hlc import ZERO, Rank
from meshnode.model.progress_report import table_tag
from meshnode.model.scope import Scope
from meshnode.store.blobs import holders, references
from meshnode.store.delivery import peers
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.sqlite.u64 import to_sql


class UnconfirmedContent:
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
                may_fetch_it = knows_of_blob and may_send(self._table_no, to_sql(event.hlc.physical))
                if may_fetch_it and not self._reports_no_need(site, event, *later):
                    kept.update(each.rank for each in (event, *later))
        return kept

    @cached_property
    def _members(self) -> dict[bytes, tuple[int, TableFilter]]:
        """The site number and table filter of each other active member, except those whose release lacks blobs.

        Such a member never confirms a blob, and needs none kept: the value's author records its conflicts.
        """
        context, tx = self._context, self._tx
        active = (each.site for each in context.membership.members() if each.cutoff is None)
        numbers = {site: context.sites.find(tx, site) for site in active if site != context.site}
        return {
            site: (number, TableFilter.now(context, tx, PeerFilter(self._scope_of(site))))
            for site, number in numbers.items()
            # `supported_since` is 0 for such a release, and None before a member's first hello.
            if number is not None and holders.supported_since(tx, number) != 0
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
        # A group is one author's events in the table. A `held` one is not applied there yet, and proves nothing.
        groups = (group for group in stored.signed.content.groups if group.table == tag and not group.held)
        reached = {group.site: max(group.newest, group.watermark) for group in groups}
        return all(event.hlc <= reached.get(event.site, ZERO) for event in events)

    @cached_property
    def _reports(self) -> dict[bytes, StoredReport]:
        return report_store.read_all(self._tx)
