"""Site keys, the site ids derived from them, and the public mesh tag (protocol §3)."""

from dataclasses import dataclass, field

from meshnode.codec import ed25519
from meshnode.codec.digest import blake3_256, derive_key
from meshnode.errors import IdentityError

SITE_BYTES = 16
MESH_TAG_BYTES = 8
_DATABASE_CONTEXT = "meshnode 2026 database key v1"
_TAG_CONTEXT = "meshnode 2026 mesh tag v1"
_HEX_DIGITS = frozenset("0123456789abcdef")


def site_id_of(public_key: bytes) -> bytes:
    if len(public_key) != ed25519.PUBLIC_KEY_BYTES:
        raise IdentityError(f"a site's public key must be {ed25519.PUBLIC_KEY_BYTES} bytes, got {len(public_key)}")
    return blake3_256(public_key)[:SITE_BYTES]


def site_text(site: bytes) -> str:
    """Format a site id as 32 lowercase hex digits."""
    return site.hex()


def short_text(site: bytes) -> str:
    """Abbreviate a site id to 8 hex digits for display."""
    return site.hex()[:8]


def parse_site(text: str) -> bytes:
    """Parse a site id from hex. Raises IdentityError if it is malformed."""
    if len(text) != 2 * SITE_BYTES or not _HEX_DIGITS.issuperset(text):
        raise IdentityError(f"a site id must be {2 * SITE_BYTES} lowercase hex digits, got {text[:64]!r}")
    return bytes.fromhex(text)


def mesh_tag(mesh_id: bytes) -> bytes:
    """Derive the public tag by which members discover each other. It does not reveal the mesh id."""
    return derive_key(_TAG_CONTEXT, mesh_id, MESH_TAG_BYTES)


@dataclass(frozen=True, slots=True)
class SiteKey:
    """A site's signing key. The secret is excluded from the repr to keep it out of logs."""

    public_key: bytes
    site: bytes
    secret: bytes = field(repr=False)

    @classmethod
    def from_seed(cls, seed: bytes) -> SiteKey:
        public_key, secret = ed25519.secret_key_from_seed(seed)
        return cls(public_key, site_id_of(public_key), secret)

    @property
    def seed(self) -> bytes:
        return self.secret[: ed25519.SEED_BYTES]

    def database_key(self) -> bytes:
        return derive_key(_DATABASE_CONTEXT, self.seed)

    def sign(self, message: bytes) -> bytes:
        return ed25519.sign(self.secret, message)
