"""Serves the control API on a Unix socket of mode 0600, or else on loopback TCP with a token."""

import asyncio
import json
import logging
import os
import secrets
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from meshnode import __version__
from meshnode.api.interface import Operations
from meshnode.api.views.metrics import CONTENT_TYPE, exposition
from meshnode.control.address import DashboardView, control_address, login_page_path, unix_socket_usable
from meshnode.control.app import Handler, control_app
from meshnode.control.client import Exchange
from meshnode.control.http_server import BACKLOG, loopback_listener, serve_http
from meshnode.control.requests import Pong
from meshnode.control.restart import Restart
from meshnode.control.routes import OPEN_DASHBOARD, PING, STOP
from meshnode.errors import BusyError, ConfigError, MeshError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.util.disk_sync import replace_file
from meshnode.util.forks import close_in_forks
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.private_files import write_private

if TYPE_CHECKING:
    from meshnode.control.web.dashboard import Dashboard

ANSWER_S = 2.0  # timeout for probing an existing server
LOG = logging.getLogger("meshnode.metrics")
HOSTS = ("127.0.0.1", "localhost")


@asynccontextmanager
async def serve_node(
    operations: Operations,
    home: Home,
    config: Config,
    stop: asyncio.Event | None = None,
    restart: Restart | None = None,
) -> AsyncIterator[None]:
    """Serve the control socket, the dashboard when it is requested, and the metrics port if one is configured.

    The `stop` operation sets the event `stop`, and is refused if there is none. The same goes for the dashboard and
    `restart`.
    """
    async with (
        ControlServer(operations, home, dashboard_port=config.dashboard_port, stop=stop, restart=restart) as server,
        metrics_port(operations, config.metrics_port),
    ):
        if restart and restart.requested.is_set():  # the page that asked for it is waiting
            await server.dashboard.serve()
        yield


class ControlServer:
    """An async context manager that exposes the node to the same user's other processes.

    The caller must hold the home's lock, which makes it safe to replace files left by an earlier process.
    """

    def __init__(
        self,
        operations: Operations,
        home: Home,
        *,
        dashboard_port: int = 0,
        stop: asyncio.Event | None = None,
        restart: Restart | None = None,
    ) -> None:
        self._stop = stop
        self._operations = operations
        self.dashboard = DashboardPort(
            operations, dashboard_port, login_page_path(home.path), home.dashboard_port_path, restart
        )
        self._home = home
        self._stopping = asyncio.Event()
        self._entered = AsyncExitStack()

    async def __aenter__(self) -> ControlServer:
        await self._require_no_server()
        self._remove_address()  # a stale socket would hide a new port from clients
        # File permissions protect a Unix socket. Any local user can reach a TCP port, so that needs a token.
        token = None if unix_socket_usable(self._home.socket_path) else secrets.token_urlsafe(32)
        listener = _unix_listener(self._home.socket_path) if token is None else loopback_listener()
        # The routes that the server handles itself. Only `meshnode up` lets a client stop the node.
        answers: dict[str, Handler] = {OPEN_DASHBOARD.name: lambda _node, _arguments: self.dashboard.open()}
        if self._stop is not None:
            answers[STOP.name] = partial(_request_stop, self._stop)
        app = control_app(self._operations, token=token, stopping=self._stopping, answers=answers)
        self.dashboard.clear()  # delete a login file left by a killed node
        self._entered.push_async_callback(self.dashboard.close)
        await self._entered.enter_async_context(serve_http(app, listener, self._stopping))
        if token is not None:
            address = {"port": listener.getsockname()[1], "token": token}
            write_private(self._home.token_path, json.dumps(address).encode())
        return self

    async def __aexit__(self, *_exc_info: object) -> None:
        self._remove_address()
        await self._entered.aclose()

    def _remove_address(self) -> None:
        for path in (self._home.socket_path, self._home.token_path):
            with suppress(OSError):
                path.unlink(missing_ok=True)

    async def _require_no_server(self) -> None:
        """Raise BusyError if another server is running for this home.

        A killed node leaves a stale address, and its TCP port may now belong to another program, so a port is pinged.
        """
        address = control_address(self._home)
        exchange = await Exchange.open(address) if address is not None else None
        if address is None or exchange is None:
            return
        try:
            async with asyncio.timeout(ANSWER_S):
                # A Unix socket that accepts a connection always has a live server.
                is_running = address.path is not None or await exchange.ask(PING.path, b"") == 200
        except MeshError, TimeoutError:
            is_running = False
        finally:
            await exchange.close()
        if is_running:
            raise BusyError(f"a control server is already running for {self._home.path}; stop it first")


async def _request_stop(stop: asyncio.Event, _node: Operations, _arguments: object) -> Pong:
    stop.set()
    return Pong(version=__version__)


def _unix_listener(path: Path) -> socket.socket:
    """Bind under a temporary name and restrict the mode before listening, so that other users can never connect."""
    if sys.platform == "win32":
        raise NotImplementedError("Python has no Unix sockets on Windows")
    temporary = path.with_name(f"{path.name}.{os.getpid()}")
    listener = close_in_forks(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
    try:
        temporary.unlink(missing_ok=True)
        listener.bind(str(temporary))
        temporary.chmod(0o600)
        listener.listen(BACKLOG)
        replace_file(temporary, path)
    except OSError as error:
        listener.close()
        temporary.unlink(missing_ok=True)
        raise ConfigError(f"cannot create the control socket {path}: {error}") from error
    listener.setblocking(False)
    return listener


def metrics_app(operations: Operations) -> Starlette:
    """Build an application that serves only `GET /metrics`.

    Metrics contain no secrets, so any local program may read them without a token. The `Host` check keeps web pages
    from reading them through DNS rebinding.
    """

    async def scrape(_request: Request) -> Response:
        try:
            return Response(exposition(await operations.metrics()), media_type=CONTENT_TYPE)
        except MeshError as error:
            return PlainTextResponse(f"{error}\n", 503)

    guard = Middleware(TrustedHostMiddleware, allowed_hosts=list(HOSTS), www_redirect=False)
    return Starlette(routes=[Route("/metrics", scrape, methods=["GET"])], middleware=[guard])


@asynccontextmanager
async def metrics_port(operations: Operations, port: int) -> AsyncIterator[None]:
    """Serve metrics inside the context, unless `port` is 0.

    A port that is in use is only logged, because it must not keep the node from syncing.
    """
    try:
        listener = loopback_listener(port, "metrics_port") if port else None
    except ConfigError as error:
        log_event(LOG, logging.WARNING, LogEvent.PORT_REFUSED, port=port, reason=str(error))
        listener = None
    if listener is None:
        yield
        return
    async with serve_http(metrics_app(operations), listener, asyncio.Event()):
        yield


class DashboardPort:
    """Serves the dashboard from the first `open` until `close`.

    If `port` is 0, the port recorded in `last` is reused when free, so that open pages find a restarted node. `page` is
    the login file written by the CLI, which is deleted when its ticket expires.
    """

    def __init__(
        self, operations: Operations, port: int, page: Path, last: Path, restart: Restart | None = None
    ) -> None:
        self._restart = restart
        self._operations = operations
        self._port = port
        self._login_file = page
        self._port_file = last
        self._opening = asyncio.Lock()
        self._entered = AsyncExitStack()
        self._dashboard: Dashboard | None = None
        self._expiry_timer: asyncio.TimerHandle | None = None

    async def serve(self) -> Dashboard:
        """Start the dashboard unless it is running. Raises ConfigError if the port is unavailable."""
        async with self._opening:
            if self._dashboard is None:
                from meshnode.control.web.dashboard import serve_dashboard

                last = _read_port(self._port_file)
                served = serve_dashboard(self._operations, self._port, last=last, restart=self._restart)
                self._dashboard = await self._entered.enter_async_context(served)
                with suppress(ConfigError):  # the dashboard must open even if the disk is full
                    write_private(self._port_file, f"{self._dashboard.port}\n".encode())
            return self._dashboard

    async def open(self) -> DashboardView:
        """Serve the dashboard, and return a single-use login URL."""
        dashboard = await self.serve()
        # The login file is deleted (`clear`) only when the newest ticket expires.
        if self._expiry_timer is not None:
            self._expiry_timer.cancel()
        view, lifetime_s = dashboard.grant_access()
        self._expiry_timer = asyncio.get_running_loop().call_later(lifetime_s, self.clear)
        return view

    async def close(self) -> None:
        if self._expiry_timer is not None:
            self._expiry_timer.cancel()
        self.clear()
        await self._entered.aclose()

    def clear(self) -> None:
        """Delete the login file, including one left by a killed node."""
        with suppress(OSError):
            self._login_file.unlink(missing_ok=True)


def _read_port(path: Path) -> int:
    try:
        port = int(path.read_text(encoding="ascii"))
    except OSError, ValueError:
        return 0
    return port if 0 < port < 1 << 16 else 0
