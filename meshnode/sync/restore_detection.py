"""Detect a restore from an old copy: a peer claims own events that this node does not know (profile §8).

A *claim* is the HLC of the newest event by this device that the peer has. Returning `RolledBack` makes the driver
request our own history. A claim beyond the skew bound waits for our clock.

Each claimed HLC is requested once per connection, because the peer may no longer have the event. It is requested once
more if an earlier request was in progress, since that answer covers only what the peer had when it began.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from meshnode.model.hlc import ZERO, Hlc, beyond_skew
from meshnode.sync.effects import RolledBack
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import FEATURE_COVERING, WHAT_SITE, Request


class RestoreDetector:
    """State for one connection. `outstanding` arguments are this node's outstanding requests to the peer, as CBOR."""

    __slots__ = ("_deferred", "_in_progress", "_requested", "_site")

    def __init__(self, site: bytes) -> None:
        self._site = site
        self._requested = ZERO  # the highest claimed HLC requested so far
        self._in_progress: frozenset[bytes] = frozenset()  # requests whose answers may predate that event
        self._deferred: Hlc | None = None  # claimed in the hello, but still beyond the skew bound

    def hello_received(self, claimed: Hlc, *, skewed: bool, known: Hlc, outstanding: Iterable[bytes]) -> None:
        """Record the claim in the peer's hello. `known` is the HLC of the newest own event that we have.

        The handshake sends the request for it, unless it is `skewed`. Then `time_passed` does so later.
        """
        if skewed:
            self._deferred = claimed if claimed > known else None
            return
        self._requested = claimed
        if claimed > known:
            self._in_progress = self._own_history_requests(outstanding)

    def claim_received(self, claimed: Hlc | None, outstanding: Iterable[bytes]) -> list[RolledBack]:
        """Request our history if the peer's watermarks claim a newer own event than was requested."""
        return [] if claimed is None or claimed <= self._requested else self._request(claimed, outstanding)

    def requests_answered(self, requests: Collection[bytes], known: Hlc) -> list[RolledBack]:
        """Request again if these answers did not bring the claimed event. `known` is our newest own event."""
        if self._in_progress.isdisjoint(requests):  # none of them was already in progress when the claim arrived
            return []
        self._in_progress = frozenset()
        return [RolledBack(self._requested)] if self._requested > known else []

    def time_passed(self, now_ms: int, outstanding: Iterable[bytes]) -> list[RolledBack]:
        """Request a deferred claim once it is within the skew bound."""
        deferred = self._deferred
        if deferred is None or beyond_skew(deferred.physical, now_ms):
            return []
        self._deferred = None
        return self._request(max(deferred, self._requested), outstanding)

    def _request(self, claimed: Hlc, outstanding: Iterable[bytes]) -> list[RolledBack]:
        self._requested = claimed
        self._in_progress = self._own_history_requests(outstanding)
        return [RolledBack(claimed)]

    def _own_history_requests(self, outstanding: Iterable[bytes]) -> frozenset[bytes]:
        """Return the IDs of those encoded requests that ask for this site's own events."""
        # Stored requests may use the feature `covering`, whether or not this peer supports it.
        decoded = (decode_control_untrusted(body, frozenset({FEATURE_COVERING})) for body in outstanding)
        return frozenset(
            each.id
            for each in decoded
            if isinstance(each, Request) and (each.what, each.site) == (WHAT_SITE, self._site)
        )
