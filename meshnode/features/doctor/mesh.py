"""Checks of clocks, peer connections and membership (SSP/1 §5.1, profile §8, §9, §11)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from meshnode.api.states import UP_TO_DATE, is_delivered
from meshnode.api.views.common import PeerView
from meshnode.api.views.doctor import FindingView
from meshnode.api.views.members import MemberView, only_authority
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.findings import failed, format_list, or_passed, passed, warned
from meshnode.home.config import DISABLED, ENABLE_HINT
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, SKEW_MS
from meshnode.model.formatting import date_text, pluralize, transport_text

FRESH_MS = 24 * 3_600_000  # older clock offsets are ignored


@dataclass(frozen=True, slots=True)
class ClockFacts:
    now_ms: int
    hlc_ms: int
    peers: tuple[PeerView, ...] = ()


async def probe_clock(context: DiagnosticContext) -> ClockFacts:
    status = await context.status()
    return ClockFacts(context.now_ms, status.hlc[0], tuple(status.peers))


def evaluate_clock(facts: ClockFacts) -> list[FindingView]:
    # An offset that was measured long ago may have been corrected since.
    reported = [
        peer
        for peer in facts.peers
        if peer.clock_offset_ms is not None and not peer.retired and facts.now_ms - (peer.last_seen_ms or 0) <= FRESH_MS
    ]
    findings = list(_peer_clock_problems(reported, facts.now_ms)) + list(_own_clock_problems(facts, reported))
    if not reported:
        return or_passed("clock", findings, "no peer reported its time in the last day; nothing to compare")
    largest_offset_ms = max(abs(peer.clock_offset_ms or 0) for peer in reported)
    return or_passed(
        "clock", findings, f"within {largest_offset_ms / 1000:.0f} s of {pluralize(len(reported), 'peer')}"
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
            "correct this device's clock; it differs from all peers"
            if is_ours_wrong
            else "correct the clock that is wrong"
        )
        if abs(offset) > SKEW_MS:
            consequence = "this device rejects its writes" if offset > 0 else "it rejects this device's writes"
            yield failed("clock", f"{found}: {consequence}", todo)
        else:
            yield warned("clock", found, f"{todo}; writes are rejected beyond 300 s")


def _own_clock_problems(facts: ClockFacts, reported: Sequence[PeerView]) -> Iterator[FindingView]:
    """Report an HLC that is ahead of the system clock. The peers' clocks show which of the two is wrong."""
    ahead = facts.hlc_ms - facts.now_ms
    linked = [peer for peer in reported if peer.linked]
    skewed = [peer for peer in linked if abs(peer.clock_offset_ms or 0) >= CLOCK_OFFSET_NOTICE_MS]
    if len(skewed) < len(linked) - len(skewed):  # most connected peers agree with the local clock
        if ahead > SKEW_MS:  # peers accept a smaller lead
            found = f"this device's clock agrees with its peers, but its writes are dated {ahead / 1000:.0f} s ahead"
            todo = (
                "leave the system clock as it is and run `meshnode clock --repair`; otherwise peers reject them until "
                f"{date_text(facts.hlc_ms - SKEW_MS, facts.now_ms)}, when they are resent automatically"
            )
            yield warned("clock", found, todo)
    elif ahead >= CLOCK_OFFSET_NOTICE_MS:
        found = f"this device's clock is {ahead / 1000:.0f} s behind the latest write"
        todo = "correct the clock, which went backwards; if it is already correct, run `meshnode clock --repair`"
        yield failed("clock", found, todo) if ahead > SKEW_MS else warned("clock", found, todo)


@dataclass(frozen=True, slots=True)
class Reachability:
    who: str
    linked: bool
    why: str  # the dialer's explanation of that state
    via: str = ""  # the member through which it reported that it is up to date
    transport: str = ""
    by_folder: str = ""  # its state, if nothing remains to be written to the sync folder for it


@dataclass(frozen=True, slots=True)
class LinkFacts:
    running: bool
    online: bool = True
    members: tuple[Reachability, ...] = ()
    peers: tuple[Reachability, ...] = ()  # addresses from the `peers` setting
    retired: bool = False  # this device is retired
    reachable: bool = True  # False if the node runs in an application without a control socket
    enabled: bool = True
    folder_problem: str = ""


async def probe_links(context: DiagnosticContext) -> LinkFacts:
    status = await context.status()
    # The node runs inside an application, without a control socket.
    if not status.reachable:
        return LinkFacts(running=True, reachable=False)
    if not status.enabled:
        return LinkFacts(context.running, enabled=False)
    if not context.running:
        others = [Reachability(peer.name, linked=False, why="") for peer in status.peers if not peer.retired]
        return LinkFacts(running=False, members=tuple(others))
    discovery = await context.discovery()
    transports = {peer.short: transport_text(peer.transport) for peer in status.peers}
    up_to_date_via = {peer.short: peer.via for peer in status.peers if peer.state == UP_TO_DATE}
    # A peer needs no connection if its changes are all in the sync folder, or it has received them.
    by_folder = {
        peer.short: peer.detail or "received everything"
        for peer in status.peers
        if status.sync_folder and not peer.linked and (peer.in_folder or is_delivered(peer))
    }
    return LinkFacts(
        running=True,
        online=status.online,
        members=tuple(
            Reachability(
                f"{m.name} ({m.short})",
                m.linked,
                m.dial.why,
                up_to_date_via.get(m.short, ""),
                transports.get(m.short, ""),
                by_folder.get(m.short, ""),
            )
            for m in discovery.members
            if not m.retired
        ),
        peers=tuple(Reachability(peer.address, peer.dial.state == "linked", peer.dial.why) for peer in discovery.peers),
        retired=status.retired,
        folder_problem=status.folder_problem,
    )


def evaluate_links(facts: LinkFacts) -> list[FindingView]:
    """Report each unreachable device with the dialer's reason. `facts.peers` are the configured addresses."""
    if not facts.reachable:
        return passed("links", "not checked, because the node runs in an application without a control socket")
    if not facts.enabled:
        return [warned("links", DISABLED, f"to sync, {ENABLE_HINT}")]
    if not facts.running:
        return passed("links", f"the node is not running; not connecting to {pluralize(len(facts.members), 'peer')}")
    if not facts.online:
        return [warned("links", "this node was set offline", "call `set_online(True)` or restart the node")]
    todo = "check that it is running and reachable; see the `interfaces` and `mdns` checks"
    if facts.retired:
        todo = "members refuse connections from a retired device; see the `membership` check"
    connected = any(each.linked for each in facts.members)
    # A member that is up to date `via` another needs no connection of its own, as long as this node has any.
    relayed = [each for each in facts.members if each.via and connected]
    findings = [
        warned("links", f"not connected to {each.who}: {each.why}", todo)
        for each in (*facts.members, *facts.peers)
        if not each.linked and each not in relayed and not each.by_folder
    ]
    if facts.folder_problem:
        found = f"cannot use the sync folder {facts.folder_problem}"
        findings.append(warned("links", found, "check that it is mounted, writable and not full; sync then resumes"))
    if using_folder := [f"{each.who}: {each.by_folder}" for each in facts.members if each.by_folder]:
        return [*findings, *passed("links", f"not connected, using the sync folder: {format_list(using_folder)}")]
    if relayed and not findings:
        names = [f"{each.who} through {each.via}" for each in relayed]
        return passed("links", f"every member is connected or up to date through another: {format_list(names)}")
    if not facts.members and not findings:
        return passed("links", "no other members yet; add one with `meshnode invite`")
    summary = f"connected to {len(facts.members)} of {pluralize(len(facts.members), 'peer')}"
    paths = format_list([f"{each.who} {each.transport}" for each in facts.members if each.transport])
    return or_passed("links", findings, f"{summary}: {paths}" if paths else summary)


@dataclass(frozen=True, slots=True)
class MembershipFacts:
    members: tuple[MemberView, ...] = ()
    expired_invites: int = 0  # expired without being used
    open_invites: int = 0
    asking: tuple[str, ...] = ()  # short ids of devices awaiting approval


async def probe_membership(context: DiagnosticContext) -> MembershipFacts:
    status = await context.status()
    return MembershipFacts(
        tuple(await context.require_node.members()),
        status.expired_invites,
        status.open_invites,
        tuple(each.short for each in status.asking),
    )


def evaluate_membership(facts: MembershipFacts) -> list[FindingView]:
    own = next((member for member in facts.members if member.own), None)
    active = [member for member in facts.members if not member.retired]
    role = "none" if own is None else own.role
    summary = f"{role} of a mesh of {pluralize(len(active), 'device')}, {pluralize(facts.open_invites, 'open invite')}"
    return or_passed("membership", (*_own_membership(own), *_authorities(facts), *_invites(facts)), summary)


def _own_membership(own: MemberView | None) -> Iterator[FindingView]:
    """Report if this device is retired or is not in the member list, in which case `own` is None."""
    if own is None:
        todo = "wait for its membership records to arrive, or get a new invite and join in a new home"
        yield failed("membership", "this device is not a member of its mesh", todo)
    elif own.retired:
        found = f"this device was retired{f' by {own.retired_by}' if own.retired_by else ''}"
        todo = "peers reject its writes; run `meshnode identity renew INVITE` to rejoin and keep the rows"
        yield failed("membership", found, todo)


def _authorities(facts: MembershipFacts) -> Iterator[FindingView]:
    """Warn if the mesh has no authority, or this device is the only one. Only authorities have a `seniority`."""
    if facts.members and not any(member.seniority is not None for member in facts.members):
        todo = "appoint an authority with `meshnode role SITE authority --recovery FILE`"
        yield warned("membership", "no device can add or retire members", todo)
    only = only_authority(facts.members)
    if only is not None and only.own:
        todo = "run `meshnode role SITE authority` to appoint a second authority in case this device is lost"
        yield warned("membership", f"{only.name} is the only device that can add or retire members", todo)


def _invites(facts: MembershipFacts) -> Iterator[FindingView]:
    if facts.expired_invites:
        found = f"{pluralize(facts.expired_invites, 'invite')} expired unused"
        yield warned("membership", found, "run `meshnode invite` to create a new one and remove the expired ones")
    if facts.asking:
        todo = f"run `meshnode invite approve {facts.asking[0]}`, or refuse with `deny`"
        yield warned("membership", f"waiting for approval to join: {format_list(facts.asking)}", todo)
