"""Decide which of two links to the same site to keep. No I/O (profile §7.5)."""

from __future__ import annotations

from enum import Enum


class Keep(Enum):
    """The choice between an older live link and a newly authenticated one."""

    NEWER = "newer"  # one end dialed both: the older one is dead or about to be
    AS_ACCEPTED = "as-accepted"  # we dialed both concurrently, so the acceptor decides which is newer
    OLDER_IF_ALIVE = "older-if-alive"  # crossed, and the older was dialed by the smaller site
    NEWER_IF_ALIVE = "newer-if-alive"  # crossed, and the newer was dialed by the smaller site


def decide(
    own_site: bytes, peer_site: bytes, *, older_opened_by_us: bool, newer_opened_by_us: bool, overlapping: bool
) -> Keep:
    """Choose a link, such that both sides agree regardless of which link each saw first.

    `overlapping` means that the newer link was dialed before the older was confirmed, so the peer may have seen them in
    the opposite order.
    """
    if older_opened_by_us == newer_opened_by_us:
        return Keep.AS_ACCEPTED if newer_opened_by_us and overlapping else Keep.NEWER
    ours_wins = own_site < peer_site
    return Keep.OLDER_IF_ALIVE if older_opened_by_us == ours_wins else Keep.NEWER_IF_ALIVE
