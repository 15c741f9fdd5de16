"""The client for a node that runs in another process. It uses h11 on asyncio streams, so that it can be cancelled."""

import asyncio
import inspect
import os
import re
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any, cast

import h11

from meshnode import __version__
from meshnode.api.json_values import from_json_builtins, parse_json
from meshnode.api.operation import Operation
from meshnode.api.views.common import WaitResult
from meshnode.api.views.discovery import DiscoverView
from meshnode.api.views.pairing import InvitedView, NearbyView
from meshnode.api.views.reconcile import VerifyProgress, VerifyReport
from meshnode.control import requests
from meshnode.control.address import ControlAddress, control_address, short_socket_path
from meshnode.control.requests import decode_error
from meshnode.control.routes import PING, VERIFY, ControlOperations, Route, route_of
from meshnode.errors import BusyError, TransportError, UsageError
from meshnode.home.directory import Home
from meshnode.home.lock import busy_text
from meshnode.util.paths import absolute_as_written, paths_of

PING_S = 10.0  # a node that takes longer is reported as unresponsive

READ_BYTES = 64 * 1024  # per socket read
LOST = "lost the connection to the node during the request"


class ControlClient(ControlOperations):
    """Performs each operation as a request to the control API, on a new connection.

    The server limits how long a request waits, so a longer wait is split into several requests. Paths are made
    absolute, because the node has another working directory.
    """

    def __init__(self, address: ControlAddress) -> None:
        self._address = address

    @classmethod
    async def connect(cls, home: Home, *, any_version: bool = False) -> ControlClient | None:
        """Return a client for the home's running node, or None.

        Raises BusyError if the node is unresponsive or, unless `any_version` is set, older than this program.
        """
        address = control_address(home)
        if address is None:
            return None
        try:
            async with asyncio.timeout(PING_S):
                exchange = await Exchange.open(address)
                if exchange is None:  # nothing listens at the recorded address
                    return None
                pong = await _round_trip(exchange, PING, b"{}")
        except TransportError:
            return None  # the node has just stopped
        except TimeoutError as error:
            raise BusyError(f"the node does not answer; {busy_text(home.lock_path)}") from error
        if not any_version:
            _check_version(pong.version)
        return cls(address)

    # --- Operations that need more than one plain request

    async def discover(self, *, seconds: float) -> DiscoverView:
        for slice_s in _time_slices(seconds):
            view = await super().discover(seconds=slice_s)
        return view

    async def invited(self, invite_id: str, *, seen: str = "open", timeout_s: float = 0.0) -> InvitedView:
        for slice_s in _time_slices(timeout_s):
            view = await super().invited(invite_id, seen=seen, timeout_s=slice_s)
            if view.state != seen:
                break
        return view

    async def nearby(self, *, seen: str = "", timeout_s: float = 0.0) -> NearbyView:
        for slice_s in _time_slices(timeout_s):
            view = await super().nearby(seen=seen, timeout_s=slice_s)
            if view.state != seen:
                break
        return view

    async def wait(self, *, timeout_s: float, live_only: bool = False, sent: bool = False) -> WaitResult:
        loop = asyncio.get_running_loop()
        for slice_s in _time_slices(timeout_s):
            started = loop.time()
            result = await super().wait(timeout_s=slice_s, live_only=live_only, sent=sent)
            # The node returns early if it finds a difference that waiting cannot remove.
            gave_up = loop.time() - started < slice_s / 2
            if result.complete or gave_up:
                break
        return result

    async def verify(
        self,
        peer: str,
        *,
        table: str | None = None,
        repair: bool = False,
        tell: Callable[[VerifyProgress], None] | None = None,
    ) -> VerifyReport:
        # A callback cannot cross HTTP, so the server streams the progress for `tell`, and then the report.
        async with aclosing(self._stream(VERIFY, peer, table=table, repair=repair)) as lines:
            async for line in lines:
                if line.report is not None:
                    return cast(VerifyReport, line.report)
                if line.progress is not None and tell is not None:
                    tell(line.progress)
        raise TransportError("the node stopped during the comparison")

    # --- Transport

    def _handler(self, operation: Operation) -> Any:
        return partial(self._stream if operation.streams else self._call, route_of(operation))

    async def _call(self, route: Route, /, *args: Any, **kwargs: Any) -> Any:
        body = _request_body(route.operation, args, kwargs)
        return await _round_trip(await self._open(), route, body)

    async def _stream(self, route: Route, /, *args: Any, **kwargs: Any) -> AsyncGenerator[Any]:
        """Send a request and yield each line of its response. An error during the stream arrives as a line."""
        exchange = await self._open()
        try:
            await _send(exchange, route, _request_body(route.operation, args, kwargs))
            async for line in _lines(exchange.chunks()):
                raw = parse_json(line)
                if isinstance(raw, dict) and "error" in raw:
                    raise decode_error(from_json_builtins(raw, requests.Failure))
                yield from_json_builtins(raw, route.gives)
        finally:
            await exchange.close()

    async def _open(self) -> Exchange:
        exchange = await Exchange.open(self._address)
        if exchange is None:
            raise TransportError(LOST)
        return exchange


def _check_version(node_version: str) -> None:
    """Raise BusyError if the node may lack what this program asks of it. A newer node has every older operation."""
    if _numbers(node_version) < _numbers(__version__):
        raise BusyError(
            f"the running node is older than this program, meshnode {__version__}: restart it with the new version. "
            "Run `meshnode stop` and then `meshnode up` or `meshnode service install`, "
            "or restart the application that runs the node",
            text="Syncing has been updated, and must be restarted on this device.",
        )


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]+", version)]


def _time_slices(total_s: float) -> Iterator[float]:
    """Split a long wait into one or more timeouts that the server accepts."""
    loop = asyncio.get_running_loop()
    end = loop.time() + total_s
    while True:
        yield min(max(0.0, end - loop.time()), requests.WAIT_SLICE_S)
        if loop.time() >= end:
            return


async def _round_trip(exchange: Exchange, route: Route, body: bytes) -> Any:
    try:
        await _send(exchange, route, body)
        return _decode(await exchange.body(), route.gives)
    finally:
        await exchange.close()


async def _send(exchange: Exchange, route: Route, body: bytes) -> None:
    if await exchange.ask(route.path, body) != 200:
        raise decode_error(_decode(await exchange.body(), requests.Failure))


def _decode[T](body: bytes, kind: type[T]) -> T:
    try:
        return from_json_builtins(parse_json(body), kind)
    except UsageError as error:
        raise TransportError(f"this version of meshnode cannot parse the node's response: {error}") from error


async def _lines(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    rest = b""
    async for chunk in chunks:
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            if line:
                yield line


def _request_body(operation: Operation, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
    """Encode the arguments of a call, with absolute paths."""
    arguments = inspect.signature(operation.declaration).bind(None, *args, **kwargs).arguments
    del arguments["self"]
    if (file := arguments.get("file")) is not None:
        file = os.path.expanduser(file)
        # The path of an adopted file is its name, so it is normalized. Imports and exports, which stream, only open it.
        arguments["file"] = str(Path(file).absolute()) if operation.streams else os.path.abspath(file)
    if (profile := arguments.get("profile")) is not None:
        from meshnode.app_files.adoption.profiles import catalog  # loads the engine

        arguments["profile"] = profile if catalog.is_name(profile) else absolute_as_written(profile, "profile")
    if companions := arguments.get("companions"):
        arguments["companions"] = list(map(str, paths_of(companions, "companions")))
    if roots := arguments.get("roots"):
        arguments["roots"] = {name: absolute_as_written(folder, "roots") for name, folder in roots.items()}
    return requests.request_body(operation, **arguments)


class Exchange:
    """A connection that carries one request and its response. Importing httpx would add 70 ms to every command."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, token: str | None) -> None:
        self._reader = reader
        self._writer = writer
        self._token = token
        self._http = h11.Connection(h11.CLIENT)

    @classmethod
    async def open(cls, address: ControlAddress) -> Exchange | None:
        try:
            if sys.platform != "win32" and address.path is not None:
                with short_socket_path(address.path) as path:
                    reader, writer = await asyncio.open_unix_connection(str(path))
            else:
                reader, writer = await asyncio.open_connection("127.0.0.1", address.port)
        except OSError:
            return None
        return cls(reader, writer, address.token)

    async def ask(self, target: str, body: bytes) -> int:
        headers = [("Host", "meshnode"), ("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
        if self._token is not None:
            headers.append(("Authorization", f"Bearer {self._token}"))
        try:
            self._send(h11.Request(method="POST", target=target, headers=headers))
            self._send(h11.Data(data=body))
            self._send(h11.EndOfMessage())
            await self._writer.drain()
        except OSError as error:
            raise TransportError(LOST) from error
        event = await self._event()
        if not isinstance(event, h11.Response):
            raise TransportError(LOST)
        return event.status_code

    async def chunks(self) -> AsyncIterator[bytes]:
        while isinstance(event := await self._event(), h11.Data):
            yield bytes(event.data)

    async def body(self) -> bytes:
        return b"".join([chunk async for chunk in self.chunks()])

    async def close(self) -> None:
        self._writer.close()
        with suppress(OSError):  # the server closed first
            await self._writer.wait_closed()

    def _send(self, event: h11.Request | h11.Data | h11.EndOfMessage) -> None:
        self._writer.write(self._http.send(event) or b"")

    async def _event(self) -> h11.Event | type[h11.NEED_DATA] | type[h11.PAUSED]:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(READ_BYTES))
        except (OSError, h11.ProtocolError) as error:
            raise TransportError(LOST) from error
        return event
