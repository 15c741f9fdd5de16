"""Decide which rows must keep their history until a value's author has confirmed it (profile §27.8).

An author whose store was set back may overwrite its own lost write without having seen it. Only the author can tell,
once it has that write again, so nobody may drop the write before then.
"""

from __future__ import annotations

from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.features.progress import report_store
from meshnode.model.event import Event
from meshnode.store.delivery import resend_queue
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log import event_log, pauses, relay_positions
from meshnode.store.sqlite.database import Tx
from meshnode.wire.stream_state import BUNDLE_PATH, PATH


class AwaitedAuthors:
    """The other active members that may lack events of their own, as of one transaction."""

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context, self._tx = context, tx
        self._active = {each.site for each in context.membership.members() if each.cutoff is None} - {context.site}
        self._reports = report_store.read_all(tx)
        self._confirmed_to = {site: to for site in self._active if (to := self._confirmed_position(site)) is not None}
        lost = {site: [each for each, _ in pauses.with_lost_events(tx, context.sites, site)] for site in self._active}
        self._lost_in = {site: found for site, found in lost.items() if found}

    def of_row(self, table_no: int, key: bytes) -> set[bytes]:
        """Return the authors that have an earlier write in a row, and have yet to confirm one of their writes to it."""
        if not (self._confirmed_to or self._lost_in):
            return set()
        events = event_log.of_row(self._tx, table_no, key, annotations=True)
        unconfirmed = {event.site for position, event in events if self._is_unconfirmed(position, event)}
        return unconfirmed.intersection(event.site for _, event in events[:-1])

    def _is_unconfirmed(self, position: int, event: Event) -> bool:
        is_lost = pauses.containing(self._lost_in.get(event.site, ()), event.hlc) is not None
        return is_lost or position > self._confirmed_to.get(event.site, position)

    def _confirmed_position(self, author: bytes) -> int | None:
        """Return the log position up to which an author has confirmed its events, or None if it has confirmed all.

        Those that it sent over a connection need nothing more, because the hello would have shown it any loss.
        """
        tx, paths = self._tx, (PATH, BUNDLE_PATH)
        if (number := self._context.sites.find(tx, author)) is None:
            return None
        # The two devices may never meet. A relay that has the events then waits for the author instead.
        report = self._reports.get(author)
        relays = [report.via] if report is not None and report.via in self._active else []
        try:
            if any(resend_queue.answers(tx, Stream(author, number, path), 1) for path in paths):
                return 0  # its open request may be for its own events
            streams = (PeerDelivery(tx, site, path) for site in (author, *relays) if site for path in paths)
            confirmed = max(each.acknowledged.others for each in streams)
            return confirmed if confirmed < relay_positions.up_to(tx, number) else None
        except CorruptStateError:
            return 0
