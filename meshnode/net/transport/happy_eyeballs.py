"""Race several addresses of one peer, so that a stale address does not cost a full timeout (RFC 8305)."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from meshnode.util.tasks import cancel_and_wait

STAGGER_S = 0.25  # delay between attempts (RFC 8305 §5); the first usually succeeds within it


async def race[A, R](
    addresses: Iterable[A], dial: Callable[[A, Callable[[], None]], Awaitable[R | None]], stagger_s: float
) -> R | None:
    """Dial the addresses `stagger_s` apart, and return the first result, or None if all attempts fail.

    `dial` returns None to let the next address start at once, and raises to end the race. It calls its second argument
    when the peer is authenticated, which may be well before its link is ready.
    """
    waiting = list(addresses)
    running: dict[asyncio.Future[R | None], A] = {}
    proven: set[A] = set()
    try:
        while waiting or running:
            # Once an attempt has authenticated the peer, another would only create a duplicate link.
            if waiting and proven.isdisjoint(running.values()):
                address = waiting.pop(0)
                running[asyncio.ensure_future(dial(address, partial(proven.add, address)))] = address
            limit = stagger_s if waiting and proven.isdisjoint(running.values()) else None
            done, _ = await asyncio.wait(running, timeout=limit, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                del running[task]
                if not task.cancelled() and (result := task.result()) is not None:
                    return result
    finally:
        await cancel_and_wait(*running)
    return None
