"""The sync state of a peer and of an adopted file. `status`, `peers`, `wait`, `doctor` and the dashboard all use it.

A peer's state rests on its acknowledgements. Its watermarks (`groups_behind`, `unconfirmed`) trail those by many
seconds in a healthy mesh, so they count only together with a known cause.
"""

from __future__ import annotations

from typing import Final

from meshnode.api.views.common import AdoptedFileView, LaggingView, PeerView, TransferView, WaitResult
from meshnode.model.formatting import pluralize, size_text, span
from meshnode.model.problems import LACKS_ROWS

UP_TO_DATE: Final = "up to date"
SYNCING: Final = "syncing"

# Of a peer
OFFLINE: Final = "offline"
TABLES_DIFFER: Final = "tables differ"
STALLED: Final = "stalled"
RETIRED: Final = "retired"
LEFT_IN_FOLDER: Final = "left in the folder"  # a detail of `OFFLINE`

# Of a file
IN_USE: Final = "in use"
VERSIONS_DIFFER: Final = "versions differ"
PAUSED: Final = "paused"
INCOMPLETE: Final = "incomplete"
CONFLICT: Final = "conflict"  # only of a whole file, and of a peer that syncs it

# Of the node
NEEDS_ATTENTION: Final = "needs attention"

WAITS_FOR_APPLICATION: Final = ("close", "lock")
WAITS_FOR_DATA: Final = ("peer", "changeset", "content")

_UNFINISHED: Final = "has not confirmed that it sent everything"


def is_delivered(peer: PeerView) -> bool:
    """Return whether this node and a peer have everything that they are known to owe each other."""
    return not (peer.behind or peer.ahead or peer.blobs_behind or peer.awaits_backlog or peer.stuck)


def peer_state(peer: PeerView, table_problem: str, *, has_connection: bool) -> tuple[str, str]:
    """Return a peer's state and detail. `table_problem` says how its tables differ from this node's, if they do.

    A disconnected peer can be up to date according to a progress report that another member relayed. That counts only
    if this node is still connected to some member (`has_connection`).
    """
    if peer.retired:
        return RETIRED, ""
    if peer.stuck:
        return STALLED, peer.note
    if not peer.linked:
        syncs_through_relay = bool(peer.via) and has_connection
        return UP_TO_DATE if syncs_through_relay and is_delivered(peer) else OFFLINE, _remaining_work(peer)
    if table_problem:
        return TABLES_DIFFER, table_problem
    return UP_TO_DATE if is_delivered(peer) and not peer.incoming else SYNCING, _remaining_work(peer)


def _remaining_work(peer: PeerView) -> str:
    """Describe what has yet to be sent to a peer or received from it."""
    parts, outgoing = [], LEFT_IN_FOLDER if peer.in_folder else "to send"
    if peer.behind:
        parts.append(f"{pluralize(peer.behind, 'change')} {outgoing}")
    if peer.blobs_behind:
        blobs = "large value or attachment" if peer.blobs_behind == 1 else "large values or attachments"
        parts.append(f"{peer.blobs_behind:,} {blobs} {outgoing}")
    if peer.incoming or peer.ahead:  # their number is known only in a large transfer
        parts.append(f"{pluralize(peer.incoming, 'change') if peer.incoming else 'changes'} to receive")
    return ", ".join(parts) or (_UNFINISHED if peer.awaits_backlog else "")


def wait_reason(peer: PeerView) -> str:
    """Say why `wait` still waits for a peer. Unlike its state, this includes the changes that it gets from others."""
    relayed = f"{pluralize(peer.unconfirmed, 'change')} from other devices not confirmed" if peer.unconfirmed else ""
    route = f"last reported through {peer.via}" if peer.via else ""
    reasons = [*filter(None, ["" if peer.linked else "not connected", route, _remaining_work(peer), relayed])]
    if reasons in ([], [_UNFINISHED]) and not peer.stuck:  # no lag is known; a stall is in `note`
        reasons = [f"{_UNFINISHED}; run `meshnode status` on that device"]
    return ", ".join(filter(None, [*reasons, peer.note]))


def wait_text(result: WaitResult) -> str:
    """Say why a wait is incomplete: this device's own reason, then that of each peer."""
    peers = (f"{each.name or each.short}: {each.reason}" for each in result.behind)
    return "; ".join(filter(None, [result.reason, *peers]))


def transfer_text(transfer: TransferView) -> str:
    """Describe a transfer: `Receiving: 12 MiB of 80 MiB, 2.0 MiB/s, 34 s left`."""
    what = f"Sending to {transfer.to}" if transfer.to else "Receiving"
    done, total, rate = map(size_text, (transfer.bytes, transfer.total_bytes, transfer.bytes_per_s))
    return f"{what}: {done} of {total}, {rate}/s, {span(transfer.remaining_s * 1000)} left"


def lag_reason(lag: LaggingView) -> str:
    """Explain why this device has not applied some of one author's changes to a table."""
    reasons = {
        "held": f"{pluralize(lag.events, 'change')} waiting for the table",
        "rejected": "some changes were rejected and will be resent",
        "hole": "later changes arrived but earlier ones may be missing",
        "missing": f"{lag.told_by or 'another device'} reported later changes",
    }
    return reasons.get(lag.reason, lag.reason)


def file_state(file: AdoptedFileView) -> str:
    """Return an adopted file's state. Only `PAUSED`, `INCOMPLETE` and `VERSIONS_DIFFER` can need the user."""
    if file.problem and file.waits_for in WAITS_FOR_APPLICATION:  # the application has the file open or locked
        return IN_USE
    if file.cause and file.cause.code == LACKS_ROWS:
        return INCOMPLETE
    if file.problem:  # a wait for data from other devices ends by itself
        return SYNCING if file.waits_for in WAITS_FOR_DATA else PAUSED
    if file.versions:
        return VERSIONS_DIFFER
    return SYNCING if file.unsigned or file.pending else UP_TO_DATE
