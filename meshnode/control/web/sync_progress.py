"""The progress of each peer's current sync, derived from successive snapshots of the node's status."""

from __future__ import annotations

from dataclasses import dataclass

from meshnode.api.views.common import Status


@dataclass(frozen=True, slots=True)
class Progress:
    """The work done since the dashboard first saw that a peer was out of sync."""

    sent: int = 0
    left: int = 0  # events that the peer has not acknowledged
    new_events: int = 0  # growth of the local log; peers do not announce how many events they will send


class SyncProgress:
    """Follows each connected peer until it is up to date or disconnects."""

    def __init__(self) -> None:
        self._events = 0
        self._peers: dict[str, Progress] = {}

    def update(self, status: Status) -> dict[str, Progress]:
        """Record a snapshot, and return the progress of each syncing peer by site id."""
        added = max(status.events - self._events, 0)
        previous, self._peers, self._events = self._peers, {}, status.events
        for peer in status.peers:
            if not peer.linked or not (peer.behind or peer.ahead):
                continue
            if (last := previous.get(peer.site)) is None:
                self._peers[peer.site] = Progress(left=peer.behind)
            else:
                sent = last.sent + max(last.left - peer.behind, 0)
                self._peers[peer.site] = Progress(sent, peer.behind, last.new_events + added)
        return self._peers
