"""Traffic rates, event arrivals and sync progress, derived from successive samples of the node's state."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.api.states import SYNCING
from meshnode.api.views.common import Status
from meshnode.api.views.metrics import MetricView

COUNTER: Final = "meshnode_link_bytes"
MIN_INTERVAL_S: Final = 0.9  # minimum time between samples
Readings = Mapping[tuple[str, str], float]  # by short id and direction
SAMPLE_S: Final = 0.4  # minimum time between compared samples
STALE_S: Final = 3.0  # older samples are stale


@dataclass(frozen=True, slots=True)
class Rate:
    sent: float = 0.0
    received: float = 0.0


IDLE: Final = Rate()


class Throughput:
    def __init__(self) -> None:
        self._at_s = 0.0
        self._last: Readings = {}
        self._rates: Mapping[str, Rate] = {}

    def due(self, now_s: float) -> bool:
        return now_s - self._at_s >= MIN_INTERVAL_S

    def take(self, metrics: Sequence[MetricView], now_s: float) -> None:
        readings = readings_of(metrics)
        apart_s = now_s - self._at_s
        if self._last:
            rates = {key: _increase(self._last, readings, key) / apart_s for key in readings}
            self._rates = {
                peer: Rate(rates.get((peer, "sent"), 0.0), rates.get((peer, "received"), 0.0)) for peer, _ in rates
            }
        self._at_s, self._last = now_s, readings

    def of(self, short: str) -> Rate:
        return self._rates.get(short, IDLE)


def readings_of(metrics: Sequence[MetricView]) -> Readings:
    return {
        (sample.labels["peer"], sample.labels["direction"]): sample.value
        for metric in metrics
        if metric.name == COUNTER
        for sample in metric.samples
    }


def _increase(before: Readings, now: Readings, key: tuple[str, str]) -> float:
    """Return the increase of the byte counter for (peer, direction), allowing for its reset on a new connection."""
    value = now[key]
    last = before.get(key, value)
    return value - last if value >= last else value


class EventCounter:
    def __init__(self) -> None:
        self._sampled_s = float("-inf")
        self._newest = 0
        self._arrived = 0

    def look(self, newest: int, now_s: float) -> int:
        """Record the newest position and return how many events arrived between the last two samples.

        Calls within SAMPLE_S share a sample. After a gap longer than STALE_S the events are not recent, so return 0.
        """
        apart_s = now_s - self._sampled_s
        if apart_s >= SAMPLE_S:
            self._arrived = max(newest - self._newest, 0) if apart_s <= STALE_S else 0
            self._sampled_s, self._newest = now_s, newest
        return self._arrived


@dataclass(frozen=True, slots=True)
class ProgressBar:
    """The work done since the dashboard first saw that a peer was out of sync."""

    sent: int = 0
    received: int = 0
    to_send: int = 0
    to_receive: int = 0
    new_events: int = 0  # growth of the local log, for peers that do not say how many events they will send

    @property
    def done(self) -> int:
        return self.sent + self.received

    @property
    def left(self) -> int:
        return self.to_send + self.to_receive


class SyncProgress:
    """Follows each connected peer until it is up to date or disconnects."""

    def __init__(self) -> None:
        self._events = 0
        self._peers: dict[str, ProgressBar] = {}

    def update(self, status: Status) -> dict[str, ProgressBar]:
        """Record a snapshot, and return the progress of each syncing peer by site id."""
        added = max(status.events - self._events, 0)
        previous, self._peers, self._events = self._peers, {}, status.events
        for peer in status.peers:
            if peer.state != SYNCING:
                continue
            last = previous.get(peer.site)  # whatever has left a backlog since then counts as transferred
            self._peers[peer.site] = ProgressBar(
                sent=last.sent + max(last.to_send - peer.behind, 0) if last else 0,
                received=last.received + max(last.to_receive - peer.incoming, 0) if last else 0,
                to_send=peer.behind,
                to_receive=peer.incoming,
                new_events=last.new_events + added if last else 0,
            )
        return self._peers
