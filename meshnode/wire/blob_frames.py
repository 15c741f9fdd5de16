"""The requests on a blob stream, and their answers (protocol §24.3)."""

from collections.abc import Iterable, Sequence
from enum import IntFlag
from typing import Any, Final, NamedTuple

from meshnode.codec import cbor, deltas
from meshnode.codec.digest import DIGEST_BYTES
from meshnode.errors import CodecError, ProtocolError
from meshnode.limits import ATTACHMENT_BYTES, BLOBS_PER_QUESTION, KIB, PARTS_PER_REQUEST
from meshnode.model.blobs import Blob
from meshnode.wire import field_decoder

REQUEST_BYTES: Final = 48 * KIB
DIGESTS: Final = 0
"""The part of a blob that lists the digests of its chunks. Chunk `n` is part `n + 1`."""

ADDRESS_BYTES: Final = DIGEST_BYTES + 8


class Holding(IntFlag):
    """What a node says about a blob that it is asked about."""

    NONE = 0
    SERVES = 1  # it has the content, and may send it to the asker
    NEEDS = 2  # it is still waiting for the content, or a row that refers to it is
    PEERS_LACK = 4  # each of its connected peers has said that it cannot supply the content
    ALL_LACK = 8  # it has found that no member can


class Ask(NamedTuple):
    """A question about blobs. The answer has one `Holding` byte for each."""

    blobs: Sequence[Blob]

    def encode(self) -> bytes:
        return cbor.encode({"t": "blob-ask", "blobs": pack_addresses(self.blobs)})


class Get(NamedTuple):
    """A request for parts of a blob. Each is answered with its bytes, or with none if it is unavailable."""

    blob: Blob
    parts: Sequence[int]

    def encode(self) -> bytes:
        return cbor.encode({"t": "blob-get", "blob": pack_addresses([self.blob]), "parts": list(self.parts)})


def part_size(blob: Blob, part: int) -> int:
    return blob.chunks * DIGEST_BYTES if part == DIGESTS else blob.chunk_size(part - 1)


def compress_part(data: bytes) -> bytes:
    """Return a part as a zstd frame if that is shorter. The receiver tells the two apart by their length."""
    return min(data, deltas.encode(data, b""), key=len)


def expand_part_untrusted(answer: bytes, size: int) -> bytes:
    """Undo `compress_part`, within the part's `size`. An invalid frame is returned as it is, and fails verification."""
    return (deltas.decode(answer, b"", size) or answer) if 0 < len(answer) < size else answer


def pack_addresses(blobs: Iterable[Blob]) -> bytes:
    """Concatenate the hash and size of each blob."""
    return b"".join(blob.hash + blob.size.to_bytes(ADDRESS_BYTES - DIGEST_BYTES) for blob in blobs)


def unpack_addresses_untrusted(data: Any) -> list[Blob]:
    """Decode the result of `pack_addresses`. Raises ProtocolError."""
    if type(data) is not bytes or len(data) % ADDRESS_BYTES or len(data) > BLOBS_PER_QUESTION * ADDRESS_BYTES:
        raise ProtocolError(f"not a list of at most {BLOBS_PER_QUESTION} blob addresses")
    entries = (data[at : at + ADDRESS_BYTES] for at in range(0, len(data), ADDRESS_BYTES))
    blobs = [Blob(each[:DIGEST_BYTES], int.from_bytes(each[DIGEST_BYTES:])) for each in entries]
    if any(blob.size > ATTACHMENT_BYTES for blob in blobs):
        raise ProtocolError(f"a blob is larger than {ATTACHMENT_BYTES} bytes")
    return blobs


def decode_request_untrusted(data: bytes) -> Ask | Get:
    """Decode a request. Raises ProtocolError."""
    try:
        value = cbor.decode_untrusted(data)
    except CodecError as error:
        raise ProtocolError(f"a blob request is not deterministic CBOR: {error}") from None
    match value:
        case {"t": "blob-ask", "blobs": addresses, **rest} if not rest:
            return Ask(unpack_addresses_untrusted(addresses))
        case {"t": "blob-get", "blob": address, "parts": list(parts), **rest} if not rest:
            (blob,) = unpack_addresses_untrusted(field_decoder.byte_string(ADDRESS_BYTES)(address))
            if len(parts) <= PARTS_PER_REQUEST:
                # Valid parts run from 0, the digests, to the number of chunks.
                return Get(blob, field_decoder.array(field_decoder.unsigned(0, blob.chunks))(parts))
    raise ProtocolError("not a blob request")
