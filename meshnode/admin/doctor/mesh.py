"""Checks of clocks, peer connections and membership (SSP/1 §5.1, protocol §8, §9, §11)."""

from collections.abc import Iterator, Sequence

from meshnode.admin.doctor.context import DiagnosticContext, failed, or_passed, passed, warned
from meshnode.api.states import UP_TO_DATE
from meshnode.api.views.common import PeerView, Status
from meshnode.api.views.discovery import DiscoverView
from meshnode.api.views.doctor import FindingView
from meshnode.api.views.members import MemberView, only_authority
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, SKEW_MS
from meshnode.model.formatting import date_text, first_names, pluralize, transport_text
from meshnode.model.problems import Remedy

FRESH_MS = 24 * 3_600_000  # older clock offsets are ignored


async def check_clock(context: DiagnosticContext) -> list[FindingView]:
    status, now_ms = await context.status(), context.now_ms
    # An offset that was measured long ago may have been corrected since.
    reported = [
        peer
        for peer in status.peers
        if peer.clock_offset_ms is not None and not peer.retired and now_ms - (peer.last_seen_ms or 0) <= FRESH_MS
    ]
    findings = [*_peer_clock_problems(reported, now_ms), *_own_clock_problems(reported, now_ms, status.hlc[0])]
    if not reported:
        return or_passed("clock", findings, "no other device reported its time in the last day; nothing to compare")
    largest_offset_ms = max(abs(peer.clock_offset_ms or 0) for peer in reported)
    return or_passed(
        "clock", findings, f"within {largest_offset_ms / 1000:.0f} s of {pluralize(len(reported), 'device')}"
    )


def _peer_clock_problems(reported: Sequence[PeerView], now_ms: int) -> Iterator[FindingView]:
    """Report the peers whose clocks differ from ours. A positive offset means that the peer is ahead."""
    skewed = [peer for peer in reported if abs(peer.clock_offset_ms or 0) >= CLOCK_OFFSET_NOTICE_MS]
    # If several peers are all off in the same direction, this device's clock is the likely cause.
    is_ours_wrong = len(skewed) == len(reported) > 1 and len({(peer.clock_offset_ms or 0) > 0 for peer in skewed}) == 1
    for peer in skewed:
        offset = peer.clock_offset_ms or 0
        when = "is" if peer.linked else f"was, {(now_ms - (peer.last_seen_ms or 0)) // 60_000} min ago,"
        found = f"the clock of {peer.name} ({peer.short}) {when} {offset / 1000:+.0f} s off this device's"
        todo = (
            "correct this device's clock; it differs from all others"
            if is_ours_wrong
            else "correct the clock that is wrong"
        )
        if abs(offset) > SKEW_MS:
            consequence = "this device rejects its writes" if offset > 0 else "it rejects this device's writes"
            yield failed("clock", f"{found}: {consequence}", todo)
        else:
            yield warned("clock", found, f"{todo}; writes are rejected beyond 300 s")


def _own_clock_problems(reported: Sequence[PeerView], now_ms: int, hlc_ms: int) -> Iterator[FindingView]:
    """Report an HLC that is ahead of the system clock. The peers' clocks show which of the two is wrong."""
    ahead = hlc_ms - now_ms
    linked = [peer for peer in reported if peer.linked]
    skewed = [peer for peer in linked if abs(peer.clock_offset_ms or 0) >= CLOCK_OFFSET_NOTICE_MS]
    if len(skewed) < len(linked) - len(skewed):  # most connected peers agree with the local clock
        if ahead > SKEW_MS:  # peers accept a smaller lead
            found = f"this device's clock agrees with the others, but its changes are dated {ahead / 1000:.0f} s ahead"
            todo = (
                "leave the system clock as it is and run `meshnode clock --repair`; otherwise other devices reject "
                f"them until {date_text(hlc_ms - SKEW_MS, now_ms)}, when they are resent automatically"
            )
            yield warned("clock", found, todo)
    elif ahead >= CLOCK_OFFSET_NOTICE_MS:
        found = f"this device's clock is {ahead / 1000:.0f} s behind the latest write"
        todo = "correct the clock, which went backwards; if it is already correct, run `meshnode clock --repair`"
        yield failed("clock", found, todo) if ahead > SKEW_MS else warned("clock", found, todo)


async def check_links(context: DiagnosticContext) -> list[FindingView]:
    status = await context.status()
    if not status.reachable:
        return passed("links", "not checked, because the node runs in an application without a control socket")
    if not context.running:
        peers = sum(not peer.retired for peer in status.peers)
        return passed("links", f"the node is not running; not connecting to {pluralize(peers, 'device')}")
    return _link_findings(status, await context.discovery()) if status.online else []  # the status says why not


def _link_findings(status: Status, discovery: DiscoverView) -> list[FindingView]:
    members = {each.short: each for each in discovery.members if not each.retired}
    names = {short: f"{each.name} ({short})" for short, each in members.items()}
    peers = [peer for peer in status.peers if peer.short in members]
    # A member needs no connection if its changes are all in the sync folder, or it has received them.
    by_folder = {
        peer.short: f"{names[peer.short]}: {peer.detail or 'received everything'}"
        for peer in peers
        if status.sync_folder and not peer.linked and (peer.in_folder or peer.is_delivered)
    }
    # Nor does one that is up to date through another.
    relayed = {
        peer.short: f"{names[peer.short]} through {peer.relay}"
        for peer in peers
        if peer.relay and peer.state == UP_TO_DATE
    }
    outdated = {peer.short for peer in peers if peer.needs_upgrade}  # the status adds a finding for each
    explained = {*by_folder, *relayed, *outdated}
    absent = {short: each for short, each in members.items() if not (each.linked or short in explained)}
    unreachable = [(names[short], each.dial) for short, each in absent.items()]
    unreachable += [(each.address, each.dial) for each in discovery.peers if each.dial.state != "linked"]
    todo = "check that it is running and reachable; see the `interfaces` and `mdns` checks"
    if status.retired:
        todo = "the others refuse connections from a retired device; see the `membership` check"
    findings = [warned("links", f"not connected to {who}: {dial.why}", todo) for who, dial in unreachable]
    if by_folder:
        return findings + passed("links", f"not connected, using the sync folder: {first_names([*by_folder.values()])}")
    if relayed:
        summary = f"every device is connected or up to date through another: {first_names([*relayed.values()])}"
    elif members:
        paths = [f"{names[peer.short]} {path}" for peer in peers if (path := transport_text(peer.transport))]
        summary = f"connected to {len(members)} of {pluralize(len(members), 'device')}"
        summary += f": {first_names(paths)}" if paths else ""
    else:
        summary = "no other devices yet; add one with `meshnode invite`"
    return or_passed("links", findings, summary)


async def check_membership(context: DiagnosticContext) -> list[FindingView]:
    status, members = await context.status(), await context.require_node.members()
    own = next((member for member in members if member.own), None)
    active = [member for member in members if not member.retired]
    role = "none" if own is None else own.role
    summary = f"{role} of a mesh of {pluralize(len(active), 'device')}, {pluralize(status.open_invites, 'open invite')}"
    return or_passed("membership", (*_own_membership(own), *_authorities(members), *_invites(status)), summary)


def _own_membership(own: MemberView | None) -> Iterator[FindingView]:
    if own is None:
        todo = "wait for its membership records to arrive, or get a new invite and join in a new home"
        yield failed("membership", "this device is not a member of its mesh", todo)
    elif own.retired:
        found = f"this device was retired{f' by {own.retired_by}' if own.retired_by else ''}"
        todo = "rejoin with `meshnode join --merge INVITE`, or without its later changes with `identity renew INVITE`"
        yield failed("membership", found, todo)


def _authorities(members: Sequence[MemberView]) -> Iterator[FindingView]:
    if members and not any(member.seniority is not None for member in members):
        todo = "appoint an authority with `meshnode role DEVICE authority --recovery FILE`"
        yield warned("membership", "no device can add or retire devices", todo)
    only = only_authority(members)
    if only is not None and only.own:
        todo, remedy = "appoint a second authority in case this device is lost", Remedy("role DEVICE authority")
        yield warned("membership", f"{only.name} is the only device that can add or retire devices", todo, remedy)


def _invites(status: Status) -> Iterator[FindingView]:
    if status.expired_invites:
        found = f"{pluralize(status.expired_invites, 'invite')} expired unused"
        yield warned("membership", found, "create a new one, which removes the expired ones", Remedy("invite"))
