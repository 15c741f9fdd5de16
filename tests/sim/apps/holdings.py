"""The events that each device has had, and those that others have reported to it. Recording changes no schedule."""

import sqlite3
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import NamedTuple
from unittest.mock import patch

from meshnode.engine.core.context import Context
from meshnode.engine.delivery import inbox
from meshnode.home.directory import Home
from meshnode.mesh.progress import report_store
from meshnode.model.event import Event, parse_event_untrusted, split_event_untrusted
from meshnode.model.hlc import Hlc
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.stored_events import load
from meshnode.sync import session
from meshnode.wire.frames import Hello, Offer, Watermarks
from meshnode.wire.offer_encoding import unpack
from sim.apps.device import Device

LOG = "SELECT site, physical, logical, id_prefix, position FROM meshnode_log JOIN meshnode_sites ON no = site_no"


class EventId(NamedTuple):
    author: bytes
    hlc: Hlc
    prefix: int


class Report(NamedTuple):
    """A member has said that it has an author's event with this clock, and all earlier ones in `table`, if given."""

    member: bytes
    author: bytes
    hlc: Hlc
    table: str = ""


class Holdings:
    """A device's events are those seen in its log when it was read, which happens at least whenever its node stops."""

    def __init__(self, devices: list[Device]) -> None:
        self.events: dict[EventId, Event] = {}
        self.ever = defaultdict[Device, set[EventId]](set)
        self.in_this_store = defaultdict[Device, set[EventId]](set)  # since a crash or restore last replaced it
        self._reports = defaultdict[Device, set[Report]](set)  # likewise
        self._by_name = {each.name: each for each in devices}
        self._open: set[Device] = set()  # their nodes may be using their stores
        self._closed_ns: dict[Device, int] = {}  # the store's modification time

    @contextmanager
    def recording(self) -> Iterator[None]:
        handle, decode = session.SyncSession._control_frame_untrusted, session.decode_control_untrusted
        answer = inbox.wanted_indexes

        def on_frame(link: session.SyncSession, cbor: bytes, now_ms: int) -> object:
            effects = handle(link, cbor, now_ms)
            if not link.closed:
                self._reports[self._by_name[link._greeting.name]].update(_in(decode(cbor), link.peer))
            return effects

        def on_offer(context: Context, tx: Tx, stream: Stream, offer: Offer) -> tuple[int, ...]:
            (device,) = (each for each in self._by_name.values() if each.home == context.db.path.parent)
            self._reports[device].update(Report(stream.peer, each.site, each.hlc) for each in unpack(offer.events))
            return answer(context, tx, stream, offer)

        for device in self._by_name.values():
            device.before_start, device.after_stop = self._notice_replaced_store, self._read_closed_store
        with (
            patch.object(session.SyncSession, "_control_frame_untrusted", on_frame),
            patch.object(inbox, "wanted_indexes", on_offer),
        ):
            yield

    def read(self, device: Device) -> set[EventId]:
        """Return the events in a running device's log."""
        return self._read(device, store_of(device))

    def is_readable(self, device: Device) -> bool:
        """Return False while a node starts or stops, when it may take events without its log being read."""
        return device.is_running or device not in self._open

    def reports(self, device: Device) -> set[Report]:
        """Return what a running device has been told. Offers and progress reports count once they are stored."""
        signed = (each.signed for each in report_store.read_all(store_of(device)).values())
        relayed = {Report(each.site, group.site, group.newest) for each in signed for group in each.content.groups}
        return self._reports[device] | relayed

    def _read(self, device: Device, store: sqlite3.Connection) -> set[EventId]:
        found = set()
        for author, physical, logical, prefix, position in store.execute(LOG).fetchall():
            found.add(key := EventId(author, Hlc(physical, logical), prefix))
            if key not in self.events:
                (stored,) = store.execute("SELECT event FROM meshnode_log WHERE position = ?", (position,)).fetchone()
                data = load(store, stored)
                self.events[key] = parse_event_untrusted(split_event_untrusted(data), data)
        self.ever[device] |= found
        self.in_this_store[device] |= found
        return found

    def _read_closed_store(self, device: Device) -> None:
        path = Home(device.home).database_path
        with closing(sqlite3.connect(path)) as store:
            self._read(device, store)
        self._open.discard(device)
        self._closed_ns[device] = path.stat().st_mtime_ns

    def _notice_replaced_store(self, device: Device) -> None:
        self._open.add(device)
        if device in self._closed_ns and Home(device.home).database_path.stat().st_mtime_ns != self._closed_ns[device]:
            self.in_this_store[device].clear()
            self._reports[device].clear()


def store_of(device: Device) -> sqlite3.Connection:
    """Return the node's own connection, because a new one would parse the large schema every time."""
    return device.node._runtime.storage.engine.context.db._connection


def _in(frame: object, member: bytes) -> Iterator[Report]:
    if isinstance(frame, Hello):
        yield from (Report(member, author, hlc) for author, hlc in frame.max_hlc.items())
    if isinstance(frame, Watermarks):
        yield from (Report(member, x.site, Hlc(x.physical, x.logical), x.table) for x in frame.entries)
