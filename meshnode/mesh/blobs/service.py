"""Operations that add, download and read attachments."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Final

from meshnode.api.interface import ATTACHMENT_WAIT_S
from meshnode.api.views.blobs import AttachmentProgress
from meshnode.errors import BehindError, DamagedError, NotFoundError, UsageError
from meshnode.home.database_file import open_input
from meshnode.home.output_file import OutputFile, check_output_path
from meshnode.limits import ATTACHMENT_NAME_BYTES, BLOB_CHUNK_BYTES
from meshnode.mesh.blobs import parts
from meshnode.mesh.blobs.upload import Stream, Upload
from meshnode.model.blobs import Attachment, Blob, blob_of
from meshnode.model.formatting import quoted
from meshnode.runtime.runtime import Runtime
from meshnode.store.blobs import content
from meshnode.store.blobs.content import StoredBlob
from meshnode.util.tasks import ChangeNotifier
from meshnode.wire.blob_frames import DIGESTS

POLL_S: Final = 0.1  # minimum time between two looks at a download


class AttachmentService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def add_attachment(
        self, source: str | os.PathLike[str] | Stream, name: str | None, progress: Callable[[int, int], object] | None
    ) -> Attachment:
        """Store a file or stream. `progress` gets the bytes stored so far and the total, which is 0 while unknown."""
        if isinstance(source, str | os.PathLike):
            steps = self.import_attachment(Path(source), name=name)
        else:
            steps = self._store(source, name or "", len(source) if isinstance(source, bytes) else 0)
        async with aclosing(steps):
            async for step in steps:
                if progress is not None:
                    progress(step.bytes, step.size)
        assert step.attachment is not None
        return step.attachment

    async def import_attachment(
        self, file: str | Path, *, name: str | None = None
    ) -> AsyncGenerator[AttachmentProgress]:
        path = Path(file)
        with await asyncio.to_thread(open_input, path) as stream:
            size = os.fstat(stream.fileno()).st_size
            async with aclosing(self._store(stream, path.name if name is None else name, size)) as steps:
                async for step in steps:
                    yield step

    async def fetch_attachment(
        self, attachment: Attachment, *, timeout_s: float = ATTACHMENT_WAIT_S
    ) -> AsyncIterator[AttachmentProgress]:
        size = _validated_blob(attachment).size
        async for stored in self._download(blob_of(attachment), timeout_s):
            done = None if stored.missing else attachment
            yield AttachmentProgress(phase="downloading", bytes=size - stored.missing_bytes, size=size, attachment=done)

    async def read_attachment(
        self, attachment: Attachment, *, offset: int = 0, timeout_s: float = ATTACHMENT_WAIT_S
    ) -> AsyncIterator[bytes]:
        """Yield each chunk as soon as it has arrived. A chunk that is unreadable after the download means damage."""
        blob = _validated_blob(attachment)
        if not 0 <= offset <= blob.size:
            raise UsageError(f"`offset` must be from 0 to the attachment's size, {blob.size}, not {offset}")
        number, skip = divmod(offset, BLOB_CHUNK_BYTES)
        async with aclosing(self._download(blob, timeout_s)) as states:
            async for _ in states:
                # A chunk is verified against the blob's list of digests, which arrives first.
                digests = await self._runtime.storage.read(partial(parts.find_part, blob=blob, part=DIGESTS))
                while digests is not None and number < blob.chunks:
                    data = await self._runtime.storage.read(partial(parts.find_part, blob=blob, part=number + 1))
                    if data is None:
                        break
                    yield data[skip:]
                    number, skip = number + 1, 0
                if number == blob.chunks:
                    return
        raise DamagedError(f"attachment {quoted(attachment.name)} is damaged: run `meshnode check --repair`")

    async def export_attachment(
        self, attachment: Attachment, file: str | Path, *, force: bool = False, timeout_s: float = ATTACHMENT_WAIT_S
    ) -> AsyncIterator[AttachmentProgress]:
        path, size = Path(file), _validated_blob(attachment).size
        await asyncio.to_thread(check_output_path, self._runtime.home, path)
        output = await asyncio.to_thread(lambda: OutputFile(path.absolute(), force=force))
        try:
            async for data in self.read_attachment(attachment, timeout_s=timeout_s):
                await asyncio.to_thread(output.write, data)
                yield AttachmentProgress(phase="writing", bytes=output.size, size=size)
            await asyncio.to_thread(output.commit)
            yield AttachmentProgress(phase="writing", bytes=size, size=size, attachment=attachment)
        finally:
            await asyncio.to_thread(output.close)

    async def _store(self, source: Stream, name: str, size: int) -> AsyncGenerator[AttachmentProgress]:
        self._runtime.check_open()
        _validated_blob(Attachment("0" * 64, 0, name))  # rejects an invalid name before anything is stored
        upload = Upload(self._runtime.storage)
        async with aclosing(upload.run(source, size)) as steps:
            async for done in steps:
                yield AttachmentProgress(phase="storing", bytes=done, size=size)
        assert upload.blob is not None
        added = Attachment(upload.blob.hash.hex(), upload.blob.size, name)
        yield AttachmentProgress(phase="storing", bytes=added.size, size=added.size, attachment=added)

    async def _download(self, blob: Blob, timeout_s: float) -> AsyncGenerator[StoredBlob]:
        """Request a blob, and yield its state whenever more has arrived. The last state is complete.

        Raises NotFoundError for an unknown blob, and BehindError after `timeout_s` without progress.
        """
        loop, runtime = asyncio.get_running_loop(), self._runtime
        last_missing, deadline = None, 0.0
        while True:
            runtime.check_open()
            changed = runtime.storage.changed.listen()
            stored = await runtime.storage.read(lambda tx: content.find(tx, blob))
            if stored is None:
                raise NotFoundError("no row on this device refers to this attachment")
            if stored.missing and last_missing is None:  # only on the first pass
                await self._request(blob)
            if stored.missing != last_missing:
                yield stored
                last_missing, deadline = stored.missing, loop.time() + timeout_s
            elif loop.time() >= deadline:
                why = stored.problem.text or "no device is sending it"
                raise BehindError(f"the attachment has not arrived after {timeout_s:g} s without progress: {why}")
            if not last_missing:
                return
            await asyncio.sleep(POLL_S)
            await ChangeNotifier.wait(changed, deadline - loop.time())

    async def _request(self, blob: Blob) -> None:
        if not self._runtime.running:
            raise NotFoundError(f"the attachment is not on this device yet, and {self._runtime.not_running_reason()}")
        await self._runtime.storage.transact(lambda _context, tx: content.request(tx, blob))


def _validated_blob(attachment: Attachment) -> Blob:
    if not isinstance(attachment, Attachment):
        raise UsageError(f"expected an Attachment, got {type(attachment).__name__}: see `Attachment.parse`")
    if Attachment.parse(str(attachment)) != attachment:
        raise UsageError(
            f"invalid attachment {quoted(attachment.name)}: it needs a hash of 64 hex digits, and a name of at most "
            f"{ATTACHMENT_NAME_BYTES} bytes without slashes or control characters"
        )
    return blob_of(attachment)
