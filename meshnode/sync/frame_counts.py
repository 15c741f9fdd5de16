"""Count the frames and bytes on all of a node's connections, by kind (protocol §8)."""

from typing import Final

from meshnode.codec.framing import PREFIX_BYTES
from meshnode.model.counters import OTHER, Counts

RECEIVED: Final = "received"
SENT: Final = "sent"
_CONTROL: Final = ("hello", "introduce", "ack", "nak", "watermarks", "links", "progress", "backlog", "request", "bye")
_EVENTS: Final = ("open", "batch", "live", "offer", "records", "answered")
_CHECKSUMS: Final = ("checksums-ask", "checksums-tell")
KINDS: Final = frozenset((*_CONTROL, *_EVENTS, *_CHECKSUMS))
_TAG_OFFSET = 3  # offset of the tag in a frame's CBOR: after the map header and the key "t", which always sorts first


class FrameCounts:
    """Counters shared by all sessions of a node. Use only on the event loop."""

    __slots__ = ("bytes", "frames")

    def __init__(self) -> None:
        self.frames = Counts()
        self.bytes = Counts()

    def sent(self, data: bytes) -> None:
        """Count an outgoing frame, given with its length prefix."""
        self._count(SENT, data, PREFIX_BYTES)

    def received(self, cbor: bytes) -> None:
        """Count an incoming frame, given without its length prefix."""
        self._count(RECEIVED, cbor, 0)

    def _count(self, direction: str, data: bytes, start: int) -> None:
        kind = kind_of(data, start)
        self.frames.add(direction, kind)
        self.bytes.add(direction, kind, number=len(data) - start)


def kind_of(data: bytes, start: int = 0) -> str:
    """Return the tag of the frame whose CBOR begins at `start`, without decoding it. An unknown tag gives OTHER."""
    header = start + _TAG_OFFSET
    if header >= len(data):
        return OTHER
    length = data[header] & 0x1F  # a short CBOR string has its length in the low five bits of its first byte
    tag = data[header + 1 : header + 1 + length].decode("ascii", "replace")
    return tag if tag in KINDS else OTHER
