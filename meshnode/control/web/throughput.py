"""Per-connection traffic rates, derived from successive samples of the node's metrics."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.api.views.metrics import MetricView

COUNTER: Final = "meshnode_link_bytes"
MIN_INTERVAL_S: Final = 0.9  # minimum time between samples
Readings = Mapping[tuple[str, str], float]  # by short id and direction


@dataclass(frozen=True, slots=True)
class Rate:
    """Bytes per second in each direction."""

    sent: float = 0.0
    received: float = 0.0

    @property
    def any(self) -> bool:
        """Whether there is enough traffic to show."""
        return max(self.sent, self.received) >= 1.0


IDLE: Final = Rate()


class Throughput:
    """The latest sample and rates of each connection."""

    def __init__(self) -> None:
        self._at_s = 0.0
        self._last: Readings = {}
        self._rates: Mapping[str, Rate] = {}

    def due(self, now_s: float) -> bool:
        """Return whether it is time for another sample."""
        return now_s - self._at_s >= MIN_INTERVAL_S

    def take(self, metrics: Sequence[MetricView], now_s: float) -> None:
        """Record a sample and update the rates."""
        now = readings_of(metrics)
        apart_s = now_s - self._at_s
        if self._last:
            peers = {peer for peer, _ in now}
            self._rates = {
                peer: Rate(*(_increase(self._last, now, (peer, way)) / apart_s for way in ("sent", "received")))
                for peer in peers
            }
        self._at_s, self._last = now_s, now

    def of(self, short: str) -> Rate:
        """Return the rate for a peer's short id."""
        return self._rates.get(short, IDLE)


def readings_of(metrics: Sequence[MetricView]) -> Readings:
    """Extract the connections' byte counters."""
    return {
        (sample.labels["peer"], sample.labels["direction"]): sample.value
        for metric in metrics
        if metric.name == COUNTER
        for sample in metric.samples
    }


def _increase(before: Readings, now: Readings, key: tuple[str, str]) -> float:
    """Return a counter's increase, allowing for its reset on a new connection."""
    value = now.get(key, 0.0)
    last = before.get(key, value)
    return value - last if value >= last else value
