"""Commitments and the six-digit comparison code for pairing without an invite (protocol §10.4).

Each side commits to its nonce before it learns the other's. A man in the middle therefore cannot steer the two codes to
match, and succeeds only once in a million comparisons.
"""

import hmac
from enum import Enum

import msgspec

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256

NO_MESH = bytes(16)  # external_aad of the key bindings, since the devices share no mesh yet
NONCE_BYTES = 32  # long enough for the commitment to hide it

_COMMITMENT = "meshnode nearby commitment v1"
_CODE = "meshnode nearby code v1"
_DIGITS = 6


class PairingRole(Enum):
    HOST = "host"  # the member, which accepts the connection
    GUEST = "guest"  # the joining device


class Party(msgspec.Struct, frozen=True):
    """The keys of one side, as authenticated by TLS."""

    public_key: bytes
    spki: bytes


class NearbyParties(msgspec.Struct, frozen=True):
    """Both sides of a connection, taken from TLS and never from frames."""

    host: Party
    guest: Party

    def of(self, role: PairingRole) -> Party:
        return self.host if role is PairingRole.HOST else self.guest


def commitment(ends: NearbyParties, role: PairingRole, nonce: bytes) -> bytes:
    """Return a commitment to `nonce`, bound to the role and keys so that it cannot be replayed."""
    own = ends.of(role)
    return blake3_256(cbor.encode([_COMMITMENT, role.value, own.public_key, own.spki, nonce]))


def matches_commitment(ends: NearbyParties, role: PairingRole, committed: bytes, nonce: bytes) -> bool:
    return hmac.compare_digest(committed, commitment(ends, role, nonce))


def comparison_code(ends: NearbyParties, nonce_host: bytes, nonce_guest: bytes) -> str:
    """Return six digits that match on both devices if both see the same two parties."""
    host, guest = ends.host, ends.guest
    t = cbor.encode([_CODE, host.public_key, host.spki, guest.public_key, guest.spki, nonce_host, nonce_guest])
    return str(int.from_bytes(blake3_256(t)[:8], "big") % 10**_DIGITS).zfill(_DIGITS)
