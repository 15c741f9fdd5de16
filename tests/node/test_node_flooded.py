"""A flood of handshakes does not keep members from connecting (protocol §7, §12)."""

import asyncio
import dataclasses
import json
import sys
import time
from pathlib import Path

import msgspec
import pytest
from support.nodes import free_port, linked, loopback, pair_of_homes

from meshnode import Node

pytestmark = pytest.mark.full("variants")

HANDSHAKES = 2000  # sent as fast as possible; without a limit, a member would wait behind all of them
TESTS = Path(__file__).parents[1]


@pytest.mark.needs("127.0.0.2")
async def test_a_member_connects_during_a_handshake_flood(tmp_path: Path) -> None:
    port = free_port()
    homes = await pair_of_homes(tmp_path, [port, free_port()])
    member = msgspec.structs.replace(loopback(port, name="b"), listen="127.0.0.2")  # the flood is at 127.0.0.1
    command = ["-m", "support.flooder", json.dumps({"port": port, "handshakes": HANDSHAKES})]
    async with Node(homes[0], config=loopback(port=port, name="a")) as a:
        assert a._network is not None
        authenticator = a._network._transports.authenticator
        # The flood's handshakes never expire, so a member that had to wait for one of them would never connect.
        authenticator.config = dataclasses.replace(authenticator.config, handshake_s=3600.0)
        flood = await asyncio.create_subprocess_exec(
            sys.executable, *command, stdout=asyncio.subprocess.PIPE, env={"PYTHONPATH": f"{TESTS}:{TESTS.parent}"}
        )
        assert flood.stdout is not None
        assert json.loads(await flood.stdout.readline())["event"] == "started"
        begun = time.monotonic()
        async with Node(homes[1], config=member) as b:
            await linked(b, a)
            took_s = time.monotonic() - begun
            opened = json.loads(await flood.stdout.readline())
            print(f"linked after {took_s:.2f} s, while a flood was asked again {opened['retries']} times")
            assert opened["retries"] > 0
            assert opened["answered"] > 0
            assert 0 < authenticator.handshaking <= 64
            await linked(a, b)  # each side reports the connection once it has the other's hello
            assert [peer.linked for peer in await a.peers()] == [True]
        assert await flood.wait() == 0
