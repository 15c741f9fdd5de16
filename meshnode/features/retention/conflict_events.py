"""Select the events that keep a conflict's blobs available, here or on another member (profile §24.2).

A blob is stored, served and downloaded only while a logged event refers to it. A member that writes to a row before its
content has arrived records the conflict alone, so only its confirmation shows that it does not need the content.
"""

from __future__ import annotations

from functools import cached_property

from meshnode.engine.conflicts import conflict_store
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
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.sqlite.u64 import to_sql


class ConflictEvents:
    """Selects the events of one table, within one transaction."""

    def __init__(self, context: Context, tx: Tx, entry: TableEntry) -> None:
        assert entry.no is not None
        self._context = context
        self._tx = tx
        self._entry = entry
        self._table_no = entry.no
        self._has_blobs = references.exist(tx)
        self._sides: dict[bytes, set[Rank]] = {}
        for pair in conflict_store.open_with_blobs(tx, missing=False) if self._has_blobs else ():
            if pair.table_no == entry.no:
                self._sides.setdefault(pair.key_bytes, set()).update(pair.ranks)

    def recorded_here(self, key: bytes) -> set[Rank]:
        """Return the ranks of both sides of a row's open conflicts, if the row has blobs."""
        return self._sides.get(key, set())

    def possible_elsewhere(self, key: bytes) -> set[Rank]:
        """Return the ranks of a row's events that a member's conflict may need.

        If a member wrote after a blob that it has not confirmed, its last write stays, and so do the blobs before it.
        """
        if not (self._has_blobs and references.of_row_exist(self._tx, self._table_no, key)):
            return set()
        events = event_log.of_row(self._tx, self._table_no, key)
        kept: set[Rank] = set()
        for write in {event.site: event for _, event in events}.values():
            earlier = [(at, event) for at, event in events if event.referring and event.rank < write.rank]
            if earlier and self._may_need_any(write, earlier):
                kept.update([write.rank], (event.rank for _, event in earlier))
        return kept

    def _may_need_any(self, write: Event, earlier: list[tuple[int, Event]]) -> bool:
        """Return whether the author of a write may still need a blob that these events have here."""
        context, tx, site = self._context, self._tx, write.site
        site_no = context.sites.find(tx, site)
        if site == context.site or site_no is None or context.membership.retired(site) is not None:
            return False
        if holders.supported_since(tx, site_no) == 0:  # it never confirms, so the value's author records the conflict
            return False
        allowed = TableFilter.now(context, tx, PeerFilter(self._scope_of(site)))
        return any(
            event.site != site
            and holders.lacks_any(tx, site_no, position)
            and allowed(self._table_no, to_sql(event.hlc.physical))
            and not self._reports_no_need(site, event, write)
            for position, event in earlier
        )

    def _scope_of(self, site: bytes) -> Scope:
        try:
            return peers.scope_of(self._tx, site)
        except CorruptStateError:  # the scope is stored again at the next connection
            return Scope()

    def _reports_no_need(self, site: bytes, *events: Event) -> bool:
        """Return whether a member reported that it waits for no blob when it had these events. A relay can tell us."""
        stored = self._reports.get(site)
        if stored is None or stored.signed.content.blobs:
            return False
        tag = table_tag(self._context.mesh_id, self._entry.schema, self._entry.name)
        groups = (group for group in stored.signed.content.groups if group.table == tag and not group.held)
        reached = {group.site: max(group.newest, group.watermark) for group in groups}
        return all(event.hlc <= reached.get(event.site, ZERO) for event in events)

    @cached_property
    def _reports(self) -> dict[bytes, StoredReport]:
        return report_store.read_all(self._tx)
