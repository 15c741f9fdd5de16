"""The sync state of a peer, as the dashboard names it."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from meshnode.api.views.common import PeerView, Status
from meshnode.control.web.display.texts import count


@dataclass(frozen=True, slots=True)
class State:
    """The state of a device as a colour class and a label."""

    kind: str  # good, warn, bad, idle
    text: str


def peer_state(peer: PeerView) -> State:
    """Return a peer's sync state."""
    if peer.stuck:
        return State("bad", "stalled")
    if not peer.linked:
        return State("idle", "offline")
    if peer.behind or peer.ahead or peer.incoming or peer.blobs_behind:
        return State("warn", "syncing")
    if peer.groups_behind or peer.groups_ahead:
        return State("warn", "partly applied")
    return State("good", "up to date")


def lag_of(peer: PeerView) -> str:
    """Describe what remains to be synced with a peer."""
    parts = []
    if peer.behind:
        parts.append(f"{count(peer.behind, 'event')} to send")
    if peer.blobs_behind:
        parts.append(f"{count(peer.blobs_behind, 'large value or attachment', 'large values or attachments')} to send")
    if peer.incoming:
        parts.append(f"{count(peer.incoming, 'event')} to receive")
    elif peer.ahead:
        parts.append(f"{count(peer.ahead, 'group')} to receive")
    if not parts and peer.groups_behind:
        parts.append(f"{count(peer.groups_behind, 'group')} not applied there")
    if not parts and peer.groups_ahead:
        parts.append(f"{count(peer.groups_ahead, 'group')} not applied here")
    return ", ".join(parts)


def with_stalls(status: Status) -> Status:
    """Mark connected peers as stalled if events were delivered but a known table problem keeps them from applying."""
    peers = [
        msgspec.structs.replace(peer, stuck=True, note=cause) if (cause := _table_problem(peer, status)) else peer
        for peer in status.peers
    ]
    return msgspec.structs.replace(status, peers=peers)


def _table_problem(peer: PeerView, status: Status) -> str:
    if peer.stuck or not peer.linked:
        return ""
    for group in peer.groups:
        if group.side == "ahead" and group.table in status.unusable:
            return f"table {group.table} cannot sync: {status.unusable[group.table]}"
        if group.side == "ahead" and group.table in status.waiting:
            return f"{count(status.waiting[group.table], 'event')} held for table {group.table}, which is missing here"
        if group.side == "behind" and not peer.behind and not peer.unconfirmed:
            for each in status.mismatches:
                if (each.site, each.table) == (peer.site, group.table) and each.kind in ("table", "key"):
                    return each.message
    return ""
