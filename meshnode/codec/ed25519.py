"""Ed25519 signatures with libsodium's rules: canonical S and no small-order points (protocol §3).

Keys are stored as COSE_Key (RFC 9052 §7). pycose is slow to load, so it is imported only to write one.
"""

import re

import nacl.bindings
import nacl.exceptions

from meshnode.errors import CodecError

SEED_BYTES = 32
PUBLIC_KEY_BYTES = 32
SIGNATURE_BYTES = 64

# The CBOR map {kty: OKP, crv: Ed25519, x: public key, d: seed}, as pycose encodes it.
_PRIVATE_COSE_KEY = re.compile(rb"\xa4\x01\x01\x20\x06\x21\x58\x20(?P<x>.{32})\x23\x58\x20(?P<d>.{32})", re.DOTALL)


def secret_key_from_seed(seed: bytes) -> tuple[bytes, bytes]:
    """Derive the public key and the 64-byte secret key (seed and public key) from a 32-byte seed."""
    if len(seed) != SEED_BYTES:
        raise CodecError(f"an Ed25519 seed must be {SEED_BYTES} bytes, got {len(seed)}")
    return nacl.bindings.crypto_sign_seed_keypair(seed)


def sign(secret_key: bytes, message: bytes) -> bytes:
    """Sign `message` deterministically with a 64-byte secret key."""
    return nacl.bindings.crypto_sign(message, secret_key)[:SIGNATURE_BYTES]


def verify(public_key: bytes, message: bytes, signature: bytes) -> bool:
    # libsodium reads fixed sizes from its pointers, so check the lengths first.
    if len(public_key) != PUBLIC_KEY_BYTES or len(signature) != SIGNATURE_BYTES:
        return False
    try:
        nacl.bindings.crypto_sign_open(signature + message, public_key)
    except nacl.exceptions.BadSignatureError:
        return False
    return True


def public_to_cose(public_key: bytes) -> bytes:
    if len(public_key) != PUBLIC_KEY_BYTES:
        raise CodecError(f"an Ed25519 public key must be {PUBLIC_KEY_BYTES} bytes, got {len(public_key)}")
    return _encode_cose(public_key, b"")


def private_to_cose(seed: bytes) -> bytes:
    public_key, _ = secret_key_from_seed(seed)
    return _encode_cose(public_key, seed)


def private_from_cose(data: bytes) -> bytes:
    """Return the seed from a COSE_Key. Raises CodecError for any other encoding, or a public key that differs."""
    if (key := _PRIVATE_COSE_KEY.fullmatch(data)) is None:
        raise CodecError("not a private Ed25519 COSE_Key in meshnode's format")
    if secret_key_from_seed(key["d"])[0] != key["x"]:
        raise CodecError("the COSE_Key's public and private keys do not match")
    return key["d"]


def _encode_cose(public_key: bytes, seed: bytes) -> bytes:
    """Encode a key pair, or only the public key if `seed` is empty."""
    from pycose.keys.curves import Ed25519
    from pycose.keys.okp import OKPKey

    encoded: bytes = OKPKey(crv=Ed25519, x=public_key, d=seed).encode()
    return encoded
