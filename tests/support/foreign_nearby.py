"""An independent implementation of nearby pairing, as guest and as host (protocol §10.4)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from support.foreign_bytes import Frame, Site, digest, encode, framed
from support.foreign_wire import Certificate, Wire, bound_site, certificate_for, connection, spki_of
from support.seeded import random_bytes

NO_MESH = bytes(16)


@dataclass
class Nearby:
    """One side of a nearby pairing handshake, driven step by step."""

    wire: Wire
    site: Site
    certificate: Certificate
    host: bool = False
    nonce: bytes = field(default_factory=lambda: random_bytes(32))
    commit: bytes = b""  # the peer's commitment
    theirs: bytes = b""

    @property
    def own(self) -> tuple[bytes, bytes]:
        """The local public key and SubjectPublicKeyInfo digest."""
        return self.site.public_key, self.certificate.spki

    @property
    def other(self) -> tuple[bytes, bytes]:
        """The peer's public key and SubjectPublicKeyInfo digest, after verifying its binding."""
        return bound_site(self.wire.peer_certificate, NO_MESH)[1], spki_of(self.wire.peer_certificate)

    def say(self, t: str, **fields: Any) -> None:
        """Send a frame."""
        self.wire.write(0, framed(encode({"t": t} | fields)))

    async def hear(self, t: str, *names: str) -> Frame:
        """Receive the next frame and assert its type and fields."""
        return await self.wire.heard_as(0, t, *names)

    def committed(self, nonce: bytes | None = None) -> bytes:
        """Return the commitment that this side sends before revealing its nonce."""
        role = "host" if self.host else "guest"
        return digest(encode(["meshnode nearby commitment v1", role, *self.own, nonce or self.nonce]))

    def take(self, nonce: bytes) -> None:
        """Check the peer's nonce against its commitment and store it."""
        role = "guest" if self.host else "host"
        assert self.commit == digest(encode(["meshnode nearby commitment v1", role, *self.other, nonce]))
        self.theirs = nonce

    def code(self) -> str:
        """Return the six-digit code that this side displays."""
        hosts, guests = (self.own, self.other) if self.host else (self.other, self.own)
        nonces = (self.nonce, self.theirs) if self.host else (self.theirs, self.nonce)
        t = encode(["meshnode nearby code v1", *hosts, *guests, *nonces])
        return f"{int.from_bytes(digest(t)[:8], 'big') % 1_000_000:06}"

    async def until_digits(self, name: str = "foreigner") -> str:
        """Run the guest's side until the code is known, and return the code."""
        self.say("near-hello", commit=self.committed(), name=name)
        self.commit = (await self.hear("near-open", "commit", "name"))["commit"]
        self.say("near-reveal", nonce=self.nonce)
        self.take((await self.hear("near-reveal", "nonce"))["nonce"])
        return self.code()

    async def until_digits_at_the_host(self, name: str = "foreigner") -> str:
        """Run the host's side until the code is known, and return the code."""
        self.commit = (await self.hear("near-hello", "commit", "name"))["commit"]
        self.say("near-open", commit=self.committed(), name=name)
        self.take((await self.hear("near-reveal", "nonce"))["nonce"])
        self.say("near-reveal", nonce=self.nonce)
        return self.code()


@asynccontextmanager
async def visiting(port: int, site: Site) -> AsyncIterator[Nearby]:
    """Connect as a guest without sending any frames."""
    certificate = certificate_for(site, NO_MESH)
    async with connection(port, certificate, alpn="ssp-near/1") as wire:
        yield Nearby(wire, site, certificate)
