"""The words for the states of devices, files and the node. `admin/status/state.py` decides which applies."""

from typing import Final

from meshnode.api.views.common import LaggingView, PeerView, TransferView, WaitResult
from meshnode.model.formatting import pluralize, size_text, span

UP_TO_DATE: Final = "up to date"
SYNCING: Final = "syncing"
INCOMPLETE: Final = "incomplete"
CONFLICT: Final = "conflict"  # only of a whole file, and of a peer that syncs it

# Of a peer
OFFLINE: Final = "offline"
TABLES_DIFFER: Final = "tables differ"
STALLED: Final = "stalled"
NEEDS_UPGRADE: Final = "needs upgrade"
RETIRED: Final = "retired"
LEFT_IN_FOLDER: Final = "left in the folder"  # a detail of `OFFLINE`

# Of a file or table
WAITING: Final = "waiting"
NOT_SYNCING: Final = "not syncing"
FAILED: Final = "failed"
CANNOT_SYNC: Final = "cannot sync"
IN_USE: Final = "in use"
VERSIONS_DIFFER: Final = "versions differ"
PAUSED: Final = "paused"

# Of the node
NEEDS_ATTENTION: Final = "needs attention"

WAITS_FOR_APPLICATION: Final = ("close", "lock")
WAITS_FOR_DATA: Final = ("peer", "changeset", "content")

_UNFINISHED: Final = "has not confirmed that it sent everything"


def remaining_work(peer: PeerView) -> str:
    """Describe what has yet to be sent to a peer or received from it."""
    parts, outgoing = [], LEFT_IN_FOLDER if peer.in_folder else "to send"
    if peer.behind:
        parts.append(f"{pluralize(peer.behind, 'change')} {outgoing}")
    if peer.blobs_behind:
        parts.append(f"{pluralize(peer.blobs_behind, 'large item')} {outgoing}")
    if peer.unconfirmed:
        parts.append(f"{pluralize(peer.unconfirmed, 'change')} from other devices not confirmed")
    if peer.incoming or peer.ahead:  # their number is known only in a large transfer
        parts.append(f"{pluralize(peer.incoming, 'change') if peer.incoming else 'changes'} to receive")
    return ", ".join(parts) or (_UNFINISHED if peer.awaits_backlog else "")


def wait_reason(peer: PeerView) -> str:
    """Say why not everything is delivered between this node and a peer."""
    route = f"last reported through {peer.via}" if peer.via else ""
    reasons = [*filter(None, ["" if peer.linked else "not connected", route, remaining_work(peer)])]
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
