"""Cache batches, so that peers at the same log position share one read and one compression (protocol §8).

Only a frame's events are cached; its epoch, number and clock differ per stream. Entries are invalidated when log rows
change, as shown by `Tx.log_touched` or, for other connections, by `data_version`. Batches that expire are not cached.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from meshnode.engine.core.writer_state import Cache
from meshnode.engine.delivery.peer_filter import TableFilter
from meshnode.store.delivery import offers
from meshnode.store.delivery.offers import FrameContent
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.wire.deflate import deflated_events

KEPT: Final = 8  # batches cached; peers that are further apart read the log separately


class _Key(NamedTuple):
    """A cache key: everything that determines a batch, apart from the log rows."""

    after: int  # the log position that the batch follows
    author_no: int  # the only site whose events are included
    filter: str
    most: int  # the limit on events
    version: int  # SQLite's data_version


class BatchContent(msgspec.Struct):
    """The events for one frame, with their lazily compressed form."""

    events: FrameContent
    last: int = 0  # if it is cached, the end of the log when it was read
    _deflated: bytes | None = None
    _tried: bool = False

    def deflated(self) -> bytes | None:
        """Return the compressed events, or None if they are to be sent uncompressed. Computed once."""
        if not self._tried:
            self._deflated = deflated_events(self.events.data)
            self._tried = True
        return self._deflated


@dataclass(slots=True)
class BatchCache(Cache):
    """The most recent batches, oldest first. Used on the writer thread only."""

    _contents: dict[_Key, BatchContent] = field(default_factory=dict)

    def log_changed(self) -> None:
        self._contents.clear()

    def events_after(
        self, tx: Tx, position: int, peer_no: int, allowed: TableFilter, last: int, most: int, author_no: int
    ) -> BatchContent:
        """Return up to `most` events after `position` for a peer. The result is shared and must not be modified.

        `last` is the end of the log. `author_no` selects one author.
        """
        version = fetch_cached(tx, "PRAGMA data_version")[0][0]
        # One author's events are the same for every peer, so the key leaves the peer out.
        key = _Key(position, author_no, allowed.text, most, version)
        if tx.log_touched:  # this transaction has changed or deleted log rows
            self.log_changed()
        content = self._contents.get(key)
        # A batch that reached the end of the log is outdated once the log has grown.
        if content is not None and (content.last == last or not content.events.exhausted):
            return content
        events = offers.events_after(tx, position, peer_no, allowed, last, most, author_no=author_no)
        content = BatchContent(events, last)
        # `expires` means that the policy limits the age of some of these events, so a cached batch could become stale.
        if events.positions and not allowed.expires and not tx.log_touched:
            self._keep(key, content)
        return content

    def _keep(self, key: _Key, content: BatchContent) -> None:
        self._contents.pop(key, None)
        self._contents[key] = content
        if len(self._contents) > KEPT:
            del self._contents[next(iter(self._contents))]
