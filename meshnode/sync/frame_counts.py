"""Count the frames and bytes on all of a node's connections, by kind (profile §8)."""

from __future__ import annotations

from typing import Final

from meshnode.codec.framing import PREFIX_BYTES
from meshnode.model.counters import OTHER, Counts

RECEIVED: Final = "received"
SENT: Final = "sent"
_CONTROL: Final = ("hello", "introduce", "ack", "nak", "watermarks", "links", "progress", "backlog", "request", "bye")
_EVENTS: Final = ("open", "batch", "live", "offer", "records", "answered")
_CHECKSUMS: Final = ("checksums-ask", "checksums-tell")
KINDS: Final = frozenset((*_CONTROL, *_EVENTS, *_CHECKSUMS))
_AT = 3  # offset of the tag in a frame's CBOR: after the map header and the key "t", which always sorts first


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

    def _count(self, direction: str, data: bytes, at: int) -> None:
        kind = kind_of(data, at)
        self.frames.add(direction, kind)
        self.bytes.add(direction, kind, number=len(data) - at)


def kind_of(data: bytes, at: int = 0) -> str:
    """Return a frame's tag without decoding the frame."""
    at += _AT
    text = data[at + 1 : at + 1 + (data[at] & 0x1F)].decode("ascii", "replace") if len(data) > at else ""
    return text if text in KINDS else OTHER
