"""Read a verified bundle: check the order of its frames, count the results and store its blobs."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from meshnode.api.views.bundles import IntakeView
from meshnode.engine.apply import deferred_merges
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.errors import BundleError, MalformedError, NoRoomError, ProtocolError
from meshnode.limits import BUNDLE_SCHEMA_BYTES, FRONTIER_SITES
from meshnode.mesh.blobs import parts
from meshnode.mesh.blobs.upload import write_part_untrusted
from meshnode.mesh.blobs.wanted import wanted_blobs
from meshnode.model.blobs import Blob
from meshnode.model.site import short_text, site_text
from meshnode.offline.bundles import content
from meshnode.offline.bundles.bundle_file import BundleReader
from meshnode.offline.bundles.bundle_format import SCHEMA_SITE, Bundle, BundleRequests, Part, decode_part_untrusted
from meshnode.offline.bundles.ingest import ImportStart, IngestOutcome, verify_frame
from meshnode.runtime.storage import Storage
from meshnode.wire.frames import Answered, BatchFrame, Introduce, Open, Records, Watermarks, digest
from meshnode.wire.stream_state import ReceivedFrame

type Read = tuple[Part, ReceivedFrame | None, Sequence[VerificationResult]]
"""A decoded frame, its stored form if it is numbered, and the verification results of its events."""


@dataclass(slots=True)
class BundleImporter:
    """One import in progress. The methods that read the file run on a worker thread, one at a time."""

    context: Context
    reader: BundleReader
    head: Bundle  # as `reader.check` verified it
    total: IngestOutcome = field(default_factory=IngestOutcome)
    begun: ImportStart = field(default_factory=lambda: ImportStart(1, gap=False, membership_changed=False))
    epoch: bytes = b""
    number: int = 0  # the last frame number read
    frames: int = 0
    repeated: int = 0  # frames that an earlier import had committed
    schema_records: list[tuple[bytes, ...]] = field(default_factory=list)  # read, but not stored yet
    wants: list[Blob] = field(default_factory=list)  # the blobs that the writer lacks
    has_content: bool = False  # it carries or asks for blobs
    _ended: bool = False  # watermarks were read, so no numbered frame may follow
    _parts: Iterator[bytes] = field(init=False)

    def __post_init__(self) -> None:
        self._parts = self.reader.parts()

    def preamble(self) -> tuple[Sequence[bytes], list[BundleRequests], Open]:
        """Read the frames before the numbered ones. Return the writer's membership records, requests and epoch."""
        introduction: tuple[bytes, ...] = ()
        asks: list[BundleRequests] = []
        size = 0
        for data in self._parts:
            part = self._decoded(data)
            # Blobs travel as `introduce` frames, and table definitions as requests to the dummy `SCHEMA_SITE`.
            # Both are noted on `self` for later.
            if isinstance(part, Introduce) and content.is_content(part):
                self._note_content(part)
            elif isinstance(part, Introduce):
                introduction = part.records
            elif isinstance(part, BundleRequests) and part.site == SCHEMA_SITE:
                size += len(data)
                if size > BUNDLE_SCHEMA_BYTES or len(self.schema_records) >= FRONTIER_SITES:
                    raise self.fault("it has too many table definitions")
                self.schema_records.append(part.requests)
            elif isinstance(part, BundleRequests) and len(asks) < FRONTIER_SITES:
                asks.append(part)
            elif isinstance(part, Open):
                return introduction, asks, part
            else:
                break
        raise self.fault("its frames are out of order")

    def _note_content(self, frame: Introduce) -> None:
        self.has_content = True
        try:
            self.wants += content.wants_untrusted(frame)
        except ProtocolError as error:
            raise self.fault(str(error)) from error

    def content_frames(self) -> Iterator[Introduce]:
        """Read the file again, and yield the leading `introduce` frames, which carry the blobs, if there are any."""
        for part in map(self._decoded, self.reader.parts() if self.has_content else ()):
            if not isinstance(part, Introduce):
                return
            yield part

    def read(self) -> Read | None:
        """Read the next frame. Return its content, its numbered form and its verified events, or None at the end.

        Watermarks have no numbered form. A frame that an earlier import has committed is not verified again.
        """
        data = next(self._parts, None)
        if data is None:
            return None
        self.frames += 1
        part = self._decoded(data)
        # Watermarks come last, and name the numbered frame that they follow.
        if isinstance(part, Watermarks) and (part.after.epoch, part.after.no) == (self.epoch, self.number):
            self._ended = True
            return part, None, ()
        if self._ended or not isinstance(part, BatchFrame | Records | Answered):
            raise self.fault("its frames are out of order")
        if (part.epoch, part.no) != (self.epoch, self.number + 1):
            raise self.fault("its frames are not numbered consecutively")
        self.number = part.no
        frame = ReceivedFrame(part.no, digest(data), part)
        is_imported = frame.no < self.begun.next
        return part, frame, () if is_imported else verify_frame(self.context, frame)

    def count_repeated(self, frame: ReceivedFrame) -> None:
        self.repeated += 1
        if isinstance(frame.content, BatchFrame):
            self.total.verdicts["duplicate"] += len(frame.content.events)

    def _decoded(self, data: bytes) -> Part:
        try:
            return decode_part_untrusted(data)
        except ProtocolError as error:
            raise self.fault(str(error)) from error

    def fault(self, what: str) -> BundleError:
        """Build the error for a bundle that is correctly sealed but malformed."""
        used = "nothing was" if not self.frames else f"only the first {self.frames - 1} frames were"
        return BundleError(f"{used} imported from bundle {self.reader.path.name}: {what}")

    def view(self, *, done: bool = False) -> IntakeView:
        total, head = self.total, self.head
        return IntakeView(
            file=str(self.reader.path),
            done=done,
            site=site_text(head.site),
            short=short_text(head.site),
            name=head.name,
            events=total.verdicts.total(),
            verdicts=dict(sorted(total.verdicts.items())),
            records=total.records,
            records_dropped=total.records_dropped,
            records_rejected=total.records_rejected,
            frames=self.number,
            repeated=self.repeated,
            settled=total.settled,
            gap=self.begun.gap,
            bytes=self.reader.size if done else self.reader.tell(),
            size=self.reader.size,
        )


class ContentImport:
    """Stores a bundle's blobs, in a second pass over the file, because its events say which are wanted.

    Call `step` until it returns False. A blob that is wrong or does not fit is skipped, with a notice.
    """

    def __init__(self, storage: Storage, importer: BundleImporter) -> None:
        self._storage = storage
        self._importer = importer
        self._peer = importer.head.site
        self._parts = content.parts_untrusted(importer.content_frames())
        self._wanted: set[Blob] | None = None
        self._missing: set[tuple[Blob, int]] = set()

    async def step(self) -> bool:
        try:
            part = await asyncio.to_thread(next, self._parts, None)
        except ProtocolError as error:
            raise self._importer.fault(str(error)) from error
        if part is None:
            return False
        try:
            await self._store(part)
        except (NoRoomError, MalformedError) as error:
            self._missing.clear()  # skip the rest of this blob
            await self._storage.transact(partial(parts.record_failure, self._peer, part.blob, error), self._peer)
        return True

    async def finish(self) -> None:
        """Update the rows that waited for the blobs, and record what the writer and this node still need."""
        await self._storage.transact(partial(content.finish_import, peer=self._peer, wants=self._importer.wants))
        while self._storage.engine.context.pending.waiting_rows:
            await self._storage.transact(deferred_merges.step)

    async def _store(self, part: content.UnverifiedPart) -> None:
        """Store a part if this device lacks it. A blob's parts are adjacent, so its gaps are looked up only once."""
        if self._wanted is None:
            self._wanted = {each.blob for each in await self._storage.read(wanted_blobs)}
        if part.blob in self._wanted:
            self._wanted.remove(part.blob)
            numbers = await self._storage.transact(partial(parts.missing_parts, blob=part.blob), self._peer)
            self._missing = {(part.blob, number) for number in numbers}
        if (part.blob, part.number) in self._missing:
            await write_part_untrusted(self._storage, self._peer, *part)
