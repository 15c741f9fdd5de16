"""Sort the facts of a status into the evidence about each database on each device. No I/O."""

from collections.abc import Iterator
from typing import NamedTuple

from meshnode.admin.status.state import Contact, Exchange, Folder, OtherCopy, OwnCopy
from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView, DeviceStateView, PeerView, Status
from meshnode.model.formatting import pluralize
from meshnode.model.record import READER
from meshnode.model.schema_records import DatabaseState, LeftBehind


class Copy(NamedTuple):
    """One database on one device."""

    evidence: OwnCopy | OtherCopy
    database: AdoptedFileView | AvailableDatabaseView | None  # None for the store
    peer: PeerView | None = None  # None on this device
    report: DeviceStateView | None = None


def copies(status: Status) -> Iterator[Copy]:
    """Yield each database on this device and on each active member."""
    peers = {peer.site: peer for peer in status.peers if not peer.retired}
    exchanges = {site: _exchange(status, peer) for site, peer in peers.items()}
    yield Copy(_own_store(status), None)
    for site, peer in peers.items():
        yield Copy(_other_store(exchanges[site]), None, peer)
    for file in status.files:
        yield Copy(_own_file(status, file), file)
    reported = [(file, file.devices) for file in status.files] + [(each, each.states) for each in status.available]
    for database, reports in reported:
        for report in reports:
            if report.site in peers:
                evidence = _other_file(exchanges[report.site], report, is_whole=database.whole)
                yield Copy(evidence, database, peers[report.site], report)


def _own_store(status: Status) -> OwnCopy:
    return OwnCopy(
        own_state=states.UP_TO_DATE,
        is_running=status.running,
        has_failed=any(not each.database for each in status.failures),
        has_unread_writes=False,
        has_unsigned_rows=False,
        has_unwritten_rows=bool(status.unfinished) and not status.blobs.missing,  # a download is a problem of its own
        is_reader=status.role == READER,
        is_outdated=False,
        differs_in_version=False,
        awaits_upgrade=False,
        lacks_tables=False,
        left_behind=LeftBehind.NOTHING,
    )


def _own_file(status: Status, file: AdoptedFileView) -> OwnCopy:
    return OwnCopy(
        own_state=file.own_state,
        is_running=status.running,
        has_failed=any(each.database == file.database for each in status.failures),
        has_unread_writes=bool(file.unfinished),
        has_unsigned_rows=bool(file.unsigned),
        has_unwritten_rows=bool(file.pending),
        is_reader=status.role == READER,
        is_outdated=file.needs_upgrade,
        differs_in_version=bool(file.versions_here),
        awaits_upgrade=bool(file.versions_elsewhere or file.awaits_upgrade),
        lacks_tables=bool(file.lacking),
        left_behind=LeftBehind(file.left_behind),
    )


def _other_store(exchange: Exchange) -> OtherCopy:
    return OtherCopy(
        exchange=exchange, report=DatabaseState.CURRENT, is_whole=False, is_open=False, left_behind=LeftBehind.NOTHING
    )


def _other_file(exchange: Exchange, report: DeviceStateView, *, is_whole: bool) -> OtherCopy:
    return OtherCopy(
        exchange=exchange,
        report=DatabaseState(report.state),
        is_whole=is_whole,
        is_open=report.is_open,
        left_behind=LeftBehind(report.left_behind),
    )


def _exchange(status: Status, peer: PeerView) -> Exchange:
    return Exchange(
        contact=_contact(status, peer),
        is_delivered=peer.is_delivered or status.retired,  # a retired device has nothing left to exchange
        is_refused=peer.needs_upgrade,
        is_stalled=peer.stuck,
        tables_differ=peer.linked and bool(table_problem(peer, status)),
        rows_differ=bool(peer.differences),
        folder=_folder(status, peer),
    )


def _contact(status: Status, peer: PeerView) -> Contact:
    if peer.linked:
        return Contact.DIRECT
    if peer.relay:
        return Contact.RELAYED
    return Contact.NONE if status.reachable else Contact.UNKNOWN


def _folder(status: Status, peer: PeerView) -> Folder:
    if peer.linked:
        return Folder.NOTHING
    if peer.site in status.folder_unread:
        return Folder.INCOMING
    if status.sync_folder and (status.folder_problem or not status.folder_is_read):
        return Folder.UNREAD
    return Folder.OUTGOING if peer.in_folder else Folder.NOTHING


def table_problem(peer: PeerView, status: Status) -> str:
    """Return why delivered events cannot be applied, or "" if no cause is known.

    In a group where the peer is "ahead", this device has yet to apply events. Where it is "behind", the peer has.
    """
    unusable, held = status.unusable, status.waiting
    for group in peer.groups:
        if group.side == "ahead" and group.table in unusable:
            return f"table {group.table} cannot sync: {unusable[group.table]}"
        if group.side == "ahead" and group.table in held:
            return f"{pluralize(held[group.table], 'change')} waiting for table {group.table}, which is missing here"
        # The peer has received everything and still has not applied it, so its table may be missing or differ.
        if group.side == "behind" and not peer.behind and not peer.unconfirmed:
            for mismatch in status.mismatches:
                if (mismatch.site, mismatch.table) == (peer.site, group.table) and mismatch.kind in ("table", "key"):
                    return mismatch.message
    return ""
