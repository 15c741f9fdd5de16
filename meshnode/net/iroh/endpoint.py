"""An iroh endpoint that dials and accepts connections, and proves which site is behind each (protocol §7.7).

iroh authenticates endpoint ids. Each side then starts its control stream with a greeting that binds its id to its site.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import iroh
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from meshnode.errors import CloseCode, TransportError
from meshnode.limits import RECORD_BYTES
from meshnode.model.iroh_address import IrohAddress
from meshnode.model.record import seal_binding
from meshnode.model.site import SiteKey
from meshnode.model.transports import TRANSPORT_IROH
from meshnode.net.iroh.connection import IrohConnection
from meshnode.net.iroh.library import bind, describe, relay_urls
from meshnode.net.transport.authentication import Authenticator, await_dial
from meshnode.net.transport.binding import authenticate_binding_untrusted, spki_digest
from meshnode.net.transport.config import ALPN_SYNC, IrohOptions
from meshnode.net.transport.link import Link
from meshnode.net.transport.network_change import fatal_network_change
from meshnode.util.supervisor import BackgroundTasks, Supervisor, report_success
from meshnode.util.tasks import cancel_and_wait

_GREETING = struct.Struct(">32sH")  # the process's instance id, and the length of the binding that follows

_CLOSE_S = 1.0  # how long iroh may take to send its last packets


class IrohEndpoint:
    """Call `listen` first. Accepted connections become links of the authenticator."""

    def __init__(
        self, options: IrohOptions, authenticator: Authenticator, mesh_id: bytes, key: SiteKey, supervisor: Supervisor
    ) -> None:
        self.socket = IrohSocket(options, authenticator.config.alpns, self._admit_untrusted, supervisor)
        self._authenticator = authenticator
        self._mesh_id = mesh_id
        self._spki = _spki_of(self.socket.id)
        # The binding's issue time is never checked, so it is 0.
        binding = seal_binding(key, mesh_id, self._spki, 0, TRANSPORT_IROH)
        self._greeting = _GREETING.pack(authenticator.instance, len(binding)) + binding
        self._connections: dict[IrohConnection, asyncio.Task[None]] = {}
        self._addresses_changed = asyncio.Event()
        self._rebinding = asyncio.Lock()
        self._background = BackgroundTasks(supervisor)

    async def listen(self) -> None:
        await self.socket.open()
        if self.socket.relays:  # rebinding only serves to reach the relay sooner
            self._background.start("binding iroh", self._rebind_after_network_changes)

    @property
    def port(self) -> int:
        return self.socket.port

    def rerouted(self) -> None:
        self._addresses_changed.set()

    async def dial(
        self,
        address: IrohAddress,
        *,
        alpn: str = ALPN_SYNC,
        expect_site: bytes | None = None,
        on_proven: Callable[[], None] | None = None,
    ) -> Link:
        """Connect and return the accepted link. Raises TransportError, with the close code if there was one."""
        # Do not start a connection while the socket is being replaced.
        async with self._rebinding:
            if self._background.stopped:
                raise TransportError("the endpoint is closed", CloseCode.SHUTTING_DOWN)
            connection = self._new_connection(address.label, opened_by_us=True)
            opened = self._authenticator.track_dial(connection, expect_site, on_proven)
            self._start(connection, self._connect(connection, address, alpn))
        seconds = self._authenticator.config.handshake_s
        try:
            return await await_dial(opened, seconds, connection.close)
        except TimeoutError:
            cause = "the peer is offline, or neither a relay nor a direct path reaches it"
            raise TransportError(f"{address.label}: no answer within {seconds:g} s: {cause}") from None

    async def close(self, code: CloseCode = CloseCode.SHUTTING_DOWN, reason: str = "shutting down") -> None:
        await self._background.stop()
        await self._unbind(lambda connection: connection.close(code, reason))

    async def _unbind(self, end: Callable[[IrohConnection], None]) -> None:
        await self.socket.stop_accepting()
        for connection in self._connections:
            end(connection)
        if self._connections:
            await asyncio.wait(self._connections.values())
        await self.socket.close()

    async def _rebind_after_network_changes(self) -> None:
        """Bind again after a network change that no connection survived.

        After a time offline, iroh would otherwise wait up to half a minute before it tries its relay again.
        """
        while True:
            if self.socket.is_accepting:  # otherwise the last attempt has failed
                report_success()
                await fatal_network_change(self._addresses_changed, self._connections)
            async with self._rebinding:
                await self._unbind(lambda connection: connection.abandon("the network changed"))
                await self.socket.open()

    # --- Handshakes.

    async def _connect(self, connection: IrohConnection, address: IrohAddress, alpn: str) -> None:
        await self._authenticate_untrusted(connection, await self.socket.connect(address, alpn))

    async def _admit_untrusted(self, incoming: iroh.Incoming) -> None:
        """Start a handshake, within the limits of protocol §7.5."""
        remote, proven = await incoming.remote_addr(), await incoming.remote_addr_validated()
        if isinstance(remote, iroh.IncomingAddr.RELAY):
            source, proven = IrohAddress(remote.endpoint_id.to_bytes()).label, True  # the relay checks the id
        else:
            source = remote.addr.rpartition(":")[0] if isinstance(remote, iroh.IncomingAddr.IP) else "iroh"
        if self._authenticator.is_at_handshake_limit(source):
            await incoming.ignore()
        elif not proven and self._authenticator.handshaking >= self._authenticator.config.retry_from:
            await incoming.retry()  # under load, the dialer must first prove that its address is not spoofed
        else:
            connection = self._new_connection(source, opened_by_us=False)
            connection.address_proven = proven
            self._authenticator.track_incoming(connection)
            self._start(connection, self._accept_untrusted(connection, incoming))

    async def _accept_untrusted(self, connection: IrohConnection, incoming: iroh.Incoming) -> None:
        accepting = await incoming.accept()
        await self._authenticate_untrusted(connection, await accepting.connect())

    async def _authenticate_untrusted(self, connection: IrohConnection, raw: iroh.Connection) -> None:
        control = await connection.open_control(raw)
        instance, size = _GREETING.unpack(await control.read_exact(_GREETING.size))
        binding = await control.read_exact(min(size, RECORD_BYTES + 1))  # enough to detect an oversized one
        if connection.closing:
            return
        spki = _spki_of(raw.remote_id().to_bytes())
        try:
            peer = authenticate_binding_untrusted(binding, self._mesh_id, TRANSPORT_IROH, spki, instance)
        except TransportError as error:
            self._authenticator.on_authentication_failed(connection, error)
            return
        self._authenticator.on_authenticated(connection, peer, raw.alpn().decode(), self._spki)
        self._authenticator.confirmed(connection)  # an acceptor greets only a dialer that it has accepted

    def _new_connection(self, remote: str, *, opened_by_us: bool) -> IrohConnection:
        config, ended = self._authenticator.config, self._authenticator.ended
        return IrohConnection(config, remote, opened_by_us=opened_by_us, greeting=self._greeting, on_ended=ended)

    def _start(self, connection: IrohConnection, handshake: Coroutine[None, None, None]) -> None:
        task = self._connections[connection] = asyncio.create_task(connection.run(handshake))
        task.add_done_callback(lambda _: self._connections.pop(connection))


def _spki_of(endpoint_id: bytes) -> bytes:
    return spki_digest(Ed25519PublicKey.from_public_bytes(endpoint_id))


class IrohSocket:
    """Holds iroh's sockets and relay connections while it is open, and passes on incoming connection attempts."""

    def __init__(
        self,
        options: IrohOptions,
        alpns: Sequence[str],
        on_incoming: Callable[[iroh.Incoming], Awaitable[None]],
        supervisor: Supervisor,
    ) -> None:
        self.id = iroh.SecretKey.from_bytes(options.secret).public().to_bytes()
        self.port = options.port
        self.relays = relay_urls(options.relays)
        self._options = options
        self._alpns = alpns
        self._on_incoming = on_incoming
        self._supervisor = supervisor
        self._raw: iroh.Endpoint | None = None
        self._accepting: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Bind, preferably to the previous port. Raises TransportError."""
        self._raw = await bind(replace(self._options, port=self.port), self._alpns)
        self.port = int(self._raw.bound_sockets()[0].rpartition(":")[2])
        self._accepting = self._supervisor.start("accepting iroh connections", partial(self._accept_all, self._raw))

    @property
    def is_accepting(self) -> bool:
        return self._accepting is not None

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
        report_success()  # no connection may ever come to prove it
        while (incoming := await raw.accept_next()) is not None:
            with suppress(iroh.IrohError):  # the dialer has already given up
                await self._on_incoming(incoming)
