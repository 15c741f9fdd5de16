"""Read one peer's files, and keep the files for it current (protocol §8.13).

Each blob has its own file, so that replacing a bundle does not upload it again. That file holds the blob's parts, each
with a length prefix. The proof that a device has left also has its own file, because members refuse its bundles.

In a `FolderState`, `written` is our latest bundle, `read` is the peer's latest that we have imported, and
`read_by_peer` is our latest that it has.
"""

import asyncio
import struct
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import msgspec

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.engine.apply import deferred_merges
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.members.membership import accept_retirement_untrusted, load_retirement_proof
from meshnode.errors import CorruptStateError, MalformedError, NoRoomError
from meshnode.limits import BLOB_CHUNK_BYTES, INTRODUCE_BYTES, KIB
from meshnode.mesh.blobs import parts
from meshnode.mesh.blobs.outgoing import unconfirmed
from meshnode.mesh.blobs.upload import write_part_untrusted
from meshnode.mesh.blobs.wanted import wanted_blobs
from meshnode.model.blobs import Blob
from meshnode.model.membership import Member
from meshnode.model.schema_records import STATES_TABLE
from meshnode.offline.bundles.bundle_file import BundleReader, BundleWriter
from meshnode.offline.bundles.bundle_format import decode_part_untrusted
from meshnode.offline.bundles.encrypted_file import EncryptedInput
from meshnode.offline.bundles.service import BundleService
from meshnode.offline.folder.channel import RETIREMENT_NAME, Channel, bundle_name
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.blobs import content, holders
from meshnode.store.delivery import folder_state, inbound, peers, policies, resend_queue
from meshnode.store.delivery.backlog import count_unacknowledged
from meshnode.store.delivery.folder_state import FolderState
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.util.tasks import run_in_thread_shielded as in_thread
from meshnode.wire.blob_frames import pack_addresses
from meshnode.wire.frames import REQUEST_ID_BYTES, Introduce, encode_frame
from meshnode.wire.stream_state import BUNDLE_PATH

REWRITE_BYTES_PER_S: Final = 16 * KIB
MAX_PAUSE_S: Final = 600.0
_PREFIX: Final = struct.Struct(">?Q")  # whether to reply, and the last sequence number that the writer read
_MAX_NUMBER: Final = 10**15  # leaves room to count on within the 16 digits of a name
_NO_REQUEST: Final = bytes(REQUEST_ID_BYTES)

_LENGTH_BYTES: Final = 4


class PeerExchange:
    """Both channels with one peer. Call `scan` before `receive` and `send`."""

    def __init__(
        self, runtime: Runtime, bundles: BundleService, own_name: str, peer: Member, outbox: Channel, inbox: Channel
    ) -> None:
        self.outbox, self.inbox = outbox, inbox
        self.is_deferred = False  # a bundle is due, but the last one was too recent
        self._runtime = runtime
        self._bundles = bundles
        self._own_name = own_name
        self._peer = peer
        self._next_write = 0.0
        self._failed: set[str] = set()  # files that are left alone until `retry`

    def scan(self) -> bool:
        """List both channels, and return whether either changed. Blocks."""
        # The list makes both scans run, which refreshes their `files`.
        return any([self.inbox.scan(), self.outbox.scan()])

    def retry(self) -> None:
        self._failed.clear()
        self.inbox.forget_damage()

    async def receive(self) -> None:
        """Import the peer's new bundles, the blobs that this device wants, and its retirement if it has left."""
        storage = self._runtime.storage
        for number in await in_thread(partial(self.inbox.intact_bundles, (await self.read_state()).read, wall_ms())):
            if bundle_name(number) not in self._failed:
                await self._read_bundle(number)
        for wanted in await storage.read(wanted_blobs) if self.inbox.blob_names() else ():
            name = self.inbox.blob_name(wanted.blob)
            if await self._is_ready(name) and not await read_blob(storage, self.inbox, wanted.blob, self._peer.site):
                self._failed.add(name)
        has_left = await self._is_ready(RETIREMENT_NAME)
        if has_left and not await read_retirement(self._runtime, self.inbox, self._peer.site):
            self._failed.add(RETIREMENT_NAME)

    async def send(self, *, stopping: bool) -> None:
        """Write the files that are due, and remove those that the peer no longer needs."""
        site, state = self._peer.site, await self.read_state()
        due = await self._runtime.storage.read(lambda tx: read_outstanding(tx, site, self._own_name, wall_ms()))
        await in_thread(partial(self._remove_obsolete, state, due))
        self.is_deferred = False
        # A connected peer needs no files, unless this node is stopping before the peer has everything.
        if site in self._runtime.peers.linked and not (stopping and (due.needs_reply or due.blobs)):
            return
        if state.written and not state.vanished and bundle_name(state.written) not in self.outbox.files:
            await self._save(vanished=state.written)  # a new bundle would make an empty mount point look right
        is_intact = await in_thread(partial(self.outbox.is_intact, bundle_name(state.written)))
        # `epoch` is that of our latest bundle, and is cleared once that file is lost or damaged.
        if state.epoch and not is_intact:
            await self._save(epoch=b"")  # the status must not claim that the changes are in the folder
        absent = await self._check_blobs(due.blobs)
        if not is_intact or _is_outdated(state, due):
            # Each bundle replaces the last one whole, so rewrites are limited in proportion to its size.
            self.is_deferred = not stopping and asyncio.get_running_loop().time() < self._next_write
            if not self.is_deferred:
                await self._write_bundle(state, due)
        for name, blob in absent.items():  # last, so that rows sync if one does not fit
            if name not in self._failed and not await write_blob(self._runtime.storage, self.outbox, blob):
                self._failed.add(name)
        if absent and self._failed.isdisjoint(absent):
            await self._save(lacks_blobs=False)

    async def _is_ready(self, name: str) -> bool:
        return name not in self._failed and await in_thread(partial(self.inbox.is_intact, name))

    async def _read_bundle(self, number: int) -> None:
        """Import one of the peer's bundles, and record it as read unless some of its content was rejected."""
        name = bundle_name(number)
        async with self.inbox.open(name, _PREFIX.size) as file:
            wants_reply, read_by_peer = _PREFIX.unpack(file.prefix)
            reader = BundleReader(self.inbox.path / name, file, self.inbox.files[name][0])
            *_, result = [each async for each in self._bundles.read(reader)]
        if not result.settled:  # a reply would only bring the rejected events again
            self._failed.add(name)
            return
        # Allow an immediate reply.
        self._next_write = 0.0
        await self._save(
            read=number,
            read_by_peer=min(read_by_peer, _MAX_NUMBER),
            owes_reply=wants_reply or (await self.read_state()).owes_reply,
            has_gap=result.gap,
        )

    async def _write_bundle(self, state: FolderState, due: Outstanding) -> None:
        """Write a new bundle for the peer, and remove the previous one. Blobs go in their own files."""
        # A restore rewinds the stored numbers, so the clock keeps them increasing.
        number = max(state.written + 1, state.read_by_peer + 1, wall_ms())
        # Blobs can stay unconfirmed on both sides. If each reply asked about them again, the replies would never end.
        is_mere_reply = state.owes_reply and state.summary == due.summary
        async with self.outbox.create(bundle_name(number)) as file:
            file.write(_PREFIX.pack(due.needs_reply or (bool(due.blobs) and not is_mere_reply), state.read))
            plan = await self._bundles.plan(self._peer)
            # A bundle without a numbered frame cannot be acknowledged, and the next would start at the beginning.
            plan = replace(plan, blobs=(), answers=plan.answers or (_NO_REQUEST,))
            async for _ in self._bundles.write(BundleWriter(file), plan, self._peer):
                pass
        await self._save(
            written=number, epoch=plan.epoch, summary=due.summary, awaits_reply=due.needs_reply, owes_reply=False
        )
        await in_thread(partial(self.outbox.remove, bundle_name(state.written)))
        self._next_write = asyncio.get_running_loop().time() + min(file.size / REWRITE_BYTES_PER_S, MAX_PAUSE_S)

    def _remove_obsolete(self, state: FolderState, due: Outstanding) -> None:
        """Remove the bundles that the peer has read, except the latest, and the blobs that it no longer needs.

        After a restore, other unread bundles may hold writes that this device has lost. They stay, and so do all blobs.
        """
        others = [number for number in self.outbox.bundle_numbers() if number != state.written]
        self.outbox.remove(*(bundle_name(number) for number in others if number <= state.read_by_peer))
        if all(number <= state.read_by_peer for number in others):
            self.outbox.remove(*self.outbox.blob_names().difference(map(self.outbox.blob_name, due.blobs)))

    async def _check_blobs(self, blobs: list[Blob]) -> dict[str, Blob]:
        """Return the blobs without an intact file, by file name, and record for the status whether there are any."""

        def find_absent() -> dict[str, Blob]:
            named = {self.outbox.blob_name(blob): blob for blob in blobs}
            return {name: blob for name, blob in named.items() if not self.outbox.is_intact(name)}

        absent = await in_thread(find_absent)
        if (await self.read_state()).lacks_blobs != bool(absent):
            await self._save(lacks_blobs=bool(absent))
        return absent

    async def read_state(self) -> FolderState:
        return await self._runtime.storage.read(partial(folder_state.read, peer=self._peer.site))

    async def _save(self, **changes: object) -> None:
        state = msgspec.structs.replace(await self.read_state(), **changes)
        await self._runtime.storage.transact(lambda _, tx: folder_state.write(tx, self._peer.site, state))


def _is_outdated(state: FolderState, due: Outstanding) -> bool:
    return (
        state.owes_reply
        or not due.is_written  # the bundle lacks some unacknowledged events or records
        # `needs_reply` turns false once the peer has acknowledged everything. An empty bundle then frees the space.
        or (state.summary, state.awaits_reply) != (due.summary, due.needs_reply)
        # The peer has read a later bundle than we remember, as after a restore, and would ignore this one.
        or state.read_by_peer > state.written
    )


async def write_blob(storage: Storage, channel: Channel, blob: Blob) -> bool:
    """Write a blob's file. Return False if part of the blob is gone or damaged here."""
    async with channel.create(channel.blob_name(blob)) as file:
        for number in range(blob.chunks + 1):
            data = await storage.read(partial(parts.find_part, blob=blob, part=number))
            if data is None:
                return False
            await in_thread(partial(file.write, len(data).to_bytes(_LENGTH_BYTES) + data))
        await in_thread(file.commit)
    return True


async def read_blob(storage: Storage, channel: Channel, blob: Blob, peer: bytes) -> bool:
    """Store a blob from its file. Return False, with a notice, if it is wrong or does not fit."""
    try:
        missing = set(await storage.transact(partial(parts.missing_parts, blob=blob), peer))
        async with channel.open(channel.blob_name(blob)) as file:
            for number in range(blob.chunks + 1):
                data = await in_thread(partial(_next_part_untrusted, file))
                if number in missing:
                    await write_part_untrusted(storage, peer, blob, number, data)
    except (NoRoomError, MalformedError) as error:
        await storage.transact(partial(parts.record_failure, peer, blob, error), peer)
        return False
    await storage.transact(partial(_record_holder, peer=peer, blob=blob))
    while storage.engine.context.pending.waiting_rows:
        await storage.transact(deferred_merges.step)
    return True


def _next_part_untrusted(file: EncryptedInput) -> bytes:
    size = int.from_bytes(file.read(_LENGTH_BYTES))
    if size > BLOB_CHUNK_BYTES:
        raise MalformedError("a part of a blob is too large")
    return file.read(size)


def _record_holder(context: Context, tx: Tx, *, peer: bytes, blob: Blob) -> None:
    """Keep the blob from being sent back to the device that it came from."""
    if stored := content.find(tx, blob):
        holders.add(tx, context.sites.number(tx, peer), [stored.no])


@dataclass(frozen=True, slots=True)
class Outstanding:
    needs_reply: bool  # some events, records or answers are not acknowledged
    is_written: bool  # the latest bundle has all of those events and records
    summary: bytes  # digest of everything else that the peer must hear of when it changes
    blobs: list[Blob]


def read_outstanding(tx: Tx, peer: bytes, own_name: str, now_ms: int) -> Outstanding:
    """Return what a peer has yet to get. Apart from events and records, any such change alters `summary`."""
    site_no, scope = SiteNumbers().find(tx, peer), peers.scope_of(tx, peer)
    # A peer that has no site number yet gets -1, which matches nothing.
    stream = Stream(peer, site_no or -1, BUNDLE_PATH)
    requests, answers = sorted(inbound.requests(tx, stream)), sorted(resend_queue.answers(tx, stream))
    blobs = [each.stored.blob for each in unconfirmed(tx, site_no, PeerFilter(scope, sites=(peer,)), now_ms)]
    wants = sorted(pack_addresses([each.blob]) for each in wanted_blobs(tx))
    scopes = [list(each.patterns) for each in (scope, policies.read(tx).scope)]
    return Outstanding(
        needs_reply=bool(answers or count_unacknowledged(tx, peer, scope.contains, now_ms)),
        is_written=folder_state.covers_backlog(tx, peer, scope.contains, now_ms),
        summary=blake3_256(
            cbor.encode([requests, answers, pack_addresses(blobs), wants, scopes, own_name, *_states(tx, peer)])
        ),
        blobs=blobs,
    )


def _states(tx: Tx, peer: bytes) -> list[bytes]:
    """Return the states of databases that a peer should know, undated, so that a restart alone writes no file."""
    signers = {each[1] for each in schema_records.subjects(tx) if each[2:4] == STATES_TABLE} - {peer}
    with suppress(CorruptStateError):  # `check` reports a damaged record, which must not stop events
        cuts = (schema_records.cut_by(tx, site, *STATES_TABLE) for site in sorted(signers))
        return [msgspec.msgpack.encode(cut.databases) for cut in cuts if cut and cut.databases]
    return []


async def write_retirement(runtime: Runtime, channel: Channel) -> None:
    if await in_thread(partial(channel.is_intact, RETIREMENT_NAME)):
        return
    proof = await runtime.storage.transact(lambda context, tx: load_retirement_proof(context, tx, context.site))
    async with channel.create(RETIREMENT_NAME) as file:
        await in_thread(partial(file.write, encode_frame(Introduce(tuple(proof)))))
        await in_thread(file.commit)


async def read_retirement(runtime: Runtime, channel: Channel, peer: bytes) -> bool:
    """Store the channel's records if they retire its writer. Return whether they do."""
    async with channel.open(RETIREMENT_NAME) as file:
        frame = decode_part_untrusted(await in_thread(partial(file.read, INTRODUCE_BYTES)))
    if not isinstance(frame, Introduce):
        raise MalformedError("a retirement file has no records")
    accept = partial(accept_retirement_untrusted, records=frame.records, site=peer, peer=peer)
    is_retired = await runtime.storage.transact(accept, peer)
    if is_retired:
        await runtime.peers.membership_changed()
        runtime.peers.log_grew()  # pass the records on to the connected peers
    return is_retired
