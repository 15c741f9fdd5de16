"""The signature verification process. It has no secrets, opens no files, and exits when its input ends.

It returns the decoded fields of each valid event (protocol §6). The node rechecks invalid ones to find the reason. A
process is faster than a thread, which must reacquire the GIL from the busy writer after every signature.
"""

import os
import sys
from typing import Any, BinaryIO, Final

import msgspec

from meshnode.codec.encoders import msgpack_encoder
from meshnode.model.blobs import from_extension, to_extension
from meshnode.model.event import Event, open_events_untrusted
from meshnode.model.hlc import Hlc
from meshnode.util.gc_tuning import tune_gc

HEAD_BYTES: Final = 4  # big-endian length prefix of each message
_NICENESS: Final = 5  # gives the event loop and the writer priority

type _Content = tuple[str, str, dict[str, Any] | None, bytes, dict[str, Any] | None, Hlc, tuple[str, ...], bytes | None]
type _EventFields = tuple[bytes, bytes, _Content]
"""The fields of an `Event` without its raw bytes, which the node already has."""

_decode_answer = msgspec.msgpack.Decoder(list[_EventFields | None], ext_hook=from_extension).decode


class VerifyRequest(msgspec.Struct, frozen=True, array_like=True):
    mesh_id: bytes
    keys: list[tuple[bytes, bytes]]  # site and public key of each possible signer
    events: list[bytes]


def encode(message: VerifyRequest | list[_EventFields | None]) -> bytes:
    """Encode a request or response with its length prefix."""
    body = msgpack_encoder(enc_hook=to_extension)(message)
    return len(body).to_bytes(HEAD_BYTES) + body


def decode_results(request: VerifyRequest, answer: bytes) -> list[Event | None]:
    """Decode a response, with None for each invalid event. Raises ValueError or DecodeError if it is malformed."""
    return [
        None if fields is None else Event(fields[0], fields[1], data, *fields[2])  # site, id, raw bytes, the rest
        for data, fields in zip(request.events, _decode_answer(answer), strict=True)
    ]


def _fields_of(event: Event) -> _EventFields:
    content = (event.schema, event.table, event.key, event.key_bytes, event.columns, event.hlc, event.referring)
    return event.site, event.event_id, (*content, event.ancestry)


def serve(requests: BinaryIO, answers: BinaryIO) -> None:
    decoder = msgspec.msgpack.Decoder(VerifyRequest)
    while len(head := requests.read(HEAD_BYTES)) == HEAD_BYTES:
        request = decoder.decode(requests.read(int.from_bytes(head)))
        opened = open_events_untrusted(request.events, mesh_id=request.mesh_id, key_of=dict(request.keys).get)
        answers.write(encode([_fields_of(each) if isinstance(each, Event) else None for each in opened]))
        answers.flush()


def main() -> None:
    if hasattr(os, "nice"):
        os.nice(_NICENESS)
    tune_gc()
    serve(sys.stdin.buffer, sys.stdout.buffer)
