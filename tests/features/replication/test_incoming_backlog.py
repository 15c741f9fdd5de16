"""A receiver learns how much of a large transfer is left (feature `backlog`)."""

import asyncio

import pytest
from support.nodes import PATIENCE_S, TABLE, free_port, loopback, note, pair_of_homes

from meshnode import Node


@pytest.mark.slow
async def test_the_receiver_sees_the_backlog_until_it_has_arrived(tmp_path):
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with Node(homes[0], config=loopback(port=ports[0], name="a")) as a:
        for start in range(0, 3000, 1000):
            await a.import_rows(TABLE, [note(number) for number in range(start, start + 1000)])
        async with Node(homes[1], config=loopback(ports[0], port=ports[1], name="b")) as b, asyncio.timeout(PATIENCE_S):
            while not (first := (await b.peers())[0].incoming):
                pass
            assert first <= 3000
            await a.wait_synced(timeout_s=PATIENCE_S)
            while (await b.peers())[0].incoming:
                pass
            assert (await b.status()).rows == 3000
