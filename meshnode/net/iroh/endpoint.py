"""An iroh endpoint that dials and accepts connections, and proves which site is behind each (profile §7.7).

iroh authenticates endpoint ids. Each side then starts its control stream with a greeting that binds its id to its site.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Coroutine
from contextlib import suppress

import iroh
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from meshnode.errors import CloseCode, TransportError
from meshnode.limits import RECORD_BYTES
from meshnode.model.iroh_address import IrohAddress
from meshnode.model.record import seal_binding
from meshnode.model.site import SiteKey
from meshnode.model.transports import TRANSPORT_IROH
from meshnode.net.iroh.connection import IrohConnection
from meshnode.net.iroh.library import bind, relay_urls
from meshnode.net.transport.authentication import Authenticator
from meshnode.net.transport.binding import authenticate_binding_untrusted, spki_digest
from meshnode.net.transport.config import ALPN_SYNC, IrohOptions
from meshnode.net.transport.link import Link
from meshnode.util.tasks import BackgroundTasks, cancel_and_wait

_GREETING = struct.Struct(">32sH")  # the process's instance id, and the length of the binding that follows
_CLOSE_S = 2.0  # how long iroh may take to send its last packets


class IrohEndpoint:
    """Create with `IrohEndpoint.listen`. Accepted connections become links of the authenticator."""

    def __init__(
        self, raw: iroh.Endpoint, options: IrohOptions, authenticator: Authenticator, mesh_id: bytes, key: SiteKey
    ) -> None:
        self._raw = raw
        self._relays = relay_urls(options.relays)
        self._authenticator = authenticator
        self._mesh_id = mesh_id
        self._id = raw.id().to_bytes()
        self._spki = _spki_of(self._id)
        binding = seal_binding(key, mesh_id, self._spki, 0, TRANSPORT_IROH)
        self._greeting = _GREETING.pack(authenticator.instance, len(binding)) + binding
        self.port = int(raw.bound_sockets()[0].rpartition(":")[2])
        self._connections: dict[IrohConnection, asyncio.Task[None]] = {}
        self._last_address = IrohAddress(self._id)  # reported after `close`
        self._background = BackgroundTasks()
        self._background.spawn(self._accept_all_untrusted())

    @classmethod
    async def listen(
        cls, options: IrohOptions, authenticator: Authenticator, mesh_id: bytes, key: SiteKey
    ) -> IrohEndpoint:
        """Bind and start accepting. Raises TransportError."""
        return cls(await bind(options, authenticator.config.alpns), options, authenticator, mesh_id, key)

    @property
    def address(self) -> IrohAddress:
        """The current address. Its relay is empty until iroh has chosen one."""
        if self._background.stopped:
            return self._last_address
        own = self._raw.addr()
        return IrohAddress.bounded(self._id, own.relay_url() or "", own.direct_addresses())

    def likely_relay(self, last: str) -> str:
        """Return the relay that iroh is likely to choose: `last` if it is still configured, or else the first."""
        known = last.rstrip("/") in {url.rstrip("/") for url in self._relays}
        return last if known else next(iter(self._relays), "")

    async def await_relay(self, seconds: float) -> None:
        """Wait up to `seconds` for a relay connection, unless relays are off."""
        if self._relays and not self._background.stopped:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._raw.online()

    async def dial(
        self,
        address: IrohAddress,
        *,
        alpn: str = ALPN_SYNC,
        expect_site: bytes | None = None,
        on_proven: Callable[[], None] | None = None,
    ) -> Link:
        """Connect and return the accepted link. Raises TransportError, with the close code if there was one."""
        if self._background.stopped:
            raise TransportError("the endpoint is closed", CloseCode.SHUTTING_DOWN)
        connection = self._new_connection(address.label, opened_by_us=True)
        opened = self._authenticator.expect_site(connection, expect_site, on_proven)
        self._start(connection, self._connect(connection, address, alpn))
        seconds = self._authenticator.config.handshake_s
        try:
            async with asyncio.timeout(seconds):
                return await opened
        except TimeoutError:
            cause = "the peer is offline, or neither a relay nor a direct path reaches it"
            raise TransportError(f"{address.label}: no answer within {seconds:g} s: {cause}") from None
        finally:
            if not opened.done() or opened.cancelled():
                connection.close(CloseCode.DONE, "the connection attempt was cancelled")

    async def close(self, code: CloseCode = CloseCode.SHUTTING_DOWN, reason: str = "shutting down") -> None:
        """Close every link with `code`, leave the relay and release the port."""
        if self._background.stopped:
            return
        self._last_address = self.address
        await self._background.stop()
        for connection in self._connections:
            connection.close(code, reason)
        await asyncio.gather(*self._connections.values())
        closing = asyncio.ensure_future(self._raw.close())
        await asyncio.wait([closing], timeout=_CLOSE_S)
        await cancel_and_wait(closing)
        del self._raw  # iroh keeps its socket while the handle exists

    # --- Handshakes.

    async def _connect(self, connection: IrohConnection, address: IrohAddress, alpn: str) -> None:
        # Without a known relay, try ours: members usually share one.
        relay = (address.relay or self.address.relay or self._relays[0]) if self._relays else None
        target = iroh.EndpointAddr(iroh.EndpointId.from_bytes(address.id), relay, list(address.direct))
        await self._authenticate_untrusted(connection, await self._raw.connect(target, alpn.encode()))

    async def _accept_all_untrusted(self) -> None:
        while (incoming := await self._raw.accept_next()) is not None:
            with suppress(iroh.IrohError):  # the dialer has already given up
                await self._admit_untrusted(incoming)

    async def _admit_untrusted(self, incoming: iroh.Incoming) -> None:
        """Start a handshake, within the limits of profile §7.5."""
        remote, proven = await incoming.remote_addr(), await incoming.remote_addr_validated()
        if isinstance(remote, iroh.IncomingAddr.RELAY):
            source, proven = IrohAddress(remote.endpoint_id.to_bytes()).label, True  # the relay checks the id
        else:
            source = remote.addr.rpartition(":")[0] if isinstance(remote, iroh.IncomingAddr.IP) else "iroh"
        if self._authenticator.needs_retry(source):
            await incoming.ignore()
        elif not proven and self._authenticator.handshaking >= self._authenticator.config.retry_from:
            await incoming.retry()
        else:
            connection = self._new_connection(source, opened_by_us=False)
            connection.address_proven = proven
            self._authenticator.expect(connection)
            self._start(connection, self._accept_untrusted(connection, incoming))

    async def _accept_untrusted(self, connection: IrohConnection, incoming: iroh.Incoming) -> None:
        accepting = await incoming.accept()
        await self._authenticate_untrusted(connection, await accepting.connect())

    async def _authenticate_untrusted(self, connection: IrohConnection, raw: iroh.Connection) -> None:
        control = await connection.open_control(raw)
        instance, size = _GREETING.unpack(await control.read_exact(_GREETING.size))
        binding = await control.read_exact(min(size, RECORD_BYTES + 1))
        if connection.closing:
            return
        spki = _spki_of(raw.remote_id().to_bytes())
        try:
            peer = authenticate_binding_untrusted(binding, self._mesh_id, TRANSPORT_IROH, spki, instance)
        except TransportError as error:
            self._authenticator.unproven(connection, error)
            return
        self._authenticator.proven(connection, peer, raw.alpn().decode(), self._spki)
        self._authenticator.confirmed(connection)  # an acceptor greets only a dialer that it has accepted

    def _new_connection(self, remote: str, *, opened_by_us: bool) -> IrohConnection:
        config, ended = self._authenticator.config, self._authenticator.ended
        return IrohConnection(config, remote, opened_by_us=opened_by_us, greeting=self._greeting, on_ended=ended)

    def _start(self, connection: IrohConnection, handshake: Coroutine[None, None, None]) -> None:
        task = self._connections[connection] = asyncio.create_task(connection.run(handshake))
        task.add_done_callback(lambda _: self._connections.pop(connection))


def _spki_of(endpoint_id: bytes) -> bytes:
    return spki_digest(Ed25519PublicKey.from_public_bytes(endpoint_id))
