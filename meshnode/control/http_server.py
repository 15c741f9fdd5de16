"""Serves an ASGI application on a listening socket, in the node's event loop, with uvicorn's HTTP protocol.

`uvicorn.Server` would take an embedding application's signals and write to its log, keep an idle node awake by polling,
and let silent connections use up the file descriptors that peers and the database need.
"""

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
from uvicorn.server import ServerState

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


@asynccontextmanager
async def serve_http(app: ASGIApp, listener: socket.socket, stopping: asyncio.Event) -> AsyncIterator[None]:
    """Serve requests inside the context. Sets `stopping` on exit so that long responses can end."""
    config = _Config(app, interface="asgi3", http=LimitedConnection, ws="none", lifespan="off", proxy_headers=False)
    config.load()  # imports more of uvicorn, which must not happen later in the background
    state = ServerState()
    loop = asyncio.get_running_loop()
    server = await loop.create_server(
        lambda: LimitedConnection(config, state, {}), sock=listener, backlog=config.backlog
    )
    try:
        yield
    finally:
        stopping.set()
        server.close()
        await _close_connections(state)


async def _close_connections(state: ServerState) -> None:
    """Give active requests SHUTDOWN_S to finish, then close their connections."""
    connections = [each for each in state.connections if isinstance(each, LimitedConnection)]
    for connection in connections:
        connection.shutdown()
    unfinished = {connection.lost for connection in connections} | state.tasks
    if unfinished:
        _, unfinished = await asyncio.wait(unfinished, timeout=SHUTDOWN_S)
    for connection in connections:
        if not connection.lost.done():
            connection.give_up()
    for task in state.tasks:
        task.cancel()
    if unfinished:
        await asyncio.wait(unfinished, timeout=SHUTDOWN_S)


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
        raise ConfigError(f"`{setting}`: {why}" if setting else why) from error
    listener.listen(BACKLOG)
    listener.setblocking(False)
    return listener


class _Config(uvicorn.Config):
    """Leaves uvicorn's loggers alone, because the application may run its own uvicorn server."""

    def configure_logging(self) -> None:
        pass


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

    Errors sent before a request is parsed have the same JSON form as operation errors. `cycle` is uvicorn's state of
    the latest request.
    """

    _idle_timer: asyncio.TimerHandle | None = None
    _waiting_since = 0.0  # when it last began to wait for its client to send a request, or to read a response

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, **named)
        self.logger = ServerLogger("meshnode.control", logging.ERROR)
        self.access_log = False  # uvicorn turns it on if the application has a log handler
        self.lost: asyncio.Future[None] = self.loop.create_future()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        if len(self.connections) > CONNECTIONS and not self._evict_one():
            self._reject(503, BusyError(f"too many connections (limit {CONNECTIONS}); close some or try again"))
        else:
            self._update_idle_timer()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._cancel_idle_timer()
        self.lost.set_result(None)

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
        self._waiting_since = self.loop.time()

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
            self._waiting_since = self.loop.time()
            self._idle_timer = self.loop.call_later(HEAD_S, self._reject, 408, timeout_error)

    def _cancel_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None

    def _evict_one(self) -> bool:
        """Evict the connection that has waited longest for its client. Return False if none is waiting."""
        connections = [each for each in self.connections if isinstance(each, LimitedConnection)]
        waiting = [each for each in connections if each._idle_timer is not None or each.flow.write_paused]
        if not waiting:
            return False
        oldest = min(waiting, key=lambda each: each._waiting_since)
        self.connections.discard(oldest)  # free the slot now, before `connection_lost` runs
        oldest.transport.abort()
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
