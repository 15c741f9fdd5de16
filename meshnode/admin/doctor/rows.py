"""Checks of the data: schemas, adopted files, unapplied events, withheld rows, conflicts, streams and notices."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing

from meshnode.admin.doctor.context import CheckSkippedError, DiagnosticContext, failed, or_passed, passed, warned
from meshnode.admin.status import files
from meshnode.admin.status.node_problems import unexpected_mismatches
from meshnode.api.states import lag_reason
from meshnode.api.views.common import LaggingView, NoticeView
from meshnode.api.views.doctor import FindingView
from meshnode.api.views.replication import SyncStateView
from meshnode.app_files.adoption.status import schema_gaps
from meshnode.engine.members.membership import stored_membership
from meshnode.limits import SKEW_MS
from meshnode.model.formatting import date_text, first_names, pluralize
from meshnode.model.problems import Remedy
from meshnode.model.verdict import UNRESOLVED_KEY, key_mismatch_message
from meshnode.store.log.watermarks import HELD, REJECTED
from meshnode.store.sqlite import migrations

DRIFT = "schema-drift"  # notice kind: peers write columns that are missing locally


async def check_schema(context: DiagnosticContext) -> list[FindingView]:
    """Check that every table syncs all of its columns, and that the members define it alike."""
    status, tables = await context.status(), await context.tables()
    todo = "add the columns with ALTER TABLE; their values then appear"
    drift = (each for each in status.notices if each.kind == DRIFT)
    findings = [warned("schema", f"table {each.table}: {each.sample}", todo) for each in drift]
    findings += [
        warned("schema", each.message, f"run doctor on {each.name}" if each.fix_elsewhere else each.advice)
        for each in unexpected_mismatches(status)
    ]
    if status.mismatches_more:
        more = f"{status.mismatches_more} more differences between the devices' tables"
        findings.append(warned("schema", more, "`meshnode table show TABLE` lists those of one table"))
    findings += [_unresolved(each) for each in status.notices if each.kind == UNRESOLVED_KEY]
    return or_passed("schema", findings, f"{pluralize(len(tables), 'table')}, no schema drift")


def _unresolved(each: NoticeView) -> FindingView:
    found = f"table {each.table}: {pluralize(each.count, 'change')} from {each.site[:8]} with an incompatible key"
    return warned("schema", found, f"{key_mismatch_message(each.table)}; `meshnode verify` lists the differences")


async def check_held(context: DiagnosticContext) -> list[FindingView]:
    """Report events that are rejected or missing. The status judges the held ones, which a mere relay may have."""
    status = await context.status()
    rejected = [each for each in status.lagging if each.reason == REJECTED]
    findings = [_rejected_finding(each, context.now_ms) for each in rejected]
    others = [each for each in status.lagging if each.reason not in (HELD, REJECTED)]
    if others:
        gaps = first_names([f"{each.table} from {each.name or each.site[:8]} ({lag_reason(each)})" for each in others])
        remedy = Remedy("request-sync", after="and see the progress with `meshnode status`")
        findings.append(warned("held", f"some changes are not applied yet: {gaps}", "request them", remedy))
    held = f"changes wait only for {first_names([*status.waiting])}, not in use here" if status.waiting else ""
    return or_passed("held", findings, held or "no changes are waiting or known to be missing")


def _rejected_finding(group: LaggingView, now_ms: int) -> FindingView:
    """Explain rejected events: they are dated too far in the future, or else they exceed a limit."""
    found = f"changes from {group.name or group.site[:8]} for table {group.table} were rejected and will be resent"
    # `known` is the HLC of the author's newest known event. Events are accepted up to `SKEW_MS` before their date.
    accepted_from_ms = group.known[0] - SKEW_MS
    if accepted_from_ms > now_ms:
        todo = (
            f"they are dated in the future and will be accepted from {date_text(accepted_from_ms, now_ms)}; "
            "`meshnode clock` on their author shows how to fix that sooner"
        )
        return warned("held", found, f"{todo}; if this device's clock is correct, wait until then")
    return warned("held", found, "they exceed a limit, and requesting them does not help", Remedy("notices", "see"))


async def check_withheld(context: DiagnosticContext) -> list[FindingView]:
    findings = [
        warned(
            "withheld",
            f"{pluralize(each.withheld, 'row')} of table {each.table} rejected for violating its constraints",
            f"see `meshnode get {each.table} KEY --explain`; a row appears once it satisfies the constraints",
        )
        for each in await context.tables()
        if each.withheld
    ]
    return or_passed("withheld", findings, "no rows violate their table's constraints")


async def check_conflicts(context: DiagnosticContext) -> list[FindingView]:
    """Report open conflicts (protocol §5.9). One is only `possible` if its writes may not have been concurrent."""
    counts = (await context.status()).conflicts
    if not counts.to_decide:
        return passed("conflicts", "no unresolved conflicts")
    found = f"{pluralize(counts.to_decide, 'unresolved conflict')}{counts.caveat}"
    return [warned("conflicts", found, "", Remedy("conflicts", "see"))]


async def check_streams(context: DiagnosticContext) -> list[FindingView]:
    peers = (await context.status()).peers
    retired = {peer.site for peer in peers if peer.retired}
    outdated = {peer.site for peer in peers if peer.needs_upgrade}  # `links` reports them
    reported = [state for state in await context.require_node.sync_state() if state.site not in retired]
    findings = [finding for state in reported if state.site not in outdated for finding in _stream_problems(state)]
    if not reported:
        return passed("streams", "no other devices yet")
    members = {state.site for state in reported}  # bundles have a stream of their own
    return or_passed("streams", findings, f"no delivery problems with {pluralize(len(members), 'device')}")


def _stream_problems(state: SyncStateView) -> Iterator[FindingView]:
    """Yield a stream's most serious problem, if any. A `stuck` stream has stopped because its state is unreadable."""
    who = f"{state.name or 'a device'} ({state.short})"
    if state.stuck:
        todo = "`meshnode check --repair` restarts the stream within a minute; see `meshnode sync-state`"
        yield failed("streams", f"sync with {who} is stalled: {state.why or state.last_error}", todo)
    elif state.rejected:
        todo = "check that device's clock and storage limits; `meshnode sync-state` shows the count"
        yield warned("streams", f"{pluralize(state.rejected, 'change')} rejected by {who} will be resent", todo)
    elif state.last_error:
        todo = "the node retries automatically; if the error persists, see `meshnode sync-state`"
        yield warned("streams", f"sync with {who} failed: {state.last_error}", todo)


async def check_notices(context: DiagnosticContext) -> list[FindingView]:
    kinds: Counter[str] = Counter()
    for notice in (await context.status()).notices:
        if notice.adds_to_status:
            kinds[notice.kind] += notice.count
    if not kinds:
        return passed("notices", "none")
    found = first_names([f"{kind} ×{count}" for kind, count in kinds.most_common()])
    return [warned("notices", found, "", Remedy("notices", "see"))]


def check_adopted(context: DiagnosticContext) -> list[FindingView]:
    """Report the files that are not current, and the tables that should sync and do not."""
    if not context.home.database_path.exists():
        raise CheckSkippedError("the database is missing (see the database check)")
    with closing(context.database().reader()) as reader, reader.snapshot() as tx:
        if migrations.format_of(tx) != migrations.FORMAT:
            raise CheckSkippedError("the database has a different format version (see the database check)")
        home, membership = context.home.path, stored_membership(tx)
        views = files.file_views(tx, home, membership)
        # A running node catches up by itself, so pending work is a problem only while it is stopped.
        problems = (files.lasting_problems if context.running else files.unfinished_work)(tx, home, membership)
        gaps = schema_gaps(tx, home)
    remedy = Remedy("status", "see", "if it persists") if context.running else Remedy("up")
    findings = [warned("adopted", f"{path} is not current: {why}", "", remedy) for path, why in problems.items()]
    findings += [warned("adopted", *gap) for gap in gaps]
    counts = ((sum(len(file.tables) for file in views), "table"), (sum(file.whole for file in views), "whole file"))
    watched = " and ".join(pluralize(count, noun) for count, noun in counts if count)
    return or_passed("adopted", findings, f"{watched} watched" if watched else "no table is adopted")
