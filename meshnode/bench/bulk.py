"""One end of a bulk stream: `python -m meshnode.bench.bulk bare|own serve|dial SECONDS PORT`.

`bare` is aioquic with default settings, and `own` is meshnode's endpoint. The server prints its port, then the MB/s
between the first and last byte. Both variants keep a few megabytes in flight.
"""

import asyncio
import os
import ssl
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from aioquic.asyncio.client import connect
from aioquic.asyncio.protocol import QuicConnectionProtocol
from aioquic.asyncio.server import serve
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.events import QuicEvent, StreamDataReceived
from cryptography.hazmat.primitives.asymmetric import ed25519

from meshnode.model.site import SiteKey
from meshnode.net.quic.certificates import EndpointIdentity, self_signed
from meshnode.net.quic.endpoint import Endpoint
from meshnode.net.transport.config import Admission
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import wall_ms

HOST: Final = "127.0.0.1"
CHUNK: Final = os.urandom(64 * 1024)
ACK_BYTES: Final = 1 << 20  # bytes received per acknowledgement
IN_FLIGHT_BYTES: Final = 4 << 20
_ALPN: Final = "bulk"
_MESH: Final = bytes(16)
_KEYS: Final = {"serve": SiteKey.from_seed(bytes(31) + b"s"), "dial": SiteKey.from_seed(bytes(31) + b"d")}
_TOTAL: Final = 8  # size of an encoded byte count


@dataclass(slots=True)
class Received:
    bytes: int = 0
    begun: float = 0.0
    ended: float = 0.0

    def add(self, size: int) -> None:
        self.ended = time.perf_counter()
        self.begun = self.begun or self.ended
        self.bytes += size

    def mb_per_s(self) -> float:
        return self.bytes / 1e6 / max(self.ended - self.begun, 1e-9)


class BareServer(QuicConnectionProtocol):
    """Counts received bytes and acknowledges every ACK_BYTES."""

    def __init__(self, *arguments: Any, received: Received, over: asyncio.Event, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.received, self.over, self._acked = received, over, 0

    def quic_event_received(self, event: QuicEvent) -> None:
        if not isinstance(event, StreamDataReceived):
            return
        self.received.add(len(event.data))
        if event.end_stream or self.received.bytes - self._acked >= ACK_BYTES:
            self._acked = self.received.bytes
            self._quic.send_stream_data(event.stream_id, self._acked.to_bytes(_TOTAL, "big"))
            self.transmit()
        if event.end_stream:
            self.over.set()


async def _serve_bare(port: int) -> None:
    configuration = QuicConfiguration(is_client=False, alpn_protocols=[_ALPN])
    configuration.private_key = ed25519.Ed25519PrivateKey.generate()
    configuration.certificate = self_signed(configuration.private_key, b"")
    received, over = Received(), asyncio.Event()
    protocol = partial(BareServer, received=received, over=over)
    server = await serve(HOST, port, configuration=configuration, create_protocol=protocol)
    print(port, flush=True)
    await over.wait()
    server.close()
    print(received.mb_per_s(), flush=True)


async def _dial_bare(seconds: float, port: int) -> None:
    """Send on a plain aioquic stream for `seconds`. The server acknowledges with its running total of bytes."""
    configuration = QuicConfiguration(is_client=True, alpn_protocols=[_ALPN], verify_mode=ssl.CERT_NONE)
    async with connect(HOST, port, configuration=configuration) as client:
        reader, writer = await client.create_stream()
        sent = acked = 0
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            writer.write(CHUNK)
            sent += len(CHUNK)
            while sent - acked > IN_FLIGHT_BYTES:
                acked = int.from_bytes(await reader.readexactly(_TOTAL), "big")
        writer.write_eof()
        while acked < sent:  # closing early would lose unacknowledged data
            acked = int.from_bytes(await reader.readexactly(_TOTAL), "big")


async def _serve_own(port: int) -> None:
    """Receive a stream on meshnode's endpoint. The sender ends it by sending its size on the control stream."""
    received, total, over = Received(), bytearray(), asyncio.Event()

    def check_done() -> None:
        if len(total) == _TOTAL and received.bytes >= int.from_bytes(total, "big"):
            over.set()

    def on_link(link: Link) -> None:
        def events(data: bytes) -> None:
            received.add(len(data))
            check_done()

        def control(data: bytes) -> None:
            total.extend(data)
            check_done()

        link.on_events, link.on_control = events, control

    endpoint = await _endpoint("serve", port, on_link)
    print(endpoint.port, flush=True)
    await over.wait()
    print(received.mb_per_s(), flush=True)
    await endpoint.close()


async def _dial_own(seconds: float, port: int) -> None:
    """Send on meshnode's endpoint for `seconds`, then send the byte total, which tells the server when to stop."""
    endpoint = await _endpoint("dial", 0, lambda _link: None)
    link = await endpoint.dial(HOST, port, expect_site=_KEYS["serve"].site)
    sent, end = 0, time.perf_counter() + seconds
    while time.perf_counter() < end:
        link.send_events(CHUNK)
        sent += len(CHUNK)
        await link.drained(IN_FLIGHT_BYTES)  # wait until at most this many bytes are unacknowledged
    link.send_control(sent.to_bytes(_TOTAL, "big"))
    await link.drained(0)
    await endpoint.close()


async def _endpoint(who: str, port: int, on_link: Callable[[Link], None]) -> Endpoint:
    return await Endpoint.create(
        HOST,
        port,
        identity=EndpointIdentity.create(_MESH, _KEYS[who], wall_ms()),
        admit=lambda _site, _key, _alpn: Admission.MEMBER,
        on_link=on_link,
    )


if __name__ == "__main__":
    kind, side, seconds, port = sys.argv[1:]
    server, client = (_serve_bare, _dial_bare) if kind == "bare" else (_serve_own, _dial_own)
    asyncio.run(server(int(port)) if side == "serve" else client(float(seconds), int(port)))
