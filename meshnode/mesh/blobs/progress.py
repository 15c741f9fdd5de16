"""Measure the progress of the blobs that travel in one direction. Sizes are those of the uncompressed content."""

from collections import deque
from collections.abc import Callable, Mapping
from math import ceil
from typing import Final

from meshnode.api.views.common import TransferView
from meshnode.limits import BLOB_CHUNK_BYTES
from meshnode.model.blobs import Blob
from meshnode.wire.blob_frames import DIGESTS, part_size

SAMPLE_S: Final = 1.0  # a shorter transfer is not shown
_SAMPLES: Final = 10  # the rate is the average over these
_STALLED_S: Final = 60.0  # a transfer that has not moved for this long is over


class TransferProgress:
    """`on_sample` is called when there is new progress to show."""

    def __init__(self, now: Callable[[], float], on_sample: Callable[[], None]) -> None:
        self._now = now
        self._on_sample = on_sample
        self._left: dict[Blob, int] = {}
        self._done = 0
        self._samples: deque[tuple[float, int]] = deque(maxlen=_SAMPLES)  # the time, and the bytes done by then

    def expect(self, sizes: Mapping[Blob, int]) -> None:
        """Set the blobs that remain, each with the most bytes that it may lack."""
        self._left = {blob: min(size, self._left.get(blob, size)) for blob, size in sizes.items()}
        if not sizes or (self._samples and self._now() - self._samples[-1][0] > _STALLED_S):
            self._done = 0
            self._samples.clear()

    def advance(self, blob: Blob, part: int) -> None:
        """Count a part. Parts travel in order, so the receiver has the earlier ones, also in a resumed transfer."""
        self._left[blob] = max(blob.size - part * BLOB_CHUNK_BYTES, 0)
        self._done += 0 if part == DIGESTS else part_size(blob, part)
        if not self._samples or self._now() - self._samples[-1][0] >= SAMPLE_S:
            self._samples.append((self._now(), self._done))
            self._on_sample()

    def view(self, to: str = "") -> TransferView | None:
        """Return the progress, or None unless a long transfer is running."""
        left = sum(self._left.values())
        if not left or len(self._samples) < 2:
            return None
        since, done_before = self._samples[0]
        rate = max(round((self._done - done_before) / (self._now() - since)), 1)
        return TransferView(
            to=to, bytes=self._done, total_bytes=self._done + left, bytes_per_s=rate, remaining_s=ceil(left / rate)
        )
