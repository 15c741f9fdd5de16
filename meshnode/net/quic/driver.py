"""Feed datagrams and timers to one QuicConnection, transmit its output and keep it alive (protocol §7, §7.5)."""

import asyncio
import logging
from collections.abc import Callable

from aioquic.quic.packet import QuicErrorCode, QuicFrameType

from meshnode.net.quic.aioquic_private import MutualConnection
from meshnode.net.udp.datagram_socket import Address, Datagram
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import ChangeNotifier, EarliestTimer

_TIMER_SLACK_S = 0.0005  # a loop's timer may fire that much early
_CLOSE_RESEND_LIMIT = 2**8  # stop repeating our close after this many incoming datagrams

logger = logging.getLogger("meshnode.net")


class Driver:
    """One connection's I/O. `wake` schedules event processing, and `broken` reports an unrecoverable error."""

    def __init__(
        self,
        quic: MutualConnection,
        *,
        send: Callable[[list[Datagram]], None],
        wake: Callable[[], None],
        broken: Callable[[str], None],
    ) -> None:
        self._quic = quic
        self._send = send
        self._wake = wake
        self._on_fatal_error = broken
        self._loop = asyncio.get_running_loop()
        self._timer = EarliestTimer(self._on_timer)
        self._close_flight: list[Datagram] = []
        self._received_after_close = 0
        self._stopped = False

    def receive_untrusted(self, data: bytes, address: Address) -> None:
        """Receive one datagram. A parser exception closes only this connection."""
        if self._close_flight:  # we have sent our close, and the peer may have missed it
            self._repeat_close()
            return
        try:
            self._quic.receive_datagram(data, address, now=self._loop.time())
        except Exception:
            log_event(logger, logging.DEBUG, LogEvent.DATAGRAM_UNREADABLE, trace=True)
            self._quic.close(
                error_code=QuicErrorCode.PROTOCOL_VIOLATION,
                frame_type=QuicFrameType.PADDING,
                reason_phrase="malformed datagram",
            )

    def transmit(self) -> None:
        if self._stopped:
            return
        try:
            flight = self._quic.datagrams_to_send(now=self._loop.time())
        except Exception:
            log_event(logger, logging.WARNING, LogEvent.TRANSPORT_FAULT, trace=True, work="transmitting")
            self._on_fatal_error("internal error in the transport")
            return
        if flight:
            self._send(flight)
            if self._quic.closing_locally:  # kept for a peer that misses the close
                self._close_flight = flight
        self._set_timer()

    def stop(self) -> None:
        self._stopped = True
        self._close_flight = []
        self._timer.cancel()

    def _repeat_close(self) -> None:
        """Resend the close, with exponential backoff, to a peer that keeps sending (RFC 9000 §10.2.1)."""
        self._received_after_close += 1
        is_power_of_two = self._received_after_close.bit_count() == 1
        if is_power_of_two and self._received_after_close <= _CLOSE_RESEND_LIMIT:
            self._send(self._close_flight)

    def _set_timer(self) -> None:
        if (at := self._quic.get_timer()) is None:
            self._timer.cancel()
        else:
            self._timer.set(at)

    def _on_timer(self) -> None:
        """Let aioquic handle its due deadline, such as a retransmission or the idle timeout."""
        at = self._quic.get_timer()
        if at is None:
            return
        now = self._loop.time()
        if at > now + _TIMER_SLACK_S:  # the deadline has moved since the timer was set
            self._set_timer()
            return
        try:
            self._quic.handle_timer(now=max(now, at))  # the event loop may fire slightly early
        except Exception:
            log_event(logger, logging.WARNING, LogEvent.TRANSPORT_FAULT, trace=True, work="a timer")
            self._on_fatal_error("internal error in the transport")
            return
        self._wake()


class Keepalive:
    """Queues PINGs and calls `wake` to have them transmitted."""

    def __init__(self, quic: MutualConnection, wake: Callable[[], None], interval_s: float) -> None:
        self._quic = quic
        self._wake = wake
        self._interval_s = interval_s
        self._loop = asyncio.get_running_loop()
        self._received_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._last_ping = self._last_answered = 0  # the highest PING numbers
        self._changed = ChangeNotifier()
        self._stopped = False

    def record_received(self) -> None:
        self._received_at = self._loop.time()

    def start(self) -> None:
        self._timer = self._loop.call_later(self._interval_s, self._on_timer)

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        self._changed.notify()

    def answered(self, number: int) -> None:
        """Record an acknowledged PING, which also answers all earlier ones."""
        self._last_answered = max(self._last_answered, number)
        self._changed.notify()

    @property
    def unanswered_s(self) -> float:
        since = self._quic.unanswered_since
        return 0.0 if since is None else self._loop.time() - since

    async def ping(self, seconds: float) -> bool:
        number = self._send_ping()
        await self._changed.until_or_timeout(lambda: self._stopped or self._last_answered >= number, seconds)
        return self._last_answered >= number

    def _send_ping(self) -> int:
        self._last_ping += 1
        self._quic.send_ping(self._last_ping)
        self._wake()
        return self._last_ping

    def _on_timer(self) -> None:
        """Send a keep-alive if nothing has arrived for a whole interval, and set the next timer."""
        wait = self._interval_s - (self._loop.time() - self._received_at)
        if wait <= 0:
            self._send_ping()
            wait = self._interval_s
        self._timer = self._loop.call_later(wait, self._on_timer)
