"""A hostile host on the test LAN that floods it with announcements and counts datagrams to the announced ports.

`python -m support.spoofer OPTIONS` takes its own address, the mesh tag, and a member's site, name and old attestation.
It prints `started`. One line on stdin starts the flood and another stops it. It then prints the number of announcements
sent and the datagrams received on the non-member and member ports.
"""

import contextlib
import json
import random
import select
import socket
import struct
import sys
import time
from collections.abc import Iterator
from typing import Any

from meshnode.model.record import EndpointAttestation, seal_record
from meshnode.model.site import SiteKey

GROUP = ("224.0.0.251", 5353)
TYPE = "_meshnode._udp.local"
A, PTR, TXT, SRV = 1, 12, 16, 33
FLUSH, IN = 0x8001, 1
RATE = 1000  # announcements per second
TTL_S = 4500
MANY = 130  # addresses per datagram, within the limit of 8,966 bytes
PREPARED = 5000  # distinct announcements
FORGED_PORT = 5999  # announced for non-members; does not match the member's attestation
MEMBER_PORT = 4747  # matches the member's attestation


def name_bytes(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


def record(name: str, kind: int, data: bytes, scope: int = FLUSH) -> bytes:
    return name_bytes(name) + struct.pack(">HHIH", kind, scope, TTL_S, len(data)) + data


def announcement(label: str, port: int, hosts: list[str], texts: list[bytes]) -> bytes:
    """One mDNS response: PTR, SRV, TXT and an address record for each host."""
    instance, server = f"{label}.{TYPE}", f"{label}-host.local"
    records = [
        record(TYPE, PTR, name_bytes(instance), IN),
        record(instance, SRV, struct.pack(">HHH", 0, 0, port) + name_bytes(server)),
        record(instance, TXT, b"".join(bytes([len(text)]) + text for text in texts)),
        *(record(server, A, socket.inet_aton(host)) for host in hosts),
    ]
    return response(records)


def response(records: list[bytes]) -> bytes:
    return struct.pack(">HHHHHH", 0, 0x8400, 0, len(records), 0, 0) + b"".join(records)


def texts(site: bytes, tag: str, attestation: bytes) -> list[bytes]:
    return [b"v=1", b"tag=" + tag.encode(), b"site=" + site.hex().encode(), b"att=" + attestation]


def forged_announcements(options: dict[str, Any], rng: random.Random) -> Iterator[bytes]:
    """Yield distinct forged announcements forever, cycling through the kinds."""
    tag, here = options["mesh_tag"], options["address"]
    non_members = [SiteKey.from_seed(rng.randbytes(32)) for _ in range(500)]
    number = 0
    while True:
        number += 1
        non_member = rng.choice(non_members)
        attestation = seal_record(non_member, bytes(16), EndpointAttestation(FORGED_PORT, bytes(8), number))
        site = rng.randbytes(16)
        # Unknown sites, with a well-formed attestation and with a random one.
        yield announcement(f"s{number}", FORGED_PORT, [here], texts(non_member.site, tag, attestation))
        yield announcement(f"r{number}", FORGED_PORT, [here], texts(site, tag, rng.randbytes(150)))
        # A member's old attestation, replayed with the wrong port and with this host's address.
        replayed = texts(bytes.fromhex(options["site"]), tag, bytes.fromhex(options["attestation"]))
        yield announcement(f"m{number}", FORGED_PORT, [here], replayed)
        yield announcement(f"h{number}", MEMBER_PORT, [here], replayed)
        # A TXT record that fills the datagram, then as many addresses as fit.
        yield announcement(f"t{number}", FORGED_PORT, [here], [rng.randbytes(255) for _ in range(30)])
        many = [f"10.{rng.randrange(256)}.{rng.randrange(256)}.{last}" for last in range(MANY)]
        yield announcement(f"a{number}", FORGED_PORT, [here, *many], texts(non_member.site, tag, attestation))
        # Replay the member's SRV record, with extra addresses to be merged with its real ones.
        host = f"meshnode-{options['site']}.local"
        service = record(f"{options['label']}.{TYPE}", SRV, struct.pack(">HHH", 0, 0, MEMBER_PORT) + name_bytes(host))
        yield response([service, *(record(host, A, rng.randbytes(4), IN) for _ in range(MANY))])
        yield response([record(TYPE, PTR, name_bytes(f"p{number}.{TYPE}"), IN)])


def open_receiver(port: int) -> socket.socket:
    """Open a non-blocking socket for counting incoming datagrams."""
    receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    receiver.setblocking(False)
    receiver.bind(("", port))
    return receiver


def open_sender(address: str) -> socket.socket:
    """Open a socket that sends to the multicast group like an mDNS responder."""
    sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
        sender.setsockopt(socket.SOL_SOCKET, option, 1)
    sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
    sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 255)
    sender.bind(("", GROUP[1]))
    return sender


def drain(receiver: socket.socket) -> int:
    """Drain the socket and return the number of datagrams."""
    count = 0
    with contextlib.suppress(BlockingIOError):
        while True:
            receiver.recv(65535)
            count += 1
    return count


def flood(sender: socket.socket, prepared: list[bytes]) -> tuple[int, float]:
    """Send until a line arrives on stdin. Return the count and the elapsed seconds."""
    started, sent = time.monotonic(), 0
    while not select.select([sys.stdin], [], [], max(0.0, sent / RATE - (time.monotonic() - started)))[0]:
        sender.sendto(prepared[sent % len(prepared)], GROUP)
        sent += 1
    return sent, time.monotonic() - started


def say(event: str, **fields: Any) -> None:
    print(json.dumps({"event": event, **fields}), flush=True)


def main(options: dict[str, Any]) -> None:
    source = forged_announcements(options, random.Random(1))
    prepared = [next(source) for _ in range(PREPARED)]
    receivers, sender = [open_receiver(port) for port in (FORGED_PORT, MEMBER_PORT)], open_sender(options["address"])
    say("started")
    sys.stdin.readline()
    sent, seconds = flood(sender, prepared)
    to_strangers, to_member = map(drain, receivers)
    say("flooded", sent=sent, seconds=seconds, to_strangers=to_strangers, to_member=to_member)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
