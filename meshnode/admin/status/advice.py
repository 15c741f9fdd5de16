"""Say whether a whole file may be opened here now. No I/O.

A plain invitation needs evidence from every device that could change the file: it is in contact, and reports that it
has this version, closed. Anything else, including a state that a later release adds, gives at least a caveat.
"""

from typing import Final

from msgspec.structs import replace

from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, DeviceStateView, PeerView, Status
from meshnode.model.formatting import first_names, span
from meshnode.model.record import READER
from meshnode.model.schema_records import DatabaseState

_WITHOUT_FILE: Final = (DatabaseState.NOT_ADDED, DatabaseState.RELEASED)
_NEW_FORMAT: Final = (
    "Its format has changed since it was last saved here. If the application was upgraded on another device, "
    "first upgrade it here too. Then you may open it here"
)


def with_advice(file: AdoptedFileView, status: Status, now_ms: int) -> AdoptedFileView:
    """Fill in a whole file's `advice`, and clear `may_open` if a conflict can be foreseen."""
    peers = [peer for peer in status.peers if not peer.retired]
    reports = {each.site: each for each in file.devices}
    devices = [
        (peer, reports.get(peer.site) or DeviceStateView(peer.site, peer.name, peer.linked, DatabaseState.UNKNOWN))
        for peer in peers
        if peer.role != READER
    ]
    senders = [
        peer.name or peer.short
        for peer in peers
        if peer.ahead or peer.incoming or peer.awaits_backlog or peer.site in status.folder_unread
    ]
    obstacle = next(filter(None, (_obstacle(peer, device, now_ms) for peer, device in devices)), "")
    may_open = False
    if not file.may_open and file.own_state == states.IN_USE:
        advice = "Close it here without changing it, so that it can get the newer version."
    elif not file.may_open or status.disk_full:  # the status gives the reason
        advice = "Do not open it here yet."
    elif not status.running:
        advice = "Start the node before you open it here: another device may have changed it."
    elif obstacle:
        advice = f"Do not open it here yet: {obstacle}."
    elif senders:
        advice = f"Do not open it here yet: changes from {first_names(senders)} have not arrived."
    else:
        doubts = [_described(peer, device, now_ms) for peer, device in devices if not _has_no_changes(peer, device)]
        caveat = f", unless it was changed on {' or on '.join(doubts)}" if doubts else ""
        may_open, advice = True, f"{_NEW_FORMAT if file.has_new_format else 'You may open it here'}{caveat}."
    if file.held_by and file.held_by not in file.problem:
        advice += f" At the moment, {file.held_by} has it open here."
    return replace(file, may_open=may_open, advice=advice)


def _has_no_changes(peer: PeerView, device: DeviceStateView) -> bool:
    """Return whether a device is known to have nothing that this one lacks."""
    if device.state in _WITHOUT_FILE:
        return True
    return device.state == DatabaseState.CURRENT and _is_in_contact(device) and not peer.stuck


def _is_in_contact(device: DeviceStateView) -> bool:
    """Return whether a device's state is live. Otherwise it may have changed since, however recently it arrived."""
    return device.linked or bool(device.via)


def _obstacle(peer: PeerView, device: DeviceStateView, now_ms: int) -> str:
    """Return why a device's report predicts a conflict, or ""."""
    where = device.name if _is_in_contact(device) else f"{device.name} ({_absence(peer, device, now_ms)})"
    if device.state == DatabaseState.UNSENT:
        return f"changes made on {where} have not arrived"
    if device.state == DatabaseState.CONFLICT:
        return f"it has a conflict on {where}"
    return f"it is open on {where}" if device.is_open or device.state == DatabaseState.OPEN else ""


def _described(peer: PeerView, device: DeviceStateView, now_ms: int) -> str:
    """Name a device, and say why it may have changes."""
    reasons = []
    if device.state != DatabaseState.CURRENT:
        reasons.append(f"its state there is {str(device.state)!r}")
    if peer.stuck:
        reasons.append("syncing with it has stopped")
    if not _is_in_contact(device):
        reasons.append(_absence(peer, device, now_ms))
    elif device.reported_ms is not None:
        reasons.append(f"reported {span(now_ms - device.reported_ms)} ago")
    return f"{device.name} ({', '.join(reasons)})"


def _absence(peer: PeerView, device: DeviceStateView, now_ms: int) -> str:
    # `peer.reported_ms` is left out: it tells when a relay passed a report on, which can be days after it was written.
    heard_ms = max(peer.last_seen_ms or 0, device.reported_ms or 0)
    return f"not connected, last heard from {span(now_ms - heard_ms)} ago" if heard_ms else "not connected"
