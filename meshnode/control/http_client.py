"""A minimal HTTP client for the control API, built on h11 and asyncio streams so that it can be cancelled."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import suppress

import h11

from meshnode.control.address import ControlAddress, short_socket_path
from meshnode.errors import TransportError

READ_BYTES = 64 * 1024  # per socket read
LOST = "lost the connection to the node during the request"


class Exchange:
    """A connection that carries one request and its response."""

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
