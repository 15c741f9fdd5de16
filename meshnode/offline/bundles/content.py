"""Carry blobs in a bundle, and the list of those that its writer wants (protocol §24.4).

Both travel in extra `introduce` frames before the real one. A reader without blobs keeps only the last of those.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, groupby
from typing import Final, NamedTuple

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.outbox import stream_of
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.errors import ProtocolError
from meshnode.limits import BLOB_CHUNK_BYTES, BLOBS_PER_QUESTION, KIB
from meshnode.mesh.blobs import outgoing, parts
from meshnode.mesh.blobs.wanted import wanted_blobs
from meshnode.model.blobs import Blob
from meshnode.offline.bundles.bundle_format import encode_bundle_frame
from meshnode.store.blobs import content, holders
from meshnode.store.delivery import outbound_stream
from meshnode.store.sqlite.database import Tx
from meshnode.wire.blob_frames import ADDRESS_BYTES, pack_addresses, unpack_addresses_untrusted
from meshnode.wire.frames import Introduce
from meshnode.wire.stream_state import BUNDLE_PATH

_WANTS: Final = b"blob-wants"
_PART: Final = b"blob-part"
_PIECE_BYTES: Final = 63 * KIB  # an introduce frame has at most 64 KiB
_NUMBER_BYTES: Final = 4


class UnverifiedPart(NamedTuple):
    blob: Blob
    number: int
    data: bytes


def is_content(frame: Introduce) -> bool:
    return frame.records[:1] in ((_WANTS,), (_PART,))


# --- Writing


def blobs_for(context: Context, tx: Tx, sites: Sequence[bytes], offered: PeerFilter, *, whole: bool) -> list[Blob]:
    """Return the blobs that any of these sites may lack. A `whole` bundle assumes that they have none."""
    numbers = [None] if whole else [context.sites.number(tx, site) for site in sites]
    found = chain.from_iterable(outgoing.unconfirmed(tx, no, offered, context.env.wall_ms()) for no in numbers)
    return list(dict.fromkeys(each.stored.blob for each in found))


def wants_frames(tx: Tx) -> list[Introduce]:
    blobs = [each.blob for each in wanted_blobs(tx)]
    starts = range(0, len(blobs), BLOBS_PER_QUESTION)
    return [Introduce((_WANTS, pack_addresses(blobs[at : at + BLOBS_PER_QUESTION]))) for at in starts]


def part_frames(tx: Tx, *, blob: Blob, number: int, offered: PeerFilter, now_ms: int) -> bytes:
    """Encode a part. One that is gone or damaged is left out, and the reader's next bundle asks for it again."""
    stored = outgoing.servable(tx, blob, TableFilter.read(tx, offered, now_ms))
    data = (stored and parts.read_part(tx, stored, number)) or b""
    name = pack_addresses([blob]) + number.to_bytes(_NUMBER_BYTES)
    pieces = (data[at : at + _PIECE_BYTES] for at in range(0, len(data), _PIECE_BYTES))
    return b"".join(encode_bundle_frame(Introduce((_PART, name, piece))) for piece in pieces)


# --- Reading


def wants_untrusted(frame: Introduce) -> list[Blob]:
    return unpack_addresses_untrusted(frame.records[-1]) if frame.records[:1] == (_WANTS,) else []


def parts_untrusted(frames: Iterable[Introduce]) -> Iterator[UnverifiedPart]:
    """Reassemble the parts, which are split over adjacent frames. Raises ProtocolError."""
    # A piece has three records: the marker, a name made of the blob's address and the part's number, and the data.
    pieces = (frame.records for frame in frames if len(frame.records) == 3 and frame.records[0] == _PART)
    for name, group in groupby(pieces, lambda records: records[1]):
        if len(name) != ADDRESS_BYTES + _NUMBER_BYTES:
            raise ProtocolError("a part of a blob has an invalid name")
        data = bytearray()
        for _, _, piece in group:
            data += piece
            if len(data) > BLOB_CHUNK_BYTES:
                raise ProtocolError("a part of a blob is too large")
        (blob,) = unpack_addresses_untrusted(name[:ADDRESS_BYTES])
        yield UnverifiedPart(blob, int.from_bytes(name[ADDRESS_BYTES:]), bytes(data))


def finish_import(context: Context, tx: Tx, *, peer: bytes, wants: Sequence[Blob]) -> None:
    """Record which blobs the bundle's writer has, and mark those that are still missing here as unavailable."""
    stream = stream_of(context, tx, peer, BUNDLE_PATH)
    outbound = outbound_stream.read_outbound(tx, stream)
    sent = outgoing.unconfirmed(tx, stream.no, PeerFilter.stored(tx, peer), context.env.wall_ms())
    # The peer has the blobs of all events that it has acknowledged, except those that it asks for.
    holders.add(tx, stream.no, (each.stored.no for each in sent if outbound and each.position <= outbound.cursor))
    holders.remove(tx, stream.no, [stored.no for blob in wants if (stored := content.find(tx, blob))])
    content.set_problem(tx, [each.blob for each in wanted_blobs(tx) if not each.problem], content.Problem.UNAVAILABLE)
