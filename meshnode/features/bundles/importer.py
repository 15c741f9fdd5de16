"""Reading a verified bundle: checking the order of its frames and counting the results (see `bundle_format`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from meshnode.api.views.bundles import IntakeView
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.errors import BundleError, ProtocolError
from meshnode.features.bundles import content
from meshnode.features.bundles.bundle_file import BundleReader, VerifiedBundle
from meshnode.features.bundles.bundle_format import SCHEMA_SITE, Bundle, BundleRequests
from meshnode.features.bundles.decoder import Part, decode_part_untrusted
from meshnode.features.bundles.ingest import ImportStart, IngestOutcome, verify_frame
from meshnode.limits import BUNDLE_SCHEMA_BYTES, FRONTIER_SITES
from meshnode.model.blobs import Blob
from meshnode.model.site import short_text, site_text
from meshnode.wire.frames import Answered, BatchFrame, Introduce, Open, Records, Watermarks, digest
from meshnode.wire.stream_state import ReceivedFrame

Read: TypeAlias = tuple[Part, ReceivedFrame | None, Sequence[VerificationResult]]
"""A decoded frame, its stored form if it is numbered, and the verification results of its events."""


@dataclass(slots=True)
class BundleImporter:
    """One import in progress. The methods that read the file run on a worker thread, one at a time."""

    context: Context
    reader: BundleReader
    sealed: VerifiedBundle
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

    @property
    def head(self) -> Bundle:
        """The bundle's header."""
        return self.sealed.head

    def preamble(self) -> tuple[Sequence[bytes], list[BundleRequests], Open]:
        """Read the frames before the numbered ones. Return the writer's membership records, requests and epoch."""
        introduction: tuple[bytes, ...] = ()
        asks: list[BundleRequests] = []
        size = 0
        for data in self._parts:
            part = self._decoded(data)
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
        """Read the frames with blobs again."""
        for part in map(self._decoded, self.reader.parts() if self.has_content else ()):
            if not isinstance(part, Introduce):
                return
            yield part

    def read(self) -> Read | None:
        """Read and verify the next frame. Return None at the end."""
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
        """Count a frame that an earlier import of this bundle committed."""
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
        """Return the progress of the import."""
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
