"""Whether this copy of a database may offer anything to others (profile §8, "incarnation")."""

from __future__ import annotations

from typing import Final

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

DUPLICATE_IDENTITY: Final = "twin"  # when somebody saw this site live twice


def may_publish(tx: Tx, beside: bytes | None) -> bool:
    """Whether it is known which copy this is; `beside` is the incarnation kept beside the key."""
    return bool(meta.read(tx, meta.INCARNATION) == beside) and meta.read(tx, DUPLICATE_IDENTITY) is None
