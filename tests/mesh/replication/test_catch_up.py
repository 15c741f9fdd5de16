"""Live writes overtake a catch-up between two processes, and memory stays bounded.

`MESHNODE_CASES=10` raises the size to 100,000 events. For figures, run `tests/bench/catching_up.py`.
"""

import os
from pathlib import Path

import pytest
from support.catching_up import catch_up
from support.nodes import PATIENCE_S, Process, free_port, pair_of_homes

pytestmark = pytest.mark.slow

ROWS = 10_000 * int(os.environ.get("MESHNODE_CASES", "1"))
PEAK_BYTES = 150 * 10**6


async def test_a_live_write_does_not_wait_behind_a_bootstrap(tmp_path: Path) -> None:
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with (
        Process.on_loopback(homes[0], ports[0], afresh=True) as a,
        Process.on_loopback(homes[1], ports[1], ports[0], afresh=True) as b,
    ):
        result = await catch_up(a, b, ROWS)
        print(result)
        assert max(result.peak_bytes) < PEAK_BYTES
        # Each live write waits for the previous one to arrive, so five of them overtook the backlog in turn.
        assert len(result.late_ms) >= 5
        for node in (a, b):
            assert (await node.client.wait(timeout_s=PATIENCE_S)).complete
        assert await a.client.digest() == await b.client.digest()
        assert (await a.client.status()).events == (await b.client.status()).events
        await b.stop()
        await a.stop()
