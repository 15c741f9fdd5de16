"""UDP endpoints for test peers that behave the same on every platform.

Windows' datagram transport drops queued datagrams and leaks its socket if it is closed during a write.
"""

import asyncio
import socket
import sys
from contextlib import suppress

from meshnode.net.udp.datagram_socket import watch_readable


async def datagram_endpoint(protocol_factory, *, local_addr):
    """Return a transport and its protocol, like `loop.create_datagram_endpoint`."""
    if sys.platform != "win32":
        return await asyncio.get_running_loop().create_datagram_endpoint(protocol_factory, local_addr=local_addr)
    protocol = protocol_factory()
    transport = UnbufferedTransport(protocol, local_addr)
    protocol.connection_made(transport)
    return transport, protocol


class UnbufferedTransport(asyncio.DatagramTransport):
    def __init__(self, protocol, local_addr):
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind(local_addr)
        self._socket.setblocking(False)
        super().__init__({"sockname": self._socket.getsockname(), "socket": self._socket})
        self._protocol = protocol
        self._stop = watch_readable(self._socket, self._read)

    def sendto(self, data, addr=None):
        with suppress(OSError):  # a lost datagram
            self._socket.sendto(data, addr)

    def is_closing(self):
        return self._socket.fileno() < 0

    def close(self):
        if not self.is_closing():
            self._stop()
            self._socket.close()

    def _read(self):
        with suppress(BlockingIOError, ConnectionResetError):
            self._protocol.datagram_received(*self._socket.recvfrom(65536))
