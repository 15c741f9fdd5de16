"""The receiving half of a session: frame ordering, acks and naks (protocol §8, "Receiver"). Pure.

Frames are accepted strictly in order, queued, and handed to the store one `Commit` at a time. A frame is acknowledged
only once it is durable, because the ack lets the sender move its cursor for good. `_next` runs ahead of the disk, so
the next frames can arrive and be verified during a commit.

================================================  ===============================================
frame                                             answer
================================================  ===============================================
the next one                                      queue it; its ack follows the commit
a repeat of an uncommitted frame                  nothing; its ack is still to come
a repeat of a committed frame                     its stored ack, which the sender may have missed
a repeat with another digest, or too old to know  a nak for the next frame
a later one                                       a nak for the next frame
one of another epoch                              a nak for frame 0
================================================  ===============================================

Every frame in flight behind a gap would cause the same nak, and each nak a resend, so a gap gets only one.
"""

from collections import deque
from collections.abc import Sequence

from meshnode.codec.framing import frame
from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import COMMIT_EVENTS, STORED_ACK_WINDOWS, WINDOW_FRAMES
from meshnode.sync.effects import Close, Commit, Effect, SendControl
from meshnode.sync.watermarks import ReceivedWatermarks
from meshnode.wire.frames import Inbound, Live, Nak, Open, encode_frame
from meshnode.wire.stream_state import AdoptEpoch, CommitResult, Content, InboundStream, ReceivedFrame


class Receiver:
    """The in-memory state of one inbound stream, including frames that are not committed yet."""

    def __init__(self, inbound: InboundStream | None, link: int = 0) -> None:
        self._link = link  # this connection's sequence number, by which the store refuses an older one's epoch
        self._epoch = inbound.epoch if inbound else None
        self._next = inbound.next if inbound else 0
        self._last_digest = inbound.digest if inbound else None
        self._acks = {ack.no: ack for ack in inbound.acks} if inbound else {}
        self._uncommitted: dict[int, bytes] = {}  # accepted and not committed: number to digest
        self._sizes: dict[int, int] = {}  # their sizes in bytes
        self._adopt: AdoptEpoch | None = None  # a new epoch for the next `Commit` to store
        self._queue: deque[ReceivedFrame] = deque()
        self._last_nak: tuple[bytes, int] | None = None  # its epoch and expected frame
        self._busy = False  # a `Commit` is running

    @property
    def position(self) -> Inbound | None:
        """How far we have the peer's stream, so that it can resume there. Valid only before any frame is received."""
        if self._epoch is None or self._last_digest is None:  # never opened, or joined midway with no frame yet
            return None
        return Inbound(self._epoch, self._next, self._last_digest)

    @property
    def next_no(self) -> int:
        """The number of the next frame, 0 while no stream is open."""
        return self._next

    @property
    def uncommitted_bytes(self) -> int:
        return sum(self._sizes.values())

    @property
    def queued(self) -> tuple[ReceivedFrame, ...]:
        return tuple(self._queue)

    def awaits_backlog(self, watermarks: ReceivedWatermarks) -> bool:
        """Return True until the peer has reported the end of its backlog and all of it is committed."""
        first_uncommitted = min(self._uncommitted, default=self._next)
        return not watermarks.backlog_ends_before(self._epoch, first_uncommitted)

    def release(self) -> None:
        """Drop the queued frames when the connection ends."""
        self._queue.clear()
        self._sizes.clear()

    def open_untrusted(self, opened: Open) -> None:
        """Switch to the epoch that the peer opened, unless it is already current."""
        if opened.next < 1:
            raise ProtocolError("an epoch must open at frame 1 or later")
        self._last_nak = None
        if opened.epoch == self._epoch:
            return
        # Queued frames of the old epoch are unacknowledged, so the sender stages their events again.
        self._queue.clear()
        self._uncommitted.clear()
        self._sizes.clear()
        self._acks.clear()
        self._epoch, self._next = opened.epoch, opened.next
        self._adopt = AdoptEpoch(opened.epoch, opened.next, self._link)

    def frame_untrusted(self, content: Content, digest: bytes, size: int) -> list[Effect]:
        """Accept the next frame, answer a repeat with its stored ack, and anything else with one nak per gap."""
        if content.epoch != self._epoch:
            return self._nak(content.epoch, 0, "this epoch is not current")
        if content.no < self._next:
            return self._repeat(content.no, digest)
        if content.no > self._next:
            return self._nak(content.epoch, self._next, "frames are missing")
        if len(self._uncommitted) >= WINDOW_FRAMES:
            raise ProtocolError(f"more than {WINDOW_FRAMES} frames without an ack", CloseCode.LIMIT)
        self._last_nak = None
        self._next += 1
        self._uncommitted[content.no] = digest
        self._sizes[content.no] = size
        self._queue.append(ReceivedFrame(content.no, digest, content))
        return []

    def pump(self, watermarks: ReceivedWatermarks) -> list[Effect]:
        """Start a `Commit` of queued frames and the watermarks that they complete, unless one is running."""
        if self._busy or self._epoch is None:
            return []
        frames = self._take_frames()
        first_still_queued = self._next - len(self._queue)
        claims = watermarks.due(self._epoch, first_still_queued)  # the peer's watermarks, for us to adopt
        if not (frames or self._adopt or claims):
            return []
        self._busy = True
        job = Commit(self._adopt, self._epoch, frames, claims)
        self._adopt = None
        return [job]

    def committed(self, result: CommitResult | None) -> list[Effect]:
        """Acknowledge the committed frames. None means that another connection took over the stream."""
        self._busy = False
        if result is None:
            return [Close(CloseCode.DUPLICATE, "another connection carries this stream")]
        if result.epoch == self._epoch:  # the peer may have opened another during the commit
            for ack in result.acks:
                self._uncommitted.pop(ack.no, None)
                self._sizes.pop(ack.no, None)
                self._acks[ack.no] = ack
            self._forget_old_acks()
        return [SendControl(frame(ack.cbor)) for ack in result.acks]

    def _take_frames(self) -> tuple[ReceivedFrame, ...]:
        """Dequeue frames for one transaction, up to a load of `COMMIT_EVENTS`. The first frame always fits.

        A live frame, which carries the peer's newest writes, ends the batch to keep its latency low.
        """
        frames: list[ReceivedFrame] = []
        load = 0
        while self._queue and (not frames or load + self._queue[0].load <= COMMIT_EVENTS):
            frames.append(self._queue.popleft())
            load += frames[-1].load
            if isinstance(frames[-1].content, Live):
                break
        return tuple(frames)

    def _repeat(self, no: int, digest: bytes) -> list[Effect]:
        """Answer a frame that arrived before: with its stored ack, with nothing yet, or with a nak if it differs."""
        if no in self._uncommitted:
            if self._uncommitted[no] == digest:
                return []  # its ack follows when it is on disk
        elif no in self._acks and self._acks[no].digest == digest:
            return [SendControl(frame(self._acks[no].cbor))]
        assert self._epoch is not None
        return self._nak(self._epoch, self._next, "a repeated frame has a different digest")

    def _nak(self, epoch: bytes, expected: int, reason: str) -> list[Effect]:
        """Ask for the frames from `expected` on, but only once for each gap."""
        if self._last_nak == (epoch, expected):
            return []
        self._last_nak = (epoch, expected)
        return [SendControl(frame(encode_frame(Nak(epoch=epoch, expected=expected, reason=reason))))]

    def _forget_old_acks(self) -> None:
        for no in sorted(self._acks)[: -STORED_ACK_WINDOWS * WINDOW_FRAMES]:
            del self._acks[no]


class EarlyFrames:
    """Frames waiting for the session to start or for the peer's hello, limited to what a correct peer sends.

    QUIC does not order one stream against another, so events can arrive before the hello.
    """

    __slots__ = ("_control", "_events")

    def __init__(self) -> None:
        self._control: list[bytes] = []
        self._events: list[bytes] = []

    @property
    def event_bytes(self) -> int:
        return sum(map(len, self._events))

    def keep_control_untrusted(self, frames: Sequence[bytes]) -> None:
        """Buffer control frames. Before our hello, a peer may send only an introduce and a hello."""
        self._control.extend(frames)
        if len(self._control) > 2:
            raise ProtocolError("frames arrived before the hellos were exchanged")

    def keep_events_untrusted(self, frames: Sequence[bytes]) -> None:
        """Buffer event frames that arrive before the peer's hello: at most an `open` and one window of frames."""
        self._events.extend(frames)
        if len(self._events) > WINDOW_FRAMES + 1:
            raise ProtocolError("too many frames arrived before the hello was read", CloseCode.LIMIT)

    def take_control(self) -> list[bytes]:
        frames, self._control = self._control, []
        return frames

    def take_events(self) -> list[bytes]:
        frames, self._events = self._events, []
        return frames

    def clear(self) -> None:
        self._control.clear()
        self._events.clear()
