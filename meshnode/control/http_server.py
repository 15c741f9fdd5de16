"""Serves an ASGI application on a listening socket, in the node's event loop."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from starlette.types import ASGIApp

from meshnode.control.connection import LimitedConnection
from meshnode.errors import ConfigError
from meshnode.util.notifier import ChangeNotifier

SHUTDOWN_S = 2  # seconds that requests get to finish when the node stops
BACKLOG = 64  # connections waiting to be accepted
TICK_S = 1.0  # the `Date` header has a resolution of one second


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
        proxy_headers=False,
    )
    server = _Server(config)
    task = asyncio.create_task(server.serve(sockets=[listener]))
    started = asyncio.ensure_future(server.ready.wait())
    await asyncio.wait({task, started}, return_when=asyncio.FIRST_COMPLETED)
    if not started.done():
        started.cancel()
        await task  # raises the startup error
        raise ConfigError("the HTTP server exited during startup")
    try:
        yield
    finally:
        stopping.set()
        server.request_shutdown()
        await task


def loopback_listener(port: int = 0, setting: str = "") -> socket.socket:
    """Listen on a loopback TCP port, or any free one if `port` is 0. Raises ConfigError, naming `setting` if given."""
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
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
    """A uvicorn server that reports readiness and leaves signals and logging to the application.

    It waits on an event to stop. Uvicorn's polling, ten times a second, would be a third of an idle node's work.
    """

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.ready = asyncio.Event()
        self._shutdown_requested = asyncio.Event()

    def request_shutdown(self) -> None:
        self.should_exit = True
        self._shutdown_requested.set()

    async def main_loop(self) -> None:
        while not await self.on_tick(0):  # a counter of 0 refreshes the `Date` header
            await ChangeNotifier.wait(self._shutdown_requested, TICK_S)

    async def serve(self, sockets: list[socket.socket] | None = None) -> None:
        """Run the server like uvicorn's `serve`, but without installing signal handlers."""
        self.config.load()
        self.lifespan = self.config.lifespan_class(self.config)
        await self.startup(sockets)
        self.ready.set()
        await self.main_loop()
        await self.shutdown(sockets)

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
