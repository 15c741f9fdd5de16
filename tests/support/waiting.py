"""Wait for a condition that no event announces."""

import asyncio
import inspect
import time

from meshnode.runtime.storage import wall_ms

PATIENCE_S = 60.0  # timeout for every wait
POLL_S = 0.02


async def eventually(holds, seconds=PATIENCE_S):
    """Wait until a function, or the awaitable that it returns, gives a true value. Return that value."""
    async with asyncio.timeout(seconds):
        while True:
            result = holds()
            if result := await result if inspect.isawaitable(result) else result:
                return result
            await asyncio.sleep(POLL_S)


def wait_until(holds, seconds=PATIENCE_S):
    """Block until a function gives a true value."""
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(POLL_S)


async def moment():
    """Return a time in milliseconds that is after every earlier write and before every later one."""
    between = wall_ms() + 2  # SQLite's clock, which dates an application's writes, may round differently
    await eventually(lambda: wall_ms() >= between + 2)
    return between
