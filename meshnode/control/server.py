"""Serves the control API on a Unix socket of mode 0600, or else on loopback TCP with a token."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from types import TracebackType

from meshnode.api.interface import Operations
from meshnode.control.address import control_address, unix_socket_usable
from meshnode.control.app import Handler, control_app
from meshnode.control.dashboard_port import DashboardPort
from meshnode.control.dashboard_view import login_page_path
from meshnode.control.http_client import Exchange
from meshnode.control.http_server import BACKLOG, loopback_listener, serve_http
from meshnode.control.metrics_port import metrics_port
from meshnode.control.requests import Pong
from meshnode.control.routes import OPEN_DASHBOARD, PING, STOP
from meshnode.errors import BusyError, ConfigError, MeshError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.util.file_replace import replace_file
from meshnode.util.private_files import write_private

ANSWER_S = 2.0  # timeout for probing an existing server


@asynccontextmanager
async def serve_node(
    operations: Operations, home: Home, config: Config, stop: asyncio.Event | None = None
) -> AsyncIterator[None]:
    """Serve the control socket, the dashboard when it is requested, and the metrics port if one is configured.

    The `stop` operation sets the event `stop`, and is refused if there is none.
    """
    async with (
        ControlServer(operations, home, dashboard_port=config.dashboard_port, stop=stop),
        metrics_port(operations, config.metrics_port),
    ):
        yield


class ControlServer:
    """An async context manager that exposes the node to the same user's other processes.

    The caller must hold the home's lock, which makes it safe to replace files left by an earlier process.
    """

    def __init__(
        self, operations: Operations, home: Home, *, dashboard_port: int = 0, stop: asyncio.Event | None = None
    ) -> None:
        self._stop = stop
        self._operations = operations
        self._dashboard = DashboardPort(
            operations, dashboard_port, login_page_path(home.path), home.dashboard_port_path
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
        answers: dict[str, Handler] = {OPEN_DASHBOARD.name: lambda _node, _arguments: self._dashboard.open()}
        if self._stop is not None:
            answers[STOP.name] = partial(_request_stop, self._stop)
        app = control_app(self._operations, token=token, stopping=self._stopping, answers=answers)
        self._dashboard.clear()  # delete a login file left by a killed node
        self._entered.push_async_callback(self._dashboard.close)
        await self._entered.enter_async_context(serve_http(app, listener, self._stopping))
        if token is not None:
            address = {"port": listener.getsockname()[1], "token": token}
            write_private(self._home.token_path, json.dumps(address).encode())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self._remove_address()
        await self._entered.aclose()

    def _remove_address(self) -> None:
        """Delete the files by which clients find the server: its socket, or its port and token."""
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
        except (MeshError, TimeoutError):
            is_running = False
        finally:
            await exchange.close()
        if is_running:
            raise BusyError(f"a control server is already running for {self._home.path}; stop it first")


async def _request_stop(stop: asyncio.Event, _node: Operations, _arguments: object) -> Pong:
    stop.set()
    return Pong()


def _unix_listener(path: Path) -> socket.socket:
    """Bind under a temporary name and restrict the mode before listening, so that other users can never connect."""
    if sys.platform == "win32":
        raise NotImplementedError("Python has no Unix sockets on Windows")
    temporary = path.with_name(f"{path.name}.{os.getpid()}")
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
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
