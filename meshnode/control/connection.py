"""Uvicorn's HTTP protocol, extended with a connection limit and timeouts.

The limits keep a faulty local program from using up file descriptors that peers and the database need. Errors sent
before a request is parsed have the same JSON form as operation errors.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final

import h11
from uvicorn.protocols.http.h11_impl import H11Protocol

from meshnode.api.json_values import to_json
from meshnode.control.error_mapping import encode_error
from meshnode.control.responses import JSON_TYPE, STOPPED
from meshnode.errors import BusyError, MeshError, TransportError, UsageError
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.control")

CONNECTIONS: Final = 64  # concurrent connections, including streams
HEAD_S: Final = 10.0  # time for an idle connection to send a complete request head
KNOWN: Final = "meshnode.known"  # scope key: whether the client is authenticated; True if absent
STALLED_S: Final = 60.0  # a client that has not read for this long can be evicted


class ServerLogger(logging.Logger):
    """Forwards uvicorn's internal errors to our log. Malformed requests are answered but not logged.

    It is not registered with `logging`, because the host application may configure uvicorn's logger for itself.
    """

    def handle(self, record: logging.LogRecord) -> None:
        """Log the record as a fault event."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, asyncio.CancelledError):
            return  # the node is stopping
        log_event(LOG, logging.ERROR, LogEvent.FAULT, trace=error or False, work="an HTTP response")


class LimitedConnection(H11Protocol):
    """An HTTP connection that enforces the limit and timeouts.

    It is *idle* while it waits for a request, and *stalled* while its client does not read the response. `cycle` is
    uvicorn's state of the latest request.
    """

    _idle_timer: asyncio.TimerHandle | None = None
    _idle_since = 0.0  # when it began to wait for a request
    _stalled_since: float | None = None

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, **named)
        self.logger = ServerLogger("meshnode.control", logging.ERROR)
        self.access_log = False  # uvicorn turns it on if the application has a log handler
        self.lost = asyncio.Event()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        if len(self.connections) > CONNECTIONS and not self._evict_one():
            self._reject(503, BusyError(f"too many connections (limit {CONNECTIONS}); close some or try again"))
        else:
            self._update_idle_timer()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._cancel_idle_timer()
        self.lost.set()

    def data_received(self, data: bytes) -> None:
        if self.transport.is_closing():
            return
        super().data_received(data)
        self._update_idle_timer()

    def on_response_complete(self) -> None:
        super().on_response_complete()
        self._update_idle_timer()

    def pause_writing(self) -> None:
        super().pause_writing()
        self._stalled_since = self.loop.time()

    def resume_writing(self) -> None:
        super().resume_writing()
        self._stalled_since = None

    def shutdown(self) -> None:
        """Finish a fully received request; otherwise close the connection."""
        if self.cycle is None or self.cycle.response_complete:
            self._cancel_idle_timer()
            self.transport.close()
        elif self.cycle.more_body:  # the request's body is still arriving
            self._reject(503, TransportError(STOPPED))
        else:
            self.cycle.keep_alive = False

    def give_up(self) -> None:
        """Send 503 if no response has started, then abort the connection."""
        self._reject(503, TransportError(STOPPED))
        self.transport.abort()

    def send_400_response(self, msg: str) -> None:
        """Reject input that is not HTTP."""
        self._reject(400, UsageError("the HTTP request is malformed or its headers are too large"))

    def _update_idle_timer(self) -> None:
        """Run the timeout while no request is active. Incoming bytes do not extend it."""
        if self.cycle is not None and not self.cycle.response_complete:
            self._cancel_idle_timer()
        elif self._idle_timer is None and not self.transport.is_closing():
            timeout_error = UsageError(f"no request was received within {HEAD_S:.0f} seconds")
            self._idle_since = self.loop.time()
            self._idle_timer = self.loop.call_later(HEAD_S, self._reject, 408, timeout_error)

    def _cancel_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None

    def _grace_s(self) -> float:
        """Return how long this client may stall before eviction. Unauthenticated clients get no grace period."""
        # Only the dashboard sets KNOWN, to whether the request has a valid session.
        return STALLED_S if self.scope is None or self.scope.get(KNOWN, True) else 0.0

    def _evict_one(self) -> bool:
        """Evict the longest-idle connection, or else the longest-stalled one. Return whether one was evicted."""
        connections = [each for each in self.connections if isinstance(each, LimitedConnection)]
        idle = [each for each in connections if each._idle_timer is not None]
        if idle:
            oldest = min(idle, key=lambda each: each._idle_since)
            oldest._cancel_idle_timer()
            self.connections.discard(oldest)  # free the slot now, before `connection_lost` runs
            oldest.transport.abort()
            return True
        overdue = {
            each: each._stalled_since
            for each in connections
            if each._stalled_since is not None and self.loop.time() - each._stalled_since >= each._grace_s()
        }
        if not overdue:
            return False
        min(overdue, key=lambda each: overdue[each]).transport.abort()
        return True

    def _reject(self, status: int, error: MeshError) -> None:
        """Send the error if no response has started, then close."""
        self._cancel_idle_timer()
        if self.transport.is_closing():
            return
        if self.conn.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            body = to_json(encode_error(error)).encode() + b"\n"
            headers = [("Content-Type", JSON_TYPE), ("Content-Length", str(len(body))), ("Connection", "close")]
            for event in (h11.Response(status_code=status, headers=headers), h11.Data(data=body), h11.EndOfMessage()):
                self.transport.write(self.conn.send(event) or b"")
        self.transport.close()
