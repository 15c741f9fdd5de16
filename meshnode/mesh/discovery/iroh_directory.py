"""Keep the members' signed iroh addresses, and exchange them over every link (protocol §23).

Nodes that do not use iroh also store and forward them, so that two members need never have met.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Protocol

import msgspec

from meshnode.engine.core.context import Context
from meshnode.errors import EnvelopeError, MeshError, UnknownSignerError
from meshnode.home.network_settings import NetworkSettings
from meshnode.limits import IROH_RECORDS
from meshnode.model.iroh_address import IrohAddress, IrohRecord, open_iroh_record_untrusted, seal_iroh_record
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.delivery import peers
from meshnode.store.sqlite.database import Tx
from meshnode.util.supervisor import report_success
from meshnode.wire.frames import IrohRecords

_PAUSE_S = 0.25  # minimum interval between rounds, which limits the cost of a flood of records
_FLUSH_S = 1.0  # the longest that storing may delay shutdown


class DirectorySession(Protocol):
    def send_iroh_records(self, frame: IrohRecords) -> None: ...


class _Peer(msgspec.Struct):
    issued_by_site: dict[bytes, int] = {}  # site -> issue time of the record that it is known to have
    unverified: list[bytes] = []  # new, or signed by a site that is not yet known here


class IrohDirectory:
    """Holds the newest record of each active member. `on_address` is called when another member's address changes."""

    def __init__(
        self, settings: NetworkSettings, storage: Storage, on_address: Callable[[bytes, IrohAddress | None], None]
    ) -> None:
        self._key, self._mesh_id = settings.key, settings.mesh_id
        self._storage = storage
        self._on_address = on_address
        self._records: dict[bytes, IrohRecord] = {}
        self._unsaved: set[bytes] = set()
        self._peers: dict[DirectorySession, _Peer] = {}
        self._own_address: IrohAddress | None = None
        self._reissued = False  # our address was signed again to outrank a peer's copy
        self._due = asyncio.Event()

    @property
    def last_own_address(self) -> IrohAddress | None:
        record = self._records.get(self._key.site)
        return None if record is None else record.address

    async def load(self) -> None:
        """Read the stored records. A damaged one is skipped, because peers send it again."""
        for data in await self._storage.read(peers.read_iroh_records):
            with suppress(EnvelopeError):
                self._accept(self._open_untrusted(data))
        self._unsaved.clear()  # `_accept` queued them, but they are stored already
        self._own_address = self.last_own_address

    def publish(self, address: IrohAddress | None) -> None:
        if address != self._own_address:
            self._own_address = address
            self._sign_own()

    def connected(self, session: DirectorySession) -> None:
        self._peers[session] = _Peer()
        self._send(session)

    def disconnected(self, session: DirectorySession) -> None:
        """Remove a connection, keeping the records that it delivered."""
        peer = self._peers.pop(session, None)
        if peer is not None:
            self._verify_untrusted(peer)

    def receive_untrusted(self, session: DirectorySession, frame: IrohRecords) -> None:
        """Queue a peer's records for verification. Only the latest two frames' worth are kept, to bound memory."""
        peer = self._peers.get(session)
        if peer is not None:
            peer.unverified = [*peer.unverified, *frame.records][-2 * IROH_RECORDS :]
            self._due.set()

    def membership_changed(self) -> None:
        """Retry the records of unknown sites, and drop those of retired ones."""
        self._due.set()

    async def run(self) -> None:
        while True:
            self._due.clear()
            await self._round()
            report_success()
            await asyncio.sleep(_PAUSE_S)
            await self._due.wait()

    async def flush(self) -> None:
        with suppress(TimeoutError, MeshError):
            async with asyncio.timeout(_FLUSH_S):
                await self._round()

    async def _round(self) -> None:
        for peer in self._peers.values():
            self._verify_untrusted(peer)
        if self._own_address != self.last_own_address and not self._reissued:
            # A peer had a newer record, as after a restore. Only once, or two copies of a device would never stop.
            self._reissued = True
            self._sign_own()
        for site in [site for site in self._records if self._key_of(site) is None and site != self._key.site]:
            del self._records[site]
            self._unsaved.add(site)
        for session in list(self._peers):
            self._send(session)
        if self._unsaved:
            changes = {site: self._data_of(site) for site in self._unsaved}
            await self._storage.transact(partial(_save, changes))
            # A record that changed again during the write stays unsaved.
            self._unsaved -= {site for site, data in changes.items() if data == self._data_of(site)}

    def _sign_own(self) -> None:
        """Sign this device's address, dated after its last record even if the clock has gone back."""
        last = self._records.get(self._key.site)
        issued = max(wall_ms(), 0 if last is None else last.issued + 1)
        self._accept(seal_iroh_record(self._key, self._mesh_id, self._own_address, issued))
        self._due.set()

    def _data_of(self, site: bytes) -> bytes | None:
        return self._records[site].data if site in self._records else None

    def _verify_untrusted(self, peer: _Peer) -> None:
        """Accept a peer's queued records. Keep those of unknown signers for later, and drop invalid ones."""
        pending, peer.unverified = peer.unverified, []
        verified = {record.data: record for record in self._records.values()} if pending else {}
        for data in pending:
            try:
                record = verified.get(data) or self._open_untrusted(data)
            except UnknownSignerError:  # its vouch may still be on the event stream
                peer.unverified.append(data)
            except EnvelopeError:
                continue
            else:
                peer.issued_by_site[record.site] = max(record.issued, peer.issued_by_site.get(record.site, 0))
                self._accept(record)

    def _open_untrusted(self, data: bytes) -> IrohRecord:
        return open_iroh_record_untrusted(data, self._mesh_id, self._key_of)

    def _key_of(self, site: bytes) -> bytes | None:
        membership = self._storage.engine.context.membership
        return membership.key_of(site) if membership.retired(site) is None else None

    def _accept(self, record: IrohRecord) -> None:
        known = self._records.get(record.site)
        if known is None or record.issued > known.issued:
            self._records[record.site] = record
            self._unsaved.add(record.site)
            if record.site != self._key.site:  # this node never dials itself
                self._on_address(record.site, record.address)

    def _send(self, session: DirectorySession) -> None:
        issued_by_site = self._peers[session].issued_by_site
        newer = [record for site, record in self._records.items() if record.issued > issued_by_site.get(site, -1)]
        issued_by_site.update((record.site, record.issued) for record in newer)
        for start in range(0, len(newer), IROH_RECORDS):
            session.send_iroh_records(IrohRecords(tuple(record.data for record in newer[start : start + IROH_RECORDS])))


def _save(changes: dict[bytes, bytes | None], _context: Context, tx: Tx) -> None:
    for site, data in changes.items():
        peers.save_iroh_record(tx, site, data)
