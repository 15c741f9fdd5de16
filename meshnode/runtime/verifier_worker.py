"""A process that verifies events for a node: it holds no secret, opens no file, and ends when its input does.

It tells what each event that passes the door's first step (profile §6) says, and nothing of the others: those are
looked at again by the node, which gives the reason. Signatures are verified without the GIL, but a thread needs it back
after every one of them, and waits for a writer that keeps it for milliseconds.
"""

from __future__ import annotations

import os
import sys
from typing import Any, BinaryIO, Final, TypeAlias

import msgspec

from meshnode.model.event import Event, open_events_untrusted
from meshnode.model.hlc import Hlc
from meshnode.util.gc_tuning import tune_gc

HEAD_BYTES: Final = 4  # the length of a question or an answer, in network order
_NICENESS: Final = 5  # where cores are few, the program's event loop and the writer come first

_Said: TypeAlias = tuple[str, str, dict[str, Any] | None, bytes, dict[str, Any] | None, Hlc]
_Opened: TypeAlias = tuple[bytes, bytes, _Said]
"""The fields of an event before its bytes, which the node has, and those behind them."""

_decode_answer = msgspec.msgpack.Decoder(list[_Opened | None]).decode


class VerifyRequest(msgspec.Struct, frozen=True, array_like=True):
    """One batch."""

    mesh_id: bytes
    keys: list[tuple[bytes, bytes]]  # site and public key of whoever may have signed
    events: list[bytes]


def encode(message: VerifyRequest | list[_Opened | None]) -> bytes:
    """What goes through a pipe, either way."""
    body = msgspec.msgpack.encode(message)
    return len(body).to_bytes(HEAD_BYTES) + body


def decode_results(asked: VerifyRequest, answer: bytes) -> list[Event | None]:
    """The events that passed, None for each other one; ValueError or DecodeError where it is no answer to this."""
    return [
        None if opened is None else Event(opened[0], opened[1], data, *opened[2])
        for data, opened in zip(asked.events, _decode_answer(answer), strict=True)
    ]


def _told(event: Event) -> _Opened:
    return event.site, event.event_id, (event.schema, event.table, event.key, event.key_bytes, event.columns, event.hlc)


def serve(requests: BinaryIO, answers: BinaryIO) -> None:
    """Answer batch after batch until there are no more."""
    decoder = msgspec.msgpack.Decoder(VerifyRequest)
    while len(head := requests.read(HEAD_BYTES)) == HEAD_BYTES:
        asked = decoder.decode(requests.read(int.from_bytes(head)))
        opened = open_events_untrusted(asked.events, mesh_id=asked.mesh_id, key_of=dict(asked.keys).get)
        answers.write(encode([_told(each) if isinstance(each, Event) else None for each in opened]))
        answers.flush()


def main() -> None:
    """The process."""
    if hasattr(os, "nice"):
        os.nice(_NICENESS)
    tune_gc()
    serve(sys.stdin.buffer, sys.stdout.buffer)
