"""Decide for which groups a peer's stream is complete and may advance watermarks (SSP/1 §14.2, profile §6).

The check fails closed. An epoch joined midway is complete for no group. A group with an unanswered request is
incomplete too, because some of its events were dropped here or never sent.
"""

from __future__ import annotations

import msgspec

from meshnode.engine.core.missed_events import covers
from meshnode.store.delivery import inbound
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import Request


class StreamCompleteness(msgspec.Struct, frozen=True):
    """The completeness of one stream within a transaction. The default, used for local writes, is complete."""

    peer: bytes = b""
    has_whole_epoch: bool = True  # every frame of the epoch was received
    requests: tuple[Request | None, ...] = ()  # our unanswered requests to the peer
    restored: tuple[Request | None, ...] = ()  # the same, but only relayed events may be missing

    def is_complete_for(self, site: bytes, schema: str, table: str) -> bool:
        """Return whether the stream has delivered this group without gaps so far."""
        # A request made after our restore only concerns events that the peer relays, not those that it wrote.
        unanswered = self.requests if site == self.peer else (*self.requests, *self.restored)
        return self.has_whole_epoch and not any(covers(each, site, schema, table) for each in unanswered)


def read_completeness(tx: Tx, stream: Stream) -> StreamCompleteness:
    """Read a stream's current completeness. Committing an `answered` frame changes it."""
    unanswered = inbound.incomplete_requests(tx, stream)
    return StreamCompleteness(
        stream.peer,
        inbound.is_complete(tx, stream),
        tuple(request for request, restored in unanswered if not restored),
        tuple(request for request, restored in unanswered if restored),
    )
