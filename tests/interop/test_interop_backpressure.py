"""A peer that floods the node or never acknowledges costs at most one window (protocol §8.11).

`MESHNODE_CASES=16` sends a gigabyte to a node whose writer is blocked.
"""

import asyncio
import os
import sys
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from support.catching_up import memory_bytes
from support.foreign_bytes import encode
from support.foreign_node import Here, running
from support.foreign_pairing import pair
from support.foreign_peer import Foreigner, Link
from support.foreign_wire import Ended
from support.nodes import PATIENCE_S
from support.seeded import random_bytes

from meshnode.errors import CloseCode
from meshnode.limits import (
    BATCH_BYTES,
    EVENT_BYTES,
    FRAME_BYTES,
    LINK_WINDOW_BYTES,
    LIVE_FRAMES,
    UNCOMMITTED_BYTES,
    WINDOW_FRAMES,
)

pytestmark = pytest.mark.slow

CASES = int(os.environ.get("MESHNODE_CASES", "1"))
OFFERED_BYTES = 64 * 2**20 * CASES
GROWTH_BYTES = 64 * 2**20
EVENTS, TITLE = 30, "x" * 60_000  # per frame, close to the maximum frame size
ENOUGH_BYTES = 4 * 2**20  # this much unsent data means that flow control is blocking
STILL_S = 0.3  # reconnect after this long without progress


class StallingNode:
    """A node subprocess, and an independent peer in its mesh."""

    def __init__(self, process: asyncio.subprocess.Process, port: int, peer: Foreigner) -> None:
        self.process, self.port, self.peer = process, port, peer

    async def turn(self) -> None:
        """Block or release the writer."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(b"\n")
        await self.process.stdout.readline()


@asynccontextmanager
async def stalling_node(home: Path) -> AsyncIterator[StallingNode]:
    """Run a node whose writer can be blocked."""
    script = Path(__file__).parent.parent / "support" / "stalling_node.py"
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        str(script),
        str(home),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env={**os.environ, "MALLOC_ARENA_MAX": "1", "PYTHONPATH": str(script.parents[2])},
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        port, invite = (await process.stdout.readline()).decode().split()
        peer = Foreigner.create()
        await pair(peer, int(port), invite)
        yield StallingNode(process, int(port), peer)
        process.stdin.close()
        async with asyncio.timeout(PATIENCE_S):
            assert await process.wait() == 0
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


def unsent(link: Link) -> int:
    """Return the bytes on the peer's event stream that are unsent or unacknowledged."""
    stream = link.wire.quic._streams.get(link._out)
    return 0 if stream is None else len(stream.sender._buffer)


def gone(link: Link) -> int:
    """Return the bytes on the peer's event stream that QUIC has acknowledged."""
    return int(link.wire.quic._streams[link._out].sender._buffer_start)


async def pour(link: Link, events: list[bytes]) -> tuple[int, int]:
    """Send frames without waiting for acks, until the stream blocks or the node disconnects.

    Return the number of bytes written and the number actually sent.
    """
    loop, offered, number = asyncio.get_running_loop(), 0, 0
    moved_at = loop.time()
    with suppress(Ended):
        link.hello()
        link.open(epoch=random_bytes(8), at=1)
        while loop.time() < moved_at + STILL_S and link.wire.ended is None:
            before = unsent(link)
            if before < ENOUGH_BYTES:
                number += 1
                data = encode({"t": "batch", "epoch": link.peer.epoch, "no": number, "clock": {}, "events": events})
                offered += len(link.show(data))
            elif before != unsent(link):
                moved_at = loop.time()
            await asyncio.sleep(0.01)
            moved_at = loop.time() if unsent(link) < before else moved_at
    return offered, offered - unsent(link)


@pytest.mark.full("variants")
async def test_flooding_a_blocked_writer_uses_bounded_memory(tmp_path: Path) -> None:
    async with stalling_node(tmp_path) as node:
        event = node.peer.event({"id": "large"}, {"title": TITLE})
        async with node.peer.greeted(node.port):
            pass
        before = most = memory_bytes(node.process.pid)
        await node.turn()
        offered = left = links = 0
        codes: set[int | None] = set()
        while offered < OFFERED_BYTES:
            links += 1
            with suppress(Ended):
                async with node.peer.dial(node.port) as link:
                    more = await pour(link, [event] * EVENTS)
                    offered, left = offered + more[0], left + more[1]
                    codes.add(link.wire.ended.error_code if link.wire.ended else None)
            most = max(most, memory_bytes(node.process.pid))
        grown = (most - before) / 2**20
        print(f"{offered >> 20} MiB offered on {links} links, {left >> 20} left: {grown:.1f} MiB more in memory")
        assert most - before < GROWTH_BYTES
        assert codes == {None, CloseCode.LIMIT}, "a peer that only comes back holds no more than a few links' memory"
        await node.turn()
        assert await goes_on(node, event), "what was held back is taken in when the writer goes on"


async def goes_on(node: StallingNode, event: bytes) -> bool:
    """Return whether the node acknowledges an event after finishing the work of earlier connections."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            with suppress(Ended):
                async with node.peer.greeted(node.port) as link:
                    link.open(epoch=random_bytes(8), at=1)
                    return (await link.offered(event))["rejected"] == []


async def test_a_peer_that_never_acknowledges_costs_its_window_and_no_more(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        for number in range(WINDOW_FRAMES):
            await here.put(f"k{number}", "x" * 200_000)
        peer = await here.member()
        async with peer.greeted(here.port) as link:
            frames = [await link.got() for _ in range(WINDOW_FRAMES - LIVE_FRAMES)]
            for number in range(3 * WINDOW_FRAMES):
                await here.put(f"later{number}", "x" * 200_000)
            link.open()
            await link.offered(peer.event({"id": "barrier"}, {"title": "x"}))
            await link.wire.ping()
            assert link.wire.frame(link._in) is None
            count, size = await here.node.storage.read(
                lambda tx: tx.execute("SELECT count(*), sum(length(frame)) FROM meshnode_staged").fetchone()
            )
            assert count == len(frames)
            assert size <= WINDOW_FRAMES * (BATCH_BYTES + EVENT_BYTES)
            assert here.node._network is not None
            (driver,) = here.node._network._drivers.values()
            assert driver.session.in_flight == len(frames)
            assert driver.link.buffered == 0, "nothing waits in memory to be sent"


@asynccontextmanager
async def standing_writer(here: Here) -> AsyncIterator[None]:
    """Block an in-process node's writer for the duration of the context."""
    go = threading.Event()
    standing = asyncio.create_task(here.node.storage.write(lambda _engine: go.wait()))
    await asyncio.sleep(0)  # queue the blocking job first
    try:
        yield
    finally:
        go.set()
        await standing


async def test_uncommitted_frames_keep_the_receive_window_closed(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        peer = await here.member()
        event = peer.event({"id": "large"}, {"title": TITLE})
        async with peer.greeted(here.port) as link:
            await link.took_until("records")
            assert here.node._network is not None
            (driver,) = here.node._network._drivers.values()
            async with standing_writer(here):
                link.open(epoch=random_bytes(8), at=1)
                sent = [link.offer(events=[event] * EVENTS) for _ in range(WINDOW_FRAMES)]
                before = -1
                while before < gone(link):  # until the stream blocks
                    before = gone(link)
                    await link.wire.ping()
                held = driver.session.uncommitted_bytes
            assert UNCOMMITTED_BYTES < held <= UNCOMMITTED_BYTES + LINK_WINDOW_BYTES + FRAME_BYTES
            for frame in sent:
                await link.acked(frame)
            assert driver.session.uncommitted_bytes == 0
