"""What `wait` makes of a status. No I/O."""

from collections.abc import Sequence

from msgspec.structs import replace

from meshnode.admin.status.row_check import ComparedRows
from meshnode.admin.status.rules import Effect
from meshnode.admin.status.summary import sentence, unreached
from meshnode.admin.status.verdicts import Verdict, judge, verdicts, with_effect
from meshnode.api.views.common import BehindView, PeerView, Status, WaitResult


def wait_result(status: Status, peers: Sequence[PeerView], now_ms: int, *, live_only: bool = False) -> WaitResult:
    """Judge this device and some of its peers, or only the connected ones of those."""
    members = [peer for peer in peers if not peer.retired]
    awaited = [peer for peer in members if peer.linked or not live_only]
    found = judge(status)
    blocking = _concerning(with_effect(found, Effect.INCOMPLETE), awaited)
    reasons = [str(each.problem) for each in blocking if each.peer is None]
    if live_only and not awaited:
        reasons.append("no device is connected")
    behind = []
    for peer in awaited:
        theirs = [each.reason(now_ms) for each in blocking if each.peer and each.peer.site == peer.site]
        if theirs:
            behind.append(_behind_view(peer, "; ".join(theirs)))
    complete = not (reasons or behind)
    return WaitResult(
        complete=complete,
        members=len(members),
        behind=behind,
        reason="; ".join(reasons),
        text=sentence(blocking) if blocking else "",
        state=status.state,
        mismatches=status.mismatches,
        mismatches_more=status.mismatches_more,
        unreached=[peer.name or peer.short for peer in unreached(status)],
        notes=[each.dated(now_ms) for each in with_effect(found, Effect.NOTE | Effect.CAVEAT) if each.peer],
        problems=[each.problem for each in with_effect(found, Effect.NOTE) if each.peer is None],
        versions=[f"{file.database}: {line}" for file in status.files for line in file.versions],
        waits_for={file.database: file.waits_for for file in status.files if file.waits_for and not complete},
    )


def is_lasting(status: Status, awaited: Sequence[PeerView]) -> bool:
    """Return whether something keeps a wait from succeeding, and nothing that waiting longer could end."""
    blocking = _concerning(verdicts(status, Effect.INCOMPLETE), awaited)
    return bool(blocking) and all(Effect.LASTING in each.rule.effect for each in blocking)


def with_rows(result: WaitResult, rows: ComparedRows | None) -> WaitResult:
    """Add the comparison of rows. Without one, the result cannot be complete."""
    if not result.complete:
        return result
    if rows is None:
        return with_reasons(result, "rows have not been compared yet")
    behind = [_behind_view(peer, reason) for peer, reason in rows.pending]
    return replace(result, complete=not behind, behind=behind, warnings=rows.warnings)


def with_unsent(delivery: WaitResult, status: Status) -> WaitResult:
    """Add to the result of `wait --sent` the changes that have not even reached this device's store."""
    found = judge(status)
    blocking = with_effect(found, Effect.UNSENT)
    problems = [each.problem for each in with_effect(found, Effect.NOTE) if each.peer is None]
    result = replace(delivery, problems=problems, state=status.state, text=sentence(blocking) if blocking else "")
    return with_reasons(result, *(str(each.problem) for each in blocking))


def with_reasons(result: WaitResult, *reasons: str) -> WaitResult:
    reason = "; ".join(filter(None, [result.reason, *reasons]))
    return replace(result, complete=False, reason=reason) if any(reasons) else result


def _concerning(found: Sequence[Verdict], peers: Sequence[PeerView]) -> list[Verdict]:
    """Return the verdicts that are about this device or one of these."""
    sites = {peer.site for peer in peers}
    return [each for each in found if each.peer is None or each.peer.site in sites]


def _behind_view(peer: PeerView, reason: str) -> BehindView:
    return BehindView(
        site=peer.site,
        short=peer.short,
        name=peer.name,
        linked=peer.linked,
        behind=peer.behind + peer.unconfirmed,
        ahead=peer.ahead,
        reason=reason,
    )
