"""Verify and store other members' progress reports, and sign this node's own."""

from collections.abc import Mapping
from heapq import nlargest
from math import inf

from meshnode.codec import cose
from meshnode.engine.core.context import Context
from meshnode.errors import EnvelopeError, MalformedError
from meshnode.limits import COUNTER_MAX, REPORT_GROUPS, REPORT_RECORDS
from meshnode.mesh.blobs.wanted import count_awaited
from meshnode.mesh.progress import log_checksums, report_store
from meshnode.mesh.progress.holdings import read_holdings
from meshnode.model.membership import Membership
from meshnode.model.progress_report import (
    CONTENT_TYPE,
    Arrival,
    Report,
    ReportJob,
    ReportResult,
    SignedReport,
    parse_report_untrusted,
    sign_report,
)
from meshnode.store.sqlite.database import Tx


def active_sites(membership: Membership) -> frozenset[bytes]:
    return frozenset(site for site, member in membership.by_site.items() if member.cutoff is None)


def update_reports(context: Context, job: ReportJob) -> ReportResult:
    """Store the reports that arrived and, if asked, bring this node's own up to date, in one transaction."""
    with context.transaction() as tx:
        members, now_ms = active_sites(context.membership), context.env.wall_ms()
        latest = {site: stored.signed for site, stored in report_store.read_all(tx).items()}
        for site in latest.keys() - members:
            report_store.remove(tx, site)
            del latest[site]
        for arrival in job.arrivals:
            report = _verify_untrusted(context, tx, arrival) if arrival.site in members else None
            # This includes our own report from before a restore: the next one we sign must outrank it.
            if report is not None and (report.site not in latest or report.version > latest[report.site].version):
                report_store.write(tx, report, arrival.peer if arrival.relayed else None, now_ms)
                latest[report.site] = report
        # The checksum cache is filled in bounded steps. Until it is complete, signing is left to a later job.
        refreshed = job.refresh and log_checksums.update_cache(tx)
        own_report = _sign_if_changed(context, tx, latest) if refreshed else None
        if own_report is not None:
            report_store.write(tx, own_report, None, now_ms)
            latest[own_report.site] = own_report
    return ReportResult(latest, members, context.commits, refreshed, signed=own_report is not None)


def _verify_untrusted(context: Context, tx: Tx, arrival: Arrival) -> SignedReport | None:
    """Verify and parse a received report. If it is invalid, record a notice and return None."""
    try:
        cose.open_untrusted(arrival.data, CONTENT_TYPE, external_aad=context.mesh_id, key_of=context.membership.key_of)
        return parse_report_untrusted(arrival.data)
    except EnvelopeError as error:
        kind = "malformed" if isinstance(error, MalformedError) else "bad-signature"
        context.record_notice(tx, kind, arrival.peer, f"dropped a progress report: {error}")
        return None


def _sign_if_changed(context: Context, tx: Tx, latest: Mapping[bytes, SignedReport]) -> SignedReport | None:
    """Sign a new report of this node, or return None if the last one is still true or the node cannot sign."""
    their_tables = {
        group.table for site, each in latest.items() if site != context.site for group in each.content.groups
    }
    content = _own_report(tx, their_tables)
    previous = latest.get(context.site)
    if context.key is None or (previous is not None and previous.content == content):
        return None
    # The counter orders reports. The wall clock only helps a restored member outrank reports it has not seen again.
    sequence = max(previous.version.sequence + 1 if previous else 1, context.env.wall_ms())
    return sign_report(context.key, context.mesh_id, min(sequence, COUNTER_MAX), content)


def _own_report(tx: Tx, reported_tables: set[bytes]) -> Report:
    holdings = read_holdings(tx)
    # Tables that we want for a limited number of days. A private one (0 days) is listed only after another member has
    # reported it, so that its hash reveals no new name.
    limited = [
        (tag, int(table.days))
        for tag, table in holdings.tables.items()
        if table.days != inf and (table.days or tag in reported_tables)
    ]
    return Report(
        # If there are too many groups, those with events that wait for a missing table (`held`) are cut first.
        groups=tuple(nlargest(REPORT_GROUPS, holdings.groups.values(), key=lambda group: not group.held)),
        records=holdings.records[:REPORT_RECORDS],
        scope=holdings.scope.patterns,
        days=dict(limited[:REPORT_GROUPS]),
        thinned=holdings.thinned,
        blobs=count_awaited(tx),
    )
