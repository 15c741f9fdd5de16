"""A node's counters and histograms, exposed by `admin/status/metrics.py`. Nothing is measured per event."""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from meshnode.errors import TransportError
from meshnode.model.counters import Counts, Histogram
from meshnode.model.verdict import ValidationResult
from meshnode.net.transport.counters import EndpointCounts, outcome_of
from meshnode.store.log.notices import StoredNotice
from meshnode.store.sqlite.database import Timing
from meshnode.sync.frame_counts import FrameCounts

SECONDS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
EVENTS: Final = (1.0, 4.0, 16.0, 64.0, 256.0, 512.0, 1024.0, 4096.0)


class Meter:
    """All metrics of one node, owned by its storage. `now` is a monotonic clock in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self.frames = FrameCounts()
        self.endpoint = EndpointCounts()
        self.verdicts = Counts()
        self.notices = Counts()
        self.dials = Counts()
        self.link_ends = Counts()  # closed connections
        self.commits = Histogram(SECONDS)  # the commit itself, with its fsync
        self.transactions = Histogram(SECONDS)  # the work before the commit
        self.applies = Histogram(SECONDS)  # whole jobs that wrote events
        self.waits = Histogram(SECONDS)  # time in the writer's queue
        self.batches = Histogram(EVENTS)
        self.blob_bytes_sent = 0
        self.reads = 0  # queued or running queries

    @property
    def timing(self) -> Timing:
        """The hooks through which the database reports transaction times."""
        return Timing(self.now, self._committed)

    def _committed(self, worked_s: float, synced_s: float) -> None:
        self.transactions.observe(worked_s)
        self.commits.observe(synced_s)

    def record_verdicts(self, verdicts: Counter[ValidationResult], seconds: float) -> None:
        if not verdicts:
            return
        self.applies.observe(seconds)
        self.batches.observe(verdicts.total())
        for result, number in verdicts.items():
            self.verdicts.add(result.verdict.value, result.reason or "", number=number)

    def record_notices(self, notices: Iterable[StoredNotice]) -> None:
        for notice in notices:
            self.notices.add(notice.kind, number=notice.count)

    def counted[**P](self, dial: Callable[P, Awaitable[bytes]]) -> Callable[P, Awaitable[bytes]]:
        """Wrap a dial function so that its outcomes are counted."""

        async def counting(*args: P.args, **kwargs: P.kwargs) -> bytes:
            try:
                site = await dial(*args, **kwargs)
            except TransportError as error:
                self.dials.add("no-answer" if error.code is None else outcome_of(error.code))
                raise
            self.dials.add("linked")
            return site

        return counting
