"""Ed25519 signatures with libsodium's rules: canonical S and no small-order points (profile §3)."""

from __future__ import annotations

import nacl.bindings
import nacl.exceptions

from meshnode.errors import CodecError

SEED_BYTES = 32
PUBLIC_KEY_BYTES = 32
SIGNATURE_BYTES = 64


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
