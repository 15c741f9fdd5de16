"""Compress the events of a batch as raw DEFLATE of their CBOR array (protocol §19)."""

import zlib
from collections.abc import Sequence
from typing import Final

from meshnode.codec import cbor
from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import DEFLATE_FROM_BYTES, DEFLATED_BYTES

_LEVEL: Final = 1  # shrinks similar events about four times; more costs time and gains little
_HEAD: Final = 8  # extra bytes that the key and header may need, compared with the plain array


def deflated_events(events: Sequence[bytes]) -> bytes | None:
    """Compress events, or return None if they are too small to be worth it or their frame would not shrink."""
    if sum(map(len, events)) < DEFLATE_FROM_BYTES:
        return None
    plain = cbor.encode(list(events))
    deflater = zlib.compressobj(_LEVEL, zlib.DEFLATED, -zlib.MAX_WBITS)
    packed = deflater.compress(plain) + deflater.flush()
    return packed if len(packed) + _HEAD < len(plain) else None


def inflate_untrusted(packed: bytes) -> bytes:
    """Decompress exactly one DEFLATE stream of bounded size. Raises ProtocolError."""
    inflater = zlib.decompressobj(-zlib.MAX_WBITS)
    try:
        unpacked = inflater.decompress(packed, DEFLATED_BYTES + 1)
    except zlib.error as error:
        raise ProtocolError(f"field `deflated` cannot be decompressed: {error}") from None
    if len(unpacked) > DEFLATED_BYTES:
        raise ProtocolError(f"deflated unpacks to more than {DEFLATED_BYTES} bytes", CloseCode.LIMIT)
    if not inflater.eof or inflater.unused_data:
        raise ProtocolError("deflated is not one whole DEFLATE stream")
    return unpacked
