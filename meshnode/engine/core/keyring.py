"""The view of the membership that event validation needs (profile §6, §9)."""

from __future__ import annotations

from typing import Protocol

from meshnode.model.hlc import Hlc


class Keyring(Protocol):
    """An immutable snapshot of the sites' keys and write permissions. Thread-safe."""

    def key_of(self, site: bytes) -> bytes | None:
        """Return the site's public key, or None if it was never vouched for (`unknown-signer`)."""

    def judge(self, site: bytes, hlc: Hlc) -> str | None:
        """Return the reason to drop this site's event at this HLC, or None if it is acceptable."""

    def retired(self, site: bytes) -> Hlc | None:
        """Return the site's cutoff, or None if it is not retired."""
