"""Operations that export and import event bundles, with file access off the event loop (protocol §8.12)."""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from meshnode.api.views.bundles import ExportView, IntakeView
from meshnode.api.views.common import IDENTITY_CHOICE_HINT
from meshnode.errors import NotFoundError, ProtocolError, StoreError, UsageError
from meshnode.home.database_file import open_input
from meshnode.home.output_file import OutputFile, check_output_path
from meshnode.home.spool import SpoolOutput, read_spool
from meshnode.mesh.replication.mesh import Mesh
from meshnode.model.membership import Member
from meshnode.model.site import site_text
from meshnode.offline.bundles import content, exporter, ingest
from meshnode.offline.bundles.bundle_file import BundleReader, BundleWriter
from meshnode.offline.bundles.envelope import encrypt_for
from meshnode.offline.bundles.importer import BundleImporter, ContentImport, Read
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.meta import may_publish
from meshnode.util.tasks import shielded
from meshnode.wire.frames import Records, Watermarks

PROGRESS_INTERVAL_S: Final = 0.2  # minimum interval between progress reports


class BundleService:
    def __init__(
        self, runtime: Runtime, mesh: Mesh, software: str, update_definitions: Callable[[], Awaitable[None]]
    ) -> None:
        self._update_definitions = update_definitions
        self._runtime = runtime
        self._mesh = mesh
        self._software = software

    async def export_events(
        self, file: str | Path, *, peer: str | None = None, force: bool = False, spool_key: bytes | None = None
    ) -> AsyncIterator[ExportView]:
        """Write a bundle that is encrypted for `peer`, or for every member, and yield progress.

        The command line passes `spool_key` to encrypt the temporary file that it copies to a pipe.
        """
        to = await self._recipient(peer)
        await self._runtime.files.note_blob_writes()
        await self._runtime.files.flush()  # include recent SQL writes to adopted files
        await self._runtime.sync_whole_files(math.inf)
        await self._runtime.publish_states()
        await asyncio.to_thread(check_output_path, self._runtime.home, Path(file))
        path = await asyncio.to_thread(Path(file).absolute)
        if spool_key is None:
            output = await asyncio.to_thread(OutputFile, path, force=force)
        else:
            output = await asyncio.to_thread(SpoolOutput, path, spool_key, force=force)
        try:
            plan = await self.plan(to)
            writer = await asyncio.to_thread(lambda: BundleWriter(encrypt_for(output, plan.public_keys)))
            async with aclosing(self.write(writer, plan, to)) as views:
                async for view in views:
                    yield view
        finally:
            await asyncio.to_thread(output.close)

    async def import_events(self, file: str | Path, *, spool_key: bytes | None = None) -> AsyncIterator[IntakeView]:
        key = self._runtime.storage.engine.context.key
        if key is None:
            raise StoreError("the node was opened for reading only, so it cannot import a bundle")
        opened = await asyncio.to_thread(open_input, Path(file))
        try:
            reader = BundleReader(Path(file), opened if spool_key is None else read_spool(opened, spool_key))
            await asyncio.to_thread(reader.unlock, key)
            async with aclosing(self.read(reader)) as views:
                async for view in views:
                    yield view
        finally:
            await asyncio.to_thread(opened.close)

    async def plan(self, to: Member | None) -> exporter.ExportPlan:
        await self._update_definitions()  # sign the current table definitions, so that the bundle has them
        name, site = self._mesh.own_name, None if to is None else to.site
        return await self._runtime.storage.write(
            lambda engine: exporter.begin(engine.context, site, name=name, software=self._software)
        )

    async def write(
        self, writer: BundleWriter, plan: exporter.ExportPlan, to: Member | None
    ) -> AsyncGenerator[ExportView]:
        """Write a planned bundle."""
        await asyncio.to_thread(writer.write, plan.header())
        frames, throttle = exporter.BundleFrames(plan, wall_ms), _Throttle()
        for blob, number in ((each, part) for each in plan.blobs for part in range(each.chunks + 1)):
            read = partial(content.part_frames, blob=blob, number=number, offered=plan.offered, now_ms=wall_ms())
            await asyncio.to_thread(writer.write, await self._runtime.storage.read(read))
            if throttle.restart_if_due():
                yield _export_view(writer, to, frames)
        await asyncio.to_thread(writer.write, plan.opening())
        while not frames.done:
            if frame := await self._runtime.storage.read(frames.step):
                await asyncio.to_thread(writer.write, frame)
            if throttle.restart_if_due():
                yield _export_view(writer, to, frames)
        seal = await self._runtime.storage.write(lambda engine: exporter.finish(engine.context, frames, writer.digest))
        await asyncio.to_thread(writer.finish, seal)
        yield _export_view(writer, to, frames, done=True)

    async def read(self, reader: BundleReader) -> AsyncGenerator[IntakeView]:
        """Verify and import a bundle."""
        context = self._runtime.storage.engine.context
        head = await asyncio.to_thread(reader.check, context.mesh_id)
        ingest.check_head_untrusted(head, context.site)
        importer, throttle = BundleImporter(context, reader, head), _Throttle()
        await self._begin_import(importer)
        async with _Prefetcher(importer) as ahead:
            while (read := await ahead.next()) is not None:
                await self._import_frame(importer, read)
                if throttle.restart_if_due():
                    yield importer.view()
        await self._import_schema_records(importer)
        await self._update_definitions()  # create or extend the tables that the bundle defines
        blobs = ContentImport(self._runtime.storage, importer)
        while await blobs.step():
            if throttle.restart_if_due():
                yield importer.view()
        await blobs.finish()
        # The import may have queued history requests, which connected peers can answer too.
        await self._runtime.peers.ask()
        yield importer.view(done=True)

    async def _begin_import(self, importer: BundleImporter) -> None:
        records, requests, opened = await asyncio.to_thread(importer.preamble)
        head = importer.head
        importer.epoch = opened.epoch
        try:
            importer.begun = await self._runtime.storage.write(
                lambda engine: ingest.begin_untrusted(engine.context, head, records, requests, opened), head.site
            )
        except ProtocolError as error:
            raise importer.fault(str(error)) from error
        await self._notify_peers(membership_changed=importer.begun.membership_changed)

    async def _import_frame(self, importer: BundleImporter, read: Read) -> None:
        """Commit a frame or the final watermarks. A frame from an earlier import is only counted."""
        part, frame, checked = read
        peer, epoch, settle = importer.head.site, importer.epoch, importer.total.settled
        gap = importer.begun.gap
        # Table definitions go after the membership records that admit their signers, and before the events.
        if not isinstance(part, Records):
            await self._import_schema_records(importer)
        if frame is None:
            assert isinstance(part, Watermarks)
            await self._runtime.storage.write(
                lambda engine: ingest.apply_watermarks_untrusted(engine.context, peer, part.entries, after_gap=gap),
                peer,
            )
            await self._notify_peers(membership_changed=False)
        elif frame.no >= importer.begun.next:
            outcome = await self._runtime.storage.write(
                lambda engine: ingest.commit_frame(
                    engine.context, peer, epoch, frame, checked, settle=settle, after_gap=gap
                ),
                peer,
            )
            importer.total.add(outcome)
            await self._notify_peers(
                membership_changed=outcome.membership_changed, own_events_returned=outcome.own_events_returned
            )
        else:
            importer.count_repeated(frame)

    async def _import_schema_records(self, importer: BundleImporter) -> None:
        peer = importer.head.site
        while importer.schema_records:
            job = partial(ingest.commit_schema_records, peer=peer, records=importer.schema_records.pop(0))
            importer.total.add(await self._runtime.storage.transact(job, peer))
            self._runtime.peers.log_grew()

    async def _recipient(self, peer: str | None) -> Member | None:
        """Return the member with this name or site ID, or None if `peer` is None.

        Raises UsageError if sending is paused because this database may be a copy.
        """
        incarnation = self._runtime.incarnation()

        def read(tx: Tx) -> tuple[bool, Member | None]:
            return may_publish(tx, incarnation), None if peer is None else self._find_member(tx, peer)

        allowed, member = await self._runtime.storage.read(read)
        if not allowed:
            raise UsageError(f"cannot export while another copy of this device may be running: {IDENTITY_CHOICE_HINT}")
        return member

    def _find_member(self, tx: Tx, peer: str) -> Member:
        try:
            return self._mesh.others(tx, peer)[0]
        except NotFoundError as error:
            text = f"{error}. If it joined recently, sync first, or import a bundle that its inviter wrote with --all"
            raise NotFoundError(text) from error

    async def _notify_peers(self, *, membership_changed: bool, own_events_returned: bool = False) -> None:
        """Tell the open connections about imported data, so that they pass it on."""
        if own_events_returned:
            self._runtime.peers.own_events_returned()
        if membership_changed:
            await self._runtime.peers.membership_changed()
        self._runtime.peers.log_grew()


class _Prefetcher:
    """Reads and verifies the next frame while the one before is being committed."""

    def __init__(self, importer: BundleImporter) -> None:
        self._importer = importer

    async def __aenter__(self) -> _Prefetcher:
        self._begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.wait([self._reading])  # the file is closed after this
        if not self._reading.cancelled():
            self._reading.exception()  # irrelevant after an early exit; stops asyncio from logging it

    def _begin(self) -> None:
        self._reading = asyncio.ensure_future(asyncio.to_thread(self._importer.read))

    async def next(self) -> Read | None:
        read = await shielded(self._reading)  # cancelling would not stop the thread
        if read is not None:
            self._begin()
        return read


class _Throttle(msgspec.Struct):
    last: float = 0.0

    def restart_if_due(self) -> bool:
        now = asyncio.get_running_loop().time()
        due = now - self.last >= PROGRESS_INTERVAL_S
        self.last = now if due else self.last
        return due


def _export_view(
    writer: BundleWriter, to: Member | None, frames: exporter.BundleFrames, *, done: bool = False
) -> ExportView:
    plan = frames.plan
    return ExportView(
        file=str(writer.path),
        done=done,
        site="" if to is None else site_text(to.site),
        name="" if to is None else to.name,
        start=plan.start.cursor,
        events=frames.events,
        records=frames.records,
        answered=len(plan.answers),
        frames=frames.no,
        bytes=writer.size,
        position=frames.cursor,
        last=plan.last,
    )
