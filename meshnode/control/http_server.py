"""Serves an ASGI application on a listening socket, in the node's event loop."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import h11
import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol

from meshnode.api.json_values import to_json
from meshnode.control.requests import encode_error
from meshnode.control.responses import JSON_TYPE, STOPPED
from meshnode.errors import BusyError, ConfigError, MeshError, TransportError, UsageError
from meshnode.util.forks import close_in_forks
from meshnode.util.log_events import LogEvent, log_event

SHUTDOWN_S = 2  # seconds that requests get to finish when the node stops
BACKLOG = 64  # connections waiting to be accepted
LOG = logging.getLogger("meshnode.control")

CONNECTIONS: Final = 64  # concurrent connections, including streams
HEAD_S: Final = 10.0  # time for an idle connection to send a complete request head
KNOWN: Final = "meshnode.known"  # scope key: whether the client is authenticated; True if absent
STALLED_S: Final = 60.0  # a client that has not read for this long can be evicted


@asynccontextmanager
async def serve_http(app: ASGIApp, listener: socket.socket, stopping: asyncio.Event) -> AsyncIterator[None]:
    """Serve requests inside the context. Sets `stopping` on exit so that long responses can end."""
    config = _Config(
        app,
        interface="asgi3",
        loop="none",
        http=LimitedConnection,
        ws="none",
        lifespan="off",
        server_header=False,
        date_header=False,  # keeping it current would take a task
        proxy_headers=False,
    )
    server = _Server(config)
    await server.start(listener)
    try:
        yield
    finally:
        stopping.set()
        await server.shutdown([listener])


def loopback_listener(port: int = 0, setting: str = "") -> socket.socket:
    """Listen on a loopback TCP port, or any free one if `port` is 0. Raises ConfigError, naming `setting` if given."""
    listener = close_in_forks(socket.socket(socket.AF_INET, socket.SOCK_STREAM))
    try:
        if os.name == "posix":  # elsewhere it would let another program take the port
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", port))
    except OSError as error:
        listener.close()
        where = f"TCP port {port}" if port else "TCP"
        why = f"cannot listen on {where} of the loopback interface: {error.strerror or error}"
        if setting:
            why += f"; stop the program using it, or choose another port with `meshnode config set {setting} N`"
        raise ConfigError(f"{setting}: {why}" if setting else why) from error
    listener.listen(BACKLOG)
    listener.setblocking(False)
    return listener


class _Config(uvicorn.Config):
    """Leaves uvicorn's loggers alone, because the application may run its own uvicorn server."""

    def configure_logging(self) -> None:
        pass


class _Server(uvicorn.Server):
    """A uvicorn server that leaves signals and logging to the application.

    It has no main loop, because uvicorn's polling, ten times a second, would be a third of an idle node's work.
    """

    async def start(self, listener: socket.socket) -> None:
        """Begin to accept connections. Unlike uvicorn's `serve`, this installs no signal handlers."""
        self.config.load()
        self.lifespan = self.config.lifespan_class(self.config)
        await self.startup([listener])

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Give active requests SHUTDOWN_S to finish, then close their connections.

        Uvicorn's version cancels them without a response and logs each as an error.
        """
        for server in self.servers:
            server.close()
        for listener in sockets or ():
            listener.close()
        state = self.server_state
        connections = [connection for connection in state.connections if isinstance(connection, LimitedConnection)]
        for connection in connections:
            connection.shutdown()
        unfinished = {asyncio.ensure_future(connection.lost.wait()) for connection in connections} | state.tasks
        if unfinished:
            _, unfinished = await asyncio.wait(unfinished, timeout=SHUTDOWN_S)
        for connection in [connection for connection in connections if connection in state.connections]:
            connection.give_up()  # still open after the timeout
        for task in unfinished:
            task.cancel()
        if unfinished:
            await asyncio.wait(unfinished, timeout=SHUTDOWN_S)


class ServerLogger(logging.Logger):
    """Forwards uvicorn's internal errors to our log. Malformed requests are answered but not logged.

    It is not registered with `logging`, because the host application may configure uvicorn's logger for itself.
    """

    def handle(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, asyncio.CancelledError):
            return  # the node is stopping
        log_event(LOG, logging.ERROR, LogEvent.FAULT, trace=error or False, work="an HTTP response")


class LimitedConnection(H11Protocol):
    """An HTTP connection that enforces the limit and timeouts.

    It is *idle* while it waits for a request, and *stalled* while its client does not read the response. `cycle` is
    uvicorn's state of the latest request.

    The limits keep a faulty local program from using up file descriptors that peers and the database need. Errors sent
    before a request is parsed have the same JSON form as operation errors.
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
        self._cancel_idle_timer()
        if self.transport.is_closing():
            return
        if self.conn.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            body = to_json(encode_error(error)).encode() + b"\n"
            headers = [("Content-Type", JSON_TYPE), ("Content-Length", str(len(body))), ("Connection", "close")]
            for event in (h11.Response(status_code=status, headers=headers), h11.Data(data=body), h11.EndOfMessage()):
                self.transport.write(self.conn.send(event) or b"")
        self.transport.close()
