"""References in events, and the requests on a blob stream (protocol §24)."""

import pytest
import zstandard
from blake3 import blake3

from meshnode.codec import cbor
from meshnode.errors import ProtocolError
from meshnode.limits import MIB, VALUE_BYTES
from meshnode.model.blobs import Attachment, Blob, LargeValue, decode_references_untrusted, encode_references
from meshnode.wire.blob_frames import Ask, Get, compress_part, decode_request_untrusted, expand_part_untrusted

BLOB = Blob(bytes(32), MIB + 1)
ADDRESS = bytes(32) + (MIB + 1).to_bytes(8)


def test_the_address_is_computed_as_the_protocol_says():
    material = (MIB + 1).to_bytes(8) + blake3(bytes(MIB)).digest() + blake3(b"\0").digest()
    expected = blake3(material, derive_key_context="meshnode 2026 blob v1").digest()
    assert LargeValue.of(bytes(MIB + 1)).pack() == b"\0" + (MIB + 1).to_bytes(8) + expected


def test_references_travel_under_a_name_that_no_table_has():
    cells = {
        "a": LargeValue(BLOB, is_text=True),
        "b": str(Attachment("0" * 64, 1, "x: y")),
        "c": "meshnode-attachment:",
    }
    payload = encode_references(cells)
    assert list(payload) == ["a:meshnode-blob", "b:meshnode-blob", "c"]
    assert decode_references_untrusted(payload) == (cells, ("a", "b"))


@pytest.mark.parametrize(
    "payload",
    [
        {"a:meshnode-blob": b"short"},
        {"a:meshnode-blob": "text"},
        {"a:meshnode-blob": b"\2" + bytes(40)},
        {"a:meshnode-blob": b"\0" + (VALUE_BYTES + 1).to_bytes(8) + bytes(32)},
        {"a": 1, "a:meshnode-blob": bytes(41)},
        {":meshnode-blob": bytes(41)},
    ],
)
def test_an_invalid_reference_is_an_unknown_column(payload):
    assert decode_references_untrusted(payload) == (payload, ())


def test_requests_round_trip():
    for request in (Ask([BLOB, BLOB]), Get(BLOB, (0, 2))):
        assert decode_request_untrusted(request.encode()) == request


@pytest.mark.parametrize(
    "value",
    [
        [],
        {"t": "blob-ask", "blobs": ADDRESS[1:]},
        {"t": "blob-ask", "blobs": ADDRESS * 1025},
        {"t": "blob-ask", "blobs": b"\xff" * 40},
        {"t": "blob-ask", "blobs": b"", "more": 1},
        {"t": "blob-get", "blob": b"", "parts": [0]},
        {"t": "blob-get", "blob": ADDRESS, "parts": [3]},
        {"t": "blob-get", "blob": ADDRESS, "parts": [0] * 17},
    ],
)
def test_a_malformed_request_is_a_protocol_error(value):
    with pytest.raises(ProtocolError):
        decode_request_untrusted(cbor.encode(value))


def test_a_part_is_compressed_only_if_it_shrinks():
    text, noise = b"text " * 1000, bytes(range(256))
    assert len(compress_part(text)) < 100
    assert compress_part(noise) == noise
    for part in (text, noise, compress_part(text)):
        assert expand_part_untrusted(compress_part(part), len(part)) == part


@pytest.mark.parametrize("states_size", [True, False])
def test_an_answer_is_not_expanded_beyond_its_part(states_size):
    frame = zstandard.ZstdCompressor(write_content_size=states_size).compress(bytes(5001))
    assert expand_part_untrusted(frame, 5000) == frame
