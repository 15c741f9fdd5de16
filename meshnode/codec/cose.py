"""Sign and verify untagged COSE_Sign1 messages in their canonical encoding (protocol §4, SSP/1 §1, §4).

The protected header holds exactly an algorithm, a content type and a 16-byte key id (kid), and the message is
deterministic CBOR. Only the payload length varies, so a message can be split by comparing bytes, and no CBOR decoder
runs before the signature is verified.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

import msgspec

from meshnode.codec.cbor import head
from meshnode.codec.ed25519 import SIGNATURE_BYTES, verify
from meshnode.errors import BadSignatureError, MalformedError, UnknownSignerError

KID_BYTES: Final = 16

_ARRAY_OF_4: Final = b"\x84"
_EMPTY_MAP: Final = b"\xa0"
_SIGNATURE_HEAD: Final = b"\x58\x40"
_TAIL: Final = len(_SIGNATURE_HEAD) + SIGNATURE_BYTES
_SIGNATURE1: Final = b"\x84\x6aSignature1"


class Envelope(msgspec.Struct, frozen=True, gc=False):
    content_type: str
    kid: bytes
    payload: bytes
    signature: bytes
    protected_item: bytes  # the protected header as an encoded byte string, as Signature1 repeats it
    payload_item: bytes  # the payload as an encoded byte string


def byte_string(data: bytes) -> bytes:
    return head(0x40, len(data)) + data


@lru_cache(maxsize=16)
def _prefix(content_type: str) -> bytes:
    """Return the bytes of a message that precede the kid."""
    text = content_type.encode()
    # {1: -8 (EdDSA), 3: content type, 4: kid}
    header = b"\xa3\x01\x27\x03" + head(0x60, len(text)) + text + b"\x04" + head(0x40, KID_BYTES)
    return _ARRAY_OF_4 + head(0x40, len(header) + KID_BYTES) + header


def seal(
    content_type: str, kid: bytes, payload: bytes, *, external_aad: bytes, sign: Callable[[bytes], bytes]
) -> bytes:
    return seal_all(content_type, kid, [payload], external_aad=external_aad, sign=sign)[0]


def seal_all(
    content_type: str, kid: bytes, payloads: Iterable[bytes], *, external_aad: bytes, sign: Callable[[bytes], bytes]
) -> list[bytes]:
    opening = _prefix(content_type) + kid
    # The start of `signature_input`, built once. Without its array head, `opening` is the protected header.
    context = _SIGNATURE1 + opening[1:] + byte_string(external_aad)
    items = list(map(byte_string, payloads))
    return [b"".join((opening, _EMPTY_MAP, item, _SIGNATURE_HEAD, sign(context + item))) for item in items]


def largest_payload(content_type: str, limit: int) -> int:
    """Return the size of the largest payload whose message fits in `limit` bytes."""
    room = limit - len(_prefix(content_type)) - KID_BYTES - len(_EMPTY_MAP) - _TAIL
    return room - len(head(0x40, room))


def content_type_of_untrusted(data: bytes, candidates: Iterable[str]) -> str | None:
    """Return the content type that the message claims, or None if it is not among `candidates`."""
    for content_type in candidates:
        if data.startswith(_prefix(content_type)):
            return content_type
    return None


def kid_at(data: bytes, content_type: str) -> bytes:
    """Return the bytes at the kid's offset without validating the message."""
    start = len(_prefix(content_type))
    return data[start : start + KID_BYTES]


def split_untrusted(data: bytes, content_type: str) -> Envelope:
    """Split a message into its parts. Raises MalformedError unless its encoding is canonical."""
    prefix = _prefix(content_type)
    kid_end = len(prefix) + KID_BYTES
    payload_start = kid_end + 1
    # The remaining size determines the payload length, and therefore the only valid head.
    rest = len(data) - payload_start - _TAIL
    if rest < 1 or not data.startswith(prefix):
        raise MalformedError(f"not a canonical COSE_Sign1 message of type {content_type}")
    # A head of 1, 2 or 3 bytes holds a length of up to 23, 255 or 65,535.
    head_bytes = 1 if rest <= 1 + 23 else 2 if rest <= 2 + 255 else 3 if rest <= 3 + 65_535 else 5
    length = rest - head_bytes
    payload_head = head(0x40, length)
    signature_start = len(data) - _TAIL
    if (
        data[kid_end] != 0xA0  # the unprotected header must be an empty map
        or not data.startswith(payload_head, payload_start)
        or not data.startswith(_SIGNATURE_HEAD, signature_start)
        or len(payload_head) + length != rest  # some sizes, such as 25, fit no head and length
    ):
        raise MalformedError(f"not a canonical COSE_Sign1 message of type {content_type}")
    return Envelope(
        content_type,
        data[len(prefix) : kid_end],
        data[payload_start + len(payload_head) : signature_start],
        data[-SIGNATURE_BYTES:],
        data[1:kid_end],
        data[payload_start:signature_start],
    )


def signature_input(envelope: Envelope, external_aad: bytes) -> bytes:
    """Return the Signature1 structure that the signature covers (RFC 9052 §4.4)."""
    return _SIGNATURE1 + envelope.protected_item + byte_string(external_aad) + envelope.payload_item


def check_signature(envelope: Envelope, external_aad: bytes, public_key: bytes) -> None:
    """Raise BadSignatureError unless `public_key` signed the envelope for this mesh."""
    if not verify(public_key, signature_input(envelope, external_aad), envelope.signature):
        raise BadSignatureError(f"the signature by {envelope.kid.hex()} does not verify")


def check_envelope(envelope: Envelope, *, external_aad: bytes, key_of: Callable[[bytes], bytes | None]) -> None:
    """Raise UnknownSignerError or BadSignatureError unless a known site signed the envelope for this mesh.

    `external_aad` is signed but not sent, and names the mesh. `key_of` looks up a public key by site id.
    """
    public_key = key_of(envelope.kid)
    if public_key is None:
        raise UnknownSignerError(f"no key is known for site {envelope.kid.hex()}")
    check_signature(envelope, external_aad, public_key)


def open_untrusted(
    data: bytes, content_type: str, *, external_aad: bytes, key_of: Callable[[bytes], bytes | None]
) -> Envelope:
    """Check the envelope, signer and signature in that order, raising at the first failure (protocol §6)."""
    envelope = split_untrusted(data, content_type)
    check_envelope(envelope, external_aad=external_aad, key_of=key_of)
    return envelope
