"""A stand-in for an iroh relay: it forwards datagrams between clients by their keys, without authenticating them.

Run as `python iroh_relay.py HOST PORT`. It prints `ready` once it is listening.
"""

import asyncio
import secrets
import sys
from contextlib import suppress

from websockets.asyncio.server import serve
from websockets.exceptions import ConnectionClosed

CHALLENGE, CONFIRMED, PING, PONG = 0x00, 0x02, 0x09, 0x0A
FORWARDED_AS = {0x04: 0x06, 0x05: 0x07}  # one datagram, and a batch of them
KEY = slice(1, 33)


class Relay:
    def __init__(self):
        self.clients = {}

    async def serve_client(self, socket):
        key = None
        with suppress(ConnectionClosed):
            await socket.send(bytes([CHALLENGE]) + secrets.token_bytes(16))
            key = (await socket.recv())[KEY]
            self.clients[key] = socket
            await socket.send(bytes([CONFIRMED]))
            async for message in socket:
                if message[0] == PING:
                    await socket.send(bytes([PONG]) + message[1:])
                elif message[0] in FORWARDED_AS and message[KEY] in self.clients:
                    with suppress(ConnectionClosed):
                        forwarded = bytes([FORWARDED_AS[message[0]]]) + key + message[KEY.stop :]
                        await self.clients[message[KEY]].send(forwarded)
        if self.clients.get(key) is socket:
            del self.clients[key]


def answer_probe(connection, request):
    """Answer the HTTP requests by which iroh measures a relay's latency."""
    return None if request.path.startswith("/relay") else connection.respond(200, "")


async def main(host, port):
    options = {"subprotocols": ["iroh-relay-v2"], "process_request": answer_probe, "compression": None}
    async with serve(Relay().serve_client, host, port, ping_interval=None, **options) as server:
        print("ready", flush=True)
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
