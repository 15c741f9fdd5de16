"""One iroh connection, as a `Connection` of the transport interface (protocol §7.7)."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress

import iroh

from meshnode.errors import CloseCode, TransportError
from meshnode.limits import LABEL_BYTES
from meshnode.net.iroh.library import close_info_untrusted, describe, stream_error
from meshnode.net.iroh.streams import CHUNK_BYTES, IrohSideStream, SendQueue
from meshnode.net.transport.config import EndpointConfig
from meshnode.net.transport.interface import CloseInfo, Route, SideStream, Sink, closed_error
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import ChangeNotifier, cancel_and_wait, start_tracked

_TICK_S = 1.0  # interval of liveness and path checks
_FLUSH_S = 1.0  # how long a close waits for the peer to acknowledge queued data

logger = logging.getLogger("meshnode.net")
_PING, _PONG = b"\x00", b"\x01"
_NUMBER_BYTES = 8
_RESEND_S = 0.25  # datagrams are not retransmitted


class IrohConnection:
    """An incoming or outgoing connection, from the start of its handshake until iroh has closed it.

    `greeting` proves this device's identity, and is written to the control stream first. `sink` is the link that gets
    the peer's data. `on_ended` is called once, after the sink was notified.

    `_raw` is None until iroh has completed its handshake. `sink` and `_liveness`, which pings the peer, are None until
    the peer is authenticated. `_raw` and `_liveness` are None again once the connection is released.
    """

    def __init__(
        self,
        config: EndpointConfig,
        remote_address: str,
        *,
        opened_by_us: bool,
        greeting: bytes,
        on_ended: Callable[[IrohConnection, CloseInfo], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.opened_by_us = opened_by_us
        self.begun = self._loop.time()
        # Handshake progress: both sides are authenticated; the address is not spoofed; a real peer took part.
        self.usable = self.address_proven = self.answered = False
        self.sink: Sink | None = None
        self.remote_address = self.host = self.source = remote_address
        self.route = Route.RELAYED  # until iroh has selected a path
        self._config = config
        self._on_ended = on_ended
        self._raw: iroh.Connection | None = None
        self._liveness: Liveness | None = None
        self._control, self._events = SendQueue(self._notify_send_progress), SendQueue(self._notify_send_progress)
        self._control.put(greeting)
        self._control_stream: iroh.BiStream | None = None
        self._side_streams: set[IrohSideStream] = set()
        self._unconsumed = 0  # bytes that the sink has not processed; too many pause reading
        self._peer_closed = False
        self._changed = ChangeNotifier()
        self._tasks: set[asyncio.Task[None]] = set()
        self._readers: list[asyncio.Task[None]] = []
        self._writers: list[asyncio.Task[None]] = []
        self._ending: asyncio.Future[CloseInfo] = self._loop.create_future()

    # --- Called by the endpoint.

    async def run(self, handshake: Coroutine[None, None, None]) -> None:
        """Run the handshake and then the connection, until it has ended and its tasks are gone."""
        self._spawn(self._run_handshake(handshake))
        try:
            ending = await asyncio.shield(self._ending)
            self._notify_ended(ending)
            is_graceful_close = ending.local and ending.code is not None
            if is_graceful_close and self._writers:
                self._control.finish()
                self._events.finish()
                await asyncio.wait(self._writers, timeout=_FLUSH_S)  # iroh discards unacknowledged data on close
        finally:
            # Without an ending, this task was cancelled, so there is no close code to send.
            if self._raw is not None and self._ending.done():
                ending = self._ending.result()
                self._raw.close(int(ending.code or CloseCode.DONE), ending.reason.encode())
            await cancel_and_wait(*self._tasks)
            handshake.close()  # in case its task was cancelled before it started
            # iroh keeps its socket while any handle exists, and a link may outlive the connection.
            self._raw = self._liveness = self._control_stream = None
            for stream in self._side_streams:
                stream.drop_handles()
            for holder in (self._side_streams, self._readers, self._writers):
                holder.clear()

    async def open_control(self, raw: iroh.Connection) -> iroh.RecvStream:
        """Take over an encrypted connection. Return the control stream, which starts with the peer's greeting."""
        self._raw, self.answered = raw, True
        self._check_path()  # sets the initial route and address
        self._spawn(self._await_peer_close(raw))
        self._readers.append(self._spawn(self._read_events_untrusted(raw)))
        stream = self._control_stream = await (raw.open_bi() if self.opened_by_us else raw.accept_bi())
        self._spawn(self._accept_side_streams_untrusted(raw))
        if self.opened_by_us:  # the acceptor greets only after it has accepted the dialer
            self._writers.append(self._spawn(self._control.run(stream.send())))
        return stream.recv()

    # --- The `Connection` protocol.

    @property
    def closing(self) -> bool:
        return self._ending.done()

    @property
    def control_unacknowledged(self) -> int:
        return len(self._control.pending)

    @property
    def events_unacknowledged(self) -> int:
        return len(self._events.pending)

    @property
    def unanswered_s(self) -> float:
        return 0.0 if self._liveness is None else self._liveness.unanswered_s

    def use(self, sink: Sink) -> None:
        """Start reading, writing and pinging, now that the peer is accepted."""
        assert self._raw is not None
        assert self._control_stream is not None
        self.sink, self.usable = sink, True
        if not self.opened_by_us:  # a dialer has been writing since its greeting
            self._writers.append(self._spawn(self._control.run(self._control_stream.send())))
        self._writers.append(self._spawn(self._events.run_lazily(self._raw.open_uni)))
        self._readers.append(self._spawn(self._deliver_untrusted(self._control_stream.recv(), control=True)))
        self._liveness = Liveness(self._raw, self._config)
        self._spawn(self._liveness.run_untrusted())
        self._spawn(self._monitor_path(self._liveness))
        self._changed.notify()

    def send_control(self, data: bytes) -> None:
        self._send(self._control, data)
        if self.control_unacknowledged > self._config.control_bytes:
            self.close(CloseCode.LIMIT, "too much unread data on the control stream")

    def send_events(self, data: bytes) -> None:
        self._send(self._events, data)

    def consumed(self, size: int) -> None:
        self._unconsumed -= size
        self._changed.notify()

    async def open_stream(self) -> SideStream:
        if self._raw is None or self.closing:
            raise closed_error(self._ending.result())
        try:
            stream = await self._raw.open_bi()
        except iroh.IrohError as error:
            raise stream_error(error) from None
        if self.closing:  # it was closed during the wait
            raise closed_error(self._ending.result())
        return self._side_stream(stream)

    async def ping(self, seconds: float) -> bool:
        return self._liveness is not None and await self._liveness.ping(seconds)

    def close(self, code: CloseCode, reason: str) -> None:
        self._end(CloseInfo(code, reason.encode()[:LABEL_BYTES].decode(errors="ignore"), local=True))

    def abandon(self, reason: str) -> None:
        self._end(CloseInfo(None, reason, local=True))

    # --- Receiving.

    async def _read_events_untrusted(self, raw: iroh.Connection) -> None:
        stream = await raw.accept_uni()
        self._spawn(self._refuse_further_event_streams(raw))
        if await self._await_authentication():
            await self._deliver_untrusted(stream, control=False)

    async def _refuse_further_event_streams(self, raw: iroh.Connection) -> None:
        await raw.accept_uni()
        self.close(CloseCode.PROTOCOL_ERROR, "the peer opened a second event stream")

    async def _accept_side_streams_untrusted(self, raw: iroh.Connection) -> None:
        while True:
            stream = await raw.accept_bi()
            if await self._await_authentication() and self.sink is not None and not self.closing:
                self.sink.stream_opened_untrusted(self._side_stream(stream))

    async def _await_authentication(self) -> bool:
        """Wait until the peer is authenticated, and return whether a stream that it opened may be read.

        If we dialed, the stream may simply have arrived before the peer's greeting. A peer that dialed us must wait for
        ours, so its early stream is an error.
        """
        if not self.usable and not self.opened_by_us:
            self.close(CloseCode.NOT_AUTHENTICATED, "stream data before the handshake")
        while not (self.usable or self.closing or self._peer_closed):
            await self._changed.listen().wait()
        return self.usable

    async def _deliver_untrusted(self, stream: iroh.RecvStream, *, control: bool) -> None:
        """Pass on the data of the `control` or else the events stream, pausing while the link has not consumed it."""
        while (data := await stream.read(CHUNK_BYTES)) and not self.closing:
            self._unconsumed += len(data)
            if self.sink is not None:
                self.sink.received_untrusted(data if control else b"", b"" if control else data)
            # Once the peer has closed, read on regardless: the connection ends only when its readers have finished.
            while self._unconsumed >= CHUNK_BYTES and not self._peer_closed:  # iroh's own window then fills up
                await self._changed.listen().wait()

    def _side_stream(self, raw: iroh.BiStream) -> IrohSideStream:
        # iroh ends a dropped stream normally, so each is kept until it was closed or aborted.
        stream = IrohSideStream(raw, self._spawn, self._side_streams.discard)
        self._side_streams.add(stream)
        return stream

    # --- Sending and liveness.

    def _send(self, queue: SendQueue, data: bytes) -> None:
        """Queue data on an authenticated, open connection, and have a ping check that the peer is still there."""
        if self._liveness is not None and not self.closing:
            queue.put(data)
            self._liveness.record_written()

    def _notify_send_progress(self) -> None:
        if self.sink is not None and not self.closing:
            self.sink.progressed()

    async def _monitor_path(self, liveness: Liveness) -> None:
        """Report each change of path, and abandon the connection once the peer stops answering pings."""
        while liveness.tick():
            await asyncio.sleep(_TICK_S)
            if self._check_path() and self.sink is not None and not self.closing:
                self.sink.moved()
        self.abandon("the peer stopped answering")

    def _check_path(self) -> bool:
        assert self._raw is not None
        before = self.remote_address
        for path in self._raw.paths():
            if path.is_selected:
                self.route = Route.RELAYED if path.is_relay else Route.DIRECT
                self.remote_address = path.remote_addr
        return self.remote_address != before

    # --- Tasks and shutdown.

    async def _run_handshake(self, handshake: Coroutine[None, None, None]) -> None:
        try:
            await handshake
        except TransportError as error:
            self._end(CloseInfo(None, str(error), local=False, unreachable=True))
        except iroh.IrohError as error:
            if self._raw is None:  # iroh's own handshake failed
                self._end(CloseInfo(None, describe(error), local=False, unreachable=True))
            elif self._raw.close_reason() is None:  # otherwise the peer's reason is reported
                self.close(CloseCode.NOT_AUTHENTICATED, "the greeting is incomplete")

    async def _await_peer_close(self, raw: iroh.Connection) -> None:
        ending = close_info_untrusted(await raw.closed())
        self._peer_closed = True
        self._changed.notify()
        await asyncio.wait(self._readers)  # data that arrived before the close is still readable
        self._end(ending)

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = start_tracked(self._run_guarded(work), self._tasks)
        task.add_done_callback(lambda _: work.close())  # avoids a "never awaited" warning if cancelled early
        return task

    async def _run_guarded(self, work: Coroutine[None, None, None]) -> None:
        """Run a task. An exception closes only this connection."""
        try:
            await work
        except iroh.IrohError:
            # Every stream fails when the peer closes the connection, which is reported separately.
            if self._raw is not None and self._raw.close_reason() is None:
                self.close(CloseCode.PROTOCOL_ERROR, "a required stream was closed")
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=f"a connection of {self.remote_address}")
            self.close(CloseCode.INTERNAL, "internal error")

    def _end(self, ending: CloseInfo) -> None:
        """Make `run` shut the connection down. Only the first reason counts."""
        if not self._ending.done():
            self._ending.set_result(ending)

    def _notify_ended(self, ending: CloseInfo) -> None:
        if self._liveness is not None:
            self._liveness.stop()
        for stream in self._side_streams:
            stream.ended(ending)
        if self.sink is not None:
            self.sink.ended(ending)
        self._on_ended(self, ending)


class Liveness:
    def __init__(self, raw: iroh.Connection, config: EndpointConfig) -> None:
        self._raw = raw
        self._config = config
        self._now: Callable[[], float] = asyncio.get_running_loop().time
        self._last_ping = self._last_pong = 0  # the highest ping numbers
        self._last_pong_at = self._now()
        self._unanswered_since: float | None = None  # time of the oldest unanswered ping
        self._wrote_since_tick = False
        self._stopped = False
        self._changed = ChangeNotifier()

    @property
    def unanswered_s(self) -> float:
        return 0.0 if self._unanswered_since is None else self._now() - self._unanswered_since

    def record_written(self) -> None:
        """Record that data was sent, so that the next `tick` checks the path."""
        self._wrote_since_tick = True

    def tick(self) -> bool:
        """Send a ping if one is due. Return False if the peer has been silent for too long."""
        is_idle = self._now() - self._last_pong_at >= self._config.keep_alive_s
        if self._wrote_since_tick or self._unanswered_since is not None or is_idle:
            self._wrote_since_tick = False
            self._send_ping()
        return self.unanswered_s < self._config.idle_s

    async def ping(self, seconds: float) -> bool:
        number, deadline = self._last_ping + 1, self._now() + seconds
        while self._last_pong < number and not self._stopped and (left := deadline - self._now()) > 0:
            self._send_ping()
            await ChangeNotifier.wait(self._changed.listen(), min(left, _RESEND_S))
        return self._last_pong >= number

    async def run_untrusted(self) -> None:
        """Answer pings and record answers until the connection ends. Other datagrams are ignored."""
        while True:
            datagram = await self._raw.read_datagram()
            # Pings are numbered. An answer that is late, repeated or for an unsent ping proves nothing.
            kind, number = datagram[:1], datagram[1 : 1 + _NUMBER_BYTES]
            if kind == _PING:
                self._send(_PONG + number)
            elif kind == _PONG and self._last_pong < int.from_bytes(number) <= self._last_ping:
                self._last_pong = int.from_bytes(number)
                self._last_pong_at = self._now()
                self._unanswered_since = None
                self._changed.notify()

    def stop(self) -> None:
        self._stopped = True
        self._changed.notify()

    def _send_ping(self) -> None:
        self._last_ping += 1
        self._unanswered_since = self._unanswered_since or self._now()  # the time of the oldest unanswered ping
        self._send(_PING + self._last_ping.to_bytes(_NUMBER_BYTES))

    def _send(self, datagram: bytes) -> None:
        with suppress(iroh.IrohError):  # the connection reports its own end
            self._raw.send_datagram(datagram)
