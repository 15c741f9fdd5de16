"""Frames of every stream: an accepted frame must survive encoding and decoding."""

from support import vectors
from wire.test_comparison_decoder import FRAMES as COMPARE_FRAMES

from meshnode.codec.framing import FrameReader, frame
from meshnode.errors import ProtocolError
from meshnode.model.hlc import Hlc
from meshnode.wire import frame_decoder, frames, pairing_code
from meshnode.wire.deflate import deflated_events

DECODERS = (
    frame_decoder.decode_control_untrusted,
    frame_decoder.decode_events_untrusted,
    frame_decoder.decode_bundled_events_untrusted,
    frame_decoder.decode_pairing_untrusted,
    frame_decoder.decode_nearby_untrusted,
)
EPOCH, SITE, DIGEST = b"e" * 8, b"s" * 16, b"d" * 32


def seeds():
    base = [bytes.fromhex(case["cbor"]) for name in ("frames", "pairing") for case in vectors.load(name)["frames"]]
    extensions = [
        *COMPARE_FRAMES.values(),
        frames.DeflatedBatch(EPOCH, 1, {SITE: 1}, deflated_events([b"event" * 200] * 8)),
        frames.Live(EPOCH, 1, {SITE: 1}, [b"event"]),
        frames.Offer(EPOCH, 1, {SITE: (1, 0, bytes(16), 1, 0, bytes(16))}),
        frames.Ack(EPOCH, 1, DIGEST, Hlc(1, 0), (), 0, 0, wanted=(0, 1)),
        frames.Links((SITE,)),
        frames.Request(bytes(8), "table", "main", "notes", covering=True),
        frames.NearHello(DIGEST, "guest"),
        frames.NearOpen(DIGEST, "host"),
        frames.NearReveal(bytes(pairing_code.NONCE_BYTES)),
        frames.NearYes(),
        frames.NearWelcome(bytes(16), bytes(32), (b"record",), 4433),
    ]
    return [*base, *map(frames.encode_frame, extensions)]


def check(data):
    frame_decoder.boot_in_untrusted(data)  # the input as a raw stream, with its own length prefixes
    reader, wire, cut = FrameReader(), frame(data), len(data) // 2
    assert reader.feed(wire[:cut]) + reader.feed(wire[cut:]) == [data]
    for decode in DECODERS:
        try:
            decoded = decode(data)
        except ProtocolError:
            continue
        assert decode(frames.encode_frame(decoded)) == decoded
        return True
    return False
