"""The bound iroh endpoint, which can be replaced under the same id (profile §7.7)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

import iroh

from meshnode.errors import TransportError
from meshnode.model.iroh_address import IrohAddress
from meshnode.net.iroh.library import bind, describe, relay_urls
from meshnode.net.transport.config import IrohOptions
from meshnode.util.tasks import cancel_and_wait

_CLOSE_S = 1.0  # how long iroh may take to send its last packets


class IrohSocket:
    """Holds iroh's sockets and relay connections while it is open, and passes on incoming connection attempts."""

    def __init__(
        self, options: IrohOptions, alpns: Sequence[str], on_incoming: Callable[[iroh.Incoming], Awaitable[None]]
    ) -> None:
        self.id = iroh.SecretKey.from_bytes(options.secret).public().to_bytes()
        self.port = options.port
        self.relays = relay_urls(options.relays)
        self._options = options
        self._alpns = alpns
        self._on_incoming = on_incoming
        self._raw: iroh.Endpoint | None = None
        self._accepting: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Bind, preferably to the previous port. Raises TransportError."""
        self._raw = await bind(replace(self._options, port=self.port), self._alpns)
        self.port = int(self._raw.bound_sockets()[0].rpartition(":")[2])
        self._accepting = asyncio.create_task(self._accept_all(self._raw))

    async def stop_accepting(self) -> None:
        accepting, self._accepting = self._accepting, None
        await cancel_and_wait(accepting)

    async def close(self) -> None:
        """Leave the relay and release the port. Idempotent."""
        await self.stop_accepting()
        raw, self._raw = self._raw, None  # iroh keeps its port while the handle exists
        if raw is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(_CLOSE_S):
                    await raw.close()

    @property
    def address(self) -> IrohAddress:
        """The current address. Its relay is empty until iroh has chosen one."""
        # While the socket is closed, only the id is known.
        if self._raw is None:
            return IrohAddress(self.id)
        own = self._raw.addr()
        return IrohAddress.bounded(self.id, own.relay_url() or "", own.direct_addresses())

    def likely_relay(self, last: str) -> str:
        """Return the relay that iroh is likely to choose: `last` if it is still configured, or else the first."""
        known = last.rstrip("/") in {url.rstrip("/") for url in self.relays}
        return last if known else next(iter(self.relays), "")

    async def await_relay(self, seconds: float) -> None:
        """Wait up to `seconds` for iroh to choose a relay, if it has a choice."""
        if len(self.relays) > 1 and self._raw is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._raw.online()

    async def connect(self, address: IrohAddress, alpn: str) -> iroh.Connection:
        """Complete iroh's handshake with an endpoint. Raises TransportError."""
        if self._raw is None:
            raise TransportError("iroh is not listening")
        # Without a known relay, try ours: members usually share one.
        relay = (address.relay or self.address.relay or self.relays[0]) if self.relays else None
        try:
            target = iroh.EndpointAddr(iroh.EndpointId.from_bytes(address.id), relay, list(address.direct))
            return await self._raw.connect(target, alpn.encode())
        except iroh.IrohError as error:
            raise TransportError(describe(error)) from None

    async def _accept_all(self, raw: iroh.Endpoint) -> None:
        while (incoming := await raw.accept_next()) is not None:
            with suppress(iroh.IrohError):  # the dialer has already given up
                await self._on_incoming(incoming)
