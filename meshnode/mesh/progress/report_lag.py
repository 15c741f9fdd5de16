"""Compare members' progress reports with this node's store.

`days` is how far back both devices replicate a table: 0 for not at all, and infinite for its whole history.
`cursor_sum` rises with a member's acks and falls if it lost data.
"""

from collections.abc import Mapping
from functools import cached_property
from math import inf

import msgspec

from meshnode.mesh.progress import log_checksums, report_store
from meshnode.mesh.progress.holdings import Holdings, read_holdings
from meshnode.mesh.progress.report_store import StoredReport
from meshnode.model.hlc import ZERO, Hlc, beyond_skew
from meshnode.model.membership import Membership
from meshnode.model.policy import DAY_MS
from meshnode.model.progress_report import GroupProgress, Report
from meshnode.model.scope import Scope
from meshnode.store.delivery.backlog import sites_ahead
from meshnode.store.sqlite.database import Tx
from meshnode.wire.stream_state import GroupName, PeerWatermark


class ReportedLag(msgspec.Struct, frozen=True):
    behind: int  # events and records that the report does not confirm
    ahead: int  # groups and records in which the member has more
    watermarks: Mapping[GroupName, PeerWatermark]  # its applied watermarks
    tables: frozenset[tuple[str, str]]  # those that it replicates in full


class ReportReader:
    """The reports in one snapshot of the store. Nothing is read until it is needed."""

    def __init__(self, tx: Tx, membership: Membership, applied: Mapping[GroupName, Hlc], now_ms: int) -> None:
        self._tx = tx
        self._membership = membership
        self._applied = applied
        self._now_ms = now_ms

    def get(self, site: bytes) -> StoredReport | None:
        """Return a member's report, unless direct contact has since shown that the member lost data."""
        stored = self._stored.get(site)
        return stored if stored is not None and report_store.cursor_sum(self._tx, site) >= stored.cursor_sum else None

    def overrides_acks(self, stored: StoredReport) -> bool:
        """Return whether to trust a report over the member's acks: it was relayed, and no ack has arrived since.

        The member may have been restored after those acks.
        """
        return stored.via is not None and report_store.cursor_sum(self._tx, stored.signed.site) == stored.cursor_sum

    def lag(self, stored: StoredReport) -> ReportedLag:
        """Compare a report with this node, within the scope and policy of both.

        `behind` counts the records and events that the member may lack. `ahead` counts the records that only it has,
        and the groups in which it has more. Watermarks are given only for tables that replicate their whole history.
        """
        report, here = stored.signed.content, self._holdings
        their_scope = Scope(report.scope)
        their_groups = {(group.site, group.table): group for group in report.groups}
        behind = len(set(here.records) - set(report.records))
        ahead = len(set(report.records) - set(here.records))
        watermarks, full_tables = {}, set()
        for key in here.groups.keys() | their_groups.keys():
            site, tag = key  # a report names each table by a hash, its tag
            empty = GroupProgress(site, tag)
            ours = here.groups.get(key, empty)
            theirs = their_groups.get(key, empty)
            table = here.table(tag).name
            days = self._shared_days(report, tag)
            if not days or self._membership.key_of(site) is None:  # not replicated, or by an unknown author
                continue
            missing = self._count_unconfirmed(ours, theirs, days) if their_scope.contains(*table) else 0
            has_more = here.scope.contains(*table) and self._has_more(ours, theirs, days)
            behind += missing
            ahead += has_more
            if days == inf and tag in here.tables and their_scope.contains(*table):
                full_tables.add(table)
                # Watermarks trail the events, so equal content counts as an equal watermark.
                mark = self._watermark(theirs) if missing or has_more else self._applied.get((site, *table), ZERO)
                if mark > ZERO and not theirs.held:  # held events have arrived there, but are not applied
                    watermarks[site, *table] = PeerWatermark(mark, stored.received_ms)
        return ReportedLag(behind, ahead, watermarks, frozenset(full_tables))

    def names_missing_event(self, stored: StoredReport) -> bool:
        """Return whether a report has an author's event that is newer than all here. That is cheap if it has none."""
        report, newest = stored.signed.content, dict[bytes, Hlc]()
        for group in report.groups:
            newest[group.site] = max(newest.get(group.site, ZERO), group.newest)
        return bool(sites_ahead(self._tx, newest) and self.lag(stored).ahead)

    def _count_unconfirmed(self, ours: GroupProgress, theirs: GroupProgress, days: float) -> int:
        """Count our events that the member may lack: 0 only if its report confirms them all."""
        if not ours.events or (ours.events, ours.checksum) == (theirs.events, theirs.checksum):
            return 0
        if days != inf:  # with a limited history, neither checksums nor watermarks can be compared
            confirmed = max(theirs.newest, self._window_start(days))
        elif self._logs_converge and theirs.events <= ours.events:  # no member drops events, so counts tell
            return max(ours.events - theirs.events, 1)  # the checksums differ, so it lacks at least one
        else:
            confirmed = self._watermark(theirs)
        if ours.newest <= confirmed:
            return 0
        return max(log_checksums.count_after(self._tx, ours.site, self._holdings.table(ours.table).name, confirmed), 1)

    def _has_more(self, ours: GroupProgress, theirs: GroupProgress, days: float) -> bool:
        """Return whether the member has events that we lack. Counts tell only if no device drops events."""
        if days == inf and self._logs_converge and theirs.events > ours.events:
            return True
        return theirs.newest > max(ours.newest, ours.watermark, self._window_start(days))

    def _shared_days(self, report: Report, tag: bytes) -> float:
        return min(self._holdings.table(tag).days, report.days.get(tag, inf))

    def _window_start(self, days: float) -> Hlc:
        """Return the oldest clock that still replicates, which is zero if `days` is infinite."""
        return Hlc(int(max(self._now_ms - days * DAY_MS, 0)), 0)

    def _watermark(self, group: GroupProgress) -> Hlc:
        """Return a reported watermark. One from the future is ignored, since it would confirm unwritten events."""
        return ZERO if beyond_skew(group.watermark.physical, self._now_ms) else group.watermark

    @cached_property
    def _logs_converge(self) -> bool:
        """Whether all members keep every event, so that checksums can reveal gaps below a watermark."""
        if self._membership.last_reader_admission() != ZERO:  # a reader is not sent all events
            return False
        return not self._holdings.thinned and not any(each.signed.content.thinned for each in self._stored.values())

    @cached_property
    def _stored(self) -> dict[bytes, StoredReport]:
        return report_store.read_all(self._tx)

    @cached_property
    def _holdings(self) -> Holdings:
        return read_holdings(self._tx)
