"""Race the addresses of one host, so that a stale address does not cost a full timeout (RFC 8305)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from meshnode.errors import TransportError
from meshnode.net.transport.link import Link
from meshnode.net.udp.source_address import Address
from meshnode.util.tasks import cancel_and_wait

STAGGER_S = 0.25  # delay between attempts (RFC 8305 §5); the first usually succeeds within it

# (address, timeout in seconds, callback for when the peer is authenticated) -> link
DialOne = Callable[[Address, float, Callable[[], None]], Awaitable[Link]]


async def first_link(
    addresses: Sequence[Address], dial: DialOne, seconds: float, on_proven: Callable[[], None] | None
) -> Link:
    """Return the first link established, or raise the last error. A refusal with a close code ends the race.

    Attempts start a short time apart, and share the timeout `seconds`. `on_proven` is called when one has authenticated
    the peer, which may be well before its link is ready.
    """
    # Even the last attempt gets at least half of the timeout.
    stagger_s = min(STAGGER_S, seconds / 2 / len(addresses))
    waiting = list(addresses)
    running: dict[asyncio.Future[Link], Address] = {}
    proven: set[Address] = set()
    failure = TransportError("there is no address to dial")

    def start(address: Address, left_s: float) -> None:
        def prove() -> None:
            proven.add(address)
            if on_proven is not None:
                on_proven()

        running[asyncio.ensure_future(dial(address, left_s, prove))] = address

    try:
        while waiting or running:
            # Once an attempt has authenticated the peer, another would only create a duplicate link.
            may_start = waiting and proven.isdisjoint(running.values())
            if may_start:
                started = len(addresses) - len(waiting)
                start(waiting.pop(0), seconds - stagger_s * started)
            limit = stagger_s if waiting and may_start else None
            done, _ = await asyncio.wait(running, timeout=limit, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                del running[task]
                try:
                    return task.result()
                except TransportError as error:
                    failure = error
                    if error.code is not None:
                        raise
    finally:
        await cancel_and_wait(*running)
    raise failure
