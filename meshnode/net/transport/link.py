"""A link: an authenticated peer connection with a control stream, two event streams and side streams (protocol §7.3).

The node sets callbacks when it is handed the link. An exception in a callback closes only that link. Incoming data is
bounded by a window that advances as bytes are consumed, and `pause` stops it from advancing. The node bounds outgoing
data by checking `buffered` before sending.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable

from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import HELLO_BYTES, INTRODUCE_BYTES
from meshnode.net.transport.config import PAIRING_ALPNS
from meshnode.net.transport.interface import AuthenticatedPeer, CloseInfo, Connection, Route, SideStream, closed_error
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import ChangeNotifier
from meshnode.wire.frame_decoder import boot_in_untrusted

LOW_WATER_BYTES = 64 * 1024  # unacknowledged bytes at which a link counts as drained
_UNADMITTED_BYTES = INTRODUCE_BYTES + HELLO_BYTES + 8  # an introduce frame, and a hello that follows it at once
_UNEXPECTED_STREAM = "an unexpected side stream was opened"

logger = logging.getLogger("meshnode.net")


class Link:
    """A connection to a peer authenticated as `site`.

    `admitted` means that the peer is a member. `live` means that this is the site's one active link, which a session
    requires.
    """

    def __init__(
        self,
        connection: Connection,
        peer: AuthenticatedPeer,
        *,
        own_spki: bytes,
        alpn: str,
        admitted: bool,
        on_admitted: Callable[[Link], None],
        on_boot: Callable[[Link], None],
    ) -> None:
        self.site = peer.site
        self.public_key = peer.public_key
        self.spki = peer.spki
        self.instance = peer.instance
        self.own_spki = own_spki
        self.alpn = alpn
        self.admitted = admitted
        self.on_control: Callable[[bytes], None] = lambda data: None
        self.on_events: Callable[[bytes], None] = lambda data: None
        self.on_closed: Callable[[CloseCode | None, str, bool], None] = lambda code, reason, local: None
        self.on_live: Callable[[], None] = lambda: None
        self.on_moved: Callable[[], None] = lambda: None
        self.ending: CloseInfo | None = None
        self.begun = asyncio.get_running_loop().time()  # time of mutual authentication
        self.live = False
        self.bytes_sent = 0  # queued on both streams
        self.bytes_received = 0
        self.connection = connection
        self._on_admitted = on_admitted
        self._on_boot = on_boot
        self._boot: bytes | None = None
        self._bytes_before_admission = 0
        # control and event bytes, buffered until the node has set its callbacks; then None
        self._before_handover: tuple[bytearray, bytearray] | None = (bytearray(), bytearray())
        self._paused = False
        self._paused_bytes = 0  # received while paused, and not yet credited to the peer
        self._streams_allowed = False
        self._streams: deque[SideStream] = deque()  # not yet accepted; the transport limits their number
        self._streams_changed = ChangeNotifier()
        self._sent = ChangeNotifier()  # for the callers of `drained`

    def __repr__(self) -> str:
        direction = "to" if self.opened_by_us else "from"
        return f"<Link {direction} {self.site.hex()[:8]} {self.remote_address} {self.alpn}>"

    # --- State.

    @property
    def opened_by_us(self) -> bool:
        return self.connection.opened_by_us

    @property
    def route(self) -> Route:
        return self.connection.route

    @property
    def remote_address(self) -> str:
        """The peer's address as `host:port`, or the URL of its relay."""
        return self.connection.remote_address

    @property
    def closed(self) -> bool:
        return self.ending is not None

    @property
    def buffered(self) -> int:
        """Bytes sent on either stream that the peer has not acknowledged."""
        return self.connection.control_unacknowledged + self.connection.events_unacknowledged

    @property
    def control_backlog(self) -> int:
        return self.connection.control_unacknowledged

    @property
    def boot(self) -> bytes | None:
        """The peer's boot id, once the node has read its hello (protocol §8.2)."""
        return self._boot

    @boot.setter
    def boot(self, boot: bytes) -> None:
        self._boot = boot
        # The registry compares boot ids to detect a second process with the peer's identity.
        self._on_boot(self)

    @property
    def reported_boot(self) -> bytes | None:
        """The random id of the peer's current run, or None until its hello arrives. The node need not have read it."""
        if self._boot:
            return self._boot
        # Until the node takes over the link, as on standby, the hello waits unread in this buffer.
        if self._before_handover is None:
            return None
        control, _events = self._before_handover
        return boot_in_untrusted(bytes(control))

    # --- Called by the node.

    def send_control(self, data: bytes) -> None:
        if self.ending is None:
            self.bytes_sent += len(data)
            self.connection.send_control(data)

    def send_events(self, data: bytes) -> None:
        if self.ending is None:
            self.bytes_sent += len(data)
            self.connection.send_events(data)

    async def drained(self, below: int = LOW_WATER_BYTES) -> None:
        """Wait until at most `below` bytes are unacknowledged. Raises TransportError if the link ends first."""
        await self._sent.until(lambda: self.ending is not None or self.buffered <= below)
        if self.ending is not None:
            raise closed_error(self.ending)

    async def ping(self, seconds: float) -> bool:
        return self.ending is None and await self.connection.ping(seconds)

    @property
    def unanswered_s(self) -> float:
        return self.connection.unanswered_s

    def pause(self) -> None:
        self._paused = True

    def resume(self) -> None:
        self._paused = False
        size, self._paused_bytes = self._paused_bytes, 0
        if size and self.ending is None:
            self.connection.consumed(size)

    def admit(self) -> None:
        """Admit the peer after its introduction (protocol §7.2). `on_live` follows unless another link is preferred."""
        if not self.admitted and self.ending is None:
            self.admitted = True
            self._on_admitted(self)

    def close(self, code: CloseCode = CloseCode.DONE, reason: str = "") -> None:
        """Try to transmit queued data, then close. `on_closed` follows with `local` set."""
        self.connection.close(code, reason)

    # --- Side streams.

    def allow_streams(self) -> None:
        """Let the peer open side streams. Until then, one closes the link with a protocol error."""
        self._streams_allowed = True

    async def open_stream(self) -> SideStream:
        """Open a side stream, waiting while too many are open. The peer sees it after the first write.

        Raises TransportError if the link ends.
        """
        if self.ending is not None:
            raise closed_error(self.ending)
        return await self.connection.open_stream()

    async def accept_stream(self) -> SideStream:
        """Return the next side stream that the peer opened. Raises TransportError if the link ends."""
        while self.ending is None:
            if self._streams:
                return self._streams.popleft()
            await self._streams_changed.listen().wait()
        raise closed_error(self.ending)

    # --- Called by the transport.

    def stream_opened_untrusted(self, stream: SideStream) -> None:
        """Queue a side stream for `accept_stream`. Close the link unless they are allowed and the peer is a member."""
        if self._streams_allowed and self.admitted:
            self._streams.append(stream)
            self._streams_changed.notify()
        else:
            self.close(CloseCode.PROTOCOL_ERROR, _UNEXPECTED_STREAM)

    @property
    def handed_over(self) -> bool:
        return self._before_handover is None

    def hand_over(self) -> None:
        """Deliver buffered bytes, and later ones as they arrive. The callbacks must already be set."""
        if self._before_handover is None:
            return
        (control, events), self._before_handover = self._before_handover, None
        if control or events:
            self.received_untrusted(bytes(control), bytes(events))

    def received_untrusted(self, control: bytes, events: bytes) -> None:
        """Deliver ordered stream bytes. An unadmitted peer may send only enough for an introduction."""
        if self.ending is not None or not self._within_bounds(control, events):
            return
        if self._before_handover is not None:  # the node has no callbacks yet; `hand_over` delivers these later
            self._before_handover[0].extend(control)
            self._before_handover[1].extend(events)
            return
        self.bytes_received += len(control) + len(events)
        if control:
            self._deliver(self.on_control, control)
        if events:
            self._deliver(self.on_events, events)
        if self._paused:
            self._paused_bytes += len(control) + len(events)
        else:
            self.connection.consumed(len(control) + len(events))

    def progressed(self) -> None:
        self._sent.notify()

    def moved(self) -> None:
        try:
            self.on_moved()
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=f"handling an address change of {self!r}")

    def ended(self, ending: CloseInfo) -> None:
        """Mark the link as closed, and notify the node once if it was handed over."""
        if self.ending is not None:
            return
        self.ending = ending
        self._streams_changed.notify()
        self._sent.notify()
        if self._before_handover is None:  # the node has the link
            try:
                self.on_closed(ending.code, ending.reason, ending.local)
            except Exception:
                log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=f"closing {self!r}")
        self._before_handover = None

    def _within_bounds(self, control: bytes, events: bytes) -> bool:
        """Return whether the peer may send this data in the link's present state, and close the link if not."""
        if self.alpn in PAIRING_ALPNS:
            if events:
                self.close(CloseCode.PROTOCOL_ERROR, "pairing must use only the control stream")
            return not events
        if self.admitted:
            return True
        self._bytes_before_admission += len(control)
        if events or self._bytes_before_admission > _UNADMITTED_BYTES:
            self.close(CloseCode.NOT_A_MEMBER, "a non-member may send only an introduction")
            return False
        return True

    def _deliver(self, callback: Callable[[bytes], None], data: bytes) -> None:
        """Pass received bytes to one of the node's callbacks, and close the link if it raises."""
        if self.connection.closing:  # an earlier callback may have closed it
            return
        try:
            callback(data)
        except ProtocolError as error:
            self.close(error.code, str(error))
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=f"handling bytes of {self!r}")
            self.close(CloseCode.INTERNAL, "internal error")
