"""msgspec's encoders, for data of any size.

Its own `encode` crashes the process if there is no memory for the result. `encode_into` raises MemoryError instead.
"""

from collections.abc import Callable
from typing import Any, Literal

from msgspec import json, msgpack

Hook = Callable[[Any], Any]
Encode = Callable[[Any], bytes]


def msgpack_encoder(enc_hook: Hook | None = None) -> Encode:
    return _through_buffer(msgpack.Encoder(enc_hook=enc_hook).encode_into)


def json_encoder(enc_hook: Hook | None = None, order: Literal["sorted"] | None = None) -> Encode:
    return _through_buffer(json.Encoder(enc_hook=enc_hook, order=order).encode_into)


def _through_buffer(encode_into: Callable[[Any, bytearray], None]) -> Encode:
    def encode(value: Any) -> bytes:
        buffer = bytearray()
        encode_into(value, buffer)
        return bytes(buffer)

    return encode
