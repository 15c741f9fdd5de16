"""Goodput of one bulk stream on loopback between two processes: bare aioquic, and this node's endpoint (`bulk.py`)."""

import asyncio
from typing import Final

from meshnode.bench.nodes import PYTHON, TIMEOUT_S, environment, fail_on_timeout, free_port
from meshnode.bench.results import Goodput
from meshnode.errors import StoreError
from meshnode.util.child_processes import start_process

_PROGRAM: Final = "meshnode.bench.bulk"


async def goodput(seconds: float) -> Goodput:
    return Goodput(bare_mb_per_s=await stream_rate("bare", seconds), own_mb_per_s=await stream_rate("own", seconds))


async def stream_rate(kind: str, seconds: float) -> float:
    """Run both ends of a stream and return its MB/s. The server prints a line when ready, and then the rate."""
    port, pipe = free_port(), asyncio.subprocess.PIPE
    processes = []

    async def begin(side: str) -> asyncio.subprocess.Process:
        words = (PYTHON, "-m", _PROGRAM, kind, side, str(seconds), str(port))
        process = await start_process(*words, stdout=pipe, stderr=pipe, env=environment(), start_new_session=True)
        processes.append(process)
        return process

    try:
        async with fail_on_timeout(TIMEOUT_S + 2 * seconds, f"the {kind} bulk stream did not finish"):
            server = await begin("serve")
            assert server.stdout is not None
            if await server.stdout.readline():
                await begin("dial")
                if rate := await server.stdout.readline():
                    return float(rate)
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
        errors = [(await process.communicate())[1].decode(errors="replace").strip() for process in processes]
    last_line = next((text.splitlines()[-1] for text in errors if text), "no output")
    raise StoreError(f"the {kind} bulk stream failed: {last_line}")
