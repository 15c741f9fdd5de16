"""A full mesh of real nodes over QUIC on loopback, with stream traffic measurement."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

from meshnode import Node, RowChange, join
from meshnode.codec.framing import FrameReader
from meshnode.net.transport.link import Link
from meshnode.store.sqlite.stored_events import unpack
from support.mesh_bytes import BATCH_EVENTS, Measured, title
from support.nodes import KEY, PATIENCE_S, TABLE, free_port, linked, loopback, until
from support.timed_mesh import Traffic

SINGLE_EVERY_S = 1.0
BATCHES = 8
QUIET_S = 65.0  # long enough for all deferred frames to be sent


@asynccontextmanager
async def full_mesh(folder: Path, count: int) -> AsyncIterator[list[Node]]:
    """Run fully connected nodes that share one table."""
    ports = [free_port() for _ in range(count)]
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(Node(folder / "0", config=loopback(port=ports[0], name="node 0")))
        nodes = [first]
        for number in range(1, count):
            await join(folder / str(number), (await first.invite()).invite, name=f"node {number}")
            config = loopback(*ports[:number], port=ports[number])
            nodes.append(await stack.enter_async_context(Node(folder / str(number), config=config)))
        for node in nodes:
            await node.add_table(TABLE, KEY, {"title": "TEXT"})
            await linked(node, *(other for other in nodes if other is not node))
        for node in nodes:
            await until(node, lambda node=node: _knows_all_links(node, count))  # type: ignore[misc]
        yield nodes


async def _knows_all_links(node: Node, count: int) -> bool:
    """Return whether every peer has reported connections to all the others."""
    return [len(heard.links) for heard in node._mesh.peer_states.values()] == [count - 2] * (count - 1)


@contextmanager
def counted() -> Iterator[Callable[[], Traffic]]:
    """Count the frames that all nodes in this process send within the block."""
    readers: dict[tuple[Link, str], FrameReader] = {}
    found = Traffic()
    originals = {name: getattr(Link, name) for name in ("send_control", "send_events")}

    def counting(name: str) -> Callable[[Link, bytes], None]:
        def send(link: Link, data: bytes) -> None:
            for frame in readers.setdefault((link, name), FrameReader()).feed(data):
                found.add(frame)
            originals[name](link, data)

        return send

    def so_far() -> Traffic:
        return Traffic(found.frames.copy(), found.bytes.copy())

    for name in originals:
        setattr(Link, name, counting(name))
    try:
        yield so_far
    finally:
        for name, original in originals.items():
            setattr(Link, name, original)


@contextmanager
def muted(nodes: list[Node]) -> Iterator[None]:
    """Delay the frames that these nodes send until the block ends."""
    delayed: list[Callable[[], None]] = []

    def delay(send: Callable[[bytes], None], data: bytes) -> None:
        delayed.append(partial(send, data))

    with ExitStack() as stack:
        for node in nodes:
            for site in node._mesh.peer_states:
                link = node._mesh.network.driver_to(site).link
                for name in ("send_control", "send_events"):
                    stack.enter_context(patch.object(link, name, partial(delay, getattr(link, name))))
        yield
    for send in delayed:
        send()


async def measure_over_quic(folder: Path, count: int, writes: int) -> dict[str, Measured]:
    """Measure one write per second, then batches. The mesh settles before and after each phase."""
    async with full_mesh(folder, count) as nodes:
        await _rest(nodes)
        results = {}
        for kind, rows, every_s in (
            ("singles", [[f"n{number:06}"] for number in range(writes)], SINGLE_EVERY_S),
            ("batches", [[f"b{batch:03}{row:03}" for row in range(BATCH_EVENTS)] for batch in range(BATCHES)], 5.0),
        ):
            before = await _last_position(nodes[0])
            with counted() as so_far:
                for number, keys in enumerate(rows):
                    changes = [RowChange(key={"id": key}, columns={"title": title(key)}) for key in keys]
                    await nodes[number % count].import_rows(TABLE, changes)
                    await asyncio.sleep(every_s)
                during = so_far()
                await asyncio.sleep(QUIET_S)
                afterwards = so_far()
            events = await _events(nodes[0], before, len(rows[0]))
            assert len(events) == len(rows)
            results[kind] = Measured(events, during, afterwards)
            await _rest(nodes)
        return results


async def _rest(nodes: list[Node]) -> None:
    for node in nodes:
        assert (await node.wait(timeout_s=PATIENCE_S)).complete


async def _last_position(node: Node) -> int:
    return await node.storage.read(
        lambda tx: int(tx.execute("SELECT coalesce(max(position), 0) FROM meshnode_log").fetchone()[0])
    )


async def _events(node: Node, after: int, size: int) -> list[list[bytes]]:
    """Return the events after a log position in write order, in groups of `size`."""
    sql = "SELECT event FROM meshnode_log WHERE position > ? ORDER BY physical, logical"
    log = await node.storage.read(lambda tx: [unpack(row[0]) for row in tx.execute(sql, (after,)).fetchall()])
    return [log[start : start + size] for start in range(0, len(log), size)]
