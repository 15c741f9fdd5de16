"""Keep a copied database from publishing under the original's identity (profile §8.8)."""

from __future__ import annotations

from typing import Final

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

DUPLICATE_IDENTITY: Final = "twin"  # meta key: when this site was seen running twice


def may_publish(tx: Tx, beside: bytes | None) -> bool:
    """Return whether the database matches `beside`, the incarnation stored with the key, and has no known duplicate."""
    return bool(meta.read(tx, meta.INCARNATION) == beside) and meta.read(tx, DUPLICATE_IDENTITY) is None
