"""Length-prefixed frames on a stream: four bytes, big-endian, then that many bytes of CBOR (protocol §7)."""

from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import FRAME_BYTES

PREFIX_BYTES = 4


def frame(cbor: bytes) -> bytes:
    if len(cbor) > FRAME_BYTES:
        raise ProtocolError(f"a frame of {len(cbor)} bytes exceeds the limit of {FRAME_BYTES}", CloseCode.LIMIT)
    return len(cbor).to_bytes(PREFIX_BYTES, "big") + cbor


class FrameReader:
    """Splits a peer's byte stream into frames, buffering at most one incomplete frame."""

    __slots__ = ("_buffer", "_limit")

    def __init__(self, limit: int = FRAME_BYTES) -> None:
        self._buffer = bytearray()
        self._limit = limit

    def set_limit(self, limit: int) -> None:
        """Set the size limit for later frames. The hello has a lower limit than the rest (protocol §12)."""
        self._limit = limit

    @property
    def pending_bytes(self) -> int:
        return len(self._buffer)

    def feed(self, data: bytes) -> list[bytes]:
        """Return the frames that `data` completes, in order. The reader is unusable after an error."""
        self._buffer += data
        frames: list[bytes] = []
        start = 0
        available = len(self._buffer)
        while available - start >= PREFIX_BYTES:
            body = start + PREFIX_BYTES
            length = int.from_bytes(self._buffer[start:body], "big")
            if length > self._limit:
                raise ProtocolError(f"a frame of {length} bytes exceeds the limit of {self._limit}", CloseCode.LIMIT)
            if available - body < length:
                break
            frames.append(bytes(self._buffer[body : body + length]))
            start = body + length
        if start:
            del self._buffer[:start]
        return frames
