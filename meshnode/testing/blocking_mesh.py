"""`BlockingLocalMesh`: paired nodes for tests that do not use asyncio."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Self, Unpack

from meshnode.node.blocking import BlockingNode, start_blocking
from meshnode.node.callbacks import Deliver
from meshnode.node.node import Node
from meshnode.node.open_options import Settings
from meshnode.testing.cluster import TIMEOUT_S, Cluster
from meshnode.util.loop_thread import LoopThread


class BlockingLocalMesh:
    """A `LocalMesh` of `BlockingNode`s: `with BlockingLocalMesh("desk", "lap") as mesh: desk, lap = mesh`.

    See `BlockingNode.open` for `deliver`.
    """

    def __init__(self, *names: str, deliver: Deliver | None = None, **settings: Unpack[Settings]) -> None:
        self._cluster = Cluster(_OwnThreads(deliver), names, settings)
        self._loop = LoopThread("meshnode-testing")
        self._loop.on_close = self._cluster.close

    def __enter__(self) -> Self:
        try:
            self._loop.call(self._cluster.open)
        except BaseException:
            self._loop.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.close()

    def __iter__(self) -> Iterator[BlockingNode]:
        return iter(self._cluster.nodes)

    def add(self, name: str, *, paired: bool = True) -> BlockingNode:
        """Start another node, which the first one invites. With `paired=False`, it creates its own mesh instead."""
        return self._loop.call(lambda: self._cluster.add(name, paired=paired))

    def restart(self, node: BlockingNode) -> BlockingNode:
        """Close a node and return a new one on the same home and the same side of any partition."""
        return self._loop.call(lambda: self._cluster.restart(node))

    def partition(self, *nodes: BlockingNode) -> None:
        """Cut these nodes off from all others; they still reach each other. Without arguments, isolate every node."""
        self._loop.call(lambda: self._cluster.partition(nodes))

    def heal(self) -> None:
        """End all partitions. Use `wait_synced` to wait for the nodes to catch up."""
        self._loop.call(self._cluster.heal)

    def wait_synced(self, *, timeout_s: float = TIMEOUT_S) -> None:
        """Wait until all paired nodes that no partition separates are in sync. Raises BehindError on timeout."""
        self._loop.call(lambda: self._cluster.wait_synced(timeout_s))


class _OwnThreads:
    def __init__(self, deliver: Deliver | None) -> None:
        self._deliver = deliver

    async def start(self, node: Node) -> BlockingNode:
        return await asyncio.to_thread(start_blocking, BlockingNode, node, self._deliver)

    async def call[T](self, node: BlockingNode, operation: Callable[[Node], Awaitable[T]]) -> T:
        return await asyncio.to_thread(node.run, operation)

    async def stop(self, node: BlockingNode) -> None:
        await asyncio.to_thread(node.close)
