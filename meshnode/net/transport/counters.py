"""Traffic and handshake counters for metrics (protocol §7)."""

from meshnode.errors import CloseCode
from meshnode.model.counters import Counts


class EndpointCounts:
    """A node's counters, kept across endpoint restarts and updated only on the event loop."""

    __slots__ = ("bytes_received", "bytes_sent", "datagrams_received", "datagrams_sent", "handshakes")

    def __init__(self) -> None:
        self.datagrams_received = self.datagrams_sent = 0
        self.bytes_received = self.bytes_sent = 0
        self.handshakes = Counts()

    def handshake(self, outcome: str, *, opened_by_us: bool) -> None:
        self.handshakes.add("outgoing" if opened_by_us else "incoming", outcome)


def outcome_of(code: CloseCode | None) -> str:
    """Return the label for a failed handshake: its close code, or `gone` if there was none."""
    return "gone" if code is None else code.name.lower().replace("_", "-")
