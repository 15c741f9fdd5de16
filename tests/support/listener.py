"""Print a JSON line for each mDNS packet on an interface, to show what other hosts can observe.

`python -m support.listener '{"interface": "eth0", "address": "10.47.0.2"}'` runs until stdin closes.
"""

import asyncio
import json
import socket
import sys
from typing import Any

from zeroconf import DNSIncoming

from meshnode.net.mdns.multicast import GROUP_V4, MDNS_PORT
from support.announcer import say
from support.lines import stdin_lines


class PacketReporter(asyncio.DatagramProtocol):
    """Reports each packet's sender and bytes, whether it is a query, and the names that it announces or withdraws."""

    def datagram_received(self, data: bytes, address: tuple[Any, ...]) -> None:
        packet = DNSIncoming(data)
        if not packet.valid:
            say("noise", host=address[0], text=data.decode("latin-1"))
            return
        answers = packet.answers()
        say(
            "packet",
            host=address[0],
            text=data.decode("latin-1"),
            asks=packet.is_query(),
            given=sorted({record.name for record in answers if record.ttl}),
            taken=sorted({record.name for record in answers if not record.ttl}),
        )


async def main(options: dict[str, Any]) -> None:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("", MDNS_PORT))
    membership = socket.inet_aton(GROUP_V4) + socket.inet_aton(options["address"])
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(PacketReporter, sock=sock)
    say("started")
    async for _ in stdin_lines():
        pass
    transport.close()


if __name__ == "__main__":
    asyncio.run(main(json.loads(sys.argv[1])))
