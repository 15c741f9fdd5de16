"""Encode site keys as COSE_Key (RFC 9052 §7) for the keyring and for key files.

pycose is imported lazily, because it is slow to load and read-only commands need no key.
"""

from __future__ import annotations

from typing import Any

from meshnode.codec.ed25519 import PUBLIC_KEY_BYTES, SEED_BYTES, secret_key_from_seed
from meshnode.errors import CodecError

_COSE_KEY_BYTES = 1024  # far above the size of an Ed25519 key; rejects unrelated files early


def public_to_cose(public_key: bytes) -> bytes:
    if len(public_key) != PUBLIC_KEY_BYTES:
        raise CodecError(f"an Ed25519 public key must be {PUBLIC_KEY_BYTES} bytes, got {len(public_key)}")
    return _encode(public_key, b"")


def private_to_cose(seed: bytes) -> bytes:
    public_key, _ = secret_key_from_seed(seed)
    return _encode(public_key, seed)


def public_from_cose(data: bytes) -> bytes:
    key = _decode(data)
    public_key: bytes = key.x
    if len(public_key) != PUBLIC_KEY_BYTES:
        raise CodecError("the COSE_Key holds no Ed25519 public key")
    return public_key


def private_from_cose(data: bytes) -> bytes:
    """Return the seed from a COSE_Key. Raises CodecError if it does not match the public key."""
    key = _decode(data)
    seed: bytes = key.d
    if len(seed) != SEED_BYTES:
        raise CodecError("the COSE_Key holds no Ed25519 private key")
    if secret_key_from_seed(seed)[0] != key.x:
        raise CodecError("the COSE_Key's public and private keys do not match")
    return seed


def _encode(public_key: bytes, seed: bytes) -> bytes:
    """Encode a key pair, or only the public key if `seed` is empty."""
    from pycose.keys.curves import Ed25519
    from pycose.keys.okp import OKPKey

    encoded: bytes = OKPKey(crv=Ed25519, x=public_key, d=seed).encode()
    return encoded


def _decode(data: bytes) -> Any:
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
    if not isinstance(key, OKPKey) or key.crv is not Ed25519 or _encode(key.x, key.d) != data:
        raise CodecError("the COSE_Key is not an Ed25519 key in meshnode's format")
    return key
