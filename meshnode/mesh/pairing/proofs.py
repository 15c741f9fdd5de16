"""The transcript, MACs and signature of the invite handshake (protocol §10).

`ends` are the two parties, and `t` is the transcript. An `spki` is the hash of a TLS public key.
"""

import hmac
from dataclasses import dataclass, field

from meshnode.codec import cbor, ed25519
from meshnode.codec.digest import derive_key, keyed_hash
from meshnode.model.site import SiteKey

NONCE_BYTES = 16

_LABEL = "meshnode pairing v1"
_KEY_CONTEXT = "meshnode 2026 invite v1"


@dataclass(frozen=True, slots=True)
class PairingParties:
    """The identities of both sides, taken from the invite and from TLS, never from frames."""

    mesh_id: bytes
    inviter: bytes
    inviter_spki: bytes
    joiner_public_key: bytes
    joiner_spki: bytes


def transcript(ends: PairingParties, nonce_i: bytes, nonce_j: bytes) -> bytes:
    """Return the transcript T, which binds a proof to one connection, key and attempt."""
    return cbor.encode(
        [
            _LABEL,
            ends.mesh_id,
            ends.inviter,
            ends.inviter_spki,
            ends.joiner_public_key,
            ends.joiner_spki,
            nonce_i,
            nonce_j,
        ]
    )


def joiner_mac(secret: bytes, t: bytes) -> bytes:
    return keyed_hash(derive_key(_KEY_CONTEXT, secret), t + b"joiner")


def inviter_mac(secret: bytes, t: bytes) -> bytes:
    return keyed_hash(derive_key(_KEY_CONTEXT, secret), t + b"inviter")


def joiner_signature(key: SiteKey, t: bytes) -> bytes:
    """Return the joiner's proof that it holds the site key in its TLS binding."""
    return key.sign(t)


@dataclass(frozen=True, slots=True)
class Proof:
    """The content of `pair`, with the transcript as the inviter computed it."""

    ends: PairingParties
    transcript: bytes = field(repr=False)
    public_key: bytes
    mac: bytes = field(repr=False)
    signature: bytes = field(repr=False)

    def holds(self, secret: bytes) -> bool:
        """Verify the key, MAC and signature, in constant time and without short-circuiting."""
        same_key = hmac.compare_digest(self.public_key, self.ends.joiner_public_key)
        same_mac = hmac.compare_digest(self.mac, joiner_mac(secret, self.transcript))
        signed = ed25519.verify(self.ends.joiner_public_key, self.transcript, self.signature)
        return same_key & same_mac & signed


def verify_inviter_proof(secret: bytes, t: bytes, mac: bytes) -> bool:
    """Return whether `paired` came from the invite's creator, on this connection."""
    return hmac.compare_digest(mac, inviter_mac(secret, t))
