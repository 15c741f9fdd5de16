"""How far this node and each peer are behind each other. Every report of status or lag starts from these views.

There are two sources: the acks and watermarks that a peer sent to this node, and its progress report, which others
relay (protocol §20). A peer that reported no watermark for a group counts as lacking all of it.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from heapq import nsmallest
from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

from meshnode.api.views.common import CatchUpView, GroupView, LaggingView, PeerView, table_text
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.errors import CorruptStateError
from meshnode.limits import QUIET_WATERMARKS_MS
from meshnode.mesh.blobs.outgoing import count_unconfirmed
from meshnode.mesh.progress.report_lag import ReportReader
from meshnode.mesh.progress.report_store import StoredReport
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.membership import Member, Membership
from meshnode.model.policy import TableClass
from meshnode.model.site import short_text, site_text
from meshnode.store.delivery import catch_ups, folder_state, peer_watermarks, peers, policies
from meshnode.store.delivery.backlog import Allows, Backlog, backlog, groups_ahead, groups_rejected, sites_ahead
from meshnode.store.delivery.site_names import site_label, site_name
from meshnode.store.log import watermarks
from meshnode.store.log.watermarks import HOLE, StalledGroup, find_stalled_groups
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, queries
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.wire.stream_state import PATH, GroupName, PeerWatermark

GROUPS_SHOWN: Final = 100  # the largest gaps; for a peer, half behind and half ahead
BEHIND: Final = "behind"
AHEAD: Final = "ahead"
MISSING: Final = "missing"  # a peer reported newer events that this node lacks
_OUTDATED: Final = "its meshnode is too old to sync: upgrade it there"

_Names = Callable[[bytes], str]


class PeerState(msgspec.Struct, frozen=True):
    """A running node's in-memory state for one peer. It outlives the connection."""

    linked: bool = False
    address: str | None = None
    transport: str | None = None  # of the latest connection
    opened_by_us: bool | None = None
    note: str = ""  # why the last dial failed or the last connection closed
    watermarks: Mapping[GroupName, PeerWatermark] = {}  # as it reported them; if empty, the stored ones apply
    newest: Hlc | None = None  # its newest own event per its hello; None once it has sent watermarks
    awaits_backlog: bool = False  # its newest events may have arrived before older ones
    offered: PeerFilter | None = None  # its requested filter; None means use its stored hello
    links: frozenset[bytes] = frozenset()  # the sites that it reports being connected to
    stopped: str = ""  # why the outbound stream to it is stalled
    has_failed: bool = False  # an error on this device, such as a full disk, ended the last connection
    incoming: int = 0  # events that it said it has yet to send
    report_current: bool = False  # connected peers have no newer progress report of it
    differences: tuple[str, ...] = ()  # how its rows differed in the last comparison, although they were sent again

    def disconnected(self) -> PeerState:
        """Return the state without the parts that hold only while a connection is open."""
        return msgspec.structs.replace(self, linked=False, links=frozenset())


class MeshSnapshot:
    """The inputs of all peer views: one database snapshot and the in-memory peer states."""

    def __init__(
        self, tx: Tx, membership: Membership, own: bytes, states: Mapping[bytes, PeerState], now_ms: int, name: str = ""
    ) -> None:
        self.tx = tx
        self.membership = membership
        self.own = own
        self.now_ms = now_ms
        self._states = states
        self._own_name = name  # from the settings; the vouch keeps the name that this device joined with
        self._names: dict[bytes, str] = {}
        self.rows = peers.read_all(tx)
        self.policy = policies.read(tx)
        self._classes = policies.classes(tx)  # only tables whose class is not SHARED
        self.applied = {(each.site, each.schema, each.table): each.hlc for each in watermarks.all_watermarks(tx)}
        self.peer_watermarks = {site: self._watermarks_of(site) for site in membership.by_site if site != own}
        self.reports = ReportReader(tx, membership, self.applied, now_ms)
        held = queries.held_tables(tx)
        # The events of a table that the user has stopped syncing stay held, which needs no fix.
        local, released = (_local_tables(tx), _released_tables(tx)) if held else (set(), set())
        self.left_out = (local | released).intersection(held)
        self.held = sum(events for table, events in held.items() if table not in local)
        self.waiting = {table: events for table, events in held.items() if table not in self.left_out}

    def _watermarks_of(self, site: bytes) -> dict[GroupName, PeerWatermark]:
        """Return a peer's watermarks for known sites, preferring those that it has sent during this run."""
        marks = self.state_of(site).watermarks or peer_watermarks.of_peer(self.tx, site)
        return {group: mark for group, mark in marks.items() if self.membership.key_of(group[0]) is not None}

    def state_of(self, site: bytes) -> PeerState:
        return self._states.get(site, PeerState())

    def offered_to(self, site: bytes) -> PeerFilter:
        """Return which tables a peer wants from us, according to its latest connection or its stored hello."""
        return self.state_of(site).offered or PeerFilter.stored(self.tx, site)

    def report_of(self, site: bytes) -> StoredReport | None:
        """Return another active member's progress report. For a connected member its acks count instead."""
        if site == self.own or self.state_of(site).linked or self.membership.retired(site) is not None:
            return None
        return self.reports.get(site)

    def relay_of(self, site: bytes) -> str:
        """Return the name of the member that relayed a site's progress report, or an empty string."""
        stored = self.report_of(site)
        return self.name_of(stored.via) if stored is not None and stored.via is not None else ""

    def live_relay_to(self, site: bytes) -> str:
        """Return the name of a connected member that is connected to a site now, unless this node is, or else ""."""
        if self.state_of(site).linked:
            return ""
        relays = (each for each in self.active_others() if site in self.state_of(each).links)
        return next(map(self.name_of, relays), "")

    def confirmed_ms(self, site: bytes) -> int | None:
        """Return when a member last said what it has. A report counts from its signing, however late it arrived."""
        if self.state_of(site).linked:
            return self.now_ms
        row, report = self.rows.get(site), self.report_of(site)
        latest_ms = max(row.last_seen_ms if row else 0, report.signed.version.sequence if report else 0)
        return min(latest_ms, self.now_ms) or None

    def name_of(self, site: bytes) -> str:
        """Return a site's current name. That of this device is in its settings before it is in the database."""
        if site == self.own and self._own_name:
            return self._own_name
        if site not in self._names:
            self._names[site] = site_name(self.tx, site, self.membership.by_site.get(site))
        return self._names[site]

    def label_of(self, site: bytes) -> str:
        return site_label(self.tx, self.membership, site, self.name_of(site))

    def others(self) -> list[Member]:
        return [member for member in self.membership.members() if member.site != self.own]

    def active_others(self) -> list[bytes]:
        return [member.site for member in self.others() if member.cutoff is None]

    def class_of(self, schema: str, table: str) -> TableClass:
        return self._classes.get((schema, table), TableClass.SHARED)

    def accepts_history(self, schema: str, table: str) -> bool:
        """Return whether this node accepts a table's full history. Only then can it lag behind a peer."""
        return self.policy.accepts_full_history(schema, table, self.class_of(schema, table))

    def applies_history(self, schema: str, table: str) -> bool:
        """Return whether this node is meant to apply all of a table's events, and not only to store them."""
        return self.accepts_history(schema, table) and table_text(schema, table) not in self.left_out

    def sends_history(self, schema: str, table: str) -> bool:
        """Return whether this node sends a table's full history. Only then can a peer lag behind it."""
        return self.policy.days(self.class_of(schema, table)) == inf


def _local_tables(tx: Tx) -> set[str]:
    """Return the tables that an adopted file deliberately keeps local."""
    return {
        table_text(file.options.schema, name)
        for file in adopted_files.read_all(tx)
        for name in filter(file.options.profile.is_local, file.state.local)
    }


def _released_tables(tx: Tx) -> set[str]:
    """Return the tables of the released files, unless another copy of that database has been adopted since."""
    files = adopted_files.read_all(tx, released=True)
    in_use = {table for file in files if not file.state.released for table in replicated_tables(file)}
    unused = (tables for tables in map(replicated_tables, files) if in_use.isdisjoint(tables))
    return set().union(*unused)


def replicated_tables(file: AdoptedFile) -> set[str]:
    options = file.options
    return {table_text(options.schema, options.renamed.get(name, name)) for name in options.tables}


def peer_views(mesh: MeshSnapshot) -> list[PeerView]:
    addresses = peers.addresses(mesh.tx)
    return [
        _with_report(mesh, member.site, _peer_view(mesh, member, addresses.get(member.site, [])))
        for member in mesh.others()
    ]


def lagging_groups(mesh: MeshSnapshot) -> list[LaggingView]:
    """Return the groups in which this node is behind, largest gap first."""
    views = lagging_views(
        find_stalled_groups(mesh.tx, mesh.own), mesh.applied, mesh.peer_watermarks, mesh.accepts_history, mesh.name_of
    )
    return [view for view in views if view.table not in mesh.left_out]


def catch_up_views(mesh: MeshSnapshot) -> list[CatchUpView]:
    """Return the progress of unfinished catch-ups, in which a member sends its current rows before their history."""
    return [
        CatchUpView(
            site=site_text(site),
            name=mesh.name_of(site),
            linked=mesh.state_of(site).linked,
            phase=each.phase.stage.value,
            done=each.phase.done,
            total=each.phase.total,
        )
        for site, each in catch_ups.all_receiving(mesh.tx).items()
        if mesh.membership.retired(site) is None
    ]


def _peer_view(mesh: MeshSnapshot, member: Member, addresses: Sequence[str]) -> PeerView:
    """Describe a member's connection and lag, from the acks and watermarks that it sent to this node."""
    tx = mesh.tx
    row = mesh.rows.get(member.site)  # from its last hello or bundle; None if there has been no contact
    state = mesh.state_of(member.site)
    outdated = peers.outdated_software(tx, member.site) if member.cutoff is None and not state.linked else None
    note = state.stopped or state.note if outdated is None else _OUTDATED
    stuck = bool(state.stopped) or (state.has_failed and not state.linked)
    pending, groups = Backlog(), PeerGroups()
    blobs = 0
    in_folder = False  # all that the member lacks is waiting for it in the sync folder
    try:
        if member.cutoff is None:  # nothing is sent to a retired member
            offered = mesh.offered_to(member.site)
            wants = offered.scope.contains
            blobs = count_unconfirmed(tx, member.site, offered, mesh.now_ms)
            pending = backlog(tx, member.site, PATH, wants, mesh.now_ms, state.links)
            if not state.linked and (pending.events_behind or pending.records_behind or blobs):
                folder_lacks_blobs = blobs and folder_state.read(tx, member.site).lacks_blobs
                in_folder = not folder_lacks_blobs and folder_state.covers_backlog(tx, member.site, wants, mesh.now_ms)
            groups = peer_groups(
                mesh.applied,
                mesh.peer_watermarks[member.site],
                lambda schema, table: wants(schema, table) and mesh.sends_history(schema, table),
                mesh.applies_history,
                mesh.name_of,
            )
        else:
            note = note or "retired"
    except CorruptStateError as error:
        note, stuck = str(error), True
    view = PeerView(
        site=site_text(member.site),
        short=short_text(member.site),
        name=mesh.name_of(member.site),
        role=member.role,
        retired=member.cutoff is not None,
        linked=state.linked,
        address=state.address or next(iter(addresses), None),
        transport=state.transport if state.linked else None,
        opened_by_us=state.opened_by_us,
        software=outdated or (row.software if row else ""),
        last_seen_ms=mesh.now_ms if state.linked else row.last_seen_ms if row else None,
        clock_offset_ms=row.clock_offset_ms if row else None,
        behind=pending.events_behind + pending.records_behind + pending.unanswered + pending.backfills,
        unconfirmed=pending.waiting,
        ahead=_count_missing_here(mesh, member.site) + pending.requests,
        incoming=state.incoming if state.linked else 0,
        in_flight=pending.staged,
        blobs_behind=blobs,
        in_folder=in_folder,
        awaits_backlog=state.linked and state.awaits_backlog,
        stuck=stuck,
        note=note,
        told_ms=groups.told_ms,
        confirmed_ms=mesh.confirmed_ms(member.site),
        relay=mesh.live_relay_to(member.site),
        differences=list(state.differences),
        needs_upgrade=outdated is not None,
    )
    return _with_groups(view, groups)


def _with_groups(view: PeerView, groups: PeerGroups) -> PeerView:
    more = groups.behind + groups.ahead - len(groups.shown)
    return replace(
        view, groups_behind=groups.behind, groups_ahead=groups.ahead, groups=[*groups.shown], groups_more=more
    )


def _with_report(mesh: MeshSnapshot, site: bytes, view: PeerView) -> PeerView:
    """Correct a view that is based on acks with the member's progress report, if that is newer or shows less lag.

    A member that is not connected may have synced through others, or been restored, since its last ack.
    """
    stored = mesh.report_of(site)
    if stored is None or view.stuck:  # a report must not hide a stalled or damaged stream
        return view
    lag = mesh.reports.lag(stored)
    ahead = lag.ahead
    if not lag.behind:  # until it has the events, a member cannot know which blobs it needs
        view = replace(view, blobs_behind=min(view.blobs_behind, stored.signed.content.blobs))
    if not mesh.reports.overrides_acks(stored):
        # The report may be outdated, so still count the events that the member has announced directly.
        ahead = max(ahead, _count_missing_here(mesh, site))
        lag_by_report = (lag.behind, ahead)
        lag_by_acks = (view.behind + view.unconfirmed, view.ahead)
        if lag_by_report >= lag_by_acks:  # `ahead` only breaks a tie
            return view
    groups = peer_groups(
        mesh.applied, lag.watermarks, lambda *table: table in lag.tables, mesh.applies_history, mesh.name_of
    )
    return replace(
        _with_groups(view, groups),
        behind=lag.behind,
        in_folder=view.in_folder and bool(lag.behind or view.blobs_behind),
        unconfirmed=0,
        ahead=ahead,
        told_ms=stored.received_ms,
        reported_ms=stored.received_ms,
        via=mesh.relay_of(site),
    )


def _count_missing_here(mesh: MeshSnapshot, site: bytes) -> int:
    """Estimate what this node lacks from a peer, mostly in groups. 0 means that nothing is known to be missing.

    It counts the groups in which the peer reported newer events, or in which we rejected some of its own. A missing
    event that it has announced, or an unfinished backlog or catch-up, makes it at least 1.
    """
    state = mesh.state_of(site)
    announced = _announced_by(mesh, site) | ({} if state.newest is None else {site: state.newest})
    reported = state.watermarks or mesh.peer_watermarks[site]
    newer = {group: mark.hlc for group, mark in reported.items() if mark.hlc > mesh.applied.get(group, ZERO)}
    missing = groups_ahead(mesh.tx, newer, mesh.accepts_history) + bool(sites_ahead(mesh.tx, announced))
    if not missing and state.awaits_backlog:
        # Its newest events are in our log, but may have overtaken older ones. Only our watermarks rule out a gap.
        complete_to = max((hlc for (author, _, _), hlc in mesh.applied.items() if author == site), default=ZERO)
        has_newer_watermark = any(mesh.accepts_history(schema, table) for _, schema, table in newer)
        if has_newer_watermark or (state.newest or ZERO) > complete_to:
            missing = 1
    if not missing and (catch_ups.receiving(mesh.tx, site) is not None or _has_just_reported_more(mesh, site)):
        missing = 1
    return missing + groups_rejected(mesh.tx, site)


def _announced_by(mesh: MeshSnapshot, site: bytes) -> dict[bytes, Hlc]:
    """Return the newest event of each active author that a peer's hello or offers have named."""
    return {
        author: mark.hlc
        for author, mark in peer_watermarks.announced_by(mesh.tx, site).items()
        if mesh.membership.retired(author) is None and _precedes_watermarks(mesh, site, mark.told_ms)
    }


def _has_just_reported_more(mesh: MeshSnapshot, site: bytes) -> bool:
    """Return whether a connected peer's progress report names a missing event. `_with_report` reads any other's."""
    stored = mesh.reports.get(site) if mesh.state_of(site).linked else None
    if stored is None or not _precedes_watermarks(mesh, site, stored.received_ms):
        return False
    return mesh.reports.names_missing_event(stored)


def _precedes_watermarks(mesh: MeshSnapshot, site: bytes, told_ms: int) -> bool:
    """Return whether a peer may have yet to send the watermarks that supersede what it said (protocol §14.6)."""
    return not mesh.state_of(site).linked or mesh.now_ms - told_ms <= QUIET_WATERMARKS_MS


class PeerGroups(msgspec.Struct, frozen=True):
    behind: int = 0
    ahead: int = 0
    told_ms: int | None = None  # time of its last watermark report
    shown: tuple[GroupView, ...] = ()


def peer_groups(
    applied: Mapping[GroupName, Hlc],
    reported: Mapping[GroupName, PeerWatermark],
    wants: Allows,
    accepts: Allows,
    name_of: _Names,
) -> PeerGroups:
    """Compare a peer's watermarks (`reported`) with ours, in the tables that it `wants` or this node `accepts`."""
    behind, ahead = [], []
    for group in applied.keys() | reported.keys():
        ours, mark = applied.get(group), reported.get(group)
        if ours is not None and (mark is None or mark.hlc < ours) and wants(*group[1:]):
            behind.append((_largest_first(_gap_ms(ours, mark)), group, BEHIND))
        elif mark is not None and (ours is None or ours < mark.hlc) and accepts(*group[1:]):
            ahead.append((_largest_first(_gap_ms(ours, mark)), group, AHEAD))
    largest = sorted(nsmallest(GROUPS_SHOWN // 2, behind) + nsmallest(GROUPS_SHOWN // 2, ahead))
    shown = (_group_view(group, side, applied.get(group), reported.get(group), name_of) for _, group, side in largest)
    told_ms = max((each.told_ms for each in reported.values()), default=None)
    return PeerGroups(len(behind), len(ahead), told_ms, tuple(shown))


def lagging_views(
    stalled: Iterable[StalledGroup],
    applied: Mapping[GroupName, Hlc],
    reported: Mapping[bytes, Mapping[GroupName, PeerWatermark]],
    accepts: Allows,
    name_of: _Names,
) -> list[LaggingView]:
    """List the groups that are stalled locally or behind a peer's watermark, largest gap first.

    A table that this node does not replicate in full is never reported as missing events, or as having a HOLE before
    events that have arrived.
    """
    views = {
        each.group: _lagging_view(each, name_of) for each in stalled if each.reason != HOLE or accepts(*each.group[1:])
    }
    # For each other group that a peer has more of: the highest reported watermark, and the peer that sent it.
    highest: dict[GroupName, tuple[Hlc, bytes]] = {}
    for peer, marks in reported.items():
        for group, mark in marks.items():
            if mark.hlc > applied.get(group, ZERO) and group not in views and accepts(*group[1:]):
                highest[group] = max(highest.get(group, (ZERO, b"")), (mark.hlc, peer))
    for group, (known, peer) in highest.items():
        lagging = StalledGroup(group, applied.get(group, ZERO), known, MISSING)
        views[group] = _lagging_view(lagging, name_of, told_by=name_of(peer))
    return sorted(views.values(), key=lambda view: (*_largest_first(view.gap_ms), view.table, view.site))


def _gap_ms(ours: Hlc | None, mark: PeerWatermark | None) -> int | None:
    return None if ours is None or mark is None else abs(ours.physical - mark.hlc.physical)


def _largest_first(gap_ms: int | None) -> tuple[int, int]:
    """Return a sort key. None means that one side has nothing at all, which counts as the largest gap."""
    return (0, 0) if gap_ms is None else (1, -gap_ms)


def _group_view(
    group: GroupName, side: str, ours: Hlc | None, mark: PeerWatermark | None, name_of: _Names
) -> GroupView:
    site, schema, table = group
    return GroupView(
        site=site_text(site),
        name=name_of(site),
        table=table_text(schema, table),
        side=side,
        applied=None if ours is None else (*ours,),
        told=None if mark is None else (*mark.hlc,),
        gap_ms=_gap_ms(ours, mark),
        told_ms=None if mark is None else mark.told_ms,
    )


def _lagging_view(lagging: StalledGroup, name_of: _Names, told_by: str = "") -> LaggingView:
    site, schema, table = lagging.group
    has_no_events = lagging.applied == ZERO
    return LaggingView(
        site=site_text(site),
        name=name_of(site),
        table=table_text(schema, table),
        reason=lagging.reason,
        applied=None if has_no_events else (*lagging.applied,),
        known=(*lagging.known,),
        gap_ms=None if has_no_events else max(lagging.known.physical - lagging.applied.physical, 0),
        events=lagging.events,
        told_by=told_by,
    )
