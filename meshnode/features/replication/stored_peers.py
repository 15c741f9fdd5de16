"""What the database remembers of peers when the network starts: whom it met, where, and until when it invites."""

from __future__ import annotations

from dataclasses import dataclass

from meshnode.features.pairing import invite_store
from meshnode.store.delivery import peers
from meshnode.store.sqlite.database import Tx


@dataclass(frozen=True, slots=True)
class StoredPeers:
    """As it was when the last run ended."""

    met: frozenset[bytes]
    addresses: dict[bytes, list[str]]
    answer_until: int  # pairing is answered until then


def load_stored_peers(tx: Tx) -> StoredPeers:
    """Read it."""
    return StoredPeers(frozenset(peers.read_all(tx)), peers.addresses(tx), invite_store.answered_until(tx) or 0)
