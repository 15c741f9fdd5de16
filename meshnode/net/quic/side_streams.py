"""Side streams as bidirectional QUIC streams (protocol §7.3).

Each has its own receive window, which advances as it is read. Its bytes return their share of the connection's window
on arrival, so an unread side stream never blocks the control and event streams. aioquic discards a closed stream's
bytes without an event, so they return their share when the peer resets or ends it.
"""

from collections.abc import Callable

from aioquic.quic import events
from aioquic.quic.stream import QuicStream

from meshnode.errors import TransportError
from meshnode.limits import LARGEST_SIDE_STREAM_WINDOW_BYTES, SIDE_STREAM_WINDOW_BYTES
from meshnode.net.quic.aioquic_private import MutualConnection
from meshnode.net.transport.interface import STREAM_ABORTED, STREAM_CLOSED, STREAM_STOPPED, CloseInfo, closed_error
from meshnode.util.tasks import ChangeNotifier

StreamEvent = events.StreamDataReceived | events.StreamReset | events.StopSendingReceived


class QuicSideStream:
    """Implements `SideStream`. `wake` schedules a transmission."""

    def __init__(self, quic: MutualConnection, stream_id: int, wake: Callable[[], None]) -> None:
        self._quic = quic
        self._id = stream_id
        self._stream: QuicStream = quic.stream(stream_id)
        quic.set_stream_limit(self._stream, SIDE_STREAM_WINDOW_BYTES)
        self._wake = wake
        self._changed = ChangeNotifier()
        self._unread = bytearray()
        self._unsent = memoryview(b"")  # the rest of the current write
        self._read_bytes = 0
        self._credited = 0  # bytes returned to the connection's window
        self._at_eof = False
        self._read_error: TransportError | None = None
        self._write_error: TransportError | None = None
        self._closed = False

    async def read(self, most: int) -> bytes:
        while not self._unread:
            if self._read_error is not None:
                raise self._read_error
            if self._at_eof:
                return b""
            await self._changed.listen().wait()
        data = bytes(self._unread[:most])
        del self._unread[:most]
        self._read_bytes += len(data)
        limit = self._read_bytes + self._quic.path_windows.receive_bytes
        # In large steps, to save frames.
        if limit - self._stream.max_stream_data_local >= SIDE_STREAM_WINDOW_BYTES // 4:
            self._quic.set_stream_limit(self._stream, limit)
            self._wake()
        return data

    async def write(self, data: bytes) -> None:
        """Wait until `refill`, which runs whenever acks arrive, has moved all of `data` into the send buffer."""
        self._unsent = memoryview(data)
        try:
            self._wake()
            self.refill()
            while self._unsent:
                if self._write_error is not None:
                    raise self._write_error
                await self._changed.listen().wait()
        finally:
            self._unsent = memoryview(b"")

    def write_eof(self) -> None:
        if self._write_error is None:
            self._write_error = TransportError(STREAM_CLOSED)
            self._quic.send_stream_data(self._id, b"", end_stream=True)
            self._changed.notify()
            self._wake()

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self.write_eof()
        if not self._stream.receiver.is_finished:
            self._quic.stop_stream(self._id, 0)
        self._unread.clear()
        self._read_error = TransportError(STREAM_CLOSED)
        self._changed.notify()
        self._wake()

    def abort(self) -> None:
        """Close the stream without delivering the buffered data. Setting the error keeps `close` from sending EOF."""
        if not self._closed:
            self._write_error = TransportError(STREAM_CLOSED)
            self._quic.reset_stream(self._id, 0)
            self.close()

    # --- Called by `SideStreams`.

    @property
    def finished(self) -> bool:
        """Whether both sides are done with the stream, so that it holds no memory."""
        return self._closed and self._stream.is_finished

    def handle_untrusted(self, event: StreamEvent) -> None:
        """Buffer the peer's data or note that it gave up the stream, and credit the connection's window."""
        # A reader waits for data only while the buffer is empty. Resets and stops always wake waiters.
        if not self._unread or not isinstance(event, events.StreamDataReceived):
            self._changed.notify()
        match event:
            case events.StreamDataReceived() if not self._closed:
                self._unread += event.data
                self._at_eof = event.end_stream
            case events.StreamReset():
                self._read_error = self._read_error or TransportError(STREAM_ABORTED)
            case events.StopSendingReceived():
                self._write_error = self._write_error or TransportError(STREAM_STOPPED)
        received = self._stream.receiver.highest_offset  # after a reset, this includes bytes that never arrived
        # On a long path, the connection's window must be as large as the stream's.
        self._quic.receive_window.consume(received - self._credited, self._stream.max_stream_data_local - received)
        self._credited = received

    def refill(self) -> None:
        """Fill the send buffer. Waking the writer for this would cost a second transmission for every ack."""
        if not self._unsent:
            return
        room = min(
            self._quic.path_windows.send_bytes - self._quic.in_flight(self._stream),
            LARGEST_SIDE_STREAM_WINDOW_BYTES - self._quic.unacknowledged(self._id),
        )
        if room > 0 and self._write_error is None:
            self._quic.send_stream_data(self._id, self._unsent[:room])  # type: ignore[arg-type]  # copies any buffer
            self._unsent = self._unsent[room:]
            if not self._unsent:
                self._changed.notify()

    def ended(self, ending: CloseInfo) -> None:
        """Fail pending and later calls, because the connection has ended. Data that is complete stays readable."""
        self._write_error = self._write_error or closed_error(ending)
        if not self._at_eof:
            self._read_error = self._read_error or closed_error(ending)
        self._changed.notify()


class SideStreams:
    def __init__(self, quic: MutualConnection, wake: Callable[[], None], *, opened_by_us: bool) -> None:
        self._quic = quic
        self._wake = wake
        self._own_parity = 0 if opened_by_us else 1  # the low bit of a stream id names its initiator
        self._next_id = 4 if opened_by_us else 1  # the client's first stream is the control stream
        self._streams: dict[int, QuicSideStream] = {}
        self._changed = ChangeNotifier()
        self._ending: CloseInfo | None = None

    async def open(self) -> QuicSideStream:
        await self._changed.until(lambda: self._ending is not None or self._quic.may_open(self._next_id))
        if self._ending is not None:
            raise closed_error(self._ending)
        stream_id, self._next_id = self._next_id, self._next_id + 4  # the low two bits are the stream's type
        self._quic.send_stream_data(stream_id, b"")  # makes aioquic create the stream
        stream = self._streams[stream_id] = QuicSideStream(self._quic, stream_id, self._wake)
        return stream

    def handle_untrusted(self, event: StreamEvent) -> QuicSideStream | None:
        """Pass an event to its stream. Return the stream if the peer has just opened it."""
        opened = None
        if event.stream_id not in self._streams:
            if not self._quic.has_stream(event.stream_id) or self._quic.stream(event.stream_id).is_finished:
                return None  # a repeated frame for a stream that was already released
            opened = self._streams[event.stream_id] = QuicSideStream(self._quic, event.stream_id, self._wake)
        self._streams[event.stream_id].handle_untrusted(event)
        return opened

    def progressed(self) -> None:
        self._changed.notify()
        for stream_id, stream in list(self._streams.items()):
            stream.refill()
            if stream.finished:
                del self._streams[stream_id]
                if stream_id & 1 != self._own_parity:  # the peer opened it
                    self._quic.stream_slots.release()

    def ended(self, ending: CloseInfo) -> None:
        self._ending = ending
        self._changed.notify()
        for stream in self._streams.values():
            stream.ended(ending)
        self._streams.clear()
