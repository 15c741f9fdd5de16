"""Ed25519 signatures with libsodium's rules: canonical S and no small-order points (profile §3).

Keys are stored as COSE_Key (RFC 9052 §7). pycose is imported lazily: it is slow to load, and reading needs no key.
"""

from __future__ import annotations

from typing import Any

import nacl.bindings
import nacl.exceptions

from meshnode.errors import CodecError

SEED_BYTES = 32
PUBLIC_KEY_BYTES = 32
SIGNATURE_BYTES = 64

_COSE_KEY_BYTES = 1024  # far above the size of an Ed25519 key; rejects unrelated files early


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


def public_from_cose(data: bytes) -> bytes:
    key = _decode_cose(data)
    public_key: bytes = key.x
    if len(public_key) != PUBLIC_KEY_BYTES:
        raise CodecError("the COSE_Key holds no Ed25519 public key")
    return public_key


def private_from_cose(data: bytes) -> bytes:
    """Return the seed from a COSE_Key. Raises CodecError if it does not match the public key."""
    key = _decode_cose(data)
    seed: bytes = key.d
    if len(seed) != SEED_BYTES:
        raise CodecError("the COSE_Key holds no Ed25519 private key")
    if secret_key_from_seed(seed)[0] != key.x:
        raise CodecError("the COSE_Key's public and private keys do not match")
    return seed


def _encode_cose(public_key: bytes, seed: bytes) -> bytes:
    """Encode a key pair, or only the public key if `seed` is empty."""
    from pycose.keys.curves import Ed25519
    from pycose.keys.okp import OKPKey

    encoded: bytes = OKPKey(crv=Ed25519, x=public_key, d=seed).encode()
    return encoded


def _decode_cose(data: bytes) -> Any:
    from pycose.keys.cosekey import CoseKey
    from pycose.keys.curves import Ed25519
    from pycose.keys.okp import OKPKey

    if len(data) > _COSE_KEY_BYTES:
        raise CodecError(f"a COSE_Key of {len(data)} bytes is too large to be a site key")
    try:
        key: Any = CoseKey.decode(data)
    except Exception as error:  # pycose raises KeyError, TypeError, cbor2's errors and its own
        raise CodecError(f"not a COSE_Key: {error}") from None
    # Re-encoding the public (`x`) and private (`d`) parts rejects extra fields and other encodings.
    if not isinstance(key, OKPKey) or key.crv is not Ed25519 or _encode_cose(key.x, key.d) != data:
        raise CodecError("the COSE_Key is not an Ed25519 key in meshnode's format")
    return key
